"""Classifies a log line.

Lines are searched, not parsed, so that prefixes, JSON inside JSON, and lines cut off by a pager all work.
miniraft's lines are known by their field `cause`; those of etcd, and of miniraft up to 0.9, by their text.
Most lines of a large log differ only in their numbers, so the result is cached without those. Warnings of
slow requests also differ in their keys. Removing these takes longer, so it is done only for a second cache.
"""

from __future__ import annotations

import re
from functools import cache, lru_cache
from typing import TYPE_CHECKING, NamedTuple

from miniraft.tools.doctor.logs.table import LINES, MESSAGES, UNKNOWN_WARNING, Message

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
_WARNING = re.compile(r'"level": ?"warn"|[:.z]\swarn\s')
_INFO = re.compile(r'"level": ?"info"|[:.z]\sinfo\s| [in] \| | info: ')
_MINIRAFTS = re.compile(r'"caller": ?"\w+/\w+\.py:|(?:^|\s)::\. (?:info |warn |error|fatal) (?!\|)')
_CAUSE = re.compile(r'(?:"cause": ?"| cause=)([a-z-]+)')
REMEDY = re.compile(r'(?:, ?\\*"fix\\*": ?| fix=).*')  # the last field of a line
# What a client logs too: the errors that it gets, and the frames of its library.
_CLIENTS_TEXT = re.compile(r"etcdserver: |go\.etcd\.io/etcd/(?:client|api)|miniraft/client")
_LOG_FORMAT = re.compile(r'::|"level"|\.go:|\.service|exited with')  # "::" is a time without its digits
_MEMBERS_LINE = re.compile(
    r"etcdserver[/:]|etcdmain|rafthttp|\braft[/:\"@]|embed[/:]|mvcc[/:]|\bwal[/:]|bbolt|go\.etcd\.io|vrpc/"
    r"|backend/\w+\.go|netutil|osutil|fileutil|traceutil|membership/|txn/util| [cewnid] \| "
    r"|(?:etcd|miniraft)[\w-]{0,40}(?:\[\]|\.service|:? +\||: | exited| ::)"
    r'|miniraft[/-]|container etcd|"caller":"\w+/\w+\.py:'
    r"|cannot connect to peer, retrying|fatal cannot start"
)
_NAMED_ETCD = re.compile(r"(?:etcd|miniraft)[\w-]{0,40}(?:\[\]:| +\| |\] )")  # in the line's prefix
_VERSIONS = ("etcd-version", "etcd version:", "etcd-release-", "etcd/server/v3@v")
_STARTS = (
    "starting an etcd server",
    "embed: name = ",
    "etcd[]: name = ",
    "etcdserver: name = ",
    "starting … miniraft-version",
)
_READY = ("ready to serve client requests", "published local member")  # 3.4 has only the second in JSON


class LineKind(NamedTuple):
    """The classification of a log line."""

    is_etcds: bool = False  # it shows that this is a log of etcd or miniraft
    is_servers: bool = False  # and not one of their clients
    is_miniraft: bool = False
    is_info: bool = False
    is_routine: bool = False  # none of the following applies
    is_fatal: bool = False
    is_error: bool = False
    is_start: bool = False
    has_version: bool = False
    is_ready: bool = False
    message: Message | None = None
    frame_of: Message | None = None
    clears: tuple[Message, ...] = ()
    is_lasting: bool = False  # its problem is logged once or rarely, and so is the end of it
    is_late: bool = False  # it may still be logged when its peer is back


def classify(line: str) -> LineKind:
    """Classifies a log line: which program wrote it, and which problem or event it shows."""
    return _classify_shape(_shape(line))


def _shape(text: str) -> bytes:
    """Normalises a line for matching: lower case, without digits and backslashes.

    A container's exit code is first replaced by a word, so that its meaning stays.
    """
    if "exited with code" in text:
        text = re.sub(r"code (?:0|143)\b", "code ok", text).replace("code 137", "code killed")
    return text.encode().translate(None, _DIGITS + b"\\").replace(b'": ', b'":').lower()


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
    """The phrases in some columns of the message table, flattened for fast searching."""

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
_BY_CAUSE: dict[str, Message | None] = {
    **{_shape(cause).decode(): message for message in MESSAGES.values() for cause in message.ids},
    **dict.fromkeys(_shape(cause).decode() for cause in LINES["harmless_ids"]),
}


def _by_text(text: str, index: _Index) -> Message | None:
    return next((match for match in index.matches(text) if not _has_any(text, match.unless)), None)


def _by_cause(cause: str, text: str) -> Message | None:
    """Returns the message for a miniraft line's `cause` field.

    The line's text is used only if the cause is vague or, as in the log of a later release, unknown. None
    means that the line shows no known problem.
    """
    if cause in _BY_CAUSE and cause not in LINES["vague_ids"]:
        return _BY_CAUSE[cause]
    is_unknown = cause not in LINES["vague_ids"] and _WARNING.search(text)
    return _by_text(text, _ALL) or _BY_CAUSE.get(cause, UNKNOWN_WARNING if is_unknown else None)


@lru_cache(_CACHED_LINES)
def _classify_shape(shape: bytes) -> LineKind:
    return _classify(_CLIENT_TEXT.sub("", COLOUR.sub("", shape.decode())))


@lru_cache(_CACHED_LINES)
def _classify(without_keys: str) -> LineKind:
    text = REMEDY.sub("", without_keys)
    is_miniraft = bool(_MINIRAFTS.search(text))
    cause = _CAUSE.search(text) if is_miniraft else None
    is_members = bool(cause or _MEMBERS_LINE.search(text))
    is_fatal = bool(_FATAL.search(text))
    if cause:
        message = _by_cause(cause[1], text)
    else:
        message = _by_text(text, _ALL if is_members or is_fatal else _SPECIFIC)
    is_start = not cause and _has_any(text, _STARTS)
    is_ready = not cause and _has_any(text, _READY)
    is_formatted = is_members and bool(_LOG_FORMAT.search(text))
    is_specific = message is not None and _has_any(text, message.phrases)
    is_servers = is_formatted and bool(cause or _MEMBERS_LINE.search(_CLIENTS_TEXT.sub("", text)))
    is_stall = bool(cause and cause[1] in LINES["stall_ids"])
    is_lasting = (
        is_stall or bool(cause and cause[1] in LINES["lasting_ids"]) or _has_any(text, LINES["lasting"])
    )
    clears = tuple(dict.fromkeys(_CLEARING.matches(text)))
    if is_stall and message and _INFO.search(text):
        clears = (message,)
        message = None
    kind = LineKind(
        is_fatal=is_fatal,
        is_error=is_members and bool(_ERROR.search(text)),
        is_start=is_start,
        has_version=_has_any(text, _VERSIONS),
        is_ready=is_ready,
        message=None if is_start else message,
        frame_of=next(iter(_FRAMES.matches(text)), None),
        clears=clears,
    )
    return kind._replace(
        is_routine=kind == LineKind(),
        is_etcds=is_specific or is_start or is_ready or is_formatted,
        is_servers=is_servers or is_start or is_ready or (is_specific and bool(_NAMED_ETCD.search(text))),
        is_miniraft=is_miniraft,
        is_info=bool(_INFO.search(text)),
        is_lasting=is_lasting and not _has_any(text, LINES["not_lasting"]),
        is_late=_has_any(text, LINES["late"]),
    )
