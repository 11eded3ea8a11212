"""Gives each answered write a log entry of its own.

Equal requests have equal entries, so an answer may fit several. Say a lease is revoked at entries 78 and 89.
An answer from a member that has applied both fits either. If it takes 78, and then a slow member answers at
entry 78, the first answer has to move to 89.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Sequence


class Claims:
    """A matching of answers to the indexes of entries."""

    def __init__(self) -> None:
        self._fitting: dict[int, Sequence[int]] = {}  # for a taken entry: all that its answer fits

    def claim(self, fitting: Sequence[int]) -> bool:
        """Takes one of the entries that an answer fits; returns False if they do not suffice for all."""
        return self._place(fitting, set())

    def _place(self, fitting: Sequence[int], tried: set[int]) -> bool:
        for index in sorted(fitting, key=self._fitting.__contains__):  # the free ones first
            if index not in tried:
                tried.add(index)
                if index not in self._fitting or self._place(self._fitting[index], tried):
                    self._fitting[index] = fitting
                    return True
        return False
