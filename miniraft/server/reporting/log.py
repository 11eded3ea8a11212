"""The log of the process: one event per line, as text on a terminal and as JSON elsewhere.

    event("info", "became leader", logger="raft", term=4, member_id="8e9e05c52164694d")

The JSON has the format of etcd's logger, zap: `level`, `ts` in UTC, `logger` if given, `caller`, `msg`,
then the fields in the order given, with hyphens for underscores. So tools that parse etcd's log also parse
this one. Events about elections have `logger="raft"`, and a terminal shows them in colour. An event whose
fields only repeat its message, or are for programs, has a `brief` sentence that the console shows instead.

A warning or error has a `cause`: an identifier that stays when its text changes, and that `doctor` looks up
in `tools/doctor/logs/messages.toml`. It is about the member in `peer` or `member`, or else about the one in
`local-member`, which wrote it. Its remedy is in `fix`. A caller that reports errors of many kinds gives a
`fallback_cause` instead: that is logged as the cause only if the error's `Advice` has none of its own.

All events go through Python's `logging`, under the name `miniraft`; messages of libraries are formatted the
same way. Nothing is written until `configure` is called: a member embedded in another program leaves the
log to that program. Lines that cannot be written are dropped, because a full disk or a closed pipe must not
stop a member.
"""

from __future__ import annotations

import contextlib
import json
import logging
import os
import sys
from datetime import UTC, datetime
from typing import TYPE_CHECKING, Any, NamedTuple

from miniraft.common.advice import Advice, Fix, Words, split
from miniraft.common.redaction import without_url_passwords
from miniraft.common.terminal import printable

if TYPE_CHECKING:
    from collections.abc import Iterable

# etcd's levels. The last three do not exist in `logging`: a library's CRITICAL is an error here.
LEVELS = {"debug": 10, "info": 20, "warn": 30, "error": 40, "dpanic": 51, "panic": 52, "fatal": 53}

_RESET = "\x1b[0m"
_DIM = "\x1b[2m"
_LEVEL_COLOURS = {"debug": _DIM, "info": "\x1b[32m", "warn": "\x1b[33m"}
_SERIOUS_COLOUR = "\x1b[31m"
_RAFT_COLOUR = "\x1b[1;36m"

_logger = logging.getLogger("miniraft")
_logger.addHandler(logging.NullHandler())  # otherwise warnings would go to stderr
_outputs: list[logging.Handler] = []
_words = Words()


class LogEvent(NamedTuple):
    """One line of the log, before formatting."""

    level: str
    message: str
    fields: dict[str, Any]
    brief: str = ""

    def __str__(self) -> str:
        return _text(self, "", "")


# Logging ------------------------------------------------------------------------------------
def event(level: str, message: str, *, brief: str = "", **fields: Any) -> None:
    """Logs one event. `level` is one of LEVELS; `fatal` does not end the process, the caller must.

    `brief` is a sentence that the console shows instead of the message and its fields.
    """
    if _logger.isEnabledFor(LEVELS[level]):
        _logger.log(
            LEVELS[level], _with_advice_in_fields(LogEvent(level, message, fields, brief)), stacklevel=2
        )


def _with_advice_in_fields(given: LogEvent) -> LogEvent:
    """Returns the event with the cause and remedy of each `Advice` moved to the fields `cause` and `fix`.

    Texts are translated by the `Words` in use. The caller's `cause` counts first, then that of an `Advice`,
    and then the caller's `fallback_cause`.
    """
    fields = {"cause" if name == "fallback_cause" else name: value for name, value in given.fields.items()}
    fixes = [_words.render(fields.pop("fix", ""))]

    def evidence_of(text: str) -> str:
        cause, evidence, fix = split(text)
        if cause and "cause" not in given.fields:
            fields["cause"] = cause
        fixes.append(_words.render(fix))
        return _words.render(evidence)

    message = evidence_of(given.message)
    for name, value in list(fields.items()):
        if isinstance(value, Advice):
            fields[name] = evidence_of(value)
    if any(fixes):
        fields["fix"] = "; ".join(filter(None, fixes))  # the last field: doctor quotes a line up to it
    _, brief, brief_fix = split(given.brief)
    brief = (
        Advice(_words.render(brief), Fix("; "), _words.render(brief_fix))
        if brief_fix
        else _words.render(brief)
    )
    return LogEvent(given.level, message, fields, brief)


def use_words(words: Words) -> None:
    """Sets how the advice in all log lines names settings and tasks, for instance as a chart's values."""
    global _words  # noqa: PLW0603 (like the outputs, they belong to the process)
    _words = words


