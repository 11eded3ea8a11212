"""Finds the files in what the user has named, and reads them all."""

from __future__ import annotations

from contextlib import ExitStack, closing, contextmanager
from typing import TYPE_CHECKING

from miniraft.etcd_files.directory import (
    is_locked,
    is_member_directory,
    member_directory,
    received_keyspaces,
    segments_of,
    snap_files,
)
from miniraft.etcd_files.log.membership import Membership, SnapFile, decode_snap_file
from miniraft.etcd_files.packed import inputs_in, unpacked
from miniraft.etcd_files.salvage.files import File
from miniraft.storage.log.segment import segments_in
from miniraft.storage.store import Bucket
from miniraft.tools.rescue import RescueError
from miniraft.tools.rescue.evidence import Evidence, SalvagedData
from miniraft.tools.rescue.reading.databases import read_database
from miniraft.tools.rescue.reading.logs import LogFiles, read_logs, untouched
from miniraft.tools.rescue.reading.repairs import repaired_log

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence
    from pathlib import Path

    from miniraft.common.progress import Progress
    from miniraft.tools.rescue.evidence import Database

_MAX_SNAP_FILE_BYTES = 256 << 20
_DATABASES_SHARE, _LOG_SHARE = 0.2, 0.25  # of the work that remains
_OF_A_NEW_VOLUME = ("member", "lost+found", "lock", "wal.tmp", "fixtures")


@contextmanager
def gathered(
    paths: Sequence[Path], backups: Sequence[Path], scratch: Path, bar: Progress
) -> Iterator[Evidence]:
    """Reads the data directories and backups, and yields what they hold, with the files still open.

    Archives are unpacked into `scratch`. Raises RescueError, SnapshotError, FilesError, OSError.
    """
    with ExitStack() as opened:
        gatherer = _Gatherer(scratch, opened, bar)
        places = [place for path in paths for place in gatherer.inputs(path, "directory")]
        gatherer.input_count = len(places) + len(backups)
        members = _with_wal_dirs({place: gatherer.member(place) for place in places})
        databases = [
            gatherer.database(place) for path in backups for place in gatherer.inputs(path, "backup")
        ]
        log = read_logs(gatherer.logs, bar.stage("reading the log", _LOG_SHARE))
        yield Evidence(members, databases, log)
        if changed := next((file for file in gatherer.files if file.has_changed()), None):
            raise RescueError(
                f"{changed.name} has changed meanwhile, so a member runs on this directory, and no second "
                "one can start there. Stop it, or name a copy. "
                "To save the data of a member that runs: 'etcdctl-py snapshot save --consistency=s FILE'"
            )


def _with_wal_dirs(members: dict[Path, SalvagedData]) -> list[SalvagedData]:
    """Returns the members, with each separate --wal-dir joined to a data directory that has no log.

    They are paired in order, and only if there are as many of one as of the other.
    """
    without_log = [member for member in members.values() if member.log is None]
    only_log = [
        member
        for place, member in members.items()
        if segments_of(place) and not (member.databases or member.snap_files)
    ]
    if len(without_log) != len(only_log):
        return [*members.values()]
    for member, other in zip(without_log, only_log, strict=True):
        member.log, member.is_blank = other.log, member.is_blank and other.is_blank
        member.is_in_use |= other.is_in_use
    return [member for member in members.values() if member not in only_log]


def _identity(place: Path) -> Path:
    """Returns the same path for a data directory and for its subdirectories."""
    return (member_directory(place) if place.is_dir() else None) or place.resolve()


