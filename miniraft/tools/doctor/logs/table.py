"""The table of known log messages. It drives both the command and the manual's list."""

from __future__ import annotations

import tomllib
from dataclasses import dataclass
from importlib.resources import files
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from collections.abc import Sequence


def _numbers(version: str) -> tuple[int, ...]:
    return tuple(map(int, version.split(".")))


@dataclass(frozen=True)
class Bug:
    """A bug of etcd, with versions from its changelogs and upgrade notes."""

    what: str
    fixed: Sequence[str]  # a release for each minor version
    since: str = ""  # if it is known
    outlives_fix: bool = False  # it leaves data on which a later release fails

    def may_affect(self, version: str) -> bool:
        """Whether the bug may affect this release of etcd.

        True if `version` is empty, which means unknown.
        """
        if not version:
            return True
        if self.since and _numbers(version) < _numbers(self.since):
            return False
        if self.outlives_fix:
            return True
        return any(_numbers(fix)[:2] <= _numbers(version) < _numbers(fix) for fix in self.fixed)

    def __str__(self) -> str:
        affected = [f"{major}.{minor}.{patch - 1}" for major, minor, patch in map(_numbers, self.fixed)]
        start = f"{self.since} to" if self.since else "releases up to"
        return f"{self.what} (affects {start} {', '.join(affected)}; fixed in {', '.join(self.fixed)})"


@dataclass(frozen=True, eq=False)
class Message:
    """One cause, and the lines that show it. Matching ignores case, and " … " stands for any text."""

    name: str
    cause: str
    step: str  # never destructive: a log cannot show what is lost
    ids: Sequence[str] = ()  # values of miniraft's field `cause`; if none are given, the name is one
    phrases: Sequence[str] = ()
    generic: Sequence[str] = ()  # other programs log these too, so they count only in a member's lines
    frames: Sequence[str] = ()  # functions near the top of a panic's stack
    unless: Sequence[str] = ()
    min_count: int = 1  # lines in the last minutes of the log; fewer are no problem
    min_seconds: int = 0  # a shorter burst is none either
    severe_seconds: int = 0  # one line is enough if it reports that something took this long
    is_ordinary: bool = False  # healthy clusters log it too, at any rate
    is_state: bool = False  # it lasts until a line ends it, so even one line leaves a doubt
    is_event: bool = False  # it is over once it has been logged
    is_early_warning: bool = False  # only the running member can tell whether it needs action
    is_crash: bool = False  # the process has ended, without a fatal line of its own
    outlives_restart: bool = False
    doubt: str = ""  # what the log cannot tell, if that is not whether `cause` still holds
    ends_with_peer: bool = False  # it is over when the peer that it names connects, or is removed
    cleared_by: Sequence[str] = ()  # lines that show that it is over
    cleared_by_start: bool = False  # it is normal until the member is ready
    caused_by: Sequence[str] = ()  # names of other messages
    is_symptom: bool = False  # any cause can lead to it
    is_incidental: bool = False  # it explains no symptom
    bugs: Sequence[Bug] = ()


def _message(name: str, fields: dict[str, Any]) -> Message:
    bugs = [Bug(**bug) for bug in fields.pop("bugs", ())]
    if fields.get("ends_with_peer"):
        fields["cleared_by"] = [*fields.get("cleared_by", ()), *LINES["peer_ends"]]
    return Message(name, bugs=bugs, **{"ids": [name], **fields})


_TABLE = tomllib.loads(files(__package__).joinpath("messages.toml").read_text("utf-8"))
LINES: dict[str, list[str]] = _TABLE.pop("lines")
MESSAGES = {name: _message(name, fields) for name, fields in _TABLE.items()}

UNKNOWN_FATAL = Message(
    "unrecognised-fatal",
    "The member stopped with an error that doctor does not recognise.",
    "Read the lines before it, and search etcd's issues for its text. 'miniraft rescue DATA-DIR' checks the"
    " files, and changes nothing.",
)
UNKNOWN_ERROR = Message(
    "unrecognised-error",
    "The log has errors that doctor does not recognise.",
    "If the member runs, 'miniraft doctor' examines it.",
    min_count=10,
    min_seconds=20,
    is_symptom=True,
)
UNKNOWN_WARNING = Message(
    "unrecognised-warning",
    "The member logs a warning for which doctor has no diagnosis.",
    "Read the whole line: its field 'fix', if it has one, says what to do.",
    min_count=10,
    min_seconds=20,
    is_symptom=True,
    is_state=True,
    is_incidental=True,
    doubt="whether a warning matters, for which doctor has no diagnosis.",
)
