"""Follows each member through its restarts, and keeps a count and one line for each message."""

from __future__ import annotations

import re
from dataclasses import dataclass, field
from typing import NamedTuple

from miniraft.tools.doctor.logs.lines import COLOUR, FOREIGN, ROUTINE, Kind, classify
from miniraft.tools.doctor.logs.table import MESSAGES, UNKNOWN_ERROR, UNKNOWN_FATAL, Message

MAX_MEMBERS = 100  # further ones are followed as one
_MAX_PEERS = 16
_KEPT_LETTERS = 1500
_PANIC_LINES = 24  # a panic repeats its message, and names its top frames, within so many lines
_SHORT_RUN_MINUTES = 10
_SOURCE = re.compile(
    r"\[pod/([^/\]]+)"  # kubectl logs --prefix
    r"|([\w.-]+) +\| "  # Compose
    r"|(?:\S+ +\d+ [\d:.]+|\d{4}-\d\d-\d\dT\S+) (\S+) [\w.-]+(?:\[\d+\])?: "  # journalctl and syslog
)
_NAME = re.compile(r'[" ]name\\?"? ?[:=] ?\\?"?([\w.-]{1,80})')
_VERSION = re.compile(r"etcd.version\W{1,6}(3\.[0-9]{1,2}\.[0-9]{1,3})", re.IGNORECASE)
_PEER = re.compile(r"(?:peer-id|remote-member-id|peer|dial|of member)\W{1,6}([0-9a-f]{12,16})\b")
_TIME = re.compile(r"(\d{4}-\d\d-\d\d)[T ](\d\d):(\d\d)")


class Line(NamedTuple):
    """A line and its place."""

    file: str
    number: int
    text: str


@dataclass
class Sighting:
    """The lines of one member with one message."""

    line: Line  # the latest; a fatal one is preferred
    run: int  # how many starts came before the latest
    count: int = 0
    is_fatal: bool = False
    peer_ids: set[str] = field(default_factory=set)


@dataclass
class Member:
    """What a log has shown of one member so far."""

    name: str = ""
    version: str = ""  # of etcd
    is_miniraft: bool = False
    run: int = 0
    ready_run: int = -1  # the last in which it served
    sightings: dict[Message, Sighting] = field(default_factory=dict)
    _start: Line | None = None
    _fatal: Line | None = None  # of this run
    _is_stopping: bool = False

    def add(self, kind: Kind, line: Line) -> None:
        """Takes the member's next line."""
        if kind.is_start:
            self._started(line)
        if kind.has_version:
            self.version = _group(_VERSION, line.text)
        if kind.is_ready:
            self.ready_run = self.run
            self._is_stopping = False
            for message in [message for message in self.sightings if message.cleared_by_start]:
                self._clear(message, line)
        for message in kind.clears:
            self._clear(message, line)
        is_in_panic = self._fatal is not None and line.number - self._fatal.number <= _PANIC_LINES
        if kind.is_fatal:
            if kind.message or not is_in_panic:
                self._note(kind.message or kind.frame_of or UNKNOWN_FATAL, line, is_fatal=True)
            self._fatal = line
        elif kind.frame_of and is_in_panic and self._is_unexplained():
            self._note(kind.frame_of, self.sightings.pop(UNKNOWN_FATAL).line, is_fatal=True)
        elif kind.message is MESSAGES["stopped"]:
            self._stopped(line)
        elif kind.message or kind.is_error:
            message = kind.message or UNKNOWN_ERROR
            is_shutdown_noise = self._is_stopping and message.is_symptom and message.name != "exited"
            if not is_shutdown_noise:
                self._note(message, line)

    def finish(self) -> None:
        """Takes the end of the log."""
        if self._start and self.ready_run < self.run and not self._fatal:
            self._note(MESSAGES["start-incomplete"], self._start)

    def _is_unexplained(self) -> bool:
        return UNKNOWN_FATAL in self.sightings and self.sightings[UNKNOWN_FATAL].run == self.run

    def _started(self, line: Line) -> None:
        has_reason = any(
            sighting.run == self.run and message.min_count == 1
            for message, sighting in self.sightings.items()
        )
        if self._start and not (self._fatal or self._is_stopping or has_reason):
            self._note(MESSAGES["killed"], line._replace(text="a start, with no shutdown or error before it"))
        self.run += 1
        self._start = line
        self._fatal = None
        self._is_stopping = False
        self.is_miniraft = "miniraft-version" in line.text

    def _stopped(self, line: Line) -> None:
        """Counts only consecutive short runs: a restart now and then is maintenance."""
        if not (self._start and _is_soon_after(self._start, line)):
            self.sightings.pop(MESSAGES["stopped"], None)
        self._note(MESSAGES["stopped"], line)
        self._is_stopping = True

    def _note(self, message: Message, line: Line, *, is_fatal: bool = False) -> None:
        sighting = self.sightings.get(message)
        if sighting is None:
            sighting = self.sightings[message] = Sighting(line, self.run)
        if not (sighting.is_fatal and sighting.run == self.run):
            sighting.line = line
            sighting.is_fatal = is_fatal
        sighting.run = self.run
        sighting.count += 1
        if message.cleared_by and len(sighting.peer_ids) < _MAX_PEERS:
            sighting.peer_ids.update(_PEER.findall(line.text)[:1])

    def _clear(self, message: Message, line: Line) -> None:
        """One peer's return does not clear the lines about another."""
        sighting = self.sightings.get(message)
        if sighting and not sighting.is_fatal:
            peer_id = _group(_PEER, line.text)
            sighting.peer_ids.discard(peer_id)
            if not (peer_id and sighting.peer_ids):
                del self.sightings[message]