def is_enabled(level: str) -> bool:
    """Whether events of this level are logged."""
    return _logger.isEnabledFor(LEVELS[level])


# Configuration ------------------------------------------------------------------------------
def configure(
    format: str = "auto",  # noqa: A002
    level: str = "info",
    outputs: Iterable[str] = ("default",),
    member_name: str = "",
) -> None:
    """Sets the format, level and outputs for the whole process.

    `format` is console, json or auto (console on a terminal, json elsewhere). Each of `outputs` is
    default or stderr, stdout, systemd/journal (with priorities; stderr if there is no journal), or the path
    of a file to append to. Raises ValueError for an unknown format or level, and OSError if a file cannot
    be opened; the configuration is unchanged then.
    `member_name` is added, as `local-member`, to the JSON lines that have a cause.
    """
    if format not in ("auto", "console", "json"):
        raise ValueError(f"unknown log format {format!r}; write one of auto, console, json")
    if level not in LEVELS:
        raise ValueError(f"unrecognized level: {level!r}; write one of {', '.join(LEVELS)}")
    opened = _open(format, outputs, member_name)
    logging.raiseExceptions = False  # otherwise it reports failed writes on stderr
    for output in _outputs:
        logging.root.removeHandler(output)
        with contextlib.suppress(OSError, ValueError):  # closing flushes, which can fail
            output.close()
    _outputs[:] = opened
    for output in opened:
        logging.root.addHandler(output)
    _apply_level(level)


def set_level(level: str) -> None:
    """Changes the level while the process runs, and logs the change at any level.

    Raises KeyError for an unknown level.
    """
    if level not in LEVELS:
        raise KeyError(level)
    _apply_level("info")
    _logger.info(LogEvent("info", "changed the log level", {"level": level}), stacklevel=2)
    _apply_level(level)


def _apply_level(level: str) -> None:
    """Sets the log level of this program. Libraries log nothing below warnings, whatever the level."""
    _logger.setLevel(LEVELS[level])
    if _outputs:  # without `configure`, the root logger is that of a user's program
        logging.root.setLevel(max(LEVELS[level], logging.WARNING))


def _open(format_name: str, outputs: Iterable[str], member_name: str) -> list[logging.Handler]:
    opened: list[logging.Handler] = []
    output: logging.StreamHandler[Any]
    try:
        for name in dict.fromkeys("stderr" if output == "default" else output for output in outputs):
            if name == "systemd/journal":
                from miniraft.server.reporting.journal import JournalHandler

                output = JournalHandler()
            elif name in ("stderr", "stdout"):
                output = logging.StreamHandler(sys.stderr if name == "stderr" else sys.stdout)
            else:  # text that UTF-8 cannot encode, as in invalid file names, is escaped
                output = logging.FileHandler(name, encoding="utf-8", errors="backslashreplace")
            output.setFormatter(_formatter(format_name, output.stream, member_name))
            output.addFilter(lambda record: record.name != "miniraft.client")  # its callers report failures
            output.addFilter(_demote_abandoned_handshake)
            opened.append(output)
    except OSError:
        for done in opened:
            done.close()
        raise
    return opened


# Formatting ---------------------------------------------------------------------------------
class JsonLines(logging.Formatter):
    """Formats events as etcd's JSON."""

    def __init__(self, member_name: str = "") -> None:
        super().__init__()
        self._member_name = member_name

    def format(self, record: logging.LogRecord) -> str:
        """Returns the record as one line of JSON, with the fields of etcd's logger."""
        level, message, fields, _ = _event_of(record)
        directory, _, file = record.pathname.rpartition(os.sep)
        line: dict[str, Any] = {"level": level, "ts": f"{_time(record):%Y-%m-%dT%H:%M:%S.%fZ}"}
        if "logger" in fields:
            line["logger"] = fields["logger"]
        line["caller"] = f"{directory.rpartition(os.sep)[2]}/{file}:{record.lineno}"
        line["msg"] = message
        if self._member_name and "cause" in fields:
            line["local-member"] = self._member_name
        line |= {_key(name): value for name, value in fields.items()}
        text = json.dumps(line, separators=(",", ":"), ensure_ascii=False, default=_as_json)
        return without_url_passwords(text)


