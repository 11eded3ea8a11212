"""Checks how each member handles each message, by the rules for receivers in figure 2 of the paper.

A member that breaks one does harm only in rare circumstances, which `raft_checker.py` would have to wait for.

- a member votes for one candidate in a term, and only for one whose log is at least as up to date as its own;
- AppendEntries commits nothing beyond the leader's commit index, or beyond the last entry that it carries.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from miniraft.raft.message import AppendEntries, RequestVote
from miniraft.raft.state import NO_MEMBER
from miniraft.sim.world import Observer, Violation

if TYPE_CHECKING:
    from miniraft.raft.message import Message
    from miniraft.raft.raft import Raft
    from miniraft.raft.state import HardState
    from miniraft.sim.cluster.server import SimServer


class MessageRules(Observer):
    """Compares a member's term, vote and commit index before and after a message."""

    def received(self, server: SimServer, message: Message, before: HardState, raft: Raft) -> None:
        if isinstance(message, AppendEntries):
            last_new = message.previous_index + len(message.entries)
            if raft.committed > max(before.commit, min(message.commit, last_new)):
                raise Violation(
                    f"following: {server.name} commits entry {raft.committed} on a message that ends at entry"
                    f" {last_new}, with commit index {message.commit}"
                )
        elif isinstance(message, RequestVote) and (raft.term, raft.vote) != (before.term, before.vote):
            if raft.term == before.term and before.vote != NO_MEMBER:
                raise Violation(f"voting: {server.name} votes twice in term {raft.term}")
            own, other = (raft.log.last_term, raft.last_index), (message.last_term, message.last_index)
            if raft.vote == message.sender and other < own:
                raise Violation(
                    f"voting: {server.name} votes for a log that ends at (term, index) {other}, its own ends"
                    f" at {own}"
                )
