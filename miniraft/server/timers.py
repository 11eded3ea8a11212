"""A member's periodic work on the event loop: ticks, history for slow watchers, and compactions."""

from __future__ import annotations

import time
from typing import TYPE_CHECKING

from miniraft.server.peers.dialing import PEER_HTTP2

if TYPE_CHECKING:
    import asyncio
    from collections.abc import Callable

    from miniraft.member.member import Member
    from miniraft.server.config.settings import ServerConfig
    from miniraft.storage.watch.hub import WatchHub

_LONG_STALL_SECONDS = PEER_HTTP2.ping_timeout_ms / 1000  # the peers may then give up their connections
_CATCH_UP_SECONDS = 1.0  # for reading what has arrived during such a stall
_PAUSE_PER_OTHER_WORK = 30  # high, so that a few requests are enough for a whole pause
_STEPS_PER_CHANGE = 6  # a revision is hashed, found in the index and dropped; twice that, to gain ground
_MAX_EXTRA_REVISIONS = 120_000
_SLICE_REVISIONS = 2000  # a call ends with its stage of the compaction, and the next stage gets the rest


class Ticker:
    """Calls `on_tick` at a fixed interval, without drift or bursts.

    Ticks missed while the event loop was blocked are skipped. Running them all at once would look like an
    election timeout, although the leader's heartbeats are waiting in the socket. If the delay exceeds
    `stall_threshold_ms`, `on_stall` is called with the delay of the tick and the CPU time this thread
    has used since the previous tick, both in milliseconds.
    """

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        interval_ms: int,
        on_tick: Callable[[], None],
        on_stall: Callable[[int, int], None],
        stall_threshold_ms: int,
    ) -> None:
        self._loop = loop
        self._interval_seconds = interval_ms / 1000
        self._on_tick = on_tick
        self._on_stall = on_stall
        self._stall_threshold_seconds = stall_threshold_ms / 1000
        self.missed = 0  # ticks skipped before the last one
        self._computed_seconds = time.thread_time()
        self._caught_up_at = 0.0
        self._due = loop.time() + self._interval_seconds
        self._timer = loop.call_at(self._due, self._tick)

    def stop(self) -> None:
        """Stops the ticks."""
        self._timer.cancel()

    @property
    def has_just_resumed(self) -> bool:
        """Whether the event loop may still be reading what arrived during a long stall, such as a pause.

        That input can come before the overdue tick.
        """
        return self._is_long_overdue() or self._loop.time() < self._caught_up_at

    def _is_long_overdue(self) -> bool:
        return self._loop.time() - self._due >= _LONG_STALL_SECONDS

    def _tick(self) -> None:
        if self._is_long_overdue():
            self._caught_up_at = self._loop.time() + _CATCH_UP_SECONDS
        late_seconds = self._loop.time() - self._due
        self.missed = int(late_seconds / self._interval_seconds) if late_seconds > 0 else 0
        self._due += (1 + self.missed) * self._interval_seconds
        self._timer = self._loop.call_at(self._due, self._tick)
        before, self._computed_seconds = self._computed_seconds, time.thread_time()
        if late_seconds > self._stall_threshold_seconds:
            self._on_stall(int(late_seconds * 1000), int((self._computed_seconds - before) * 1000))
        self._on_tick()


class WatchReplayer:
    """Replays history for watchers that have fallen behind, one step at a time.

    After each step it pauses for as long as the step took, so that replaying uses at most half of the event
    loop's time. The pause is shorter if the last one was hardly used, as on an idle member.
    """

    def __init__(self, loop: asyncio.AbstractEventLoop, hub: WatchHub) -> None:
        self._loop = loop
        self._hub = hub
        self._is_stopped = False
        self._is_scheduled = False
        self._cpu_seconds = 0.0  # of this thread, after the last step
        hub.on_replay_due = self._begin

    def stop(self) -> None:
        """Stops the replay."""
        self._is_stopped = True

    def _begin(self) -> None:
        if not self._is_scheduled:
            self._is_scheduled = True
            self._loop.call_soon(self._step)

    def _step(self) -> None:
        if self._is_stopped:
            return
        longest_pause_seconds = _PAUSE_PER_OTHER_WORK * (time.thread_time() - self._cpu_seconds)
        began = time.perf_counter()  # uvloop updates its own clock only once per turn
        self._is_scheduled = self._hub.replay_step()
        self._cpu_seconds = time.thread_time()
        if self._is_scheduled:
            self._loop.call_later(min(time.perf_counter() - began, longest_pause_seconds), self._step)


class CompactionPacer:
    """Drops compacted revisions in batches, with a pause for other work after each one.

    A batch grows with the writes since the last one, so that compactions keep up with any rate of writes.
    """

    def __init__(
        self, loop: asyncio.AbstractEventLoop, member: Member, config: ServerConfig, wake: Callable[[], None]
    ) -> None:
        self._loop = loop
        self._member = member
        self._config = config
        self._wake = wake
        self._changes_before = 0  # at the last batch
        self._timer: asyncio.TimerHandle | None = None

    def resume(self) -> None:
        """Starts to work on an unfinished compaction, unless the next batch is already scheduled."""
        if self._timer is None and self._member.compaction_unfinished:
            self._changes_before = self._changes()
            self._step()

    def stop(self) -> None:
        """Cancels the next batch."""
        if self._timer is not None:
            self._timer.cancel()

    def _changes(self) -> int:
        counters = self._member.keyspace.counters
        return counters.puts + counters.deletes

    def _step(self) -> None:
        self._timer = None
        batch, changes = self._config.compaction_batch_limit, self._changes()
        extra = min(_STEPS_PER_CHANGE * (changes - self._changes_before), _MAX_EXTRA_REVISIONS)
        self._changes_before = changes
        slices, rest = divmod(extra, _SLICE_REVISIONS)
        for limit in [batch + rest] + [_SLICE_REVISIONS] * slices:
            self._member.continue_compaction(limit)
        self._wake()
        if self._member.compaction_unfinished:
            self._timer = self._loop.call_later(self._config.compaction_sleep_interval_seconds, self._step)
