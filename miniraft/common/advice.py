"""Messages that carry their remedy as data, so that the program that prints one can choose the words.

    raise ListenError(Advice("the port is in use; stop that process", Setting(flag, ", or change {}")))

The layer that finds a fault does not know whether its user has flags, a chart's values or the arguments of a
constructor. The program knows, and has `Words` for them.
"""

from __future__ import annotations

from enum import Enum
from typing import TYPE_CHECKING, NamedTuple

if TYPE_CHECKING:
    from collections.abc import Mapping


class Setting(NamedTuple):
    """A clause that advises to change a setting. A user who cannot change it does not get the clause."""

    flag: str
    clause: str = "{}"  # {} is the user's name for the setting


class Task(Enum):
    """What each kind of user does in a different way."""

    REPLACE_MEMBER = "replace a member whose data is lost"
    RECOVER_MAJORITY = "go on after a majority is lost"
    COMPACT = "compact a large keyspace"
    DEFRAGMENT = "defragment large members"


class Steps(NamedTuple):
    """A task, and how to do it with etcdctl and flags."""

    task: Task
    by_hand: str


class Words(NamedTuple):
    """How the user of a program names the settings and does the tasks. By default: with flags, by hand."""

    settings: Mapping[str, str] | None = None  # by flag; those that it lacks cannot be changed
    tasks: Mapping[Task, str] = {}

    def say(self, text: str) -> str:
        """Returns an `Advice` in these words, and any other text as it is."""
        return "".join(map(self.say_part, text.parts)) if isinstance(text, Advice) else text

    def say_part(self, part: str | Setting | Steps) -> str:
        """Returns one part of an `Advice` in these words."""
        if isinstance(part, Steps):
            return self.tasks.get(part.task, part.by_hand)
        if isinstance(part, Setting):
            name = part.flag if self.settings is None else self.settings.get(part.flag)
            return part.clause.format(name) if name else ""
        return self.say(part)


class Advice(str):
    """A message in the default words, which keeps its parts. So do `+` and `str(error)`, but no f-string."""

    parts: tuple[str | Setting | Steps, ...]

    def __new__(cls, *parts: str | Setting | Steps) -> Advice:
        """Joins the parts."""
        advice = super().__new__(cls, "".join(map(Words().say_part, parts)))
        advice.parts = parts
        return advice

    def __add__(self, other: str) -> Advice:
        return Advice(self, other)

    def __radd__(self, other: str) -> Advice:
        return Advice(other, self)

    def __str__(self) -> str:
        return self
