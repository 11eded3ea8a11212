"""The interface of the ordered key-value store that holds the keyspace.

There are two implementations: `datadir/keyspace/lmdb_store.py` on disk, and `memory_store.py` in memory
for the simulator and tests, where a crash loses uncommitted writes. Both pass the same tests.

Writes are buffered in memory and immediately visible to reads. Periodically (every 100 ms or 10,000
operations, like etcd) the owner freezes the buffered writes with `begin_commit`, runs `Commit.write` outside
the event loop, and then calls `Commit.finish` on the event loop. A commit is atomic and synced: after a crash
or power loss the store contains exactly the commits whose `write` returned. Each commit includes the applied
index, so a restarted member replays exactly the log entries that the store lacks. The log keeps these entries
until they are committed here.
"""

from __future__ import annotations

import errno
from enum import IntEnum
from typing import TYPE_CHECKING, Protocol

from miniraft.common.advice import Advice, Cause, Fix
from miniraft.common.procedures import RESCUE
from miniraft.storage.runs import in_runs

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

    from miniraft.storage.runs import Run

MAX_KEY_BYTES = 511  # LMDB's limit; keys chosen by users are validated before they reach the store


class Bucket(IntEnum):
    """The store's tables, named as etcd names its buckets."""

    KEY = 0  # revision bytes -> serialized mvccpb.KeyValue
    META = 1  # applied index and term, config state, compaction points, versions
    LEASE = 2
    AUTH = 3
    AUTH_USERS = 4
    AUTH_ROLES = 5
    MEMBERS = 6
    MEMBERS_REMOVED = 7
    ALARM = 8
    CLUSTER = 9


BUCKET_NAMES: dict[Bucket, bytes] = {
    Bucket.KEY: b"key",
    Bucket.META: b"meta",
    Bucket.LEASE: b"lease",
    Bucket.AUTH: b"auth",
    Bucket.AUTH_USERS: b"authUsers",
    Bucket.AUTH_ROLES: b"authRoles",
    Bucket.MEMBERS: b"members",
    Bucket.MEMBERS_REMOVED: b"members_removed",
    Bucket.ALARM: b"alarm",
    Bucket.CLUSTER: b"cluster",
}


class StoreDamaged(OSError):
    """The store's data is corrupt. The message names the location and what to do."""

    def __init__(self, name: str, reason: str) -> None:
        super().__init__(
            errno.EIO,
            Advice(
                Cause("database-damaged"),
                f"the keyspace is damaged: {name}: {reason}",
                Fix(". "),
                "The member copies the keyspace of another member "
                "automatically, as soon as it reaches one with an intact copy. If there is none, ",
                RESCUE,
            ),
        )
        self.reason = reason

    def __str__(self) -> str:
        return Advice(f"[Errno {self.errno}] ", self.args[1])


class Commit(Protocol):
    """A frozen set of writes that is being committed."""

    def write(self) -> None:
        """Makes the writes durable, atomically. Blocks; runs outside the event loop.

        Raises OSError if the disk is full or fails. Unless the store offers a way to repeat the commit, it is
        then unusable and the owner stops the member: the state in memory may differ from the one on disk.
        """

    def finish(self) -> None:
        """Called on the event loop after `write` returned, so that reads use the committed data."""


