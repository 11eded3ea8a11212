"""Reads a database file as buckets of sorted pairs, independently of its format.

A *run* is a batch of consecutive pairs: a list of keys, and a list of their values.

This module reads bbolt files, and `store_contents.py` reads LMDB files. `opening.py` chooses between them.

A client that requests a snapshot has to wait for `export.py` to start, so slow imports that the export does
not need are inside functions.
"""

from __future__ import annotations

import hashlib
import mmap
from typing import TYPE_CHECKING, Protocol

from miniraft.datadir.layout import is_own_directory
from miniraft.etcd_files.bolt.reader import Database
from miniraft.etcd_files.bolt.writer import Packed, packed, pages_needed
from miniraft.storage.store import BUCKET_NAMES

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

    from miniraft.common.progress import OnProgress
    from miniraft.storage.runs import Run

MAX_REVISION = (1 << 63) - 1

BUCKETS = {name: bucket for bucket, name in BUCKET_NAMES.items()}
_MAGIC_OFFSET = 16  # in both formats
_FORMATS = {0xBEEFC0DE.to_bytes(4, "little"): "LMDB", 0xED0CDAED.to_bytes(4, "little"): "bbolt"}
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
    from miniraft.storage.keyspace.encoding import SCHEDULED_COMPACTION_KEY, main_of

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


# Formats --------------------------------------------------------------------------------------
def is_own_data_directory(directory: Path) -> bool:
    """Whether this is a miniraft data directory."""
    return is_own_directory(directory)


def format_of(file: Path) -> str:
    """Returns "bbolt" or "LMDB", by the start of a file; for any other, an empty string. Raises OSError."""
    with file.open("rb") as opened:
        return _FORMATS.get(opened.read(_MAGIC_OFFSET + 4)[_MAGIC_OFFSET:], "")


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
