"""Fills a scratch store: loads a backup, replays a log on it, and rewinds it to the requested revision."""

from __future__ import annotations

from contextlib import ExitStack
from dataclasses import dataclass
from typing import TYPE_CHECKING, NamedTuple

from google.protobuf.message import DecodeError

from miniraft.common.progress import Progress, show_step
from miniraft.datadir.layout import keyspace_file_in
from miniraft.datadir.space import require_disk
from miniraft.etcd_files import FilesError, UnusableError
from miniraft.etcd_files.directory import log_directory, member_directory
from miniraft.etcd_files.log.entries import ApplySettings, translate
from miniraft.etcd_files.packed import the_input
from miniraft.etcd_files.snapshot.contents import MAX_REVISION, SnapshotError, value_of
from miniraft.member.apply import ApplyError
from miniraft.member.proposals import request_id_of
from miniraft.pb.log_pb2 import ConfigChange
from miniraft.raft.entry import EntryKind
from miniraft.storage.keyspace.encoding import FINISHED_COMPACTION_KEY, SCHEDULED_COMPACTION_KEY, main_of
from miniraft.tools.open import description, verdict
from miniraft.tools.open.continuity import Backup, Continuity, MisfitError, NoBeginningError
from miniraft.tools.open.databases import SLOW_BYTES, open_database
from miniraft.tools.open.evidence import LastPut, first_difference
from miniraft.tools.open.partial import PartialHistory
from miniraft.tools.replay.etcd_rules import EtcdRules, commands_of
from miniraft.tools.replay.log import SNAPSHOT, Commits, open_log
from miniraft.tools.replay.replay import Replay

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator
    from pathlib import Path

    from miniraft.datadir.keyspace.lmdb_store import LmdbStore
    from miniraft.etcd_files.versions import Release
    from miniraft.raft.entry import Entry
    from miniraft.tools.open.databases import Database
    from miniraft.tools.open.verdict import Line
    from miniraft.tools.replay.log import Log

_COMMIT_BYTES = 16 << 20
_AS_ETCD = ApplySettings()
_ONLY_LOOKED_AT = ApplySettings(bcrypt_cost=4)
_MALFORMED = (ApplyError, DecodeError, UnusableError, ValueError)


@dataclass(frozen=True, slots=True)
class OpenRequest:
    """The inputs. At least one of `path` and `log` is given."""

    path: Path | None
    log: Path | None = None
    to_revision: int | None = None
    checks: bool = True  # whether the result is compared with the member's database
    release: Release | None = None  # of the etcd that wrote the log
    checks_hash: bool = True  # of a snapshot


class Opened(NamedTuple):
    """The result of `fill`: the store's applied index, and a description for the user."""

    applied_index: int
    lines: list[Line]  # for the user
    is_partial: bool = False  # see `partial`


class _Inputs(NamedTuple):
    """The open files."""

    backup: Database | None
    source: str  # the kind of the backup, and its path
    log: Log | None
    witness: Database | None  # the database of the member whose log it is, unless that is the backup
    replayed: verdict.Replayed


def fill(store: LmdbStore, request: OpenRequest, scratch: Path) -> Opened:
    """Fills an empty store from the request's backup and log, except for the members and the applied index.

    Blocks. Raises FilesError, OSError.
    """

    def commit_if_due() -> None:
        if store.pending_bytes() >= _COMMIT_BYTES:
            store.commit_now()

    with ExitStack() as opened:
        inputs = _open_inputs(request, scratch, opened)
        if backup := inputs.backup:
            require_disk(scratch, backup.contents.size_bytes(), f"the keyspace of {backup.path}")
            with backup.reading(), Progress("reading the keyspace") as progress:
                store.load(backup.runs(progress))
            if backup.contents.size_bytes() > SLOW_BYTES:
                show_step("indexing the keys")
        try:
            return _roll(store, request, inputs, commit_if_due)
        except NoBeginningError as error:
            if inputs.log is None or request.to_revision is not None:
                raise
            _fill_partially(store, inputs.log, commit_if_due)
            return Opened(0, [*description.of_partial(error)], is_partial=True)


