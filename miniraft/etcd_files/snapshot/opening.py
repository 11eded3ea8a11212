"""Opens a snapshot or etcd's database (bbolt), or the store of a stopped miniraft member (LMDB)."""

from __future__ import annotations

from contextlib import closing, contextmanager
from typing import TYPE_CHECKING

from miniraft.datadir.layout import keyspace_file
from miniraft.etcd_files.snapshot.contents import BoltContents, format_of

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

    from miniraft.etcd_files.snapshot.contents import Contents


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
    from miniraft.etcd_files.snapshot.store_contents import open_store  # LMDB is slow to import

    with open_store(file) as store:
        yield store
