"""Messages that carry their remedy as data, so that the program that prints one can choose the words.

    raise ListenError(Advice("the port is in use; stop that process", Setting(flag, ", or change {}")))

The layer that finds a problem does not know whether its user has flags, a chart's values or the arguments of
a constructor. The program knows, and has `Words` for them.

A message that may end up in a member's log also marks its cause, and where its remedy begins:

    Advice(Cause("port-in-use"), "the port is in use", Fix("; "), "stop that process")

It reads as one sentence. The log has three fields for it, so that `doctor` quotes only the evidence. A cause
is only for the log: a decision needs a value with a type, such as `Evidence` in `server/peers/diagnosis.py`.
"""

from __future__ import annotations

from enum import Enum
from typing import TYPE_CHECKING, NamedTuple

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping


class Setting(NamedTuple):
    """A clause that advises to change a setting. A user who cannot change it does not get the clause."""

    flag: str
    clause: str = "{}"  # {} is the user's name for the setting


class Cause(NamedTuple):
    """The stable identifier of what a message reports. It adds no text."""

    id: str


class Fix(NamedTuple):
    """Marks the rest of a message as its remedy. One in brackets is between `Fix(" (")` and `Fix(")")`."""

    joint: str = ": "  # between the evidence and the remedy, where they are one text


class Shell(NamedTuple):
    """A command to paste. A report gives it a line of its own; in a log line or JSON it is in backticks."""

    line: str


class Break(NamedTuple):
    """Begins a new paragraph of a report. In a log line or JSON it is a space."""


class OperatorTask(Enum):
    """A maintenance task whose instructions depend on how miniraft is deployed."""

    REPLACE_MEMBER = "replace a member whose data is lost"
    RECOVER_MAJORITY = "go on after a majority is lost"
    FORCE_NEW_CLUSTER = "make a new cluster from one chosen member"
    FIND_QUORUM_RECIPE = "find the section of the manual that forces a new cluster"
    COMPACT = "compact a large keyspace"
    DEFRAGMENT = "defragment large members"


# Compacting or defragmenting a large keyspace takes longer than the default --command-timeout of five
# seconds, so the commands that we print for these tasks set this one.
LONG_COMMAND_TIMEOUT = "30m"
# The commands that free space, as errors and the log spell them
LONG_TASKS = {
    OperatorTask.COMPACT: "etcdctl-py compaction <revision> --physical --cluster",
    OperatorTask.DEFRAGMENT: "etcdctl-py defrag --cluster",
}
DISARM = "etcdctl-py alarm disarm"


def long_command(task: OperatorTask, revision: int | str = "<revision>") -> str:
    """Returns the command for one of LONG_TASKS, with its timeout."""
    line = LONG_TASKS[task].replace("<revision>", str(revision))
    return f"{line} --command-timeout={LONG_COMMAND_TIMEOUT}"


class Steps(NamedTuple):
    """A task, and how to do it with etcdctl and flags."""

    task: OperatorTask
    by_hand: str


Part = str | Setting | Shell | Break | Steps | Cause | Fix


class Words(NamedTuple):
    """How the user of a program names the settings and does the tasks. By default: with flags, by hand."""

    settings: Mapping[str, str] | None = None  # by flag; those that it lacks cannot be changed
    tasks: Mapping[OperatorTask, str] = {}

    def render(self, text: str) -> str:
        """Renders an `Advice` with this program's wording. Returns any other string unchanged."""
        return "".join(map(self.render_part, text.parts)) if isinstance(text, Advice) else text

    def render_part(self, part: Part) -> str:
        """Renders one part of an `Advice` as text, with this program's names for settings and tasks."""
        if isinstance(part, Cause):
            return ""
        if isinstance(part, Fix):
            return part.joint
        if isinstance(part, Shell):
            return f"`{part.line}`"
        if isinstance(part, Break):
            return " "
        if isinstance(part, Steps):
            return self.tasks.get(part.task, part.by_hand)
        if isinstance(part, Setting):
            name = part.flag if self.settings is None else self.settings.get(part.flag)
            return part.clause.format(name) if name else ""
        return self.render(part)


class Advice(str):
    """A message string in the default wording that keeps its parts, so that `Words` can reword it.

    The parts survive `+` and `str(error)`, but not an f-string.
    """

    parts: tuple[Part, ...]

    def __new__(cls, *parts: Part) -> Advice:
        """Joins the parts."""
        advice = super().__new__(cls, "".join(map(Words().render_part, parts)))
        advice.parts = parts
        return advice

    def __add__(self, other: str) -> Advice:
        return Advice(self, other)

    def __radd__(self, other: str) -> Advice:
        return Advice(other, self)

    def __str__(self) -> str:
        return self


class Split(NamedTuple):
    """A message split into cause, evidence and fix. Parts that the message does not mark are empty."""

    cause: str
    evidence: str
    fix: str


def split(text: str) -> Split:
    """Splits a message into its cause ID, the evidence before its first `Fix`, and the remedy after it.

    Of several causes, the outermost counts.
    """
    if not isinstance(text, Advice):
        return Split("", text, "")
    parts = list(_flattened(text))
    cause = next((part.id for part in parts if isinstance(part, Cause)), "")
    end = next((index for index, part in enumerate(parts) if isinstance(part, Fix)), len(parts))
    is_in_brackets = Fix(" (") in parts[end : end + 1] and parts[-1] == Fix(")")
    return Split(cause, Advice(*parts[:end]), Advice(*parts[end + 1 : -1 if is_in_brackets else None]))


def prose_and_commands(text: str) -> list[str | Shell | Break]:
    """Splits a message into its commands, its paragraph breaks and the prose between them."""
    pieces: list[str | Shell | Break] = []
    for part in _flattened(Advice(text)):
        if isinstance(part, Shell | Break):
            pieces.append(part)
        elif pieces and isinstance(pieces[-1], str):
            pieces[-1] += Words().render_part(part)
        else:
            pieces.append(Words().render_part(part))
    return pieces


def _flattened(advice: Advice) -> Iterator[Part]:
    for part in advice.parts:
        if isinstance(part, Advice):
            yield from _flattened(part)
        else:
            yield part
