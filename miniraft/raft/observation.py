"""Events inside Raft that are reported for people, such as the steps of an election.

Raft appends them to `Ready.observations`. They appear in the server's log, the simulator's traces and the
live view of `miniraft cluster`. No decision depends on them.
"""

from __future__ import annotations

from typing import NamedTuple

from miniraft.raft.message import is_granted

# The reasons of the election in which the first leader of a restored or forced cluster skips to a later term.
RESTORE, FORCED = "restore", "forced"


class ElectionStarted(NamedTuple):
    """This member started an election, `ticks_without_leader` ticks after it last heard from a leader."""

    term: int  # the term it campaigns for
    pre_vote: bool
    ticks_without_leader: int
    # "timeout", "transfer", "disconnected" (from the leader), "first" (of a new cluster), RESTORE or FORCED
    reason: str


class VoteCast(NamedTuple):
    """This member granted or refused a vote."""

    term: int
    candidate: int
    pre_vote: bool
    result: int  # VoteResult

    @property
    def granted(self) -> bool:
        """Whether the vote was granted, even if by a member that is recovering."""
        return is_granted(self.result)


class VoteReceived(NamedTuple):
    """This candidate received a reply to its vote request, or voted for itself."""

    term: int
    voter: int
    pre_vote: bool
    result: int  # VoteResult
    granted_count: int  # without the votes of recovering members
    rejected_count: int
    quorum: int

    @property
    def granted(self) -> bool:
        """Whether the vote was granted, even if by a member that is recovering."""
        return is_granted(self.result)


class LeaderElected(NamedTuple):
    """This member won an election."""

    term: int


class LeaderChanged(NamedTuple):
    """This member follows a new leader, or no longer knows one (`leader` is 0).

    If both leaders are the same, it has reconnected, and the member's pre-vote was needless.
    """

    term: int
    leader: int
    previous_leader: int


HIGHER_TERM = "higher term"
RAISING_TERM = "raising the term"  # a leader does that once after each restore


class SteppedDown(NamedTuple):
    """This leader or candidate became a follower."""

    # The term in which the member now follows. After HIGHER_TERM, it had its role in an earlier one.
    term: int
    role: str
    reason: str  # one of the two above, or "quorum lost", "leader found", "election lost", "removed", ...


class LogTruncated(NamedTuple):
    """Uncommitted entries that conflicted with the leader's log were removed (section 5.3)."""

    term: int
    first_index: int
    last_index: int


class SnapshotNeeded(NamedTuple):
    """The leader sends a snapshot because its log no longer holds the follower's next entry."""

    follower: int
    follower_next_index: int
    first_index: int


class TransferStarted(NamedTuple):
    """A leadership transfer started."""

    term: int
    target: int
    # If a stalled disk caused the transfer, the ticks for which it has completed no write. Otherwise 0.
    stalled_ticks: int = 0


class TransferAborted(NamedTuple):
    """A leadership transfer was aborted, usually because it took longer than an election timeout."""

    term: int
    target: int


class RecoveryStarted(NamedTuple):
    """This member may have forgotten votes and entries. `witness` detected it; 0: it knew at its start."""

    last_index: int
    witness: int
    is_sole_voter: bool = False
    is_new: bool = False  # its directory is not a stale copy, but a new one


class RecoveryFinished(NamedTuple):
    """This member votes and counts again; its log has reached `last_index`."""

    last_index: int


class MajorityForgot(NamedTuple):
    """This member was elected by all voters, most of which may have forgotten entries."""

    # The last index of this member's log, which is the most up-to-date one.
    last_index: int
    members: tuple[int, ...]


Observation = (
    ElectionStarted
    | VoteCast
    | VoteReceived
    | LeaderElected
    | LeaderChanged
    | SteppedDown
    | LogTruncated
    | SnapshotNeeded
    | TransferStarted
    | TransferAborted
    | RecoveryStarted
    | RecoveryFinished
    | MajorityForgot
)
