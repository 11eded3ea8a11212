"""Adds up the space that keys take, by prefix.

Does no I/O, and its memory does not grow with the keyspace.
"""

from __future__ import annotations

import heapq
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Final, NamedTuple

from miniraft.cli.keys import kubernetes

if TYPE_CHECKING:
    from collections.abc import Iterable

    from miniraft.client import KeyValue

DIRECT: Final = b"*"  # ends the name of the group of keys that are directly in a folder
FURTHER: Final = b""  # the group of all that come after the first MAX_GROUPS
MAX_GROUPS: Final = 100_000
MAX_COUNTED_KEYS: Final = 100_000
TOP_KEYS: Final = 10
_SHRUNK_SHARE: Final = 0.99  # of the counted bytes; more than rounding can explain


def group_of(key: bytes, base: bytes, depth: int, roots: Iterable[bytes] = (kubernetes.ROOT,)) -> bytes:
    """Returns the name of the group that a key is counted in: its folder `depth` levels below `base`.

    The prefix of a Kubernetes resource is one level. A key higher up gets its folder, followed by DIRECT.
    `roots` are the prefixes of Kubernetes's keys.
    """
    end = max(len(base), len(kubernetes.resource_of(key, roots)))
    if end > len(base):
        depth -= 1
    elif key[end : end + 1] == b"/":
        end += 1
    for _ in range(depth):
        found = key.find(b"/", end)
        if found < 0:
            return key[:end] + DIRECT
        end = found + 1
    return key[:end]


@dataclass(slots=True)
class Group:
    """The totals of some keys. Bytes are those of keys and values. History is all but the current values."""

    keys: int = 0
    live_bytes: int = 0
    history_revisions: int = 0
    history_bytes: int = 0

    @property
    def total_bytes(self) -> int:
        """Live data and history."""
        return self.live_bytes + self.history_bytes


class Rewritten(NamedTuple):
    """A key, with the number and the size of its revisions that are history."""

    revisions: int
    size_bytes: int
    key: bytes


class File(NamedTuple):
    """The database of one member."""

    size_bytes: int
    in_use_bytes: int
    alarms: frozenset[str] = frozenset()  # NOSPACE, CORRUPT


@dataclass
class Usage:
    """The space that the keys take below `base`, at `revision`."""

    base: bytes
    depth: int
    roots: tuple[bytes, ...] = (kubernetes.ROOT,)  # of Kubernetes's keys
    revision: int = 0
    compact_revision: int = 0
    is_exact: bool = False  # otherwise the history is estimated from the versions of keys
    sampled_revisions: int = 0  # the last ones, from which the history of short-lived keys is estimated
    file: File | None = None
    groups: dict[bytes, Group] = field(default_factory=dict)
    _largest: list[tuple[int, bytes]] = field(default_factory=list)  # a heap
    _rewritten: dict[bytes, tuple[int, int]] = field(default_factory=dict)

    def add_key(self, old: KeyValue | None, new: KeyValue | None) -> None:
        """Counts a key as it was at `compact_revision` and as it is now, and estimates its history.

        `old` or `new` is None if the key did not exist at that time.
        """
        if new is not None:
            group, size_bytes = self._group(new.key), len(new.key) + len(new.value)
            group.keys += 1
            group.live_bytes += size_bytes
            if len(self._largest) < TOP_KEYS:
                heapq.heappush(self._largest, (size_bytes, new.key))
            elif size_bytes > self._largest[0][0]:
                heapq.heapreplace(self._largest, (size_bytes, new.key))
            if old is not None and old.create_revision == new.create_revision:
                puts, old = new.version - old.version, None
            else:
                puts = new.version - 1
            if puts:
                self.add_history(new.key, puts, puts * size_bytes)
        if old is not None:  # its last put, and its deletion
            self.add_history(old.key, 2, 2 * len(old.key) + len(old.value))

    def add_history(self, key: bytes, revisions: int, size_bytes: int) -> None:
        """Counts earlier values or deletions of a key.

        `revisions` is their number, and `size_bytes` their total size.
        """
        group = self._group(key)
        group.history_revisions += revisions
        group.history_bytes += size_bytes
        known_revisions, known_bytes = self._rewritten.get(key, (0, 0))
        self._rewritten[key] = known_revisions + revisions, known_bytes + size_bytes
        if len(self._rewritten) > MAX_COUNTED_KEYS:  # forgets the half that was rewritten least
            by_revisions = sorted(self._rewritten.items(), key=lambda item: item[1])
            self._rewritten = dict(by_revisions[MAX_COUNTED_KEYS // 2 :])

    def add_short_lived(self, sample: Usage) -> None:
        """Adds the history of short-lived keys, extrapolated from a `sample` of the last revisions.

        It adds no more than the file has space for: the sample may be of one large deletion.
        """
        sampled_bytes = sample.total().history_bytes
        if not sampled_bytes:
            return
        scale = (self.revision - max(self.compact_revision, 1)) / self.sampled_revisions
        if self.file is not None:
            scale = min(scale, (self.file.in_use_bytes - self.total().total_bytes) / sampled_bytes)
        scale = max(scale, 1)
        for name, found in sample.groups.items():
            group = self.groups.setdefault(name, Group())
            group.history_revisions += round(found.history_revisions * scale)
            group.history_bytes += round(found.history_bytes * scale)

    def forget_history(self) -> None:
        """Drops the estimate, so that the history can be counted."""
        self._rewritten.clear()
        for group in self.groups.values():
            group.history_revisions = group.history_bytes = 0

    def _group(self, key: bytes) -> Group:
        name = group_of(key, self.base, self.depth, self.roots)
        if name not in self.groups:
            name = name if len(self.groups) < MAX_GROUPS else FURTHER
            self.groups.setdefault(name, Group())
        return self.groups[name]

    def by_size(self) -> list[tuple[bytes, Group]]:
        """Returns the groups, largest first."""
        return sorted(self.groups.items(), key=lambda item: (-item[1].total_bytes, item[0]))

    def total(self) -> Group:
        """Returns the sum of all groups."""
        return sum_of(list(self.groups.values()))

    def largest(self) -> list[tuple[int, bytes]]:
        """Returns the sizes and names of the largest keys."""
        return sorted(self._largest, key=lambda item: (-item[0], item[1]))

    def most_rewritten(self) -> list[Rewritten]:
        """Returns the keys with the most revisions in their history."""
        return heapq.nlargest(TOP_KEYS, (Rewritten(*sizes, key) for key, sizes in self._rewritten.items()))

    @property
    def exceeds_file(self) -> bool:
        """Whether the counted bytes exceed those in use in the file, so that its breakdown is unknown."""
        return self.file is not None and self.file.in_use_bytes < _SHRUNK_SHARE * self.total().total_bytes

    def file_parts(self) -> dict[str, int]:
        """Divides the database file's size into live data, history, free space and `other`.

        `other` is overhead, and whatever was not counted.
        """
        if self.file is None:
            return {}
        total = self.total()
        (size_bytes, in_use_bytes, _) = self.file
        # The file may hold less than was counted: miniraft compresses, and both lag behind the last writes.
        counted = max(total.total_bytes, in_use_bytes, 1)
        live, history = (part * in_use_bytes // counted for part in (total.live_bytes, total.history_bytes))
        other, free = in_use_bytes - live - history, max(size_bytes - in_use_bytes, 0)
        return {"live": live, "history": history, "other": other, "free": free}


def sum_of(groups: list[Group]) -> Group:
    """Adds up groups."""
    return Group(*(sum(getattr(group, name) for group in groups) for name in Group.__slots__))
