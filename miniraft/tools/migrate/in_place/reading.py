"""Opens the files of a stopped etcd, for reading only."""

from __future__ import annotations

import errno
import fcntl
from contextlib import ExitStack, closing, contextmanager
from typing import TYPE_CHECKING

from miniraft.common.procedures import mixed_histories
from miniraft.common.version import API_VERSION
from miniraft.datadir import layout
from miniraft.etcd_files import UnusableError
from miniraft.etcd_files.directory import received_keyspace, segments_of, snap_files
from miniraft.etcd_files.log.membership import decode_snap_file, from_buckets
from miniraft.etcd_files.log.wal import LogReader
from miniraft.etcd_files.snapshot.contents import BoltContents, applied_index, value_of
from miniraft.etcd_files.versions import STORAGE_VERSION_KEY, NewerFormatError, check_storage_version
from miniraft.raft.entry import EntryKind
from miniraft.tools.migrate.in_place import MigrationError
from miniraft.tools.migrate.in_place.conversion import EtcdMember

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

    from miniraft.common.progress import OnProgress
    from miniraft.etcd_files.log.membership import Membership, SnapFile
    from miniraft.etcd_files.log.wal import EtcdLog
    from miniraft.etcd_files.snapshot.contents import Contents


@contextmanager
def locked(root: Path, wal: Path) -> Iterator[None]:
    """Keeps etcd from starting on the directory. Raises MigrationError if one is running there; OSError.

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
                raise MigrationError(
                    f"{root} is in use: an etcd has locked {path}. Nothing was changed. Stop that etcd, or "
                    "give this member a directory of its own with --data-dir"
                ) from None
        yield


@contextmanager
def read_member(root: Path, wal: Path, progress: OnProgress) -> Iterator[tuple[EtcdMember, Contents]]:
    """Yields a stopped etcd's state and its open keyspace.

    Raises MigrationError, UnusableError, BoltError, OSError. `root` is its data directory, and `wal` the
    directory of its log.
    """
    file = layout.keyspace_file(root)
    decoded = dict(filter(None, (decode_snap_file(path.read_bytes()) for path in snap_files(file.parent))))
    with ExitStack() as opened:
        keyspace = opened.enter_context(closing(BoltContents(file)))
        log = _read_log(_segments(root, wal), None if _is_3_6_or_later(keyspace) else decoded, progress)
        received = received_keyspace(file.parent, log.snapshot.index)
        if applied_index(keyspace) < log.snapshot.index and received.exists():
            keyspace = opened.enter_context(closing(BoltContents(received)))
        snap_file = decoded.get((log.snapshot.index, log.snapshot.term))
        index, stored = applied_index(keyspace), _stored_membership(keyspace)
        _check_same_history(root, log, keyspace)
        yield EtcdMember(log, snap_file, index, stored, _is_3_6_or_later(keyspace)), keyspace


def _check_same_history(root: Path, log: EtcdLog, keyspace: Contents) -> None:
    """Raises MigrationError if a keyspace that etcdutl has restored was copied beside an old log.

    Such a keyspace claims to have applied only the first entries, which add the members. The log of a
    restored directory begins after those. If the log has them, they cannot have written any key.
    """
    index = applied_index(keyspace)
    if log.snapshot.index or index > log.last_index:
        return
    has_applied_writes = any(entry.kind != EntryKind.CONFIG_CHANGE for entry in log.between(0, index))
    if not has_applied_writes and any(keys for keys, _ in keyspace.runs(b"key")):
        evidence = "the keyspace has keys, although it has applied none of the log's writes"
        raise MigrationError(f"cannot migrate etcd's data in {root}, because " + mixed_histories(evidence))


def _segments(root: Path, wal: Path) -> list[Path]:
    segments = segments_of(wal)
    if not segments:
        raise MigrationError(
            f"{root} holds the keyspace of an etcd, but its log is not in {wal}. Nothing was changed. Start "
            "with the --wal-dir that etcd had. If the keyspace is a snapshot that was copied there, move it "
            "out and restore it: 'etcdutl-py snapshot restore FILE'. If etcd never got as far as serving "
            "here, remove its directory member"
        )
    return [wal / segment.name for segment in segments]


def _read_log(
    segments: list[Path], decoded: dict[tuple[int, int], SnapFile] | None, progress: OnProgress
) -> EtcdLog:
    """Reads etcd's log from its segments.

    `decoded` has the .snap files. It is None if the log may begin at a snapshot whose file is missing.
    """
    reader = LogReader(lambda index, term: decoded is None or (index, term) in decoded)
    done_bytes, total_bytes = 0, sum(path.stat().st_size for path in segments)
    for path in segments:
        data = path.read_bytes()
        for offset in reader.read(str(path), data, is_last=path == segments[-1]):
            progress(done_bytes + offset, total_bytes)
        done_bytes += len(data)
    return reader.finish()


def _is_3_6_or_later(keyspace: Contents) -> bool:
    """Whether etcd 3.6 or later wrote the keyspace. Raises MigrationError if a later one than 3.7 did."""
    stored = value_of(keyspace, b"meta", STORAGE_VERSION_KEY)
    try:
        check_storage_version(stored, keyspace.path)
    except ValueError as error:
        raise UnusableError(f"{keyspace.path} has no valid storage version: {error}") from None
    except NewerFormatError as error:
        raise MigrationError(
            f"{error.cause}. Nothing was changed. Downgrade that cluster first: "
            f"'etcdctl downgrade enable {API_VERSION}'"
        ) from None
    return stored is not None


def _stored_membership(keyspace: Contents) -> Membership:
    return from_buckets(
        (value for _, values in keyspace.runs(b"members") for value in values),
        (key for keys, _ in keyspace.runs(b"members_removed") for key in keys),
    )
