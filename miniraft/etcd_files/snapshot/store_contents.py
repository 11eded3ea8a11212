"""Reads the store of a stopped miniraft member (LMDB), or a copy of one, as `Contents`."""

from __future__ import annotations

from contextlib import closing, contextmanager, suppress
from itertools import repeat, starmap
from operator import sub
from typing import TYPE_CHECKING, Any

import lmdb

from miniraft.datadir.disk import DirectoryLock
from miniraft.datadir.keyspace.lmdb_file import (
    CHECKSUM_BYTES,
    TABLE_COUNT,
    find_tables,
    lacks_checksums,
    unchecked_runs,
    verify_store,
    with_checksum,
)
from miniraft.datadir.keyspace.packing import PackedValues, plain_runs
from miniraft.datadir.layout import keyspace_file, received_files
from miniraft.etcd_files.bolt.pages import LEAF_ELEMENT
from miniraft.etcd_files.bolt.writer import Packed, pages_needed
from miniraft.etcd_files.snapshot.contents import (
    BUCKETS,
    Contents,
    SnapshotError,
    applied_index,
    is_own_data_directory,
)
from miniraft.storage.runs import concatenate
from miniraft.storage.store import StoreDamaged

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

    from miniraft.common.progress import OnProgress
    from miniraft.datadir.keyspace.lmdb_file import Tables
    from miniraft.storage.runs import Run

_ENTRY_BYTES = 10  # LMDB's overhead per pair


@contextmanager
def open_store(file: Path) -> Iterator[StoreContents]:
    """Verifies a store and opens it; locks its data directory, if any. Raises SnapshotError, OSError."""
    directory = file.absolute().parent.parent.parent
    lock = (
        _lock(directory)
        if file.absolute() == keyspace_file(directory) and is_own_data_directory(directory)
        else None
    )
    try:
        if lock is not None and (received := received_files(directory)):
            file = max([file, *received], key=_index_or_damaged)  # all of them hold only committed entries
        problems = verify_store(file)  # LMDB trusts its file: a damaged one could crash the process
        if problems:
            raise SnapshotError(
                f"{file}: {problems[0]}", "The store is damaged: use another member's, or a snapshot"
            )
        with closing(StoreContents(file)) as store:
            yield store
    finally:
        if lock is not None:
            lock.release()


def _index_or_damaged(file: Path) -> int:
    """Returns how far a store has applied the log; -1 if it is damaged."""
    with suppress(SnapshotError, StoreDamaged):
        if not verify_store(file):
            with closing(StoreContents(file)) as store:
                return applied_index(store)
    return -1


def _lock(directory: Path) -> DirectoryLock:
    try:
        return DirectoryLock(directory)
    except BlockingIOError as error:
        raise SnapshotError(
            f"{directory}: {error.strerror}",
            "A running member's store cannot be read from outside: ask it for a snapshot with "
            "`etcdctl-py snapshot save FILE`, or stop it first",
        ) from error


class StoreContents(Contents):
    """A miniraft store: a copy, or the file of a stopped member.

    This class takes no lock, so the file must not change while it is open.
    """

    has_hash = False

    def __init__(self, path: Path) -> None:
        """Opens the store read-only. Raises SnapshotError if it is truncated or not miniraft's; OSError."""
        self.path = path
        file_bytes = path.stat().st_size
        try:
            self._environment = lmdb.open(
                str(path), readonly=True, lock=False, subdir=False, max_dbs=TABLE_COUNT, map_size=file_bytes
            )
        except lmdb.Error as error:
            raise _not_a_store(path, str(error)) from error
        try:
            self._transaction: Any = self._environment.begin()
            page_count = self._environment.info()["last_pgno"] + 1
            self._size_bytes: int = page_count * self._environment.stat()["psize"]
            _check_length(path, file_bytes, self._size_bytes)
            self._tables = self._find_tables()
            self._databases = {name: self._tables.buckets[BUCKETS[name]] for name in sorted(BUCKETS)}
        except BaseException:
            self._environment.close()
            raise

    def size_bytes(self) -> int:
        """Returns the size of the LMDB database, which differs from that of its export."""
        return self._size_bytes

    def page_count(self) -> int:
        """Returns an upper bound for the pages of the export, assuming that all of LMDB's pages are full."""
        try:
            total = PackedValues(self._transaction, self._tables).added_bytes
        except lmdb.Error as error:
            raise _not_a_store(self.path, str(error)) from error
        for database in self._databases.values():
            stat = self._transaction.stat(database)
            total += (stat["leaf_pages"] + stat["overflow_pages"]) * stat["psize"]
            total += stat["entries"] * (LEAF_ELEMENT.size - _ENTRY_BYTES)
        return pages_needed(total, len(self._databases))

    def runs(self, bucket: bytes) -> Iterator[Run]:
        for keys, stored, _ in self._checked(bucket):
            yield keys, [value[:-CHECKSUM_BYTES] for value in stored]

    def walk(self) -> Iterator[tuple[bytes, Iterator[Run]]]:
        """Yields each bucket's name and runs, in order, and verifies the checksum of every value."""
        for bucket in self._databases:
            yield bucket, self.runs(bucket)

    def walk_packed(self) -> Iterator[tuple[bytes, Iterator[Packed]]]:
        """Yields each bucket's name and pairs, laid out for the bbolt writer.

        The checksums stay in as unused bytes, which is faster.
        """
        for bucket in self._databases:
            yield bucket, starmap(_as_stored, self._checked(bucket))

    def verify_hash(self, progress: OnProgress) -> None:  # noqa: ARG002 (there is nothing to read)
        """Always raises SnapshotError, because a store has no hash."""
        raise SnapshotError(
            "snapshot missing hash but --skip-hash-check=false",
            "A member's store has no hash: add --skip-hash-check. If that member was killed, its last writes "
            "are only in its log: start it and stop it first",
        )

    def close(self) -> None:
        self._transaction.abort()
        self._environment.close()

    def _checked(self, bucket: bytes) -> Iterator[tuple[list[bytes], list[bytes], bytes]]:
        """Yields a bucket in batches of (keys, values with their checksums, all of those joined).

        For a store without checksums, they are computed.
        """
        database = self._databases.get(bucket)
        if database is None:
            return
        try:
            if not lacks_checksums(self._transaction, self._databases[b"meta"]):
                yield from plain_runs(self._transaction, self._tables, BUCKETS[bucket], str(self.path))
                return
            for keys, values in unchecked_runs(self._transaction, database):
                stored = [*map(with_checksum, keys, values)]
                yield keys, stored, concatenate(keys, stored)
        except lmdb.Error as error:
            raise _not_a_store(self.path, str(error)) from error

    def _find_tables(self) -> Tables:
        try:
            return find_tables(self._environment, self._transaction, self.path)
        except StoreDamaged as error:
            raise _not_a_store(self.path, error.reason) from error


def _as_stored(keys: list[bytes], stored: list[bytes], joined: bytes) -> Packed:
    return Packed(keys, [*map(sub, map(len, stored), repeat(CHECKSUM_BYTES))], joined, CHECKSUM_BYTES)


def _check_length(path: Path, file_bytes: int, needed_bytes: int) -> None:
    if file_bytes < needed_bytes:  # reading past the end would kill the process
        raise _not_a_store(path, f"truncated: the file has {file_bytes} of {needed_bytes} bytes")


def _not_a_store(path: Path, reason: str) -> SnapshotError:
    return SnapshotError(f"{path}: {reason}", "The file is damaged or not a member's store")
