"""Moved to `miniraft/view/elections.py`. `step_of` stays only for programs that import it."""

from collections.abc import Mapping
from typing import Any

from miniraft.view.elections import CANDIDATE, FOLLOWER, LEADER, PRE_CANDIDATE, RaftState, Round, Step, Vote

__all__ = ["CANDIDATE", "FOLLOWER", "LEADER", "PRE_CANDIDATE", "RaftState", "Round", "Step", "Vote"]


def step_of(message: str, fields: Mapping[str, Any]) -> Step | None:
    """Parses a log line of Raft; returns None if it is not a step of an election.

    `fields` are the log's, with dashes in their names. Raises KeyError, TypeError or ValueError for an
    invalid field.
    """
    if "term" not in fields:
        return None
    term, pre_vote = int(fields["term"]), "pre-vote" in message
    granted, reason = bool(fields.get("granted")), str(fields.get("reason", ""))
    if "candidate" in fields:
        return Step("cast", term, pre_vote, str(fields["candidate"]), granted, reason)
    if "voter" in fields:
        needed = int(fields["quorum"])
        return Step("received", term, pre_vote, str(fields["voter"]), granted, reason, needed)
    if "role" in fields:
        return Step("steps-down", term, reason=reason)
    if "took-ms" in fields:
        return Step("elected", term)
    if "leader" in fields:
        return Step("follows", term, other=str(fields["leader"]))
    if "previous-leader" in fields:
        return Step("leaderless", term, other=str(fields["previous-leader"]))
    if "silence-ms" in fields:
        return Step("stands", term, not message.startswith("standing for election"))
    if message.startswith("the leader asked it to take over"):
        return Step("stands", term)
    return None
