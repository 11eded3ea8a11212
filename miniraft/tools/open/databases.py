"""Opens the keyspace in a snapshot, a `db` file or a data directory, without a lock and without a change.

A file without a hash may belong to a running member, so a copy of it is read. bbolt and LMDB overwrite the
pages of a state only after a later commit, and each commit changes a meta page at the start of the file. A
copy is therefore consistent if the start is the same before and after it.
"""

from __future__ import annotations

import shutil
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import TYPE_CHECKING, NamedTuple

from google.protobuf.message import DecodeError

from miniraft.common.progress import Progress, show_step
from miniraft.datadir import layout
from miniraft.datadir.space import require_disk
from miniraft.etcd_files import FilesError
from miniraft.etcd_files.bolt.pages import BoltError
from miniraft.etcd_files.directory import member_directory, received_keyspaces
from miniraft.etcd_files.snapshot.contents import (
    BoltContents,
    SnapshotError,
    format_of,
    value_of,
)
from miniraft.etcd_files.snapshot.importing import Import
from miniraft.etcd_files.snapshot.opening import open_contents
from miniraft.etcd_files.versions import STORAGE_VERSION_KEY, check_storage_version
from miniraft.member.membership.member_list import decode_member
from miniraft.member.position import APPLIED_INDEX_KEY, TERM_KEY
from miniraft.pb.kv_pb2 import KeyValue
from miniraft.storage.keyspace.encoding import is_tombstone, main_of
from miniraft.storage.log.records import SECTOR_BYTES
from miniraft.storage.store import Bucket, StoreDamaged

if TYPE_CHECKING:
    from collections.abc import Iterator

    from miniraft.common.progress import OnProgress
    from miniraft.etcd_files.snapshot.contents import Contents
    from miniraft.storage.runs import Run

SLOW_BYTES = 64 << 20  # a step on this much data takes long enough to be announced
_META_BYTES = 128 << 10  # two pages of the largest size
_COPY_ATTEMPTS = 5


class Database(NamedTuple):
    """An open keyspace file, and its position in the log."""

    path: Path  # of the user's file; `contents` may be a copy
    contents: Contents
    applied_index: int
    term: int  # 0 in etcd 3.4
    is_verified: bool  # by a hash

    def members(self) -> dict[int, str]:
        """Returns the names of the members by id, including removed ones, which have none."""
        with self.reading():
            removed = {int(key, 16): "" for keys, _ in self.contents.runs(b"members_removed") for key in keys}
            listed = (
                decode_member(value) for _, values in self.contents.runs(b"members") for value in values
            )
            return removed | {member.id: member.name for member in listed}

    def runs(self, progress: OnProgress) -> Iterator[tuple[Bucket, Run]]:
        """Yields the batches of records that a restore would import.

        If no hash has verified the file, each key-value pair is decoded and checked against its revision.
        """
        for bucket, (places, pairs) in Import(self.contents, progress).runs():
            if bucket is Bucket.KEY and not self.is_verified:
                for place, pair in zip(places, map(KeyValue.FromString, pairs), strict=True):
                    if pair.key and not is_tombstone(place) and pair.mod_revision != main_of(place):
                        raise ValueError(f"revision {main_of(place)} holds a pair of another one")
            yield bucket, (places, pairs)

    @contextmanager
    def reading(self) -> Iterator[None]:
        """Turns the errors of malformed contents into FilesError."""
        with _reading(self.path, self.contents.path):
            yield


@contextmanager
def open_database(path: Path, scratch: Path, *, checks_hash: bool = True) -> Iterator[Database]:
    """Opens a file, or the newest keyspace in a data directory. Raises FilesError, OSError.

    Any copy is made in `scratch`. `checks_hash`: a snapshot must match the hash at its end.
    """
    if not path.is_dir():
        with _open_file(path, scratch, checks_hash=checks_hash) as database:
            yield database
        return
    member = member_directory(path)
    if member is None or not layout.keyspace_file_in(member).is_file():
        raise FilesError(
            f"{path} is not a data directory: it has no member/snap/db. Name a snapshot, a db file or a "
            "data directory; a directory with .wal files goes after --log",
            is_damage=member is not None,
        )
    with ExitStack() as opened:
        newest = opened.enter_context(_open_file(layout.keyspace_file_in(member), scratch))
        for file in received_keyspaces(member / "snap", newest.applied_index):
            received = opened.enter_context(_open_file(file, scratch))
            newest = max(newest, received, key=lambda database: database.applied_index)
        yield newest


