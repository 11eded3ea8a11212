"""Reads a database file as buckets of sorted pairs, independently of its format.

A *run* is a batch of consecutive pairs: a list of keys, and a list of their values.

`open_contents` opens a snapshot or etcd's database (bbolt), or the store of a stopped miniraft member (LMDB).

A client that requests a snapshot has to wait for `export.py` to start, so slow imports that the export does
not need are inside functions.
"""

from __future__ import annotations

import hashlib
import mmap
from contextlib import closing, contextmanager, suppress
from itertools import repeat, starmap
from operator import sub
from typing import TYPE_CHECKING, Any, Protocol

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
from miniraft.datadir.layout import is_own_directory, keyspace_file, received_files
from miniraft.etcd_files.bolt.pages import LEAF_ELEMENT
from miniraft.etcd_files.bolt.reader import Database
from miniraft.etcd_files.bolt.writer import Packed, packed, pages_needed
from miniraft.storage.runs import concatenate
from miniraft.storage.store import BUCKET_NAMES, StoreDamaged

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

    from miniraft.common.progress import OnProgress
    from miniraft.datadir.keyspace.lmdb_file import Tables
    from miniraft.storage.runs import Run

MAX_REVISION = (1 << 63) - 1

BUCKETS = {name: bucket for bucket, name in BUCKET_NAMES.items()}
_MAGIC_OFFSET = 16  # in both formats
_FORMATS = {0xBEEFC0DE.to_bytes(4, "little"): "LMDB", 0xED0CDAED.to_bytes(4, "little"): "bbolt"}
_ENTRY_BYTES = 10  # LMDB's overhead per pair
_HASH_BYTES = hashlib.sha256().digest_size
_HASH_ALIGNMENT = 512  # page sizes are multiples of this, so a remainder must be the hash
_STEP_BYTES = 1 << 20


class SnapshotError(Exception):
    """A snapshot operation failed. `remedy`, if set, says how to fix the problem."""

    def __init__(self, message: str, remedy: str = "") -> None:
        super().__init__(message)
        self.message = message
        self.remedy = remedy


class Contents(Protocol):
    """A file with a keyspace, open for reading. Errors are SnapshotError, BoltError, OSError."""

    path: Path
    has_hash: bool  # whether a hash follows the database, judging by the length of the file

    def size_bytes(self) -> int:
        """Returns the size of the database, excluding a trailing hash."""

    def page_count(self) -> int:
        """Returns an upper bound for the pages of a bbolt file with the same pairs."""

    def runs(self, bucket: bytes) -> Iterator[Run]:
        """Yields a bucket's pairs in key order, or nothing if the bucket does not exist."""

    def walk(self) -> Iterator[tuple[bytes, Iterator[Run]]]:
        """Yields all buckets in the order of their names.

        A bucket's runs must be consumed before the next bucket. A complete walk checks the structure of the
        whole file.
        """

    def walk_packed(self) -> Iterator[tuple[bytes, Iterator[Packed]]]:
        """Yields each bucket's name and pairs, laid out for the bbolt writer; otherwise like `walk`."""

    def verify_hash(self, progress: OnProgress) -> None:
        """Verifies the file against its trailing hash.

        Raises SnapshotError if the hash is missing or does not match.
        """

    def close(self) -> None:
        """Closes the file."""


def value_of(contents: Contents, bucket: bytes, key: bytes) -> bytes | None:
    """Returns the value of a key, or None. Scans the bucket up to that key."""
    for keys, values in contents.runs(bucket):
        if key in keys:
            return values[keys.index(key)]
    return None


def applied_index(contents: Contents) -> int:
    """Returns the index of the last log entry that the keyspace has applied."""
    from miniraft.member.position import APPLIED_INDEX_KEY

    return int.from_bytes(value_of(contents, b"meta", APPLIED_INDEX_KEY) or b"", "big")


