"""Uncommitted changes to one table of the store, and how reads merge them with the data on disk."""

from __future__ import annotations

from bisect import bisect_left
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator, Sequence

    Change = tuple[bytes, bytes | None]  # None: the key is deleted

_NO_MORE: Final = (None, None)


class Changes:
    """Changed keys with their new values; None marks a deleted key.

    Keys are sorted only when a range is read. In the KEY bucket they are written in ascending order,
    so sorting costs nothing there.
    """

    __slots__ = ("_in_order", "_keys", "values")

    def __init__(self) -> None:
        self.values: dict[bytes, bytes | None] = {}
        self._keys: list[bytes] = []
        self._in_order = True

    def set(self, key: bytes, value: bytes | None) -> None:
        """Sets or, with None, deletes a key."""
        if key not in self.values:
            keys = self._keys
            if keys and key < keys[-1]:
                self._in_order = False
            keys.append(key)
        self.values[key] = value

    def append(self, keys: Sequence[bytes], values: Sequence[bytes]) -> None:
        """Sets new keys, given in ascending order."""
        if self._keys and keys[0] < self._keys[-1]:
            self._in_order = False
        self._keys += keys
        self.values.update(zip(keys, values, strict=True))

    def between(self, start: bytes, end: bytes | None) -> Iterator[Change] | None:
        """Returns the changes with start <= key < end (None: no bound) in key order; None if there are none.

        The iterator reads lazily: nothing may be set while it is in use.
        """
        if not self.values:
            return None
        keys = self._keys
        if not self._in_order:
            keys.sort()
            self._in_order = True
        first = bisect_left(keys, start)
        stop = len(keys) if end is None else bisect_left(keys, end, lo=first)
        if first == stop:
            return None
        values = self.values
        return ((keys[position], values[keys[position]]) for position in range(first, stop))


def merge(pairs: Iterable[tuple[bytes, bytes]], changes: Iterator[Change]) -> Iterator[tuple[bytes, bytes]]:
    """Yields the pairs with the changes applied, in key order."""
    changed_key, changed_value = next(changes, _NO_MORE)
    for pair in pairs:
        while changed_key is not None and changed_key < pair[0]:
            if changed_value is not None:
                yield changed_key, changed_value
            changed_key, changed_value = next(changes, _NO_MORE)
        if changed_key != pair[0]:
            yield pair
    while changed_key is not None:
        if changed_value is not None:
            yield changed_key, changed_value
        changed_key, changed_value = next(changes, _NO_MORE)