class ConsoleLines(logging.Formatter):
    """Formats events for people: local time, level, message, key=value."""

    def __init__(self, *, coloured: bool = False) -> None:
        super().__init__()
        self._coloured = coloured

    def format(self, record: logging.LogRecord) -> str:
        """Returns the record as one line of text for people."""
        return console_line(_time(record), _event_of(record), coloured=self._coloured)


def console_line(time: datetime, event: LogEvent, *, coloured: bool = False) -> str:
    """Formats an event for people, without a newline."""
    level_colour = message_colour = field_colour = ""
    if coloured:
        level_colour = _LEVEL_COLOURS.get(event.level, _SERIOUS_COLOUR)
        message_colour = _RAFT_COLOUR if event.fields.get("logger") == "raft" else ""
        field_colour = _DIM
    clock = f"{time.astimezone():%H:%M:%S.%f}"[:-3]
    level = _painted(f"{event.level.upper():5}", level_colour)
    if event.brief:
        _, evidence, fix = split(event.brief)
        shown = {"cause": event.fields.get("cause"), "fix": fix}
        event = LogEvent(event.level, evidence, {name: value for name, value in shown.items() if value})
    return f"{clock} {level} {_text(event, message_colour, field_colour)}"


def readable(line: str) -> str:
    """Formats a JSON line of the log for a terminal. Returns any other line unchanged."""
    try:
        fields = json.loads(line)
        time = datetime.fromisoformat(fields.pop("ts"))
        level, message = fields.pop("level"), fields.pop("msg")
        fields.pop("caller", None)
        fields.pop("local-member", None)
        return f"{console_line(time, LogEvent(level, message, fields))}\n"
    except (ValueError, KeyError, TypeError, AttributeError):
        return line


def _formatter(format_name: str, stream: Any, member_name: str) -> logging.Formatter:
    terminal = False
    with contextlib.suppress(ValueError):  # the stream is closed
        terminal = stream.isatty()
    if format_name == "json" or (format_name == "auto" and not terminal):
        return JsonLines(member_name)
    return ConsoleLines(
        coloured=terminal and "NO_COLOR" not in os.environ and os.environ.get("TERM") != "dumb"
    )


def _demote_abandoned_handshake(record: logging.LogRecord) -> bool:
    """A filter that lowers to debug what uvloop reports about a TLS connection that was cancelled early."""
    error = record.exc_info[1] if record.exc_info else None
    is_reset = isinstance(error, ConnectionResetError)
    if is_reset and str(record.msg).startswith("Future exception was never retrieved"):
        record.levelno = logging.DEBUG
        return is_enabled("debug")
    return True


def _event_of(record: logging.LogRecord) -> LogEvent:
    """Converts a log record to an event. The traceback of a library's record becomes a field."""
    if isinstance(record.msg, LogEvent):
        return record.msg
    level = next((name for name, number in reversed(LEVELS.items()) if number <= record.levelno), "debug")
    fields: dict[str, Any] = {}
    if record.levelno >= logging.WARNING:
        fields["cause"] = getattr(record, "cause", "unexpected-error" if record.exc_info else "library")
    if record.exc_info and record.exc_info[1] is not None:
        fields["error"] = f"{type(record.exc_info[1]).__name__}: {record.exc_info[1]}"
        fields["stacktrace"] = logging.Formatter().formatException(record.exc_info)
    try:
        message = record.getMessage()
    except (TypeError, ValueError):
        message = str(record.msg)  # keep the message even if its arguments do not match
    return LogEvent(level, message, fields)


def _time(record: logging.LogRecord) -> datetime:
    return datetime.fromtimestamp(record.created, UTC)


def _text(event: LogEvent, message_colour: str, field_colour: str) -> str:
    """Returns the message and its fields as text."""
    fields = " ".join(
        f"{_key(name)}={_console_value(value)}" for name, value in event.fields.items() if name != "logger"
    )
    message = _painted(printable(event.message), message_colour)
    return without_url_passwords(f"{message} {_painted(fields, field_colour)}" if fields else message)


def _painted(text: str, colour: str) -> str:
    return f"{colour}{text}{_RESET}" if colour else text


def _console_value(value: Any) -> str:
    if isinstance(value, str) and value and value.isprintable() and not set(value) & set(' "='):
        return value
    return json.dumps(value, ensure_ascii=isinstance(value, str), default=_as_json)


def _as_json(value: Any) -> Any:
    """Converts a value that json.dumps does not support."""
    if isinstance(value, bytes):
        return value.decode("utf-8", "replace")
    if isinstance(value, set | frozenset):
        return sorted(value)
    return str(value)


def _key(name: str) -> str:
    return name.replace("_", "-")
