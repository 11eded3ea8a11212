"""HashKV: hashes of the keyspace, which members compare to detect corruption.

A hash is computed in steps. Each compaction also computes one, and the last few are kept, so that members
with the same compactions can be compared without computing new hashes.
"""

from __future__ import annotations

from bisect import bisect_left
from itertools import compress
from typing import TYPE_CHECKING, NamedTuple

from google_crc32c import extend
from google_crc32c import value as crc32c

from miniraft.storage.keyspace.encoding import is_tombstone, keys_of, revision_key
from miniraft.storage.keyspace.key_index import KeyCursor
from miniraft.storage.runs import concatenate
from miniraft.storage.steps import STEP_BYTES
from miniraft.storage.store import BUCKET_NAMES, Bucket

if TYPE_CHECKING:
    from miniraft.storage.keyspace.pairs import Pairs


class RevisionHash(NamedTuple):
    """A hash and the revisions that it covers. Hashes are comparable if both revisions are equal."""

    hash: int
    compact_revision: int  # the last compaction at that time, or -1
    revision: int  # the last revision included


class HashWork:
    """Computes a CRC-32C over the bucket's name and all stored revisions up to `revision`, in steps.

    As in etcd's HashKV, revisions at or below the last compaction are included only if they are the pair of
    some key as of `revision`, or as of the compaction if there are no keys at `revision`. So the hash does
    not depend on the progress of a compaction.

    If a delete at `revision` has removed the last key, etcd has two hashes. A compaction at that revision
    includes none of the compacted revisions, and a client's request includes the pairs as of the compaction.
    Members compare the first kind, because a record that it has once left out never counts again. Say two
    members share a wrong value in a compacted revision, and a put supersedes it. All three then agree, and
    confirm each other. If that value counted again after the delete, the two would outvote the third.

    Writes may happen between two steps. A later compaction must not drop anything meanwhile.
    """

    def __init__(self, pairs: Pairs, revision: int, compact_revision: int, *, is_for_client: bool) -> None:
        """Prepares the hash of the keyspace at `revision`; `step` computes it.

        For a compaction at `revision`, `compact_revision` is that of the previous compaction.
        """
        self.revision = revision
        self.compact_revision = compact_revision
        self.checksum: int = crc32c(BUCKET_NAMES[Bucket.KEY])
        self._pairs = pairs
        self._is_for_client = is_for_client
        self._next = b"\0" if revision >= 0 else None  # like etcd, hashes nothing if it is negative
        self._horizon: int | None = None  # compacted revisions are included if they are pairs as of this one
        self._search = KeyCursor(pairs.index, b"", None, revision).take(1)

    @property
    def result(self) -> RevisionHash:
        """The hash, once `step` has returned False."""
        return RevisionHash(self.checksum, self.compact_revision, self.revision)

    def step(self, limit: int, step_bytes: int = STEP_BYTES) -> bool:
        """Hashes up to `limit` revisions, and about `step_bytes` at most; returns whether there are more."""
        if self._next is None:
            return False
        if self._horizon is None:
            self._find_horizon()
            return True
        compacted = revision_key(self.compact_revision + 1)
        runs = self._pairs.store.scan_runs(Bucket.KEY, self._next, revision_key(self.revision + 1))
        for places, pairs in runs:
            del places[limit:], pairs[limit:]
            self._next = places[-1] + b"\0"
            limit -= len(places)
            step_bytes -= sum(map(len, pairs))
            if count := bisect_left(places, compacted):
                is_pair = self._pairs.index.are_pairs(keys_of(pairs[:count]), places[:count], self._horizon)
                places[:count], pairs[:count] = compress(places, is_pair), compress(pairs, is_pair)
            self.checksum = extend(self.checksum, concatenate(places, pairs))
            if limit <= 0 or step_bytes <= 0:
                return True
        self._next = None
        return False

    def _find_horizon(self) -> None:
        try:
            next(self._search)
        except StopIteration as end:
            keys, _ = end.value
            # A compaction keeps a tombstone at exactly its revision, which then counts like a key.
            has_keys = bool(keys) or (not self._is_for_client and self._has_tombstone())
            self._horizon = self.revision if has_keys else self.compact_revision

    def _has_tombstone(self) -> bool:
        first, end = revision_key(self.revision), revision_key(self.revision + 1)
        return any(is_tombstone(place) for place, _ in self._pairs.store.scan(Bucket.KEY, first, end))
