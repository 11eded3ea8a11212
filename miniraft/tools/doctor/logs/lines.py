"""Classifies a log line.

Lines are searched, not parsed, so that prefixes, JSON inside JSON, and lines cut off by a pager all work.
Most lines of a large log differ only in their numbers, so the result is cached without those.
"""

from __future__ import annotations

import re
from functools import cache, lru_cache
from typing import TYPE_CHECKING, NamedTuple

from miniraft.tools.doctor.logs.table import MESSAGES, Message

if TYPE_CHECKING:
    from collections.abc import Sequence

_DIGITS = b"0123456789"
_CACHED_LINES = 512
COLOUR = re.compile(r"\x1b\[[0-9;]*m")
# A client's keys could contain any phrase.
_CLIENT_TEXT = re.compile(
    r'\b(?:key|range_end|range_begin|key"|range-end"): ?"[^"]*"|range_(?:begin|end):[^;]*|\bkey="[^"]*"'
)
_FATAL = re.compile(
    r'"(?:level|severity)": ?"(?:fatal|d?panic|critical)"|\[(?:fatal|panic)\]'
    r'|[:.z] ?\s(?:fatal|panic)\s| c \| |(?:^|[\s"])(?:panic|fatal error): '
    r"|level=(?:fatal|panic)|unexpected fault address|traceback \(most recent"
)
_ERROR = re.compile(r'"level": ?"error"|[:.z]\serror\s| e \| ')
_LOG_FORMAT = re.compile(r'::|"level"|\.go:|\.service|exited with')  # "::" is a time without its digits
_MEMBERS_LINE = re.compile(
    r"etcdserver[/:]|etcdmain|rafthttp|\braft[/:\"@]|embed[/:]|mvcc[/:]|\bwal[/:]|bbolt|go\.etcd\.io|vrpc/"
    r"|backend/\w+\.go|netutil|osutil|fileutil|traceutil|membership/|txn/util| [cewnid] \| "
    r"|(?:etcd|miniraft)[\w-]{0,40}(?:\[\]|\.service|:? +\||: | exited| ::)"
    r'|miniraft[/-]|container etcd|"caller":"\w+/\w+\.py:'
    r"|cannot connect to peer, retrying|fatal cannot start"
)
_STARTS = (
    "starting an etcd server",
    "embed: name = ",
    "etcd[]: name = ",
    "etcdserver: name = ",
    "starting … miniraft-version",
)
_READY = ("ready to serve client requests", "published local member")  # 3.4 has only the second in JSON


class Kind(NamedTuple):
    """What a line says."""

    is_etcds: bool = False  # it shows that this is a log of etcd or miniraft
    is_fatal: bool = False
    is_error: bool = False
    is_start: bool = False
    has_version: bool = False
    is_ready: bool = False
    message: Message | None = None
    frame_of: Message | None = None
    clears: tuple[Message, ...] = ()


FOREIGN = Kind()
ROUTINE = Kind(is_etcds=True)


def classify(line: str) -> Kind:
    """Returns what a line says."""
    return _classify(_shape(line))


def _shape(text: str) -> bytes:
    """Drops numbers and escaping, but keeps the meaning of a container's exit code."""
    if "exited with code" in text:
        text = re.sub(r"code (?:0|143)\b", "code ok", text).replace("code 137", "code killed")
    return text.encode().translate(None, _DIGITS + b"\\").lower()


@cache
def _parts(phrase: str) -> list[str]:
    return _shape(phrase).decode().split(" … ")


def _has(text: str, phrase: str) -> bool:
    position = 0
    for part in _parts(phrase):
        position = text.find(part, position)
        if position < 0:
            return False
    return True


def _has_any(text: str, phrases: Sequence[str]) -> bool:
    return any(_has(text, phrase) for phrase in phrases)


class _Index:
    """One column of the table, flattened for speed."""

    def __init__(self, *columns: str) -> None:
        self._rows = [
            (max(_parts(phrase), key=len), phrase, message)
            for message in MESSAGES.values()
            for column in columns
            for phrase in getattr(message, column)
        ]

    def matches(self, text: str) -> list[Message]:
        return [message for part, phrase, message in self._rows if part in text and _has(text, phrase)]


_SPECIFIC = _Index("phrases")
_ALL = _Index("phrases", "generic")
_FRAMES = _Index("frames")
_CLEARING = _Index("cleared_by")


@lru_cache(_CACHED_LINES)
def _classify(shape: bytes) -> Kind:
    text = _CLIENT_TEXT.sub("", COLOUR.sub("", shape.decode()))
    is_members = bool(_MEMBERS_LINE.search(text))
    is_fatal = bool(_FATAL.search(text))
    matches = (_ALL if is_members or is_fatal else _SPECIFIC).matches(text)
    message = next((match for match in matches if not _has_any(text, match.unless)), None)
    is_specific = message is not None and _has_any(text, message.phrases)
    is_start = _has_any(text, _STARTS)
    is_ready = _has_any(text, _READY)
    kind = Kind(
        is_etcds=is_specific or is_start or is_ready or (is_members and bool(_LOG_FORMAT.search(text))),
        is_fatal=is_fatal,
        is_error=is_members and bool(_ERROR.search(text)),
        is_start=is_start,
        has_version="etcd-version" in text or "etcd version:" in text,
        is_ready=is_ready,
        message=None if is_start else message,
        frame_of=next(iter(_FRAMES.matches(text)), None),
        clears=tuple(_CLEARING.matches(text)),
    )
    return {FOREIGN: FOREIGN, ROUTINE: ROUTINE}.get(kind, kind)
