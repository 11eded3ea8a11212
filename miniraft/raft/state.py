"""The persistent state of a member, the cluster's configuration, Raft's settings and its exceptions.

`HardState` has currentTerm and votedFor of figure 2. As in etcd, it also stores the commit index, which the
paper keeps in memory: a membership change takes effect when it is applied, and a restart must not undo it.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import NamedTuple

NO_MEMBER = 0


class ConfigChangeKind:
    """How a membership change alters ConfigState. The values match ConfigChange.Kind in `proto/`."""

    ADD_VOTER = 0
    ADD_LEARNER = 1
    REMOVE = 2
    UPDATE = 3  # leaves ConfigState as it is
    PROMOTE = 4  # learner becomes voter


class ConfigState(NamedTuple):
    """The members of the cluster. Invariant: both tuples are sorted and disjoint; `voters` is not empty."""

    voters: tuple[int, ...]
    learners: tuple[int, ...] = ()

    @property
    def members(self) -> tuple[int, ...]:
        """Voters and learners."""
        return self.voters + self.learners

    def changed(self, kind: int, member_id: int) -> ConfigState:
        """Returns the membership after one change, or `self` if the change is not possible.

        The last voter cannot be removed, because the cluster could never commit an entry again.
        """
        voters, learners = set(self.voters), set(self.learners)
        known = member_id in voters or member_id in learners
        if kind == ConfigChangeKind.ADD_VOTER and not known:
            voters.add(member_id)
        elif kind == ConfigChangeKind.ADD_LEARNER and not known:
            learners.add(member_id)
        elif kind == ConfigChangeKind.PROMOTE and member_id in learners:
            learners.remove(member_id)
            voters.add(member_id)
        elif kind == ConfigChangeKind.REMOVE and known and voters != {member_id}:
            voters.discard(member_id)
            learners.discard(member_id)
        else:
            return self
        return ConfigState(tuple(sorted(voters)), tuple(sorted(learners)))


class HardState(NamedTuple):
    """What must be durable before any message that depends on it is sent (figure 2, "persistent state").

    `commit` may lag behind, but not behind an applied membership change.
    """

    term: int
    vote: int  # the member voted for in `term`, or NO_MEMBER
    commit: int


class SnapshotMetadata(NamedTuple):
    """The last log entry included in a snapshot of the state machine, and the membership at that entry."""

    index: int  # type: ignore[assignment]  # shadows tuple.index, which is not used
    term: int
    config: ConfigState


class Role:
    """The current role of a member. A learner is a FOLLOWER that does not vote."""

    FOLLOWER = "follower"
    PRE_CANDIDATE = "pre-candidate"
    CANDIDATE = "candidate"
    LEADER = "leader"


@dataclass(frozen=True, slots=True)
class RaftConfig:
    """Raft's settings. Times are in ticks; one tick is the heartbeat interval.

    Raises ValueError if a setting is out of range.
    """

    member_id: int
    election_ticks: int = 10  # each election timeout is random in [election_ticks, 2 * election_ticks)
    pre_vote: bool = True
    check_quorum: bool = True
    max_append_bytes: int = 1024 * 1024  # entries in one AppendEntries, which always holds at least one
    max_probe_bytes: int = 8 * 1024  # a follower that may lack more is probed without entries
    max_inflight_appends: int = 256  # unacknowledged AppendEntries per follower
    max_uncommitted_bytes: int = 256 * 1024 * 1024  # proposals that would exceed it are dropped
    # After a snapshot was sent, the entries that follow it are kept for the follower within these limits.
    snapshot_catchup_bytes: int = 256 * 1024 * 1024
    snapshot_catchup_ticks: int = 18_000  # 30 minutes with ticks of 100 ms

    def __post_init__(self) -> None:
        if self.member_id <= 0:
            raise ValueError(f"member_id {self.member_id} must be positive")
        if self.election_ticks < 2:
            raise ValueError(f"election_ticks {self.election_ticks} must exceed 1, the heartbeat interval")
        if min(self.max_append_bytes, self.max_inflight_appends, self.max_uncommitted_bytes) < 1:
            raise ValueError("max_append_bytes, max_inflight_appends, max_uncommitted_bytes must be positive")
        if min(self.snapshot_catchup_bytes, self.snapshot_catchup_ticks) < 0:
            raise ValueError("snapshot_catchup_bytes, snapshot_catchup_ticks must not be negative")


class ProposalDropped(Exception):
    """A proposal was not accepted, for instance because there is no leader or too much is uncommitted."""


class InvariantViolation(Exception):
    """The state contradicts Raft's guarantees, so continuing could lose or contradict acknowledged data.

    Either a durable log was lost or modified outside Raft, or there is a bug. The text names the violated
    rule and the values involved. The member must stop.
    """


class OtherHistory(InvariantViolation):
    """The leader's log contradicts an entry that this member knows to be committed."""
