"""What all parts of a run share: virtual time, the servers, the observers and the trace."""

from __future__ import annotations

from dataclasses import dataclass, field
from heapq import heappop, heappush
from math import ceil
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Callable

    from miniraft.member.effects import Effects
    from miniraft.member.maintenance.findings import DataDiffers, DataDisputed
    from miniraft.member.member import Member
    from miniraft.pb.log_pb2 import ConfigChange
    from miniraft.raft.message import Message
    from miniraft.raft.raft import Raft
    from miniraft.raft.state import HardState, SnapshotMetadata
    from miniraft.sim.cluster.network import Network
    from miniraft.sim.cluster.server import SimServer
    from miniraft.sim.options import Options
    from miniraft.storage.log.recovery import RecoveredLog
    from miniraft.storage.store import Store


class Violation(Exception):
    """The cluster violated a guarantee. The message says which, where, and with which values."""


def to_us(seconds: float) -> int:
    """Converts seconds to µs, rounding up so that a timer never fires before its deadline."""
    return max(ceil(seconds * 1e6), 0)


def must_not_fail(_result: object, error: BaseException | None) -> None:
    """Re-raises a background task's error, which fails the run. Use it as the task's completion callback."""
    if error is not None:
        raise error


class Scheduler:
    """Virtual time. Runs actions in order of time, and simultaneous ones in the order they were scheduled.

    Invariant: `now_us` never decreases; no action runs before its time.
    """

    def __init__(self) -> None:
        self.now_us = 0
        self._queue: list[tuple[int, int, Callable[[], None]]] = []
        self._count = 0

    @property
    def next_us(self) -> int | None:
        """The time of the next scheduled action, if there is one."""
        return self._queue[0][0] if self._queue else None

    def after(self, delay_us: int, action: Callable[[], None]) -> None:
        """Schedules `action` for `delay_us` (>= 0) from now."""
        self._count += 1
        heappush(self._queue, (self.now_us + delay_us, self._count, action))

    def run_next(self, latest_us: int | None = None) -> None:
        """Advances to the next scheduled time, at most to `latest_us`, and runs the actions that are due.

        Raises RuntimeError if nothing is scheduled and there is no limit.
        """
        times_us = [self._queue[0][0]] if self._queue else []
        if latest_us is not None:
            times_us.append(latest_us)
        if not times_us:
            raise RuntimeError("deadlock: all tasks are waiting and no event is scheduled")
        self.run_until(min(times_us))

    def run_until(self, time_us: int) -> None:
        """Runs the actions scheduled up to `time_us`, and advances the clock to that time."""
        queue = self._queue
        while queue and queue[0][0] <= time_us:
            self.now_us, _, action = heappop(queue)
            action()
        self.now_us = time_us


class Observer:
    """Receives the events of all servers. Subclasses override the methods that they need."""

    def started(self, server: SimServer, recovered: RecoveredLog) -> None:
        """Called when the server has started and recovered its log."""

    def received(self, server: SimServer, message: Message, before: HardState, raft: Raft) -> None:
        """Called after a member has handled a message. `before` has its earlier term, vote and commit."""

    def drained(self, server: SimServer, member: Member, effects: Effects) -> None:
        """Called when the member has handled a batch of events, before its `effects` are executed."""

    def persisted(self, server: SimServer, sequence: int) -> None:
        """Called when the server believes that Persists up to `sequence` are durable."""

    def stored(self, server: SimServer, store: Store, index: int) -> None:
        """Called when the server commits a store, or gives it to a peer, as the state after `index`."""

    def installed(self, server: SimServer, snapshot: SnapshotMetadata) -> None:
        """Called when a leader's snapshot has replaced the log and the store, before the member knows."""

    def change_accepted(self, server: SimServer, change: ConfigChange) -> None:
        """Called when a membership change has passed the server's checks and is about to be proposed."""

    def defeated(self, server: SimServer, verdict: DataDiffers | DataDisputed) -> None:
        """Called when a corruption check is about to stop the server's member."""

    def crashed(self, server: SimServer) -> None:
        """Called when the server's process has ended, and its pending requests are lost."""

    def rolled_back(self, server: SimServer) -> None:
        """Called when the directory of a server that is down was replaced with a stale copy."""


@dataclass(slots=True)
class World:
    """The state that all parts of a run share.

    Invariant: every server in `servers` is in `all_servers`, and every server's name in `names`.
    """

    scheduler: Scheduler
    network: Network
    trace: Trace
    options: Options
    observers: list[Observer] = field(default_factory=list)
    names: dict[int, str] = field(default_factory=dict)  # by member id
    all_servers: dict[int, SimServer] = field(default_factory=dict)  # by member id, including former ones
    servers: list[SimServer] = field(default_factory=list)  # those in use: the targets of clients and faults
    have_been_wrong: set[int] = field(default_factory=set)  # member ids: see `faults/wrong_data.py`

    @property
    def may_damage_keyspace(self) -> bool:
        """Whether a fault may now make a member replace its keyspace with another member's.

        It may not while a server holds a value that was flipped under a valid checksum. No member could tell
        that a copy from that server is wrong.
        """
        return not any(server.persistence.has_flipped_value for server in self.servers)


class Trace:
    """The event log of a run. `echo` is called with each new line."""

    def __init__(self, scheduler: Scheduler, echo: Callable[[str], None] | None = None) -> None:
        self.lines: list[str] = []
        self._scheduler = scheduler
        self._echo = echo

    def add(self, source: str, text: str) -> None:
        """Appends a line with the virtual time and its `source`, such as a server's name, and echoes it."""
        line = f"[{self._scheduler.now_us / 1e6:10.6f}] {source:<8} {text}"
        self.lines.append(line)
        if self._echo is not None:
            self._echo(line)
