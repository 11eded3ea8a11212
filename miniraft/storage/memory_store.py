"""The in-memory store for the simulator and tests.

It keeps two states: the current one, which reads see, and the durable one. A commit copies changes from the
current state to the durable one, and `crash` returns a store with only the durable state.
"""

from __future__ import annotations

import errno
import sys
from itertools import chain
from typing import TYPE_CHECKING

from sortedcontainers import SortedDict

from miniraft.storage.store import MAX_KEY_BYTES, Bucket, CheckedStore, Commit

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Sequence
    from random import Random

_PAIR_OVERHEAD_BYTES = 16  # approximately LMDB's
_Changes = dict[tuple[Bucket, bytes], bytes | None]  # None: deleted


class _DamagedValue(bytes):
    """A value that the disk has corrupted. Reading it fails with a wrong checksum."""


class MemoryCommit(Commit):
    """A commit of a MemoryStore."""

    def __init__(self, store: MemoryStore, changes: _Changes) -> None:
        self.written = False
        self.changes = changes
        self._store = store

    def write(self) -> None:
        self._store.write_commit(self)

    def finish(self) -> None:
        self._store.finish_commit(self)


class MemoryStore(CheckedStore):
    """A store that loses uncommitted writes in a crash.

    `before_write` is called before a commit becomes durable. If it raises OSError, to simulate a full or
    failing disk, the commit fails as it would on a real one.
    Invariant: the durable state is always the complete state at some `begin_commit`.
    """

    def __init__(self, before_write: Callable[[], None] | None = None) -> None:
        self.name = "memory"
        self.is_changing = False
        self._before_write = before_write
        self._durable: dict[Bucket, dict[bytes, bytes]] = {bucket: {} for bucket in Bucket}
        self._buckets: dict[Bucket, SortedDict[bytes, bytes]] = {bucket: SortedDict() for bucket in Bucket}
        self._pending: _Changes = {}
        self._pending_bytes = 0
        self._commit: MemoryCommit | None = None
        self._in_use_bytes = 0  # of the durable state
        self._largest_bytes = 0

    def get(self, bucket: Bucket, key: bytes) -> bytes | None:
        self._check_usable()
        value: bytes | None = self._buckets[bucket].get(key)
        if type(value) is _DamagedValue:
            raise self.wrong_checksum(bucket, key)
        return value

    def get_many(self, bucket: Bucket, keys: Sequence[bytes], max_bytes: int) -> list[bytes]:
        values: list[bytes] = []
        for key in keys:
            value = self.get(bucket, key)
            if value is None:
                raise self.damaged(f"{key.hex()} is missing in {bucket.name}")
            values.append(value)
            max_bytes -= len(value)
            if max_bytes <= 0:
                break
        return values

    def get_all(self, bucket: Bucket, keys: Sequence[bytes]) -> list[bytes]:
        return self.get_many(bucket, keys, sys.maxsize)

    def scan(
        self, bucket: Bucket, start: bytes = b"", end: bytes | None = None
    ) -> Iterator[tuple[bytes, bytes]]:
        self._check_usable()
        return self._scan(bucket, start, end)

    def _scan(self, bucket: Bucket, start: bytes, end: bytes | None) -> Iterator[tuple[bytes, bytes]]:
        pairs = self._buckets[bucket]
        for key in pairs.irange(start, end, inclusive=(True, False)):
            value = pairs[key]
            if type(value) is _DamagedValue:
                raise self.wrong_checksum(bucket, key)
            yield key, value

    def put(self, bucket: Bucket, key: bytes, value: bytes) -> None:
        self._check_usable()
        if not 0 < len(key) <= MAX_KEY_BYTES:
            raise ValueError(
                f"a key of {len(key)} bytes in {bucket.name}: 1 to {MAX_KEY_BYTES} can be stored"
            )
        self._buckets[bucket][key] = value
        self._change(bucket, key, value)

    def append(self, bucket: Bucket, keys: Sequence[bytes], values: Sequence[bytes]) -> None:
        for key, value in zip(keys, values, strict=True):
            self.put(bucket, key, value)

    def delete(self, bucket: Bucket, key: bytes) -> None:
        self._check_usable()
        if 0 < len(key) <= MAX_KEY_BYTES:
            self._buckets[bucket].pop(key, None)
            self._change(bucket, key, None)

    def drop(self, places: list[bytes], *, is_last: bool) -> None:  # noqa: ARG002
        for place in places:
            self.delete(Bucket.KEY, place)

    def pending_drops(self) -> int:
        return 0

    def pending_operations(self) -> int:
        return len(self._pending)

    def pending_bytes(self) -> int:
        return self._pending_bytes

    def begin_commit(self) -> MemoryCommit | None:
        self._check_usable()
        if self._commit is not None or self.is_changing or not self._pending:
            return None
        self._commit = MemoryCommit(self, self._pending)
        self._pending = {}
        self._pending_bytes = 0
        return self._commit

    def write_commit(self, commit: MemoryCommit) -> None:
        """Copies a commit's changes to the durable state. Raises OSError if `before_write` does."""
        self._check_usable()
        if commit is not self._commit or commit.written:
            raise ValueError("this commit was already written, or its store closed")
        try:
            if self._before_write is not None:
                self._before_write()
        except OSError as error:
            self.failure = error
            raise
        for (bucket, key), value in commit.changes.items():
            pairs = self._durable[bucket]
            before = pairs.pop(key, None)
            if before is not None:
                self._in_use_bytes -= len(key) + len(before) + _PAIR_OVERHEAD_BYTES
            if value is not None:
                pairs[key] = value
                self._in_use_bytes += len(key) + len(value) + _PAIR_OVERHEAD_BYTES
        self._largest_bytes = max(self._largest_bytes, self._in_use_bytes)
        commit.written = True

    def finish_commit(self, commit: MemoryCommit) -> None:
        """Ends the running commit after it was written, so that the next one can begin."""
        if commit is not self._commit or not commit.written:
            raise ValueError("only the running commit can be finished, once its write has returned")
        self._commit = None

    def size_bytes(self) -> int:
        """Returns the largest size that the data has had. As with a file, only `defragment` reduces it."""
        return self._largest_bytes

    def size_in_use_bytes(self) -> int:
        return self._in_use_bytes

    def uncompressed_bytes(self) -> int:
        return self._in_use_bytes

    def defragment(self) -> None:
        """Releases unused space."""
        self._largest_bytes = self._in_use_bytes

    def damage_value(self, random: Random, buckets: Sequence[Bucket] = tuple(Bucket)) -> str:
        """Simulates a disk that corrupts a random durable value; returns a description of the value."""
        bucket = random.choice([bucket for bucket in buckets if self._durable[bucket]])
        key = random.choice(sorted(self._durable[bucket]))
        value = self._durable[bucket][key] = _DamagedValue(self._durable[bucket][key])
        if self._buckets[bucket].get(key) == value:
            self._buckets[bucket][key] = value
        return f"{key.hex()} in {bucket.name}"

    def damage_all(self) -> None:
        """Simulates a lost or truncated file: no durable value can be read. The store must be unchanged."""
        for bucket, pairs in self._durable.items():
            for key, value in pairs.items():
                pairs[key] = self._buckets[bucket][key] = _DamagedValue(value)

    @property
    def holds_damage(self) -> bool:
        """Whether any durable value is corrupt, even if no read has found it yet."""
        values = chain.from_iterable(pairs.values() for pairs in self._durable.values())
        return any(type(value) is _DamagedValue for value in values)

    def check(self) -> None:
        """Reads all values. Raises StoreDamaged."""
        for bucket in Bucket:
            for _ in self.scan(bucket):
                pass

    def crash(self) -> MemoryStore:
        """Returns a store with the durable state, as after a restart, and makes this one unusable."""
        after = self.copy()
        after._largest_bytes = self._largest_bytes
        self.close()
        return after

    def copy(self, before_write: Callable[[], None] | None = None) -> MemoryStore:
        """Returns an independent store with the last committed state, for instance for a snapshot.

        `before_write` is the copy's hook for simulated disk failures.
        """
        copied = MemoryStore(before_write)
        copied._durable = {bucket: dict(pairs) for bucket, pairs in self._durable.items()}
        copied._buckets = {bucket: SortedDict(pairs) for bucket, pairs in self._durable.items()}
        copied._in_use_bytes = copied._largest_bytes = self._in_use_bytes
        return copied

    def close(self) -> None:
        if self.failure is None:
            self.failure = OSError(errno.EBADF, "the store was closed")

    def _change(self, bucket: Bucket, key: bytes, value: bytes | None) -> None:
        self._pending[bucket, key] = value
        self._pending_bytes += len(key) + len(value or b"")

    def _check_usable(self) -> None:
        if self.failure is not None:
            raise self.refusal()
