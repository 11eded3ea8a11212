"""Runs: the consecutive pairs of a scan, as one list of keys and one of values.

A start and a hash read every stored revision. With lists, they can leave most of the work on each pair to
functions that are written in C. A run is small enough to stay in the CPU's cache meanwhile.
"""

from __future__ import annotations

from bisect import bisect_left
from itertools import islice
from typing import TYPE_CHECKING, Final, TypeAlias

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator, Sequence

RUN_PAIRS: Final = 128
RUN_BYTES: Final = 128 << 10

Run: TypeAlias = tuple[list[bytes], list[bytes]]


def next_run(pairs: Iterator[tuple[bytes, bytes]], count: int) -> Run:
    """Returns the next `count` pairs of a scan, or those up to the value that reaches RUN_BYTES."""
    keys, values = [], []
    size_bytes = 0
    for key, value in islice(pairs, count):
        keys.append(key)
        values.append(value)
        size_bytes += len(value)
        if size_bytes >= RUN_BYTES:
            break
    return keys, values


def in_runs(pairs: Iterator[tuple[bytes, bytes]]) -> Iterator[Run]:
    """Yields all pairs of a scan in runs."""
    while (run := next_run(pairs, RUN_PAIRS))[0]:
        yield run


def within(runs: Iterable[Run], start: bytes, end: bytes | None) -> Iterator[Run]:
    """Yields the parts of sorted runs from `start` up to `end`. It reads no run after the one with `end`."""
    for keys, values in runs:
        first = bisect_left(keys, start)
        stop = len(keys) if end is None else bisect_left(keys, end)
        if first < stop:
            yield keys[first:stop], values[first:stop]
        if stop < len(keys):
            return


def concatenate(keys: Sequence[bytes], values: Sequence[bytes]) -> bytes:
    """Returns the first key, its value, the second key, its value, and so on."""
    parts = [*keys, *keys]  # sized by the keys alone, so that any other number of values raises a ValueError
    parts[::2], parts[1::2] = keys, values
    return b"".join(parts)
