"""The three steps from the format `miniraft 1` to `miniraft 2`, and the reading of the old log.

|                     | miniraft 1                   | miniraft 2                        |
|---------------------|------------------------------|-----------------------------------|
| a stored value      | as it is                     | followed by a checksum            |
| a member's JSON     | has the field `life`         | calls it `incarnation`            |
| entries in a record | each has a header of its own | runs of entries share one header  |

Everything else is the same: file names, the framing of records, the contents of entries, and the buckets.
Every keyspace file is converted, because the newest data may be in a `received-*.db`; the start that follows
chooses among them as always.
"""

from __future__ import annotations

from contextlib import closing, contextmanager
from itertools import chain
from shutil import rmtree
from struct import Struct
from typing import TYPE_CHECKING, Any

import lmdb

from miniraft.common.procedures import LINK_TO_RESCUE, REPLACE_RECIPE
from miniraft.common.progress import AtIntervals, percent
from miniraft.datadir import layout
from miniraft.datadir.disk import RealDisk, make_directory, sync_directory
from miniraft.datadir.keyspace.lmdb_file import create_file, unchecked_runs, verify_store
from miniraft.datadir.keyspace.lmdb_store import LmdbStore
from miniraft.member.position import APPLIED_INDEX_KEY
from miniraft.member.start.bootstrap import FIRST_INDEX
from miniraft.raft.entry import Entry
from miniraft.storage.log.recovery import read_log
from miniraft.storage.log.segment import SEGMENT_BYTES, segments_in
from miniraft.storage.log.write_ahead_log import create_log
from miniraft.storage.store import BUCKET_NAMES, Bucket

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator
    from pathlib import Path

    from miniraft.storage.log.recovery import RecoveredLog
    from miniraft.storage.runs import Run

FORMAT = "miniraft 1\n"
_ENTRY_HEADER = Struct("<QQBI")  # term, index, kind, length of the data
_ENTRIES_AT_ONCE = 32  # each may have a megabyte or more
_PROGRESS_SECONDS = 2.0
_REPLACE = (
    f"Nothing was changed. While the other members have a majority, replace this member ({REPLACE_RECIPE}). "
    f"Otherwise {LINK_TO_RESCUE}"
)


# Reading ------------------------------------------------------------------------------------
def read_old_log(wal: Path) -> RecoveredLog:
    """Reads a log of format 1 without changing it. Raises WalError, OSError."""
    return read_log(RealDisk(wal), decode=decode_old_entries).recovered


def decode_old_entries(encoded: bytes) -> list[Entry]:
    """Decodes the entries of a record. Raises ValueError."""
    entries, end = [], 0
    while end + _ENTRY_HEADER.size <= len(encoded):
        term, index, kind, length = _ENTRY_HEADER.unpack_from(encoded, end)
        end += _ENTRY_HEADER.size + length
        entries.append(Entry(term, index, kind, encoded[end - length : end]))
    if end != len(encoded):
        raise ValueError(f"entries cut off: they end at byte {end} of {len(encoded)}")
    return entries


@contextmanager
def _reading(path: Path) -> Iterator[tuple[Any, dict[Bucket, Any]]]:
    """Yields a transaction on a keyspace file, and its tables. Raises ValueError if it is damaged."""
    if problems := verify_store(path):  # LMDB trusts its file: a damaged one could crash the process
        raise ValueError(f"{path} is damaged: {problems[0]}. {_REPLACE}")
    size = path.stat().st_size
    try:
        with (
            lmdb.open(
                str(path), size, readonly=True, lock=False, subdir=False, max_dbs=len(Bucket)
            ) as environment,
            environment.begin() as transaction,
        ):
            names = BUCKET_NAMES.items()
            yield (
                transaction,
                {bucket: environment.open_db(name, transaction, create=False) for bucket, name in names},
            )
    except lmdb.Error as error:
        raise ValueError(f"{path} cannot be read: {error}. {_REPLACE}") from error


def _applied_index(path: Path) -> int:
    with _reading(path) as (transaction, tables):
        return int.from_bytes(transaction.get(APPLIED_INDEX_KEY, b"", tables[Bucket.META]), "big")