def _open_inputs(request: OpenRequest, scratch: Path, opened: ExitStack) -> _Inputs:
    try:
        path = request.path and the_input(request.path, scratch)
        given = path if request.log in (None, request.path) else _log_in(request.log, scratch)
    except SnapshotError as error:
        raise FilesError(error.message, error.remedy) from error
    directory = log_directory(given) if given is not None and given.is_dir() else None
    if request.log is not None and directory is None:
        raise FilesError(f"{request.log} has no .wal files: name a data directory, or its --wal-dir")
    backup, source = None, ""
    if path is not None:
        backup = opened.enter_context(open_database(path, scratch, checks_hash=request.checks_hash))
        file_kind = "snapshot" if backup.contents.has_hash else "db file"
        kind = "data directory" if path.is_dir() else file_kind
        source = f"{kind} {request.path}"

    # The member's database is copied before its log is read, so that it is not ahead of it.
    member, witness = None if directory is None else member_directory(directory), None
    replayed = verdict.Replayed(
        is_own_log=member is not None and path is not None and member == member_directory(path),
        unchecked="the member's database is not beside the log" if request.checks else "--skip-check",
    )
    if member and keyspace_file_in(member).exists() and request.checks and not replayed.is_own_log:
        try:
            witness = opened.enter_context(open_database(member, scratch))
            replayed.witness = str(witness.path)
        except FilesError as error:
            replayed.unchecked = error.cause
    log = None if directory is None else opened.enter_context(open_log(directory))
    return _Inputs(backup, source, log, witness, replayed)


def _log_in(path: Path | None, scratch: Path) -> Path | None:
    """Returns the path given for --log, unpacked if it is an archive. A directory is not searched further."""
    return path if path is None or path.is_dir() else the_input(path, scratch)


def _roll(store: LmdbStore, request: OpenRequest, inputs: _Inputs, wrote: Callable[[], None]) -> Opened:
    """Replays the log on the loaded backup, then rewinds the store to the requested revision, if any.

    `wrote` is called after writes, so that the caller can commit the store.
    """
    backup = inputs.backup
    log = inputs.log
    to_revision = request.to_revision
    members, applied = (backup.members(), backup.applied_index) if backup else ({}, 0)
    lines: list[Line] = [("Source", "no backup: the log goes back to the beginning")]
    if backup:
        lines = [*description.of_backup(inputs.source, backup, members, has_log=log is not None)]
    if log is None and to_revision is None:
        return Opened(applied, lines)
    release = request.release if log is not None and log.is_etcds else None
    with backup.reading() if backup else ExitStack():
        replay = Replay(store, to_revision or MAX_REVISION, wrote, commands_of(release))
        last_put = LastPut(replay.machine)
    if log is not None:
        replayer = _Replayer(replay, log, inputs, members, last_put, request)
        lines += replayer.run()
        applied = replayer.position.applied
    if to_revision is not None:
        last = replay.keyspace.revision
        verdict.check_rewind(to_revision, max(1, replay.keyspace.compact_revision), last)
        lines += description.of_rewind(last, to_revision, replay.backup_revision, replay.rewind())
    return Opened(applied, lines)


def _fill_partially(store: LmdbStore, log: Log, wrote: Callable[[], None]) -> None:
    history, commits = PartialHistory(store), Commits()

    def add(entry: Entry, *, is_committed: bool) -> None:
        if entry.kind == EntryKind.NORMAL:
            data = translate(entry, _ONLY_LOOKED_AT).data if log.is_etcds else entry.data
            if data:
                history.add(data, is_committed=is_committed)
                wrote()

    try:
        with Progress("reading the log") as progress:
            for entry in commits.of(log.records(0, progress)):
                add(entry, is_committed=True)
        for entry in commits.pending:
            add(entry, is_committed=False)
    except _MALFORMED as error:
        raise FilesError(f"the log in {log.directory} cannot be read: {error}", is_damage=True) from error