def compact_revision(contents: Contents) -> int:
    """Returns the revision of the last compaction that has begun, or 0 if there has been none."""
    from miniraft.storage.keyspace.encoding import main_of
    from miniraft.storage.keyspace.keyspace import SCHEDULED_COMPACTION_KEY

    return main_of(value_of(contents, b"meta", SCHEDULED_COMPACTION_KEY) or b"")


def check_revisions(path: Path, stored_keys: list[bytes]) -> None:
    """Checks that these sorted keys of the bucket `key` are valid revisions. Raises SnapshotError."""
    from miniraft.storage.keyspace.encoding import main_of, revision_key, tombstone_key

    lengths = (len(revision_key(0)), len(tombstone_key(0, 0)))
    for stored_key in stored_keys:
        if len(stored_key) not in lengths:
            raise SnapshotError(f"{path}: {stored_key[:32]!r} in bucket key is not a revision")
    if stored_keys and main_of(stored_keys[-1]) > MAX_REVISION:
        raise SnapshotError(
            f"{path}: revision {main_of(stored_keys[-1])} in bucket key exceeds {MAX_REVISION}"
        )


# Opening --------------------------------------------------------------------------------------
def is_own_data_directory(directory: Path) -> bool:
    """Whether this is a miniraft data directory."""
    return is_own_directory(directory)


def format_of(file: Path) -> str:
    """Returns "bbolt" or "LMDB", by the start of a file; for any other, an empty string. Raises OSError."""
    with file.open("rb") as opened:
        return _FORMATS.get(opened.read(_MAGIC_OFFSET + 4)[_MAGIC_OFFSET:], "")


@contextmanager
def open_contents(path: Path) -> Iterator[Contents]:
    """Opens a file, or the database in a data directory, for reading.

    A miniraft data directory, of any format, is locked while it is open and not changed. Its newest data may
    be in a received file. Raises SnapshotError, BoltError, OSError.
    """
    file = keyspace_file(path) if path.is_dir() else path
    if format_of(file) != "LMDB":
        with closing(BoltContents(file)) as snapshot:
            yield snapshot
        return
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


# bbolt files ----------------------------------------------------------------------------------
class BoltContents(Database, Contents):
    """A bbolt file with or without a trailing hash, written by etcd or exported by miniraft."""

    def __init__(self, path: Path) -> None:
        """Maps the file into memory, and reads its list of buckets. Raises BoltError, OSError."""
        self.path = path
        with path.open("rb") as file:
            is_empty = not file.read(1)
            # Mapped, as in etcd: a system call for each small page would be slower.
            self._data = b"" if is_empty else mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ)
        self.has_hash = len(self._data) % _HASH_ALIGNMENT == _HASH_BYTES
        super().__init__(self._data, str(path))

    def page_count(self) -> int:
        return pages_needed(self.size_bytes(), len(self._buckets))

    def walk_packed(self) -> Iterator[tuple[bytes, Iterator[Packed]]]:
        for bucket, runs in self.walk():
            yield bucket, map(packed, runs)

    def verify_hash(self, progress: OnProgress) -> None:
        if not self.has_hash:
            raise SnapshotError(
                "snapshot missing hash but --skip-hash-check=false",
                "If it is a saved snapshot, it is incomplete: save it again. A file from etcd's data "
                "directory has no hash, and may lack the last writes: start miniraft on that directory "
                "instead, or add --skip-hash-check if the file is all that is left",
            )
        end = len(self._data) - _HASH_BYTES
        expected = self._data[end:]
        digest = hashlib.sha256()
        for offset in range(0, end, _STEP_BYTES):
            digest.update(self._data[offset : min(offset + _STEP_BYTES, end)])
            progress(offset, end)
        if digest.digest() != expected:
            raise SnapshotError(
                f"expected sha256 {_as_list(expected)}, got {_as_list(digest.digest())}",
                "The file is damaged or truncated: use the original, or save a new snapshot",
            )

    def close(self) -> None:
        if isinstance(self._data, mmap.mmap):
            self._data.close()


def _as_list(digest: bytes) -> str:
    return f"[{' '.join(map(str, digest))}]"


# LMDB files -----------------------------------------------------------------------------------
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
