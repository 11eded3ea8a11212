"""Moved to `miniraft/view/state.py`."""

from miniraft.view.state import Answer, ClusterView, Event, MemberView, quorum_words

__all__ = ["Answer", "ClusterView", "Event", "MemberView", "quorum_words"]
