"""The last committed state of a store, which a thread can copy or hash while commits continue."""

from __future__ import annotations

import os
import threading
from pathlib import Path
from typing import TYPE_CHECKING, Any, TypeVar

import lmdb
from google_crc32c import extend

from miniraft.datadir.disk import FILE_MODE
from miniraft.datadir.keyspace.lmdb_file import CHECKSUM_BYTES, as_os_error
from miniraft.datadir.keyspace.packing import plain_runs
from miniraft.member.position import APPLIED_INDEX_KEY, CONFIG_KEY, TERM_KEY
from miniraft.storage.store import BUCKET_NAMES, Bucket

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from miniraft.datadir.keyspace.lmdb_file import Tables

    Runs = Iterator[tuple[Bucket, tuple[list[bytes], list[bytes]]]]

Result = TypeVar("Result")

_LOG_POSITION_KEYS = frozenset((APPLIED_INDEX_KEY, TERM_KEY))  # in the table `meta`
_MEMBERSHIP_BUCKETS = (Bucket.MEMBERS, Bucket.MEMBERS_REMOVED, Bucket.CLUSTER)


def all_runs(transaction: Any, tables: Tables, name: str) -> Runs:
    """Yields all pairs that a transaction sees, verified and unpacked. Raises StoreDamaged.

    They come in batches, as (bucket, (keys, values)). `name` is the store's, for messages.
    """
    try:
        for bucket in Bucket:
            for keys, stored, _ in plain_runs(transaction, tables, bucket, name):
                yield bucket, (keys, [value[:-CHECKSUM_BYTES] for value in stored])
    except lmdb.Error as error:
        raise as_os_error(error, Path(name)) from error


class CommittedState:
    """A store as of one commit. Can be used once, in any thread; LMDB keeps its pages until then."""

    def __init__(
        self,
        environment: Any,
        tables: Tables,
        name: str,
        on_end: Callable[[CommittedState], None],
    ) -> None:
        self._on_end = on_end
        self._environment = environment
        self._tables = tables
        self._name = name
        try:
            self._transaction: Any = environment.begin()
        except lmdb.Error as error:
            raise as_os_error(error, Path(name)) from error
        self._running = threading.Lock()

    @property
    def is_over(self) -> bool:
        """Whether the state was used or abandoned."""
        return self._transaction is None

    def copy_to(self, path: Path, *, check: bool = False) -> None:
        """Copies this state of the store to a new file at `path`, without unused pages. Blocks.

        `check`: verify all checksums first, so that damage is not passed on. The copy is not synced.
        Raises FileExistsError, or OSError including StoreDamaged; no file is left then.
        """

        def work() -> None:
            if check:
                self._hash()
            self._copy_to(path)

        self._use(work)

    def hash(self, *, with_membership: bool = True) -> int:
        """Returns a hash over the checksums of all pairs except the log position. Blocks.

        Members that have applied the same entries have the same hash, unless their versions of miniraft
        compute it differently. Without `with_membership`, the hash is that of a store that has no members
        yet. Raises StoreDamaged.
        """
        return self._use(lambda: self._hash(with_membership=with_membership))

    def read(self, consume: Callable[[Runs], None]) -> None:
        """Passes all pairs, verified, to a function such as `LmdbStore.load`. Blocks. Raises StoreDamaged."""
        self._use(lambda: consume(all_runs(self._transaction, self._tables, self._name)))

    def abandon(self) -> None:
        """Releases the state, so that LMDB may reuse its pages. Waits for a thread that is using it."""
        with self._running:
            self._end()

    def _use(self, work: Callable[[], Result]) -> Result:
        with self._running:
            if self._transaction is None:
                raise ValueError("this state was used already, or its store closed")
            try:
                return work()
            finally:
                self._end()

    def _end(self) -> None:
        if self._transaction is not None:
            self._transaction.abort()
            self._transaction = None
            self._on_end(self)

    def _copy_to(self, path: Path) -> None:
        descriptor = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, FILE_MODE)
        try:
            self._environment.copyfd(descriptor, compact=True, txn=self._transaction)
        except BaseException as error:
            # Converted first: once the file is gone, the disk no longer looks full.
            converted = as_os_error(error, Path(self._name)) if isinstance(error, lmdb.Error) else None
            path.unlink()
            if converted is not None:
                raise converted from error
            raise
        finally:
            os.close(descriptor)

    def _hash(self, *, with_membership: bool = True) -> int:
        left_out = _LOG_POSITION_KEYS if with_membership else _LOG_POSITION_KEYS | {CONFIG_KEY}
        checksum: int = 0
        try:
            for bucket in Bucket:
                checksum = extend(checksum, BUCKET_NAMES[bucket])
                if bucket in _MEMBERSHIP_BUCKETS and not with_membership:
                    continue
                for keys, stored, _ in plain_runs(self._transaction, self._tables, bucket, self._name):
                    counted = stored
                    if bucket is Bucket.META:
                        pairs = zip(keys, stored, strict=True)
                        counted = [value for key, value in pairs if key not in left_out]
                    checksum = extend(checksum, b"".join([value[-CHECKSUM_BYTES:] for value in counted]))
        except lmdb.Error as error:
            raise as_os_error(error, Path(self._name)) from error
        return checksum
