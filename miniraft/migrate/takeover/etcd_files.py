"""Opens the files of a stopped etcd, for reading only.

member/snap/db                 the keyspace, a bbolt file
member/snap/INDEX.snap.db      a leader's keyspace that was not installed yet
member/snap/TERM-INDEX.snap    the members as of a snapshot; a young cluster has none
member/wal/SEQUENCE-INDEX.wal  the log (or in --wal-dir)
"""

from __future__ import annotations

import errno
import fcntl
from contextlib import ExitStack, closing, contextmanager
from typing import TYPE_CHECKING

from miniraft.datadir import layout
from miniraft.member.position import APPLIED_INDEX_KEY
from miniraft.migrate.snapshot.contents import BoltContents, value_of
from miniraft.migrate.takeover import TakeoverError, UnusableError
from miniraft.migrate.takeover.conversion import EtcdMember
from miniraft.migrate.takeover.membership import decode_snap_file, from_buckets
from miniraft.migrate.takeover.wal import LogReader
from miniraft.storage.log.segment import segments_in
from miniraft.version import API_VERSION, parse_version

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

    from miniraft.migrate.snapshot.contents import Contents
    from miniraft.migrate.takeover.membership import Membership, SnapFile
    from miniraft.migrate.takeover.wal import EtcdLog
    from miniraft.progress import OnProgress


@contextmanager
def locked(root: Path, wal: Path) -> Iterator[None]:
    """Keeps etcd from starting on the directory. Raises TakeoverError if one is running there; OSError.

    etcd has no lock file. It locks its keyspace, except while it defragments, and its last segments, with
    `flock` or `fcntl` depending on the file and the system. On Linux neither kind notices the other.
    """
    with ExitStack() as held:
        for path in (layout.keyspace_file(root), *_segments(root, wal)[-1:]):
            file = held.enter_context(path.open("rb"))
            try:
                fcntl.flock(file, fcntl.LOCK_SH | fcntl.LOCK_NB)
                fcntl.lockf(file, fcntl.LOCK_SH | fcntl.LOCK_NB)
            except OSError as error:
                if error.errno not in (errno.EAGAIN, errno.EACCES):
                    raise
                raise TakeoverError(
                    f"{root} is in use: an etcd has locked {path}. Nothing was changed. Stop that etcd, or "
                    "give this member a directory of its own with --data-dir"
                ) from None
        yield


@contextmanager
def read_member(root: Path, wal: Path, progress: OnProgress) -> Iterator[tuple[EtcdMember, Contents]]:
    """Yields what an etcd left, and its keyspace. Raises TakeoverError, UnusableError, BoltError, OSError."""
    file = layout.keyspace_file(root)
    snap_files = dict(
        filter(None, (decode_snap_file(path.read_bytes()) for path in file.parent.glob("*.snap")))
    )
    with ExitStack() as opened:
        keyspace = opened.enter_context(closing(BoltContents(file)))
        log = _read_log(_segments(root, wal), None if _is_3_6_or_later(keyspace) else snap_files, progress)
        received = file.with_name(f"{log.snapshot.index:016x}.snap.db")
        if _applied_index(keyspace) < log.snapshot.index and received.exists():
            keyspace = opened.enter_context(closing(BoltContents(received)))
        snap_file = snap_files.get((log.snapshot.index, log.snapshot.term))
        applied_index, stored = _applied_index(keyspace), _stored_membership(keyspace)
        yield EtcdMember(log, snap_file, applied_index, stored, _is_3_6_or_later(keyspace)), keyspace


def _segments(root: Path, wal: Path) -> list[Path]:
    segments = segments_in(path.name for path in wal.iterdir()) if wal.is_dir() else []
    if not segments:
        raise TakeoverError(
            f"{root} holds the keyspace of an etcd, but its log is not in {wal}. Nothing was changed. Start "
            "with the --wal-dir that etcd had. If the keyspace is a snapshot that was copied there, move it "
            "out and restore it: 'etcdutl-py snapshot restore FILE'. If etcd never got as far as serving "
            "here, remove its folder member"
        )
    return [wal / segment.name for segment in segments]


def _read_log(
    segments: list[Path], snap_files: dict[tuple[int, int], SnapFile] | None, progress: OnProgress
) -> EtcdLog:
    """`snap_files`: None if the log may begin at a snapshot whose file is missing."""
    reader = LogReader(lambda index, term: snap_files is None or (index, term) in snap_files)
    done_bytes, total_bytes = 0, sum(path.stat().st_size for path in segments)
    for path in segments:
        data = path.read_bytes()
        for offset in reader.read(str(path), data, is_last=path == segments[-1]):
            progress(done_bytes + offset, total_bytes)
        done_bytes += len(data)
    return reader.finish()


def _applied_index(keyspace: Contents) -> int:
    return int.from_bytes(value_of(keyspace, b"meta", APPLIED_INDEX_KEY) or b"", "big")


def _is_3_6_or_later(keyspace: Contents) -> bool:
    """Whether etcd 3.6 or later wrote the keyspace. Raises TakeoverError if a later one than 3.7 did."""
    stored = value_of(keyspace, b"meta", b"storageVersion")
    try:
        version = parse_version(stored.decode() if stored else API_VERSION)  # empty while 3.6 is upgrading
    except ValueError as error:
        raise UnusableError(f"{keyspace.path} has no valid storage version: {error}") from None
    if version > parse_version(API_VERSION):
        raise TakeoverError(
            f"{keyspace.path} has the format of etcd {version}, but miniraft reads those of 3.4 to "
            f"{API_VERSION}. Nothing was changed. Downgrade that cluster first: 'etcdctl downgrade enable "
            f"{API_VERSION}'"
        )
    return stored is not None


def _stored_membership(keyspace: Contents) -> Membership:
    return from_buckets(
        (value for _, values in keyspace.runs(b"members") for value in values),
        (key for keys, _ in keyspace.runs(b"members_removed") for key in keys),
    )
