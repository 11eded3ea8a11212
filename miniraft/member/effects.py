"""What `Member.drain` returns: work for the driver (server or simulator) and notes for operators."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any, NamedTuple

if TYPE_CHECKING:
    from collections.abc import Sequence

    from miniraft.common.tasks import InlineFuture, Result
    from miniraft.errors import EtcdError
    from miniraft.member.maintenance.alarms import Alarm
    from miniraft.member.membership.member_list import MemberInfo
    from miniraft.raft.entry import Entry
    from miniraft.raft.message import Message
    from miniraft.raft.observation import Observation
    from miniraft.raft.state import HardState, SnapshotMetadata
    from miniraft.storage.keyspace.hashes import RevisionHash


class Persist(NamedTuple):
    """A record to append to the log and sync; then call `Member.persisted(sequence)`.

    Several may be pending. They must be written in order and may be synced together, in which case
    it is enough to report the last sequence.
    """

    sequence: int
    hard_state: HardState | None
    entries: Sequence[Entry]


def merge(persists: Sequence[Persist]) -> Persist:
    """Returns a single Persist that has the same effect on the log as writing these in order.

    The entries of a later Persist replace all earlier ones from their first index on.
    """
    last = persists[-1]
    if len(persists) == 1:
        return last
    hard_state: HardState | None = None
    entries: list[Entry] = []
    for persist in persists:
        if persist.hard_state is not None:
            hard_state = persist.hard_state
        if persist.entries:
            if entries:
                del entries[max(0, persist.entries[0].index - entries[0].index) :]
            entries += persist.entries
    return Persist(last.sequence, hard_state, entries)


@dataclass(slots=True)
class Reply:
    """The outcome of a request, not yet passed to its future."""

    future: InlineFuture[Any]  # `Replies.resolve` has checked that the result is of its type
    result: object
    error: EtcdError | None

    def deliver(self) -> None:
        """Resolves or fails the future, which runs the code that waits for it."""
        if self.error is None:
            self.future.resolve(self.result)
        else:
            self.future.fail(self.error.with_traceback(None))


class Replies(list[Reply]):
    """Collects replies until the end of a drain.

    The member never resolves a future itself: the waiting code would run at once, and could call the member
    while that is halfway through an event.
    """

    def resolve(self, future: InlineFuture[Result], result: Result) -> None:
        """Adds a result."""
        self.append(Reply(future, result, None))

    def fail(self, future: InlineFuture[Result], error: EtcdError) -> None:
        """Adds an error."""
        self.append(Reply(future, None, error))


@dataclass(slots=True)
class Effects:
    """What the driver has to do after a `Member.drain()`.

    - `messages`: send these now. Those that have to wait for the log are returned by `Member.persisted`.
    - `persist`: write this to the log; see `Persist`.
    - `replies`: deliver these.
    - `observations`: log these; they report what Raft has done.
    - `install_snapshot`: replace log and keyspace by this snapshot from the leader, whose data the
      transport has already stored durably in a separate file. Write and sync the snapshot record,
      swap the store, call `Member.snapshot_installed`, and only then continue with this and later
      `persist`s. If a crash interrupts this, the store is behind the log, which is repaired at the
      next start (see `member/start/fit.py`). The member applies nothing in the meantime.
    - `compacted_snapshot`: append this snapshot record to the log; once it is synced, the log on
      disk may be purged up to it.
    - `notes`: log these for the operator.
    - `membership_changed`: update the connections to peers to match `Member.cluster`.
    - `is_unfinished`: there are entries left to apply; drain again soon, after other pending work.
    - `stop_reason`: the member cannot continue, for instance because it was removed from the cluster or
      an entry is corrupt. Log the reason and stop. Do not commit the store again: it may contain a
      partially applied change.
    - `is_removed`: it stops because of its removal, which is no failure.
    """

    persist: Persist | None = None
    messages: list[Message] = field(default_factory=list)
    replies: Sequence[Reply] = ()
    observations: list[Observation] = field(default_factory=list)
    notes: list[Note] = field(default_factory=list)
    install_snapshot: SnapshotMetadata | None = None
    compacted_snapshot: SnapshotMetadata | None = None  # None: nothing new
    membership_changed: bool = False
    is_unfinished: bool = False
    stop_reason: str = ""
    is_removed: bool = False


class MembersChanged(NamedTuple):
    """A membership change has been applied."""

    kind: int  # ConfigChangeKind
    member: MemberInfo  # the affected member after the change; a removed one as it was before
    before: Sequence[MemberInfo]
    after: Sequence[MemberInfo]
    entry_index: int = 0


class AlarmChanged(NamedTuple):
    """An alarm has been raised or disarmed."""

    alarm: Alarm
    is_raised: bool


class CompactionDue(NamedTuple):
    """Auto-compaction is due on this leader."""

    target: int  # the revision to compact to
    revision: int  # the current revision


class CompactionFinished(NamedTuple):
    """A compaction has dropped all its revisions."""

    revision: int
    revision_hash: RevisionHash | None  # None: another compaction was in progress when this one was recorded


class VersionAgreed(NamedTuple):
    """The cluster version has been set or changed."""

    version: str


Note = MembersChanged | AlarmChanged | CompactionDue | CompactionFinished | VersionAgreed
