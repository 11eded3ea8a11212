"""Writes 1, 2, 3, ... to one key, and counts their outcomes."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from miniraft.view.model.requests import KeyRequest

if TYPE_CHECKING:
    from miniraft.view.model.requests import KeyAnswer, WriterSwitch

KEY = "counter"
PERIOD_SECONDS = 1.0
# More than the writes that are sent during the five seconds in which one can time out.
MAX_WAITING = 8


class CountedWrites:
    """The state of the web UI's writer. The caller sends the write from `next` every PERIOD_SECONDS."""

    def __init__(self) -> None:
        self.is_on = False
        self._member = ""
        self._waiting = self._count = self._acknowledged = self._refused = self._unknown = 0

    @property
    def state(self) -> dict[str, Any]:
        """The writer's settings and counts, as JSON for the web UI."""
        return {
            "on": self.is_on,
            "member": self._member,
            "acknowledged": self._acknowledged,
            "refused": self._refused,
            "unknown": self._unknown,
        }

    def switch(self, switch: WriterSwitch) -> str:
        """Turns the writer on (counting from 0) or off, or changes its member. Returns a confirmation."""
        self._member = switch.member
        if switch.on and not self.is_on:
            self._count = self._acknowledged = self._refused = self._unknown = 0
        self.is_on = switch.on
        return "writing once a second" if switch.on else "stopped writing"

    def next(self) -> KeyRequest | None:
        """Returns the next write, or None while too many writes are pending."""
        if self._waiting >= MAX_WAITING:
            return None
        self._waiting += 1
        self._count += 1
        return KeyRequest("put", KEY, str(self._count), self._member, serializable=False)

    def answered(self, answer: KeyAnswer) -> None:
        """Counts the result of a write."""
        self._waiting -= 1
        if answer.ok:
            self._acknowledged += 1
        elif answer.is_unknown:
            self._unknown += 1
        else:
            self._refused += 1
