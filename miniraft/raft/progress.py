"""A leader's view of one follower's progress (figure 2, nextIndex and matchIndex), and its flow control.

state      next state                                     AppendEntries
probe      replicate once a matching entry is found       one, then none until the follower replies to it
                                                          or to a heartbeat
replicate  probe if an AppendEntries is rejected or lost  a stream, up to a full window
snapshot   replicate once the follower has the snapshot,  none
           probe if the transfer ended before
"""

from __future__ import annotations

from collections import deque
from dataclasses import dataclass
from enum import StrEnum
from typing import NamedTuple


class ProgressState(StrEnum):
    """How entries are sent to a follower."""

    PROBE = "probe"
    REPLICATE = "replicate"
    SNAPSHOT = "snapshot"


class ProgressView(NamedTuple):
    """One member's progress, as returned by `Raft.progress`."""

    member_id: int
    match: int  # the last entry known to be on the member's disk
    is_learner: bool


# The window also limits the bytes in flight, to this many AppendEntries of the maximum size.
WINDOW_FULL_APPENDS = 8
_BUSY_BYTES = 128 * 1024  # 10 ms at 100 Mbit/s
_NEVER_TICKS = 1 << 29


@dataclass(slots=True)
class Contact:
    """What a leader has heard from a follower, and how many ticks ago. See `liveness.py`."""

    # The ticks since the follower's last reply.
    silent_ticks: int = _NEVER_TICKS
    # The ticks since forwarded entries, or a part of them, last arrived from the follower.
    data_silent_ticks: int = _NEVER_TICKS
    # The ticks for which the follower's forwarded writes have not arrived, or 0 if they do.
    blocked_ticks: int = 0
    # The ticks since the follower last said that it has forwarded writes.
    query_silent_ticks: int = _NEVER_TICKS
    # The follower's match index at the last tick, which shows whether it makes progress.
    match: int = 0
    # Since its last progress
    stalled_ticks: int = 0
    # The ticks for which the follower has reported that no entries arrive, or 0 if they do.
    starved_ticks: int = 0
    is_storing: bool = False  # it has reported that it waits for its disk
    has_missed_snapshot: bool = False

    def progressed(self) -> None:
        """Records that the follower lacks nothing, or less than before."""
        self.stalled_ticks = self.starved_ticks = 0
        self.is_storing = self.has_missed_snapshot = False


