"""Finds the member that wrote each line, and leaves out the lines of other programs."""

from __future__ import annotations

import re
from collections import deque
from typing import NamedTuple

from miniraft.tools.doctor.logs.history import Line, Member
from miniraft.tools.doctor.logs.lines import COLOUR, LineKind, classify

MAX_MEMBERS = 100  # further ones are followed as one
_MAX_WRITERS = 1000
_MAX_DOUBTFUL_WRITERS = 50
_DOUBTFUL_LINES = 8  # of one writer: a panic comes before the frames that show whose it is
_KEPT_LETTERS = 1500
_PREFIX = re.compile(
    r"\[pod/([^/\]]+)(?:/([^\]]+))?"  # kubectl logs --prefix
    r"|([\w.-]+)(?: +\| | exited with code)()"  # Compose
    r"|(?:\S+ +\d+ [\d:.]+|\d{4}-\d\d-\d\dT\S+) (\S+) ([\w.-]+)(?:\[\d+\])?: "  # journalctl and syslog
)
_SUPERVISORS = ("kernel", "systemd", "kubelet", "dockerd", "containerd")  # they write about a member
_NAME = re.compile(r'[" ]name\\?"? ?[:=] ?\\?"?([\w.-]{1,80})')


class _Writer(NamedTuple):
    """Who wrote a line, as far as its prefix tells."""

    file: str
    place: str = ""  # a host, pod or container
    program: str = ""


class Timeline:
    """Assigns the lines of all logs to members, and holds each member's summary."""

    def __init__(self) -> None:
        self.members: dict[tuple[str, str, str], Member] = {}  # by file, place and name
        self.line_count = 0
        self.etcd_files: set[str] = set()  # those with a line of etcd or miniraft
        self._current: dict[tuple[str, str], Member] = {}
        self._servers: set[_Writer] = set()
        self._doubtful: dict[_Writer, deque[tuple[LineKind, Line]]] = {}

    def add(self, file: str, number: int, text: str) -> None:
        """Classifies the next line, and passes it to the member that wrote it.

        A few lines of a program that is not yet known to be a member are held back until it is.
        """
        self.line_count += 1
        kind = classify(text)
        if "\x1b" in text:
            text = COLOUR.sub("", text)
        writer = _writer(file, text)
        if writer not in self._servers:
            # Clients log etcd's errors too, so among several programs that is not enough.
            if not (
                kind.is_servers if writer.place and writer.program not in _SUPERVISORS else kind.is_etcds
            ):
                self._keep_in_doubt(writer, kind, Line(file, number, text[:_KEPT_LETTERS]))
                return
            self.etcd_files.add(file)
            if writer.program not in _SUPERVISORS and len(self._servers) < _MAX_WRITERS:
                self._servers.add(writer)
                for earlier in self._doubtful.pop(writer, ()):
                    self._member(writer, "").add(*earlier)
        if kind.is_routine:
            self._member(writer, "").add_routine(kind, text)
        else:
            named = _NAME.search(text) if kind.is_start else None
            self._member(writer, named[1] if named else "").add(
                kind, Line(file, number, text[:_KEPT_LETTERS])
            )

    def _keep_in_doubt(self, writer: _Writer, kind: LineKind, line: Line) -> None:
        if kind.is_routine or writer.program in _SUPERVISORS:
            return
        self._doubtful.setdefault(writer, deque(maxlen=_DOUBTFUL_LINES)).append((kind, line))
        if len(self._doubtful) > _MAX_DOUBTFUL_WRITERS:
            del self._doubtful[next(iter(self._doubtful))]

    def _member(self, writer: _Writer, name: str) -> Member:
        """Returns the member for a line's writer, and creates it if it is new.

        Members are told apart by the line's prefix, and in concatenated logs by the name in the last start.
        """
        source = (writer.file, writer.place)
        member = self._current.get(source)
        if member is not None and name in ("", member.name):
            return member
        if member is not None and not member.run:  # its first start has named it
            self.members[*source, name] = self.members.pop((*source, ""))
            member.name = name
            return member
        if (*source, name) not in self.members and len(self.members) >= MAX_MEMBERS:
            return self.members.setdefault(("", "", ""), Member("further members"))
        member = self.members.setdefault((*source, name), Member(name or writer.place))
        self._current[source] = member
        return member


def _writer(file: str, text: str) -> _Writer:
    found = None if text.startswith("{") else _PREFIX.match(text)
    if found is None:
        return _Writer(file)
    groups = found.groups("")
    return _Writer(file, "".join(groups[::2]), "".join(groups[1::2]))
