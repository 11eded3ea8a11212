"""Moved to `miniraft/view/members.py`."""

from miniraft.view.members import (
    ANSWER_TIMEOUT_SECONDS,
    DIAL_TIMEOUT_SECONDS,
    Exchange,
    Members,
    NotSent,
    exchange,
)

__all__ = ["ANSWER_TIMEOUT_SECONDS", "DIAL_TIMEOUT_SECONDS", "Exchange", "Members", "NotSent", "exchange"]
