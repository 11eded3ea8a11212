"""Finds the files in what the user has named, and reads them all."""

from __future__ import annotations

from contextlib import ExitStack, closing, contextmanager
from typing import TYPE_CHECKING

from miniraft.etcd_files.directory import (
    is_member_folder,
    member_folder,
    received_keyspaces,
    segments_of,
    snap_files,
)
from miniraft.etcd_files.log.membership import decode_snap_file
from miniraft.etcd_files.packed import inputs_in, unpacked
from miniraft.etcd_files.salvage.files import File
from miniraft.progress import Progress
from miniraft.rescue import RescueError
from miniraft.rescue.evidence import Evidence, Remains
from miniraft.rescue.reading.databases import read_database
from miniraft.rescue.reading.logs import LogFiles, read_logs
from miniraft.storage.log.segment import segments_in

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence
    from pathlib import Path

    from miniraft.rescue.evidence import Database

_MAX_SNAP_FILE_BYTES = 256 << 20


@contextmanager
def gathered(paths: Sequence[Path], backups: Sequence[Path], scratch: Path) -> Iterator[Evidence]:
    """Yields the evidence, with its files open. Raises RescueError, SnapshotError, FilesError, OSError."""
    with ExitStack() as opened:
        gatherer = _Gatherer(scratch, opened)
        places = [one for path in paths for one in gatherer.inputs(path, "directory")]
        members = _with_wal_dirs({place: gatherer.member(place) for place in places})
        databases = [gatherer.database(one) for path in backups for one in gatherer.inputs(path, "backup")]
        with Progress("reading the log") as progress:
            log = read_logs(gatherer.logs, progress)
        yield Evidence(members, databases, log)
        if changed := next((file for file in gatherer.files if file.has_changed()), None):
            raise RescueError(
                f"{changed.name} has changed meanwhile, so its member is running. Stop it, or name a copy. "
                "To save the data of a member that runs: 'etcdctl snapshot save'"
            )


def _with_wal_dirs(members: dict[Path, Remains]) -> list[Remains]:
    """Gives the folders with only a log to the directories without one, in order, if there are as many."""
    without_log = [member for member in members.values() if member.log is None]
    only_log = [
        member
        for place, member in members.items()
        if segments_of(place) and not (member.databases or member.snap_files)
    ]
    if len(without_log) != len(only_log):
        return [*members.values()]
    for member, other in zip(without_log, only_log, strict=True):
        member.log = other.log
    return [member for member in members.values() if member not in only_log]


def _identity(place: Path) -> Path:
    """Returns the same path for a data directory and for the folders in it."""
    return (member_folder(place) if place.is_dir() else None) or place.resolve()


class _Gatherer:
    """Opens each file once."""

    def __init__(self, scratch: Path, opened: ExitStack) -> None:
        self.files: list[File] = []
        self.logs: list[LogFiles] = []
        self._scratch, self._opened = scratch, opened
        self._names: dict[str, str] = {}  # for the folders into which archives were unpacked
        self._seen: set[Path] = set()

    def inputs(self, path: Path, kind: str) -> Iterator[Path]:
        """Yields the data directories in a path; if there are none, or for a backup, the files."""
        if kind == "directory" and path.is_file() and segments_in([path.name]):
            path = path.parent  # a segment is read with its neighbours
        place = unpacked(path, self._scratch)
        if place != path:
            self._names[str(place)] = self._name(path)
        found = inputs_in(place) if place.is_dir() else [place]
        folders = [one for one in found if one.is_dir()]
        found = folders if folders and kind == "directory" else [one for one in found if one not in folders]
        if not found:
            wanted = "member/snap, member/wal or a db file" if kind == "directory" else "a snapshot"
            raise RescueError(f"{path} has no data of etcd or miniraft: name a folder with {wanted}")
        for one in found:
            if one != place and one.is_file():  # it may be packed itself
                yield from self.inputs(one, kind)
            elif (whole := _identity(one)) not in self._seen:  # a second name is no second copy
                self._seen.add(whole)
                yield one

    def _name(self, path: Path) -> str:
        text = str(path)
        return next(
            (name + text[len(one) :] for one, name in self._names.items() if text.startswith(one)), text
        )

    def _open(self, path: Path) -> File:
        self.files.append(self._opened.enter_context(closing(File(path, self._name(path)))))
        return self.files[-1]

    def database(self, path: Path) -> Database:
        with Progress(f"reading {self._name(path)}") as progress:
            return read_database(self._open(path), progress)

    def member(self, path: Path) -> Remains:
        """`path`: a data directory, a folder in it, a copy of such a folder, or a db file."""
        if not path.is_dir():
            return Remains(self._name(path), True, [self.database(path)], True, None, {})
        member = member_folder(path)  # refuses a newer format
        snap = wal = path
        if member is not None and is_member_folder(member):
            shown = next(
                (one for one in (path / "member", path, path.parent) if one.resolve() == member), member
            )
            snap, wal = shown / "snap", shown / "wal"
        segments = {one: self._open(wal / one.name) for one in segments_of(wal) if (wal / one.name).is_file()}
        if segments:
            self.logs.append(LogFiles(self._name(wal), segments))
        received = received_keyspaces(snap)[-1:]
        return Remains(
            name=self._name(path),
            is_etcds=self.logs[-1].facts.is_etcds if segments else not (snap.parent / "format").exists(),
            databases=[self.database(file) for file in (snap / "db", *received) if file.is_file()],
            has_database=(snap / "db").is_file(),
            log=self.logs[-1].facts if segments else None,
            snap_files={self._name(file): self._snap_index(file) for file in snap_files(snap)},
        )

    def _snap_index(self, path: Path) -> int:
        with closing(File(path, "")) as file:
            decoded = decode_snap_file(file.read(0, _MAX_SNAP_FILE_BYTES))
        return decoded[0][0] if decoded else -1
