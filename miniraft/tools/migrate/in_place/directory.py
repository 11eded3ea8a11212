"""Replaces etcd's data with miniraft's, in the same directory, and keeps etcd's beside it.

etcd's files are only read, and renamed at the very end, by `datadir.directory.new_directory`. After a kill
the next start therefore begins again, as long as etcd could have run meanwhile, or completes the renames.
"""

from __future__ import annotations

import errno
from contextlib import closing
from itertools import count
from typing import TYPE_CHECKING, NamedTuple

from miniraft.common.procedures import LINK_TO_RESCUE, REPLACE_THIS, mixed_histories
from miniraft.common.progress import OnProgress, no_progress
from miniraft.datadir import layout
from miniraft.datadir.directory import DataDirectoryError, new_directory, remove_undecided
from miniraft.datadir.identity import restored_identity
from miniraft.datadir.staging import InDoubtError
from miniraft.etcd_files import UnusableError
from miniraft.etcd_files.bolt.pages import BoltError
from miniraft.etcd_files.snapshot.contents import SnapshotError
from miniraft.etcd_files.snapshot.importing import Import
from miniraft.member.position import store_config, store_position
from miniraft.tools.migrate.in_place import MigrationError
from miniraft.tools.migrate.in_place.conversion import convert
from miniraft.tools.migrate.in_place.obstacles import check_movable, check_quota
from miniraft.tools.migrate.in_place.reading import locked, read_member

if TYPE_CHECKING:
    from pathlib import Path

    from miniraft.datadir.directory import DataDirectory
    from miniraft.etcd_files.log.entries import ApplySettings
    from miniraft.etcd_files.snapshot.contents import Contents
    from miniraft.tools.migrate.in_place.conversion import Conversion

_ORIGINAL_NAME = "member.etcd"
_ENTRIES_IN_A_WRITE = 100  # a segment is exceeded by at most one write


class Migrated(NamedTuple):
    """The result of an in-place migration."""

    conversion: Conversion
    original: Path  # etcd's `member` directory


def migrate_in_place(
    root: Path,
    wal: Path | None,
    settings: ApplySettings,
    reading: OnProgress = no_progress,
    importing: OnProgress = no_progress,
    *,
    quota_bytes: int = -1,
) -> Migrated:
    """Converts the data directory of a stopped etcd. Blocks. Raises MigrationError.

    `reading` reports on the log, `importing` on the keyspace. A negative `quota_bytes` is no quota. `wal` is
    the --wal-dir, if there is one.
    """
    log_directory = wal or layout.default_log_directory(root)
    try:
        check_movable(root, log_directory)
        remove_undecided(root, wal)
        name = _unused_name(root, log_directory)
        with (
            locked(root, log_directory),
            new_directory(root, wal, set_aside=name) as directory,
            read_member(root, log_directory, reading) as (etcd, keyspace),
        ):
            conversion = convert(etcd, settings)
            size_bytes = _write(directory, conversion, keyspace, importing)
            check_quota(root, conversion, size_bytes, quota_bytes)
    except (BoltError, UnusableError) as error:
        if isinstance(error, UnusableError) and (hidden := layout.hidden_log(root, log_directory)):
            mixed = mixed_histories(f"{error}, and {hidden} holds another log than --wal-dir")
            mixed += ". Without a majority, " + LINK_TO_RESCUE  # the hidden log may be only an old copy
            raise MigrationError(f"cannot migrate etcd's data in {root}, because " + mixed) from error
        raise MigrationError(
            f"cannot migrate etcd's data in {root}: {error}. Nothing was changed. If the other members "
            "are a majority, start those, then " + REPLACE_THIS + ". Without a majority, " + LINK_TO_RESCUE
        ) from error
    except SnapshotError as error:
        remedy = f". {error.remedy}" if error.remedy else ""
        raise MigrationError(f"cannot migrate etcd's data in {root}: {error.message}{remedy}") from error
    except BlockingIOError as error:
        raise MigrationError(f"{root}: {error.strerror}") from error
    except InDoubtError as error:
        raise MigrationError(str(error)) from error
    except (OSError, DataDirectoryError) as error:
        raise MigrationError(
            f"cannot migrate etcd's data in {root}: {error}. {_advice(root, error)}"
        ) from error
    return Migrated(conversion, root / name)


def _advice(root: Path, error: Exception) -> str:
    if not layout.is_etcds_directory(root):  # the renames could not be undone either
        return "That data is intact, but was renamed. Do not start etcd: start miniraft again, to finish"
    if isinstance(error, OSError) and error.errno == errno.EXDEV:
        return (
            "Nothing was changed. Its directory member cannot be renamed, as in a container whose image "
            "holds the data: copy the data directory to a volume, and start with that as --data-dir"
        )
    return (
        "Nothing was changed. This user must be able to read that data and to write beside it, and the disk "
        "needs space for a copy; then start again"
    )


def _unused_name(*directories: Path) -> str:
    """Returns a free name for etcd's original data. An earlier migration may have taken the first choice."""
    names = (f"{_ORIGINAL_NAME}{number if number > 1 else ''}" for number in count(1))
    return next(name for name in names if not any((directory / name).exists() for directory in directories))


def _write(directory: DataDirectory, conversion: Conversion, keyspace: Contents, progress: OnProgress) -> int:
    """Writes the new keyspace and log into `directory`. Returns the size of the keyspace in bytes."""
    log, position = conversion.log, conversion.position
    identity = None  # that of an established member: etcd has run on the directory
    with closing(directory.open_keyspace()) as store:
        if position.index:
            store.load(Import(keyspace, progress).runs())
            if conversion.is_restored:
                directory.require_bump(store)  # etcdutl's --bump-revision is only a minimum
                identity = restored_identity(store)
            conversion.membership.write(store)
            store_config(store, position.config)
            store_position(store, position.index, position.term)
            store.commit_now()
        size_bytes = store.size_bytes()
    with closing(directory.create_log(log.metadata, log.snapshot, identity)) as wal:
        for start in range(0, len(log.entries), _ENTRIES_IN_A_WRITE):
            wal.append(None, log.entries[start : start + _ENTRIES_IN_A_WRITE])
        wal.append(log.hard_state, ())
        wal.sync()
    return size_bytes
