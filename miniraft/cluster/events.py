"""Reads warnings and errors from the members' logs, above all why a member has exited."""

from __future__ import annotations

import json
import os
import time
from datetime import datetime
from typing import TYPE_CHECKING, Any

from miniraft.view.model.events import KEPT, EventLog, moment
from miniraft.view.model.state import ViewEvent

if TYPE_CHECKING:
    from pathlib import Path

__all__ = ["KEPT", "EventLog", "LogTail", "moment", "parse_line", "to_event"]  # the first two have moved

READ_BYTES = 1 << 18  # at a time, from one log
QUIET_SECONDS = 30  # after a warning, until one of its kind is shown again
MAX_TEXT = 1000  # characters of one, enough for why a member cannot start and what to do

_SERIOUS = ("error", "dpanic", "panic", "fatal")
_FIXED_KEYS = frozenset({"level", "ts", "logger", "caller", "msg", "stacktrace"})


class LogTail:
    """Reads new lines of a member's log. `raft_lines` counts those of Raft, which is a sign that it runs."""

    def __init__(self, member: str, file: Path) -> None:
        self.member = member
        self.file = file
        self.raft_lines = 0
        self._quiet_until: dict[str, float] = {}  # by kind of warning
        self._position = file.stat().st_size if file.exists() else 0  # skip existing lines
        self._rest = b""

    def read(self) -> list[ViewEvent]:
        """Returns what was logged since the last call and is to be shown."""
        try:
            with self.file.open("rb") as file:
                if os.fstat(file.fileno()).st_size < self._position:
                    self._position, self._rest = 0, b""  # the file was truncated
                file.seek(self._position)
                content = file.read(READ_BYTES)
        except OSError:
            return []
        self._position += len(content)
        lines = (self._rest + content).split(b"\n")
        self._rest = lines.pop()[-READ_BYTES:]
        found = (parse_line(self.member, line) for line in lines)
        events = [item for item in found if item is not None]
        self.raft_lines += sum(item.kind == "election" for item in events)
        # Elections are left out, because the member tells them as typed events.
        return [
            item for item in events if item.kind == "problem" or (item.kind == "event" and self._is_new(item))
        ]

    def _is_new(self, warning: ViewEvent) -> bool:
        now, kind = datetime.fromisoformat(warning.time).timestamp(), warning.text.partition("=")[0]
        self._quiet_until = {other: until for other, until in self._quiet_until.items() if until > now}
        if kind in self._quiet_until:
            return False
        self._quiet_until[kind] = now + QUIET_SECONDS
        return True


def parse_line(member: str, line: bytes) -> ViewEvent | None:
    """Parses a line of a log; returns None if it is not to be shown."""
    if not line.strip():
        return None
    try:
        entry = json.loads(line)
        entry["level"], entry["msg"]
        datetime.fromisoformat(entry["ts"])
    except (ValueError, KeyError, TypeError):
        # Not a log entry but output of Python, such as a traceback, whose indented lines are left out.
        text = line.decode("utf-8", "replace")
        return (
            None if text[:1].isspace() else ViewEvent(moment(time.time()), member, text[:MAX_TEXT], "problem")
        )
    return to_event(member, entry)


def to_event(member: str, entry: dict[str, Any]) -> ViewEvent | None:
    """Converts a log entry; returns None if it is not to be shown."""
    level, when, message = entry["level"], entry["ts"], entry["msg"]
    if level in _SERIOUS:
        return ViewEvent(when, member, _text(message, entry), "problem")
    if entry.get("logger") == "raft" and level != "debug":
        return ViewEvent(when, member, str(message)[:MAX_TEXT], "election")
    return ViewEvent(when, member, _text(message, entry)) if level == "warn" else None


def _text(message: str, entry: dict[str, Any]) -> str:
    fields = (f"{key}={_value(value)}" for key, value in entry.items() if key not in _FIXED_KEYS)
    return " ".join((message, *fields))[:MAX_TEXT]


def _value(value: Any) -> str:
    return value if isinstance(value, str) else json.dumps(value, ensure_ascii=False)
