"""Sorts the revisions that a compaction drops into the order of the store, in small steps.

The index finds them key by key. Deleted in that order, they would touch pages all over the file in every
commit. There may be millions, so they are kept as sorted runs of bytes, which are merged at the end.
A "place" is the key under which the store holds a revision.
"""

from __future__ import annotations

from heapq import merge
from itertools import islice
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from collections.abc import Iterator

_RUN_PLACES: Final = 4096
_RECORD_BYTES: Final = 18  # a place, and the mark of a tombstone or a zero byte


class DroppedPlaces:
    """Collects places with `add`; once all are there, `take` returns them in ascending order."""

    def __init__(self) -> None:
        self.is_exhausted = False  # `take` has returned the last one
        self._unsorted: list[bytes] = []
        self._runs: list[bytes] = []
        self._merged: Iterator[bytes] | None = None

    def add(self, places: list[bytes]) -> None:
        """Adds places in any order."""
        self._unsorted += places
        if len(self._unsorted) >= _RUN_PLACES:
            self._runs.append(
                b"".join([record.ljust(_RECORD_BYTES, b"\0") for record in sorted(self._unsorted)])
            )
            self._unsorted = []

    def take(self, limit: int) -> list[bytes]:
        """Returns the next places, up to `limit`."""
        if self._merged is None:
            self._merged = merge(sorted(self._unsorted), *map(_places_in, self._runs))
            self._runs = []
        places = list(islice(self._merged, limit))
        self.is_exhausted = len(places) < limit
        return places


def _places_in(run: bytes) -> Iterator[bytes]:
    for start in range(0, len(run), _RECORD_BYTES):
        yield run[start : start + _RECORD_BYTES].removesuffix(b"\0")
