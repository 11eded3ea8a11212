"""What all parts of a run share: virtual time, the servers, who looks on, and how a run fails."""

from __future__ import annotations

from dataclasses import dataclass, field
from heapq import heappop, heappush
from math import ceil
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Callable

    from miniraft.member.effects import Effects
    from miniraft.member.member import Member
    from miniraft.pb.log_pb2 import ConfigChange
    from miniraft.raft.narration import Line
    from miniraft.raft.state import SnapshotMetadata
    from miniraft.sim.network import Network
    from miniraft.sim.options import Options
    from miniraft.sim.server import SimServer
    from miniraft.storage.log.recovery import RecoveredLog


class Violation(Exception):
    """The cluster broke a promise. The message says which, where, and with which values."""


def to_us(seconds: float) -> int:
    """Returns a time in µs, rounded up: whoever waits for a moment must not find that it is still to come."""
    return max(ceil(seconds * 1e6), 0)


def must_not_fail(_result: object, error: BaseException | None) -> None:
    """Is called at the end of a task that nobody waits for: its error ends the run."""
    if error is not None:
        raise error


class Scheduler:
    """Virtual time: actions at moments, run in order; simultaneous ones in the order they were planned.

    Invariant: `now_us` never decreases; no action runs before its time.
    """

    def __init__(self) -> None:
        self.now_us = 0
        self._planned: list[tuple[int, int, Callable[[], None]]] = []
        self._count = 0

    def after(self, delay_us: int, action: Callable[[], None]) -> None:
        """Plans `action` for `delay_us` (>= 0) from now."""
        self._count += 1
        heappush(self._planned, (self.now_us + delay_us, self._count, action))

    def run_next(self, latest_us: int | None = None) -> None:
        """Goes on to the next moment for which something is planned, but not beyond `latest_us`."""
        moments = [self._planned[0][0]] if self._planned else []
        if latest_us is not None:
            moments.append(latest_us)
        if not moments:
            raise RuntimeError("everybody waits, and nothing is going to happen")
        self.run_until(min(moments))

    def run_until(self, time_us: int) -> None:
        """Runs what is planned up to `time_us`, which is then the present."""
        planned = self._planned
        while planned and planned[0][0] <= time_us:
            self.now_us, _, action = heappop(planned)
            action()
        self.now_us = time_us


class Observer:
    """Is told what happens at every server. Who wants to know of something overrides it."""

    def started(self, server: SimServer, recovered: RecoveredLog) -> None:
        """The server is up; this is what its log held."""

    def drained(self, server: SimServer, member: Member, effects: Effects) -> None:
        """A batch was handled; nothing of `effects` has been done yet."""

    def narrated(self, server: SimServer, line: Line) -> None:
        """The server has something to tell of its part in Raft."""

    def persisted(self, server: SimServer, sequence: int) -> None:
        """The server believes that Persists up to `sequence` are durable."""

    def installed(self, server: SimServer, snapshot: SnapshotMetadata) -> None:
        """A leader's snapshot has replaced log and store; the member is about to hear of it."""

    def found_good(self, server: SimServer, change: ConfigChange) -> None:
        """The server is about to give Raft a change of membership that somebody asked it for."""

    def crashed(self, server: SimServer) -> None:
        """The server is gone, and every request with it that it had not answered."""


@dataclass(slots=True)
class World:
    """Invariant: every server in `servers` is in `all_servers`, and every server's name in `names`."""

    scheduler: Scheduler
    network: Network
    trace: Trace
    options: Options
    observers: list[Observer] = field(default_factory=list)
    names: dict[int, str] = field(default_factory=dict)  # by member id
    all_servers: dict[int, SimServer] = field(default_factory=dict)  # all there ever were, by member id
    servers: list[SimServer] = field(default_factory=list)  # those in use: whoever needs one picks it here


class Trace:
    """The story of a run: a line for everything that matters. `echo` gets each as it comes."""

    def __init__(self, scheduler: Scheduler, echo: Callable[[str], None] | None = None) -> None:
        self.lines: list[str] = []
        self._scheduler = scheduler
        self._echo = echo

    def tell(self, who: str, what: str) -> None:
        """Adds one line."""
        line = f"[{self._scheduler.now_us / 1e6:10.6f}] {who:<8} {what}"
        self.lines.append(line)
        if self._echo is not None:
            self._echo(line)