@contextmanager
def _open_file(path: Path, scratch: Path, *, checks_hash: bool = True) -> Iterator[Database]:
    _check_kind(path)
    with ExitStack() as opened:
        is_snapshot = path.stat().st_size % SECTOR_BYTES != 0 and format_of(path) == "bbolt"
        file = path if is_snapshot else Path(opened.enter_context(TemporaryDirectory(dir=scratch)), "db")
        if not is_snapshot:
            _copy(path, file)
        with _reading(path, file):
            if is_snapshot:
                contents: Contents = opened.enter_context(closing(BoltContents(path)))
                if checks_hash:
                    _verify_hash(contents)
            else:
                contents = opened.enter_context(open_contents(file))
            _check_writer(path, contents)
            index, term = (value_of(contents, b"meta", key) or b"" for key in (APPLIED_INDEX_KEY, TERM_KEY))
        yield Database(
            path,
            contents,
            int.from_bytes(index, "big"),
            int.from_bytes(term, "big"),
            is_snapshot and checks_hash,
        )


def _check_kind(path: Path) -> None:
    if path.exists() and not path.is_file():
        raise FilesError(f"{path} is a pipe or a device: save it to a file, and open that")
    if format_of(path):
        return
    with path.open("rb") as file:
        start = file.read(16)
    if path.suffix == ".wal":
        raise FilesError(f"{path} is one file of a log: name its directory after --log")
    reason = "is empty" if not start else "does not begin like a snapshot or a db file of etcd or miniraft"
    raise FilesError(f"{path} {reason}: name a snapshot, member/snap/db, or a data directory", is_damage=True)


def _copy(path: Path, copy: Path) -> None:
    require_disk(copy.parent, path.stat().st_size, f"a copy of {path}")
    if path.stat().st_size > SLOW_BYTES:
        show_step(f"copying {path}")
    for _ in range(_COPY_ATTEMPTS):
        before = _meta_pages(path)
        shutil.copyfile(path, copy)
        if _meta_pages(path) == before:
            return
    raise FilesError(
        f"{path} changes faster than it can be copied, because its member is running",
        "Open a snapshot of it instead: 'etcdctl-py snapshot save --consistency=s FILE'",
    )


def _meta_pages(path: Path) -> bytes:
    with path.open("rb") as file:
        return file.read(_META_BYTES)


def _verify_hash(contents: Contents) -> None:
    try:
        with Progress("verifying the snapshot") as progress:
            contents.verify_hash(progress)
    except SnapshotError:
        reason = "does not match the hash at its end" if contents.has_hash else "does not end with a hash"
        remedy = "Use another copy or backup, or --skip-hash-check"
        raise FilesError(
            f"{contents.path} is cut off or damaged: it {reason}", remedy, is_damage=True
        ) from None


def _check_writer(path: Path, contents: Contents) -> None:
    if isinstance(contents, BoltContents) and next(contents.runs(b"key"), None) is None:
        raise FilesError(f"{path} is a bbolt database of another program: it has no bucket 'key'")
    check_storage_version(value_of(contents, b"meta", STORAGE_VERSION_KEY), path)


@contextmanager
def _reading(path: Path, copy: Path) -> Iterator[None]:
    try:
        yield
    except (BoltError, SnapshotError, StoreDamaged, DecodeError, IndexError, ValueError) as error:
        reason = error.reason if isinstance(error, StoreDamaged) else str(error).removeprefix(f"{copy}: ")
        raise FilesError(
            f"{path} is cut off or damaged: {reason}", "Use another copy or backup", is_damage=True
        ) from error
