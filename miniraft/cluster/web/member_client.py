"""Moved to `miniraft/view/member_client.py`."""

from miniraft.view.member_client import MemberClient

__all__ = ["MemberClient"]
