"""Follows one member's log through its restarts, and keeps a bounded summary of each known message.

A *run* is the time from one start to the next. A *sighting* sums up the lines that show one message.
"""

from __future__ import annotations

import math
import re
from collections import deque
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, NamedTuple

from miniraft.tools.doctor.logs.clock import Clock
from miniraft.tools.doctor.logs.table import MESSAGES, UNKNOWN_ERROR, UNKNOWN_FATAL, Message

if TYPE_CHECKING:
    from miniraft.tools.doctor.logs.lines import LineKind

RECENT_SECONDS = 300  # warnings count within this time before the end of the log
SHORT_RUN_SECONDS = 600
_MAX_SIGHTINGS = 500  # beyond that, peers are not told apart
_PANIC_LINES = 24  # a panic repeats its message, and names its top frames, within so many lines
_LATE_SECONDS = 15  # etcd's prober reports a result that can be 9 s old
_VERSION = re.compile(
    r"etcd(?:.version\W{1,6}|-release-|/server/v3@v)(3\.[0-9]{1,2}\.[0-9]{1,3})", re.IGNORECASE
)
_PEER = re.compile(
    r"(?:peer-id|(?<!local-)member-id|peer|dial|of member|peer\W{1,6}(?:member )?(?:\S{1,80} \()?)"
    r"\W{0,6}([0-9a-f]{12,16})\b"
    # miniraft's short lines for a terminal have only the name.
    r"|(?:WARN|INFO) +(?:(?:connected|lost connection|cannot connect) to|removed(?: learner)?) ([\w.-]{1,80})"
    r"|(?:WARN|ERROR) +([\w.-]{1,80}) (?:refused the connection|has cut the link)"
)
# "took":"1m2.5s", "sync duration of 2.5s", or took-seconds=2.5
_TOOK = re.compile(r"(?:took(?:-seconds)?|duration of)\W{1,6}(?:(\d{1,4})m)?(\d{1,6}(?:\.\d+)?)s?(?![\w.])")
_KILLED = MESSAGES["killed"]
_STOPPED = MESSAGES["stopped"]
_INCOMPLETE = MESSAGES["start-incomplete"]


class Line(NamedTuple):
    """A log line, with its file and line number."""

    file: str
    number: int
    text: str


@dataclass
class Sighting:
    """A summary of the lines in which a member logged one message, about one peer or about none."""

    message: Message
    line: Line  # the latest; a fatal one is preferred
    run: int = 0  # how many starts came before the latest
    version: str = ""  # of etcd in that run
    count: int = 0
    is_fatal: bool = False
    is_lasting: bool = False  # see `LineKind`
    severe_at_seconds: float = -math.inf  # of the latest line that is a problem by itself
    since_seconds: int = 0  # when its lines began to come without a long pause
    latest_seconds: deque[int] = field(default_factory=deque)  # of as many lines as it takes to matter
    crashes_seconds: deque[int] = field(default_factory=lambda: deque(maxlen=2))  # while the member served


