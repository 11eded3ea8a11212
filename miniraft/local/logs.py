"""Follows the log that another process writes, and finds a member's warnings and errors in it."""

from __future__ import annotations

import json
import os
import re
import time
from datetime import datetime
from typing import TYPE_CHECKING, Any, NamedTuple

if TYPE_CHECKING:
    from pathlib import Path

READ_BYTES = 1 << 20  # at a time; also the longest line
QUIET_SECONDS = 30  # after a warning, until one of its kind is shown again
MAX_TEXT = 1000  # characters of one, enough for why a member cannot start and what to do

_SERIOUS = ("error", "dpanic", "panic", "fatal")
_FIXED_KEYS = frozenset({"level", "ts", "logger", "caller", "msg", "local-member", "cause", "stacktrace"})
_DETAILS = re.compile(r": |; | \(")  # what follows the message in a remark


class Tail:
    """Follows a file from its current end, or from its start, also across a rotation.

    `unfinished` is what has been read of the next line.
    """

    def __init__(self, file: Path, *, from_start: bool = False) -> None:
        self.file = file
        self.unfinished = b""
        self._position = 0 if from_start or not file.exists() else file.stat().st_size

    def read(self) -> list[str]:
        """Returns the next complete lines; none at the end of the file."""
        try:
            with self.file.open("rb") as file:
                if os.fstat(file.fileno()).st_size < self._position:
                    self._position = 0
                    self.unfinished = b""
                file.seek(self._position)
                content = file.read(READ_BYTES)
        except OSError:
            return []
        self._position += len(content)
        *lines, self.unfinished = (self.unfinished + content).split(b"\n")
        if len(self.unfinished) >= READ_BYTES:
            lines, self.unfinished = [*lines, self.unfinished], b""
        return [line.decode(errors="replace") for line in lines]


class Remark(NamedTuple):
    """A line of a member's log that matters to whoever runs the member."""

    time: float  # in seconds since the epoch
    text: str
    kind: str  # problem, event for a warning, or election


class MemberLog:
    """Reads the new errors and warnings in a member's log.

    `raft_lines` counts Raft's lines, a sign of life.
    """

    def __init__(self, file: Path) -> None:
        self.raft_lines = 0
        self._tail = Tail(file)
        self._quiet_until: dict[str, float] = {}  # by kind of warning

    def read(self) -> list[Remark]:
        """Returns the new errors, and the new warnings except recent repeats."""
        remarks = [remark for remark in map(parse_line, self._tail.read()) if remark is not None]
        self.raft_lines += sum(remark.kind == "election" for remark in remarks)
        # Elections are left out, because the member tells them as typed events.
        return [
            remark
            for remark in remarks
            if remark.kind == "problem" or (remark.kind == "event" and self._is_new(remark))
        ]

    def _is_new(self, warning: Remark) -> bool:
        now, kind = warning.time, _DETAILS.split(warning.text)[0]
        self._quiet_until = {other: until for other, until in self._quiet_until.items() if until > now}
        if kind in self._quiet_until:
            return False
        self._quiet_until[kind] = now + QUIET_SECONDS
        return True


def parse_line(line: str) -> Remark | None:
    """Parses a line of a member's log; returns None if it is not to be shown."""
    try:
        entry = json.loads(line)
        level = entry["level"]
        message = entry["msg"]
        when = datetime.fromisoformat(entry["ts"]).timestamp()
    except (ValueError, KeyError, TypeError):
        # Not a log entry but output of Python, such as a traceback, whose indented lines are left out.
        return Remark(time.time(), line[:MAX_TEXT], "problem") if line[:1].strip() else None
    if level in _SERIOUS:
        return Remark(when, _text(message, entry), "problem")
    if entry.get("logger") == "raft" and level != "debug":
        return Remark(when, str(message)[:MAX_TEXT], "election")
    return Remark(when, _text(message, entry), "event") if level == "warn" else None


def level_and_text(line: str) -> tuple[str, str]:
    """Returns etcd's level and a sentence for any line of a member's log. Python's output is an error."""
    try:
        entry = json.loads(line)
        return str(entry["level"]), _text(entry["msg"], entry)
    except (ValueError, KeyError, TypeError):
        return "error", line[:MAX_TEXT]


def _text(message: str, entry: dict[str, Any]) -> str:
    """Makes a sentence of an entry: what happened, its details in brackets, its cause and its remedy."""
    fields = {key: _value(value) for key, value in entry.items() if key not in _FIXED_KEYS}
    text = str(message)
    if entry.get("logger") == "peer" and "peer" in fields and re.search(r"\bpeer\b(?!')", text):
        text = text.replace("peer", fields.pop("peer").partition(" (")[0], 1)
        fields.pop("url", None)
    error, fix = fields.pop("error", ""), fields.pop("fix", "")
    details = ", ".join(f"{key.replace('_', ' ')} {value}" for key, value in fields.items())
    parts = (text, details and f" ({details})", error and f": {error}", fix and f"; {fix}")
    return "".join(parts)[:MAX_TEXT]


def _value(value: Any) -> str:
    return value if isinstance(value, str) else json.dumps(value, ensure_ascii=False)
