"""A member's data folder: etcd's layout, locked, and checked before anything is changed.

<data-dir>/lock                 locked by the process that uses the folder
<data-dir>/member/format        the program and version of the layout: `miniraft 2`
<data-dir>/member/unverified    exists until a peer has confirmed that this member is new
<data-dir>/member/wal/          the Raft log (or --wal-dir)
<data-dir>/member/snap/db       the keyspace
<data-dir>/member/snap/db.reading                      exists while startup reads the keyspace
<data-dir>/member/snap/received-<index>-<term>.db      a leader's snapshot, being installed
<data-dir>/member/snap/incoming-*.snapshot.tmp         a leader's snapshot, being received
<data-dir>/member/snap/outgoing-*.snapshot.tmp         a copy for a follower, being sent
<data-dir>/fixtures/client/, .../peer/                 self-signed certificates
"""

from __future__ import annotations

import struct
from contextlib import closing, contextmanager, suppress
from shutil import rmtree
from typing import TYPE_CHECKING

from miniraft.member.position import load_position
from miniraft.member.restore import is_in_log
from miniraft.server.storage.disk import FILE_MODE, FolderLock, make_folder, sync_folder
from miniraft.server.storage.lmdb_file import check_structure
from miniraft.server.storage.lmdb_store import LmdbStore
from miniraft.storage.log.segment import segments_in
from miniraft.storage.store import StoreDamaged

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

    from miniraft.raft.state import SnapshotMetadata
    from miniraft.storage.log.recovery import RecoveredLog

FORMAT = "miniraft 2\n"
INCOMING_PREFIX = "incoming-"
_OUTGOING_PREFIX = "outgoing-"
TRANSFER_SUFFIX = ".snapshot.tmp"
_BBOLT_MAGIC = 0xED0CDAED
_BBOLT_MAGIC_OFFSET = 16  # after the header of the first page


class DataFolderError(Exception):
    """The data folder cannot be used. The message says why, and what to do."""