class _Gatherer:
    """Finds, opens and reads the input files, each only once."""

    def __init__(self, scratch: Path, opened: ExitStack, bar: Progress) -> None:
        self.input_count = 1
        self.files: list[File] = []
        self.logs: list[LogFiles] = []
        self._scratch = scratch
        self._opened = opened
        self._bar = bar
        self._names: dict[str, str] = {}  # for the directories into which archives were unpacked
        self._seen: set[Path] = set()

    def inputs(self, path: Path, kind: str) -> Iterator[Path]:
        """Yields the data directories in a path; if there are none, or for a backup, the files.

        `kind` is "directory" or "backup". An archive is unpacked first.
        """
        if kind == "directory" and path.is_file() and segments_in([path.name]):
            path = path.parent  # a segment is read with its neighbours
        place = unpacked(path, self._scratch)
        if place != path:
            self._names[str(place)] = self._name(path)
        found = inputs_in(place) if place.is_dir() else [place]
        directories = [entry for entry in found if entry.is_dir()]
        found = (
            directories
            if directories and kind == "directory"
            else [entry for entry in found if entry not in directories]
        )
        if not found and kind == "directory" and place.is_dir() and _is_emptied(place):
            found = [place]
        if not found:
            expected = "member/snap, member/wal or a db file" if kind == "directory" else "a snapshot"
            raise RescueError(f"{path} has no data of etcd or miniraft: name a directory with {expected}")
        for path_inside in found:
            if path_inside != place and path_inside.is_file():  # it may be packed itself
                yield from self.inputs(path_inside, kind)
            elif (whole := _identity(path_inside)) not in self._seen:  # a second name is no second copy
                self._seen.add(whole)
                yield path_inside

    def _name(self, path: Path) -> str:
        text = str(path)
        return next(
            (
                name + text[len(original) :]
                for original, name in self._names.items()
                if text.startswith(original)
            ),
            text,
        )

    def _open(self, path: Path) -> File:
        self.files.append(self._opened.enter_context(closing(File(path, self._name(path)))))
        return self.files[-1]

    def database(self, path: Path) -> Database:
        share = _DATABASES_SHARE / self.input_count
        return read_database(self._open(path), self._bar.stage("reading a database", share))

    def member(self, path: Path) -> SalvagedData:
        """Reads one member's files. `path` is a data directory, a part of one, or a db file."""
        if not path.is_dir():
            return SalvagedData(self._name(path), True, [self.database(path)], True, None, {})
        member = member_directory(path)  # refuses a newer format
        snap = wal = path
        if member is not None and is_member_directory(member):
            shown = next(
                (
                    candidate
                    for candidate in (path / "member", path, path.parent)
                    if candidate.resolve() == member
                ),
                member,
            )
            snap, wal = shown / "snap", shown / "wal"
        segments = [wal / segment.name for segment in segments_of(wal)]
        is_in_use = any(map(is_locked, (snap / "db", *segments[-1:], snap.parent.absolute().parent / "lock")))
        log, received = self._log(wal), received_keyspaces(snap)[-1:]
        snaps = {self._name(file): _snap_file(file) for file in snap_files(snap)}
        found = SalvagedData(
            name=self._name(path),
            is_etcds=log.facts.is_etcds if log else not (snap.parent / "format").exists(),
            databases=[self.database(file) for file in (snap / "db", *received) if file.is_file()],
            has_database=(snap / "db").is_file(),
            log=log.facts if log else None,
            snap_files={name: index for name, (index, _) in snaps.items()},
            memberships={index: snapshot.membership for index, snapshot in snaps.values()},
            unplaced_ids=max(snaps.values())[1].unplaced_ids if snaps else (),
            has_v2_keys=bool(snaps) and max(snaps.values())[1].has_v2_keys,
            is_in_use=is_in_use,
            owner=_owner(snap) if self._name(path) == str(path) and snap.exists() else "",
        )
        if _has_no_data(found):
            facts = untouched(log) if log else None
            found.is_blank, found.log = bool(facts or not log), facts or found.log
        if log and not found.is_blank:  # a blank one may name other initial members than the cluster's
            self.logs.append(log)
        return found

    def _log(self, wal: Path) -> LogFiles | None:
        files = {
            segment: self._open(wal / segment.name)
            for segment in segments_of(wal)
            if (wal / segment.name).is_file()
        }
        for segment in reversed(files):
            if (broken := wal / f"{segment.name}.broken").is_file():
                return repaired_log(self._name(wal), files, segment, self._open(broken))
        return LogFiles(self._name(wal), files) if files else None


def _has_no_data(member: SalvagedData) -> bool:
    is_empty = all(
        database.states and not database.damage and database.loose_revision <= 1
        for database in member.databases
    )
    has_more = any(state.revision > 1 or state.buckets.get(Bucket.AUTH_USERS) for state in member.states)
    return is_empty and not (has_more or member.snap_files)


def _is_emptied(directory: Path) -> bool:
    """Whether a directory has only what a new volume has, or what a member creates first when it starts."""
    return all(entry.name in _OF_A_NEW_VOLUME for entry in directory.iterdir())


def _owner(path: Path) -> str:
    try:
        return f"the user {path.owner()}"
    except KeyError:
        return f"the user {path.stat().st_uid}"


def _snap_file(path: Path) -> tuple[int, SnapFile]:
    """Returns the index and the contents of one of etcd's .snap files. The index is -1 if it is damaged."""
    with closing(File(path, "")) as file:
        decoded = decode_snap_file(file.read(0, _MAX_SNAP_FILE_BYTES))
    return (decoded[0][0], decoded[1]) if decoded else (-1, SnapFile(Membership(), has_v2_keys=False))
