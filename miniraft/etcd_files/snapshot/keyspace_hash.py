"""Computes the result of `hashkv`."""

from __future__ import annotations

from typing import TYPE_CHECKING

from miniraft.etcd_files.snapshot.contents import value_of
from miniraft.storage.keyspace.keyspace import Keyspace
from miniraft.storage.memory_store import MemoryStore
from miniraft.storage.runs import in_runs, within
from miniraft.storage.store import BUCKET_NAMES, Bucket

if TYPE_CHECKING:
    from collections.abc import Iterator

    from miniraft.etcd_files.snapshot.contents import Contents
    from miniraft.storage.keyspace.hashes import RevisionHash
    from miniraft.storage.runs import Run

_KEY_BUCKET = BUCKET_NAMES[Bucket.KEY]


def hash_kv(contents: Contents, revision: int = 0) -> RevisionHash:
    """Returns the hash of all revisions up to `revision` (0: the last one).

    Takes as much memory as a member needs for its index of these keys.
    Raises EtcdError (compacted, future revision), SnapshotError, BoltError, OSError.
    """
    return Keyspace(_SnapshotStore(contents)).hash_kv(revision)


class _SnapshotStore(MemoryStore):
    """Implements just enough of a store for a Keyspace to load and hash a snapshot.

    A Keyspace finishes an interrupted compaction when it is loaded. Those changes stay in memory.
    """

    def __init__(self, contents: Contents) -> None:
        super().__init__()
        self.name = str(contents.path)
        self._contents = contents
        self._deleted: set[bytes] = set()  # from Bucket.KEY
        # Where the last scan of that bucket has stopped. A hash goes on from there, a few hundred at a time.
        self._run: Run = [], []
        self._later_runs: Iterator[Run] = iter(())

    def get(self, bucket: Bucket, key: bytes) -> bytes | None:
        written = super().get(bucket, key)
        return value_of(self._contents, BUCKET_NAMES[bucket], key) if written is None else written

    def delete(self, bucket: Bucket, key: bytes) -> None:
        if bucket is not Bucket.KEY:
            raise NotImplementedError
        self._deleted.add(key)

    def scan(
        self, bucket: Bucket, start: bytes = b"", end: bytes | None = None
    ) -> Iterator[tuple[bytes, bytes]]:
        for keys, values in self.scan_runs(bucket, start, end):
            yield from zip(keys, values, strict=True)

    def scan_runs(self, bucket: Bucket, start: bytes = b"", end: bytes | None = None) -> Iterator[Run]:
        """No run spans two batches of the file, so a hash that stops within a run can resume there."""
        batches = (
            self._revisions_from(start) if bucket is Bucket.KEY else self._contents.runs(BUCKET_NAMES[bucket])
        )
        for keys, values in within(batches, start, end):
            pairs = zip(keys, values, strict=True)
            yield from in_runs(pair for pair in pairs if pair[0] not in self._deleted)

    def _revisions_from(self, start: bytes) -> Iterator[Run]:
        """Yields batches of the bucket `key` that cover `start` onward, resuming the last scan if possible.

        A new scan invalidates the previous one.
        """
        keys, _ = self._run
        if keys and keys[0] <= start:
            yield self._run
        else:
            self._later_runs = self._contents.runs(_KEY_BUCKET)
        for run in self._later_runs:
            self._run = run
            yield run
