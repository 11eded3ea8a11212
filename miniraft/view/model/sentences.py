"""Turns a member's typed events into sentences, in the words of its log, and into steps of an election."""

from __future__ import annotations

from typing import TYPE_CHECKING

from miniraft.pb import observer_pb2 as pb
from miniraft.raft import observation as raft
from miniraft.raft.narration import Narrator
from miniraft.raft.state import Role
from miniraft.view.model.elections import CANDIDATE, FOLLOWER, LEADER, PRE_CANDIDATE, Step

if TYPE_CHECKING:
    from collections.abc import Callable

ROLES: dict[int, str] = {
    pb.FOLLOWER: FOLLOWER,
    pb.PRE_CANDIDATE: PRE_CANDIDATE,
    pb.CANDIDATE: CANDIDATE,
    pb.LEADER: LEADER,
}


class Sentences:
    """Describes the events of one member process, and leaves out those that say nothing new."""

    def __init__(self, member_id: int, name_of: Callable[[int], str]) -> None:
        self._member_id = member_id
        self._name_of = name_of
        self._narrator = Narrator(member_id, 1, name_of)  # events have milliseconds where Raft has ticks
        self._said: set[Step] = set()  # about pre-votes, since anything else happened
        self._has_told_loss = False  # a sentence has shown that it no longer counts on its last leader

    def of(self, event: pb.Event) -> tuple[str, Step | None]:
        """Returns an event's sentence (empty if it would say nothing new), and its election step, if any."""
        seen = _observation(event)
        if seen is None:
            return "", None
        line = self._narrator.describe(seen, event.uptime_us // 1000)
        step = self._step(seen, str(line.fields.get("reason", "")))
        is_implied = self._is_implied(seen)
        return "" if self._repeats(step) or is_implied else line.message, step

    def _is_implied(self, seen: raft.Observation) -> bool:
        """Returns whether another sentence implies the observation, and remembers what this one does."""
        match seen:
            case raft.VoteReceived(voter=self._member_id):  # every candidate votes for itself
                return seen.pre_vote or seen.quorum != 1
            case raft.LeaderChanged(leader=0):
                return self._has_told_loss
            case raft.ElectionStarted(pre_vote=True, ticks_without_leader=0, reason="timeout"):
                return True  # only a sole voter does not wait, and it asks nobody
            case raft.SteppedDown(role=Role.PRE_CANDIDATE):  # its vote or its new leader shows that
                return True
            case raft.ElectionStarted() | raft.SteppedDown() | raft.VoteCast(granted=True):
                self._has_told_loss = True
            case raft.LeaderChanged() | raft.LeaderElected():
                self._has_told_loss = False
        return False

    def _repeats(self, step: Step | None) -> bool:
        """Returns whether this pre-vote or step-down was already described, and remembers it.

        Without a majority, members exchange the same pre-votes every second or two, possibly for hours.
        """
        if step is None:
            return False
        if not step.pre_vote and step.what != "steps-down":
            self._said.clear()
            return False
        step = step._replace(silence_ms=0)
        was_said = step in self._said
        self._said.add(step)
        return was_said

    def _step(self, seen: raft.Observation, refusal: str) -> Step | None:
        name_of = self._name_of
        match seen:
            case raft.ElectionStarted(term, pre_vote, silence_ms, reason):
                return Step("stands", term, pre_vote, reason=reason, silence_ms=silence_ms)
            case raft.VoteCast(term, candidate, pre_vote):
                return Step("cast", term, pre_vote, name_of(candidate), seen.granted, refusal)
            case raft.VoteReceived(term, voter, pre_vote):
                return Step("received", term, pre_vote, name_of(voter), seen.granted, refusal, seen.quorum)
            case raft.LeaderElected(term):
                return Step("elected", term)
            case raft.LeaderChanged(term, 0, previous):
                return Step("leaderless", term, other=name_of(previous))
            case raft.LeaderChanged(term, leader):
                return Step("follows", term, other=name_of(leader))
            case raft.SteppedDown(term, _, reason):
                return Step("steps-down", term, reason=reason)
            case raft.LogTruncated(term):
                return Step("truncated", term)
        return None


def _observation(event: pb.Event) -> raft.Observation | None:
    """Converts a protobuf event to Raft's `Observation`; None if it is not a Raft event, or is unknown."""
    what = event.WhichOneof("what")
    term, it = event.term, getattr(event, what or "term")
    makers: dict[str | None, Callable[[], raft.Observation]] = {
        "election_started": lambda: raft.ElectionStarted(term, it.pre_vote, it.silence_ms, it.reason),
        "vote_cast": lambda: raft.VoteCast(term, it.candidate, it.pre_vote, it.refusal),
        "vote_received": lambda: raft.VoteReceived(
            term, it.voter, it.pre_vote, it.refusal, it.granted_count, it.rejected_count, it.quorum
        ),
        "leader_elected": lambda: raft.LeaderElected(term),
        "leader_changed": lambda: raft.LeaderChanged(term, it.leader, it.previous_leader),
        "stepped_down": lambda: raft.SteppedDown(term, ROLES.get(it.role, "member"), it.reason),
        "log_truncated": lambda: raft.LogTruncated(term, it.first_index, it.last_index),
        "snapshot_needed": lambda: raft.SnapshotNeeded(it.follower, it.follower_next_index, it.first_index),
        "transfer_started": lambda: raft.TransferStarted(term, it.target, it.stalled_ms),
        "transfer_aborted": lambda: raft.TransferAborted(term, it.target),
    }
    return makers[what]() if what in makers else None