class Progress:
    """The progress of one follower.

    Invariant: `match < next`, and `match` never decreases, because those entries are durable on the follower.
    A follower that has lost them gets a new `Progress`.
    """

    __slots__ = (
        "_inflight",
        "_match_at_heartbeat",
        "_max_appends",
        "_max_bytes",
        "_repeat_probe",
        "awaited_commit",
        "commit_sent",
        "contact",
        "inflight_bytes",
        "match",
        "member_id",
        "needs_reply",
        "next",
        "paused",
        "pending_snapshot",
        "read_round",
        "snapshot_index",
        "snapshot_sent_at",
        "state",
    )

    def __init__(self, member_id: int, next_index: int, max_appends: int, max_append_bytes: int) -> None:
        self.member_id = member_id
        self.match = 0
        self.next = next_index
        self.state = ProgressState.PROBE
        # In the state PROBE, whether the leader waits for a reply before it sends again.
        self.paused = False
        self.needs_reply = False  # an AppendEntries is due, even an empty one, to learn the match index
        self.commit_sent = 0  # the commit index that the follower reaches with the messages sent so far
        # A read index that the follower got while it was busy. It may not know yet that this is committed.
        self.awaited_commit = 0
        # In the state SNAPSHOT, the index of the snapshot that is being sent.
        self.pending_snapshot = 0
        # The index of the last snapshot sent. It is reset once the follower has caught up, or is too slow.
        self.snapshot_index = 0
        # The tick at which that snapshot was sent.
        self.snapshot_sent_at = 0
        self.contact = Contact()
        self.read_round = 0  # the newest read-index round it has confirmed
        self.inflight_bytes = 0
        self._inflight: deque[tuple[int, int]] = deque()  # (last index, bytes) of AppendEntries with entries
        self._max_appends = max_appends
        self._max_bytes = max_append_bytes * WINDOW_FULL_APPENDS
        self._match_at_heartbeat = 0
        self._repeat_probe = False  # a heartbeat interval has passed since the last probe

    @property
    def window_full(self) -> bool:
        """Whether no more entries may be sent until the follower replies."""
        return len(self._inflight) >= self._max_appends or self.inflight_bytes >= self._max_bytes

    @property
    def is_busy(self) -> bool:
        """Whether so much is in flight that a slow link to the follower would be congested."""
        return self.inflight_bytes >= _BUSY_BYTES

    def wants_append(self, last_index: int) -> bool:
        """Returns whether an AppendEntries (or a snapshot) should be sent now."""
        if self.state is ProgressState.REPLICATE:
            return self.needs_reply or (self.next <= last_index and not self.window_full)
        if self.state is ProgressState.PROBE:
            return not self.paused and (self.needs_reply or self.next <= last_index)
        return False

    def wants_commit(self) -> bool:
        """Returns whether the follower could commit more of its entries if it knew a higher commit index."""
        return self.state is ProgressState.REPLICATE and self.commit_sent < self.next - 1

    # Sent ---------------------------------------------------------------------------------
    def sent_append(self, last_index: int, size_bytes: int, committed: int) -> None:
        """Records an AppendEntries up to `last_index`; `size_bytes` is 0 if it contains no entries.

        `committed` is the commit index that the message carries.
        """
        self.needs_reply = False
        if self.state is ProgressState.PROBE:
            self.paused = True
            return
        self.commit_sent = min(committed, last_index)
        if size_bytes:
            self.next = last_index + 1  # optimistic: the next AppendEntries does not wait for the reply
            self._inflight.append((last_index, size_bytes))
            self.inflight_bytes += size_bytes

    def heartbeat_interval_passed(self) -> None:
        """Requests a new reply if no entry in flight was acknowledged during the last heartbeat interval."""
        if self._inflight and self.match == self._match_at_heartbeat:
            self.needs_reply = True
        self._match_at_heartbeat = self.match
        self._repeat_probe = True

    def connected(self) -> None:
        """Records a new connection: a probe that was sent before may be lost."""
        self._repeat_probe = True

    # Replies ------------------------------------------------------------------------------
    def heartbeat_acked(self) -> bool:
        """Records that the follower is reachable; returns whether to repeat a probe that may be lost.

        A probe is repeated at most once per heartbeat interval or new connection.
        """
        self.contact.silent_ticks = 0
        if self.state is not ProgressState.PROBE or not self._repeat_probe:
            return False
        self._repeat_probe = False
        self.paused = False
        self.needs_reply = True
        return True

    def accepted(self, index: int, compacted_index: int) -> bool:
        """Records that the follower has all entries up to `index`; returns whether `match` advanced.

        `compacted_index` is the last entry that was removed from the leader's log.
        """
        advanced = index > self.match
        if advanced:
            self.match = index
            self.next = max(self.next, index + 1)
        if self.state is ProgressState.REPLICATE:
            inflight = self._inflight
            while inflight and inflight[0][0] <= index:
                self.inflight_bytes -= inflight.popleft()[1]
        elif self.state is ProgressState.PROBE or self.match >= min(self.pending_snapshot, compacted_index):
            self.become_replicate()  # also if the snapshot is no longer needed
        return advanced

    def rejected(self, previous: int, retry_after: int) -> None:
        """Records that the logs do not match at `previous`.

        The next AppendEntries starts after `retry_after`, or after `match` if that is higher. Rejections of
        older AppendEntries are ignored.
        """
        if self.state is ProgressState.REPLICATE:
            if previous > self.match:
                self.become_probe()
        elif self.state is ProgressState.PROBE and previous == self.next - 1:
            self.next = max(min(previous, retry_after + 1), self.match + 1)
            self.paused = False

    # States -------------------------------------------------------------------------------
    def become_probe(self) -> None:
        """Restarts after the last entry that the follower is known to have."""
        self.next = max(self.match, self.pending_snapshot) + 1
        self._enter(ProgressState.PROBE)

    def become_replicate(self) -> None:
        """Starts to stream the entries after `match`."""
        self._enter(ProgressState.REPLICATE)
        self.next = self.match + 1

    def become_snapshot(self, index: int, tick: int) -> None:
        """Stops sending entries while a snapshot at `index` is transferred."""
        self._enter(ProgressState.SNAPSHOT)
        self.pending_snapshot = self.snapshot_index = index
        self.snapshot_sent_at = tick

    def _enter(self, state: ProgressState) -> None:
        self.state = state
        self.paused = False
        self.needs_reply = False
        self.commit_sent = 0
        self.pending_snapshot = 0
        self._inflight.clear()
        self.inflight_bytes = 0