class Member:
    """What a log has shown of one member so far."""

    def __init__(self, name: str = "") -> None:
        self.name = name
        self.version = ""  # of etcd
        self.is_miniraft = False
        self.has_info_lines = False  # without them, the end of a problem is not logged
        self.run = 0
        self.ready_run = -1  # the last in which it served
        self.fatal_run = -1  # the last that ended with a fatal error
        self.started_seconds = 0
        self.is_stopping = False
        self.clock = Clock()
        self.sightings: dict[tuple[Message, str], Sighting] = {}  # by message and peer
        self._start: Line | None = None
        self._fatal: Line | None = None  # of this run
        self._has_crashed = False  # in this run
        self._unread = ""  # the latest routine line; reading the time of each would be slow
        self._returned_seconds: dict[str, int] = {}  # by peer

    @property
    def is_starting(self) -> bool:
        """Whether the log shows a start that has neither served nor failed so far."""
        return self._start is not None and self.ready_run < self.run and not self._fatal

    def add_routine(self, kind: LineKind, text: str) -> None:
        """Records a line that reports no problem or event. It only advances the clock."""
        self.has_info_lines |= kind.is_info
        self._unread = text
        if not self.clock.is_running:
            self.clock.advance(text)

    def add(self, kind: LineKind, line: Line) -> None:
        """Records the member's next line: a start, readiness, a problem, or the end of a problem."""
        self._read_time(line.text)
        self.has_info_lines |= kind.is_info
        if kind.is_start:
            self._started(line)
        self.is_miniraft |= kind.is_miniraft
        if kind.has_version and (found := _VERSION.search(line.text)):
            self._set_version(found[1])
        if kind.is_ready:
            self._became_ready()
        peer = _peer(line.text) if kind.clears or (kind.message and kind.message.cleared_by) else ""
        if kind.clears:
            self._clear(kind.clears, peer)
        is_in_panic = self._fatal is not None and line.number - self._fatal.number <= _PANIC_LINES
        if kind.is_fatal:
            if kind.message or not is_in_panic:
                self._note(kind.message or kind.frame_of or UNKNOWN_FATAL, line, is_fatal=True)
            self._fatal = line
            self.fatal_run = self.run
        elif kind.frame_of and is_in_panic and self._is_unexplained():
            self._note(kind.frame_of, self.sightings.pop((UNKNOWN_FATAL, "")).line, is_fatal=True)
        elif kind.message is _STOPPED:
            self._stopped(line)
        elif kind.message or kind.is_error:
            self._warned(kind, line, peer)

    def finish(self) -> None:
        """Completes the summary at the end of the log: notes a last start that neither served nor failed."""
        self._read_time("")
        if self._start and self.is_starting:
            sighting = self._note(_INCOMPLETE, self._start)
            sighting.since_seconds = self.started_seconds

    def _read_time(self, text: str) -> None:
        self.clock.advance(self._unread)
        self._unread = ""
        self.clock.advance(text)

    def _set_version(self, version: str) -> None:
        """Sets the etcd version, also in this run's sightings: a panic may be the first to show it."""
        self.version = version
        for sighting in self.sightings.values():
            if sighting.run == self.run:
                sighting.version = version

    def _is_unexplained(self) -> bool:
        sighting = self.sightings.get((UNKNOWN_FATAL, ""))
        return sighting is not None and sighting.run == self.run

    def _started(self, line: Line) -> None:
        has_reason = any(
            sighting.run == self.run and sighting.message.min_count == 1
            for sighting in self.sightings.values()
        )
        if self._start and not (self._fatal or self.is_stopping or has_reason):
            self._note(_KILLED, line._replace(text="a start, with no shutdown or error before it"))
        self.run += 1
        self.started_seconds = self.clock.seconds
        self._start = line
        self._fatal = None
        self.is_stopping = self.is_miniraft = self._has_crashed = False
        self.version = ""

    def _became_ready(self) -> None:
        self.ready_run = self.run
        self.is_stopping = False
        self.sightings = {
            key: sighting
            for key, sighting in self.sightings.items()
            if sighting.is_fatal or not sighting.message.cleared_by_start
        }

    def _stopped(self, line: Line) -> None:
        """Records a shutdown. Only consecutive short runs add up: an occasional restart is maintenance."""
        is_short = self._start and self.clock.seconds - self.started_seconds <= SHORT_RUN_SECONDS
        if not (is_short and self.clock.is_running):
            self.sightings.pop((_STOPPED, ""), None)
        self._note(_STOPPED, line)
        self.is_stopping = True

    def _warned(self, kind: LineKind, line: Line, peer: str) -> None:
        message = kind.message or UNKNOWN_ERROR
        if self.is_stopping and message.is_symptom and message.name != "exited":
            return
        has_just_returned = self.clock.seconds - self._returned_seconds.get(peer, -math.inf) <= _LATE_SECONDS
        if kind.is_late and has_just_returned and self.clock.is_running:
            return
        if kind.is_lasting and peer:  # it replaces the earlier reason why this peer is missing
            for key, sighting in list(self.sightings.items()):
                if key[1] == peer and sighting.is_lasting and sighting.message is not message:
                    del self.sightings[key]
        self._note(message, line, peer).is_lasting |= kind.is_lasting

    def _note(self, message: Message, line: Line, peer: str = "", *, is_fatal: bool = False) -> Sighting:
        now_seconds = self.clock.seconds
        if (message, peer) not in self.sightings and len(self.sightings) >= _MAX_SIGHTINGS:
            peer = ""
        sighting = self.sightings.get((message, peer))
        if sighting is None:
            sighting = self.sightings[message, peer] = Sighting(message, line)
            sighting.latest_seconds = deque(maxlen=message.min_count)
        if sighting.run < self.ready_run:
            sighting.is_lasting = False
            sighting.severe_at_seconds = -math.inf
            sighting.latest_seconds.clear()
        if not sighting.latest_seconds or now_seconds - sighting.latest_seconds[-1] > RECENT_SECONDS:
            sighting.since_seconds = now_seconds
        if not (sighting.is_fatal and sighting.run == self.run):
            sighting.line = line
            sighting.is_fatal = is_fatal
        has_served = self.ready_run == self.run or not self.run
        if (is_fatal or message.is_crash) and has_served and not self._has_crashed:
            self._has_crashed = True
            sighting.crashes_seconds.append(now_seconds)
        sighting.run = self.run
        sighting.version = self.version
        if message.severe_seconds and _took_seconds(line.text) >= message.severe_seconds:
            sighting.severe_at_seconds = now_seconds
        sighting.count += 1
        sighting.latest_seconds.append(now_seconds)
        return sighting

    def _clear(self, messages: tuple[Message, ...], peer: str) -> None:
        """Drops the sightings of `messages`, because a line shows that those problems are over.

        One peer's return clears neither the sightings about another peer, nor those about the member itself.
        """
        if peer and MESSAGES["peer-unreachable"] in messages:
            self._returned_seconds.pop(peer, None)
            self._returned_seconds[peer] = self.clock.seconds
            if len(self._returned_seconds) > _MAX_SIGHTINGS:
                del self._returned_seconds[next(iter(self._returned_seconds))]
        for (message, about), sighting in list(self.sightings.items()):
            is_other = about != peer and (about or sighting.is_lasting)
            if (
                message in messages
                and not sighting.is_fatal
                and not (message.ends_with_peer and peer and is_other)
            ):
                del self.sightings[message, about]


def _took_seconds(text: str) -> float:
    found = _TOOK.search(text)
    return 60 * int(found[1] or 0) + float(found[2]) if found else 0


def _peer(text: str) -> str:
    found = _PEER.search(text)
    return "".join(found.groups("")) if found else ""