class Timeline:
    """All members of all logs."""

    def __init__(self) -> None:
        self.members: dict[tuple[str, str, str], Member] = {}  # by file, prefix and name
        self.line_count = 0
        self.etcd_files: set[str] = set()  # those with a line of etcd or miniraft
        self._current: dict[tuple[str, str], Member] = {}

    def add(self, file: str, number: int, text: str) -> None:
        """Takes the next line."""
        self.line_count += 1
        kind = classify(text)
        if kind.is_etcds:
            self.etcd_files.add(file)
        if kind is not FOREIGN and kind is not ROUTINE:
            line = Line(file, number, COLOUR.sub("", text)[:_KEPT_LETTERS])
            self._member(line, _group(_NAME, text) if kind.is_start else "").add(kind, line)

    def forget(self, file: str) -> None:
        """Drops what was read from another program's log."""
        self.members = {key: member for key, member in self.members.items() if key[0] != file}

    def _member(self, line: Line, name: str) -> Member:
        """Tells members apart by the prefix, and in concatenated logs by the name in the last start."""
        found = _SOURCE.match(line.text)
        prefix = "".join(found.groups("")) if found else ""
        source = (line.file, prefix)
        member = self._current.get(source)
        if member is not None and name in ("", member.name):
            return member
        if member is not None and not member.run:  # its first start has named it
            self.members[*source, name] = self.members.pop((*source, ""))
            member.name = name
            return member
        if (*source, name) not in self.members and len(self.members) >= MAX_MEMBERS:
            return self.members.setdefault(("", "", ""), Member("further members"))
        member = self._current[source] = self.members.setdefault((*source, name), Member(name or prefix))
        return member


def _group(pattern: re.Pattern[str], text: str) -> str:
    found = pattern.search(text)
    return found[1] if found else ""


def _is_soon_after(start: Line, end: Line) -> bool:
    first, last = _TIME.search(start.text), _TIME.search(end.text)
    if not (first and last) or first[1] != last[1]:
        return False
    return 60 * (int(last[2]) - int(first[2])) + int(last[3]) - int(first[3]) <= _SHORT_RUN_MINUTES