class DataFolder:
    """The folders and files of one member; locked until `release`.

    Invariant: nothing is changed until the folder is known to be empty or written by this program.
    """

    def __init__(self, root: Path, wal: Path | None = None) -> None:
        """Locks and checks the folder, creates missing folders, removes leftovers of a crash.

        Raises DataFolderError.
        """
        self.root = root
        self.wal = wal if wal is not None else root / "member" / "wal"
        self.snapshots = root / "member" / "snap"
        self.store_file = self.snapshots / "db"
        self._reading_file = self.snapshots / "db.reading"
        self._format_file = root / "member" / "format"
        self._unverified_file = root / "member" / "unverified"
        self._certificates = root / "fixtures"
        self._outgoing_count = 0
        self._is_kept = self._is_discarded = False
        try:
            self._lock = FolderLock(root)
        except BlockingIOError as error:
            raise DataFolderError(f"{error.filename}: {error.strerror}") from error
        except OSError as error:
            raise DataFolderError(
                f"cannot use {root} as data folder: {error.strerror or error}; choose another with "
                f"--data-dir, or give this user write permission"
            ) from error
        try:
            self._check_owner()
            self._had_store = self.store_file.exists()
            self._had_certificates = self._certificates.exists()
            self._prepare()
        except OSError as error:
            self._lock.release()
            raise DataFolderError(f"cannot prepare data folder {root}: {error}") from error
        except DataFolderError:
            self._lock.release()
            raise

    def keep(self) -> None:
        """Called once a member runs on the folder: `release` will not remove anything."""
        self._is_kept = True

    def discard(self) -> None:
        """Called when a first start has failed: `release` will also remove the log it created."""
        self._is_discarded, self._is_kept = True, False

    def release(self) -> None:
        """Releases the lock. Without a log, first removes everything that this start created."""
        if self._lock.is_held and not self._is_kept:
            with suppress(OSError):
                self._remove_unused()
        self._lock.release()

    def _remove_unused(self) -> None:
        """Removes the log first: without a log the next start begins from scratch, whatever else remains."""
        log = segments_in([path.name for path in self.wal.iterdir()])
        if log and not self._is_discarded:
            return
        for segment in log:
            (self.wal / segment.name).unlink()
        if self._had_store:  # the log may be elsewhere, and --wal-dir was forgotten
            return
        if not self._had_certificates:
            rmtree(self._certificates, ignore_errors=True)
        self.store_file.unlink(missing_ok=True)
        self._unverified_file.unlink(missing_ok=True)
        for folder in (self.root / "member" / "wal", self.snapshots):
            if folder.exists():
                folder.rmdir()
        self._format_file.unlink()
        self._format_file.parent.rmdir()

    @property
    def is_unverified(self) -> bool:
        """Whether the member began without data, and no peer has confirmed yet that it never had any."""
        return self._unverified_file.exists()

    def set_unverified(self, is_unverified: bool) -> None:
        """Durably changes `is_unverified`. Blocks. Raises OSError."""
        if is_unverified == self.is_unverified:
            return
        if is_unverified:
            self._unverified_file.touch(FILE_MODE)
        else:
            self._unverified_file.unlink()
        sync_folder(self._unverified_file.parent)

    def received_file(self, metadata: SnapshotMetadata) -> Path:
        """Returns where the data of a leader's snapshot is kept until it replaces the store."""
        return self.snapshots / f"received-{metadata.index:016x}-{metadata.term:016x}.db"

    def next_outgoing_file(self) -> Path:
        """Returns an unused file name for a copy of the store to be sent."""
        self._outgoing_count += 1
        return self.snapshots / f"{_OUTGOING_PREFIX}{self._outgoing_count}{TRANSFER_SUFFIX}"

    def keep_received(self, incoming: Path, metadata: SnapshotMetadata) -> Path:
        """Durably renames a received snapshot to the name under which a restart finds it. Blocks."""
        kept = self.received_file(metadata)
        incoming.replace(kept)
        sync_folder(self.snapshots)
        return kept

    def put_in_place(self, received: Path) -> None:
        """Durably replaces the store's file with a received snapshot. Blocks.

        Nothing may use the name of a store that is still open on the old file.
        """
        received.replace(self.store_file)
        sync_folder(self.snapshots)

    @contextmanager
    def reading_store(self) -> Iterator[bool]:
        """Wraps the part of startup that reads the whole store. Yields whether an earlier start died in it.

        LMDB trusts its file: some kinds of damage crash the process, and would do so at every start.
        """
        was_interrupted = self._reading_file.exists()
        self._reading_file.touch()
        try:
            yield was_interrupted
        finally:
            self._reading_file.unlink()

    def newest_received(self, recovered: RecoveredLog) -> Path | None:
        """Returns the newest intact received keyspace from which the log continues, if any. Blocks.

        The contents decide, not the name: an earlier release went on writing to such a file after a
        defragmentation, so that it can hold the only copy of the newest data.
        """
        fitting = []
        for path in self.snapshots.glob("received-*.db"):
            with suppress(StoreDamaged, ValueError):
                check_structure(path)
                with closing(LmdbStore(path)) as store:
                    position = load_position(store)
                if is_in_log(recovered, position):
                    fitting.append((position.index, path))
        return max(fitting)[1] if fitting else None

    def remove_received(self) -> None:
        """Removes received snapshots that the log no longer refers to."""
        for path in self.snapshots.glob("received-*.db*"):
            path.unlink(missing_ok=True)

    # Checks --------------------------------------------------------------------------------
    def _check_owner(self) -> None:
        if self._format_file.exists():
            found = self._format_file.read_text(errors="replace")
            if not found:
                raise DataFolderError(
                    f"{self.root} is incomplete: member/format is empty, as after an interrupted copy. Copy "
                    "it again, or use another --data-dir"
                )
            if found != FORMAT:
                raise DataFolderError(
                    f"{self.root} has the layout {found.strip()[:40]!r}, but this version uses "
                    f"{FORMAT.strip()!r}: start the version that wrote it, or use another --data-dir"
                )
            return
        if _is_bbolt(self.store_file):
            raise DataFolderError(
                f"{self.root} holds the data of an etcd member (its keyspace is a bbolt file), which this "
                f"program cannot use in place. Nothing was changed. To migrate it, stop that etcd and run "
                f"'etcdutl-py snapshot restore {self.store_file} --skip-hash-check --data-dir NEW-FOLDER'. "
                "For one of several members, add --name, --initial-cluster and --initial-advertise-peer-urls"
            )
        log = segments_in([path.name for path in self.wal.iterdir()]) if self.wal.is_dir() else []
        if self.store_file.exists() or log:
            raise DataFolderError(
                f"{self.root} holds files that this program did not write (member/format is missing): "
                f"nothing was changed; start with an empty --data-dir, or restore the whole folder"
            )

    def _prepare(self) -> None:
        make_folder(self.snapshots)
        make_folder(self.wal)
        if not self._format_file.exists():
            unfinished = self._format_file.with_suffix(".tmp")
            unfinished.write_text(FORMAT)
            unfinished.chmod(FILE_MODE)
            unfinished.replace(self._format_file)
            sync_folder(self._format_file.parent)
        for prefix in (INCOMING_PREFIX, _OUTGOING_PREFIX):
            for path in self.snapshots.glob(f"{prefix}*{TRANSFER_SUFFIX}"):
                path.unlink(missing_ok=True)


def _is_bbolt(path: Path) -> bool:
    """Whether the file is etcd's database."""
    try:
        with path.open("rb") as file:
            head = file.read(_BBOLT_MAGIC_OFFSET + 4)
    except OSError:
        return False
    return len(head) == _BBOLT_MAGIC_OFFSET + 4 and struct.unpack_from("<I", head, 16)[0] == _BBOLT_MAGIC