class _Replayer:
    """Replays a log's committed entries, and checks them against the backup and the member's database."""

    def __init__(
        self,
        replay: Replay,
        log: Log,
        inputs: _Inputs,
        members: dict[int, str],
        last_put: LastPut,
        request: OpenRequest,
    ) -> None:
        backup = inputs.backup
        start = backup and Backup(str(request.path), backup.applied_index, backup.term)
        self.position = Continuity(start, str(log.directory), is_etcds=log.is_etcds)
        self._replay = replay
        self._log = log
        self._inputs = inputs
        self._replayed = inputs.replayed
        self._members = members
        self._last_put = last_put
        self._to_revision = request.to_revision
        self._revision_of_witness = 0  # the replay's, at the witness's index
        is_old = backup is not None and not backup.term
        self._rules = EtcdRules(replay, request.release, is_backup_of_3_4=is_old) if log.is_etcds else None

    def run(self) -> Iterator[Line]:
        replay = self._replay
        log = self._log
        replayed = self._replayed
        position = self.position
        commits = Commits()
        try:
            for entry in self._committed(commits):
                self._take(entry)
        except MisfitError:
            self._check_owner()
            raise
        except FilesError as error:
            replayed.stop = error
        except _MALFORMED as error:
            if isinstance(error.__cause__, OSError):  # from the scratch store
                raise error.__cause__ from None
            replayed.stop = FilesError(str(error))
        replay.forget_compactions()
        self._check_owner()
        keyspace = replay.keyspace
        replayed.is_short = position.seen < position.first and not commits.term_at(position.first)
        replayed.doubts = [*self._rules.doubts.values()] if self._rules else []
        verdict.check_end(
            replayed, position, range(replay.backup_revision + 1, keyspace.revision + 1), self._to_revision
        )
        yield from description.of_log(
            log, self._members, position.applied - position.first, len(commits.pending)
        )
        yield from description.of_end(log, replayed, keyspace.revision, keyspace.compact_revision)
        if witness := self._inputs.witness:
            if witness.applied_index > position.applied:
                yield "Note", f"the member's database goes on to log entry {witness.applied_index}"
            replayed.checked, replayed.differing = self._compare(witness)
        yield from verdict.judge(replayed, position, self._last_put)

    def _check_owner(self) -> None:
        if not self._replayed.is_own_log:
            self.position.check_owner(self._log.owner, self._members)

    def _committed(self, commits: Commits) -> Iterator[Entry]:
        with Progress("replaying the log") as progress:
            yield from commits.of(self._log.records(self.position.first, progress))
        # The commit index in a log lags behind. What a database contains was committed, too.
        for database in filter(None, (self._inputs.backup, self._inputs.witness)):
            index = database.applied_index
            if database.term and commits.pending:  # the entries of one term come from one leader
                index = min(index, commits.pending[-1].index)
            if database.term in (0, commits.term_at(index)):
                yield from commits.up_to(index)

    def _take(self, entry: Entry) -> None:
        position = self.position
        member_id = self._log.owner.member_id
        witness = self._inputs.witness
        is_in_backup = entry.index <= position.first
        if position.see(entry):
            self._last_put.skipped()
        if entry.kind == SNAPSHOT:
            return
        if self._log.is_etcds:
            entry = translate(entry, _ONLY_LOOKED_AT if is_in_backup else _AS_ETCD)
        if entry.kind == EntryKind.CONFIG_CHANGE:
            change = ConfigChange.FromString(entry.data)
            if not is_in_backup:
                self._members.setdefault(change.member_id, change.name)
        elif entry.data and is_in_backup:
            self._last_put.see(entry.data)
            if self._rules is not None:
                self._rules.see_in_backup(entry, member_id)
        elif entry.data and self._rules is not None:
            self._rules.apply(entry, member_id)
        elif entry.data:
            self._replayed.is_migrated |= not request_id_of(entry.data)
            self._replay.apply(entry)
        position.applied = max(position.applied, entry.index)
        if witness is not None and entry.index == witness.applied_index:
            self._revision_of_witness = self._replay.keyspace.revision

    def _compare(self, witness: Database) -> tuple[int, int]:
        """Compares the replay with the member's own database.

        Returns the last revision compared and the first that differs; each is 0 if there is none.
        """
        keyspace, replayed = self._replay.keyspace, self._replayed
        if witness.applied_index < self.position.first:
            replayed.unchecked = "the member's database is older than the backup"
            return 0, 0
        is_ahead = witness.applied_index > self.position.applied
        last = keyspace.revision if is_ahead else self._revision_of_witness or self._replay.backup_revision
        try:
            with witness.reading(), Progress("comparing with the member's database") as progress:
                keys = (SCHEDULED_COMPACTION_KEY, FINISHED_COMPACTION_KEY)
                compacted = max(main_of(value_of(witness.contents, b"meta", key) or b"") for key in keys)
                first = max(1, compacted, keyspace.compact_revision)
                if first > last:
                    replayed.unchecked = "the member's database is compacted beyond the end of the replay"
                    return (0, 0) if is_ahead else (last, last)
                stored = _stored_revisions(witness, progress)
                return last, first_difference(keyspace, stored, first, last, may_go_on=is_ahead)
        except FilesError as error:
            replayed.unchecked = error.cause
            return 0, 0


def _stored_revisions(database: Database, progress: Progress) -> Iterator[tuple[bytes, bytes]]:
    done_bytes, total_bytes = 0, database.contents.size_bytes()
    for places, pairs in database.contents.runs(b"key"):
        yield from zip(places, pairs, strict=True)
        done_bytes += sum(map(len, pairs))
        progress(done_bytes, total_bytes)
    progress(total_bytes, total_bytes)