# The steps ----------------------------------------------------------------------------------
def write_copies(root: Path, wal: Path, log: Callable[..., None]) -> None:
    """Writes keyspace and log anew, beside the old ones, which the old release can still use."""
    keyspace = layout.keyspace_file(root)
    new_keyspaces, new_log = _copies(root, wal)
    originals = [path for path in (keyspace, *layout.received_files(root)) if path.exists()]
    recovered = read_old_log(wal) if _segments(wal) else None
    if recovered is None and keyspace.exists() and _applied_index(keyspace) > FIRST_INDEX:
        raise ValueError(f"there is no log in {wal}. Nothing was changed: start with the member's --wal-dir")
    needed_bytes = sum(path.stat().st_size for path in originals) + SEGMENT_BYTES
    _remove_copies(root, wal)
    try:
        make_directory(new_keyspaces)
        make_directory(new_log)
        if recovered is not None:
            needed_bytes += sum(len(entry.data) for entry in recovered.entries)
            _copy_log(recovered, new_log, log)
        for path in originals:
            _copy_keyspace(path, new_keyspaces / path.name, log)
    except BaseException as error:
        error.add_note(f"The upgrade writes a copy of keyspace and log: about {needed_bytes >> 20} MiB.")
        _remove_copies(root, wal)
        raise


def remove_old_log(root: Path, wal: Path, _log: Callable[..., None]) -> None:
    """Removes the old segments: a step of its own, because the new ones may have the same names."""
    _, new_log = _copies(root, wal)
    if not new_log.is_dir():
        raise _log_is_elsewhere(wal)
    for path in _segments(wal):
        path.unlink()
    sync_directory(wal)


def move_copies(root: Path, wal: Path, _log: Callable[..., None]) -> None:
    """Moves the converted keyspace and log files into place.

    The log's staging directory is removed last: until then, it shows that --wal-dir is the same as before.
    """
    new_keyspaces, new_log = _copies(root, wal)
    if new_keyspaces.exists() and not new_log.is_dir():
        raise _log_is_elsewhere(wal)
    for directory in (new_log, new_keyspaces):
        if directory.exists():
            for path in sorted(directory.iterdir()):
                path.replace(directory.parent / path.name)
            sync_directory(directory.parent)
    for directory in (new_keyspaces, new_log):
        if directory.exists():
            directory.rmdir()
            sync_directory(directory.parent)


def _copies(root: Path, wal: Path) -> tuple[Path, Path]:
    """Returns the directories for the new keyspace files and the new log, each on the disk of the old."""
    return layout.keyspace_file(root).with_name(layout.UPGRADING_NAME), wal / layout.UPGRADING_NAME


def _remove_copies(root: Path, wal: Path) -> None:
    for directory in _copies(root, wal):
        if directory.exists():
            rmtree(directory)


def _segments(wal: Path) -> list[Path]:
    return [wal / segment.name for segment in segments_in(path.name for path in wal.glob("*"))]


def _log_is_elsewhere(wal: Path) -> ValueError:
    return ValueError(f"the upgrade began with a log that is not in {wal}: start with the same --wal-dir")


def _copy_log(recovered: RecoveredLog, directory: Path, log: Callable[..., None]) -> None:
    for repair in recovered.repairs:
        log("warn", "repaired the end of the log", cause="wal-repaired", repair=repair)
    with closing(create_log(RealDisk(directory), recovered.metadata, recovered.snapshot)) as new:
        for first in range(0, len(recovered.entries), _ENTRIES_AT_ONCE):
            new.append(None, recovered.entries[first : first + _ENTRIES_AT_ONCE])
        new.append(recovered.hard_state, ())
        new.sync()
    log("info", "converted the log", entries=len(recovered.entries))


def _copy_keyspace(old: Path, new: Path, log: Callable[..., None]) -> None:
    log("info", "converting the keyspace", file=str(old), size_bytes=old.stat().st_size)
    create_file(new)
    with _reading(old) as (transaction, tables), closing(LmdbStore(new)) as store:
        total = sum(transaction.stat(table)["entries"] for table in tables.values())
        runs = (_converted(bucket, unchecked_runs(transaction, table)) for bucket, table in tables.items())
        store.load(_with_progress(chain.from_iterable(runs), total, log))


def _converted(bucket: Bucket, runs: Iterator[Run]) -> Iterator[tuple[Bucket, Run]]:
    for keys, values in runs:
        if bucket is Bucket.MEMBERS:  # within a JSON string, the quotes would be escaped
            yield bucket, (keys, [value.replace(b',"life":', b',"incarnation":') for value in values])
        else:
            yield bucket, (keys, values)


def _with_progress(
    runs: Iterator[tuple[Bucket, Run]], total: int, log: Callable[..., None]
) -> Iterator[tuple[Bucket, Run]]:
    def report(done: int, total: int) -> None:
        log("info", "converting the keyspace", percent=percent(done, total))

    done, progress = 0, AtIntervals(_PROGRESS_SECONDS, report, _PROGRESS_SECONDS)
    for bucket, run in runs:
        yield bucket, run
        done += len(run[0])
        progress(done, total)