class Store(Protocol):
    """Ordered byte keys and values in buckets. Not thread-safe; only the event loop may use it.

    Invariant: a read sees every earlier write of this process, committed or not.
    """

    name: str  # for messages: the path of the file, if there is one
    is_changing: bool  # set by the owner during a multi-step write, to prevent a commit
    is_drop_awaited: bool  # set by the owner while a client waits for the end of a compaction
    failure: OSError | None  # if set, every call raises an error; StoreDamaged: replace the data

    def get(self, bucket: Bucket, key: bytes) -> bytes | None:
        """Returns the value of `key`, or None."""

    def get_many(self, bucket: Bucket, keys: Sequence[bytes], max_bytes: int) -> list[bytes]:
        """Returns the values of the first keys: at least one, and few beyond a total of `max_bytes`.

        Raises StoreDamaged if a key is missing.
        """

    def get_all(self, bucket: Bucket, keys: Sequence[bytes]) -> list[bytes]:
        """Returns the values of all `keys`, however large. Raises StoreDamaged if a key is missing."""

    def damaged(self, reason: str) -> StoreDamaged:
        """Records that the data is corrupt, and returns the error to raise."""

    def put(self, bucket: Bucket, key: bytes, value: bytes) -> None:
        """Sets `key`. The write is immediately visible to reads, and durable with the next commit.

        Raises ValueError if the key is empty or longer than MAX_KEY_BYTES.
        """

    def append(self, bucket: Bucket, keys: Sequence[bytes], values: Sequence[bytes]) -> None:
        """Adds many keys, which must be in ascending order and not in the bucket yet."""

    def delete(self, bucket: Bucket, key: bytes) -> None:
        """Removes `key` if it exists."""

    def drop(self, places: list[bytes], *, is_last: bool) -> None:
        """Removes compacted revisions from the bucket KEY: at once, or in the course of later commits.

        `places` are their keys in that bucket, and `is_last` marks a compaction's last call. They come in
        ascending order, and are removed in that order, so a crash never leaves a pair without the deletion
        that followed it. Until then, reads may still find them.
        """

    def pending_drops(self) -> int:
        """Returns about how many revisions wait to be dropped; 0 only when the sizes show the result."""

    def scan(
        self, bucket: Bucket, start: bytes = b"", end: bytes | None = None
    ) -> Iterator[tuple[bytes, bytes]]:
        """Yields the pairs with start <= key < end (None: no upper bound) in key order.

        Writes and commits invalidate the iterator: consume it first, or scan again from the last key seen.
        """

    def scan_runs(self, bucket: Bucket, start: bytes = b"", end: bytes | None = None) -> Iterator[Run]:
        """Yields the pairs of `scan` in runs, which is faster for a reader that needs them all.

        A run has at least one pair and at most RUN_PAIRS. Runs of large values have fewer.
        """
        return in_runs(self.scan(bucket, start, end))

    def pending_operations(self) -> int:
        """Returns the number of writes that are not part of a finished or running commit."""

    def pending_bytes(self) -> int:
        """Returns about the memory of the writes that no commit has yet, so that large values trigger one."""

    def begin_commit(self) -> Commit | None:
        """Freezes the buffered writes for a commit.

        Returns None if there are none, during a multi-step write (`is_changing`), or while another commit is
        running. Must be called between two applied batches, so that the frozen state is consistent.
        """

    def size_bytes(self) -> int:
        """Returns the size allocated on disk (Status.dbSize)."""

    def size_in_use_bytes(self) -> int:
        """Returns about the size that a defragmentation would leave (Status.dbSizeInUse)."""

    def uncompressed_bytes(self) -> int:
        """Returns about the size that the keys and their history would have if no value were compressed."""

    def close(self) -> None:
        """Closes the files. Uncommitted writes are lost."""


class CheckedStore(Store):
    """The error handling that both stores share."""

    failure: OSError | None = None
    is_drop_awaited = False

    def damaged(self, reason: str) -> StoreDamaged:
        self.failure = damage = StoreDamaged(self.name, reason)
        return damage

    def wrong_checksum(self, bucket: Bucket, key: bytes) -> StoreDamaged:
        """Records that a value has a wrong checksum, which makes the store unusable; returns the error."""
        table = BUCKET_NAMES[bucket].decode()
        return self.damaged(f"the checksum of {key.hex()} in the table {table} is wrong")

    def refusal(self) -> OSError:
        """Returns the error that every call raises after a failure."""
        failure = self.failure or OSError()
        if isinstance(failure, StoreDamaged):
            return failure
        text = f"the store is unusable after an error: {failure}. Restart the member"
        return OSError(failure.errno, text)
