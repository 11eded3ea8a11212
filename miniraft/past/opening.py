"""Fills a scratch store from a backup and a log, or refuses them, and describes the result."""

from __future__ import annotations

import shlex
from contextlib import ExitStack
from dataclasses import dataclass
from typing import TYPE_CHECKING, NamedTuple

from google.protobuf.message import DecodeError

from miniraft.datadir.layout import keyspace_file_in
from miniraft.datadir.room import require_disk
from miniraft.member.apply import ApplyError
from miniraft.member.position import FIRST_TERM
from miniraft.member.proposals import request_id_of
from miniraft.member.start.bootstrap import FIRST_INDEX
from miniraft.migrate.snapshot.contents import MAX_REVISION, value_of
from miniraft.migrate.takeover import UnusableError
from miniraft.migrate.takeover.entries import ApplySettings, translate
from miniraft.past import PastError
from miniraft.past.databases import SLOW_BYTES, member_folder, open_database
from miniraft.past.etcd_rules import EtcdRules, commands_of
from miniraft.past.evidence import LastPut, first_difference
from miniraft.past.log import SNAPSHOT, Commits, log_folder, open_log
from miniraft.past.replay import LOST_LEASE_TTL_SECONDS, Replay
from miniraft.pb.log_pb2 import ConfigChange
from miniraft.progress import Progress, show_step
from miniraft.raft.entry import EntryKind
from miniraft.storage.keyspace.encoding import main_of
from miniraft.storage.keyspace.keyspace import FINISHED_COMPACTION_KEY, SCHEDULED_COMPACTION_KEY

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

    from miniraft.datadir.keyspace.lmdb_store import LmdbStore
    from miniraft.past.databases import Database
    from miniraft.past.etcd_rules import Release
    from miniraft.past.log import Log
    from miniraft.raft.entry import Entry

_COMMIT_BYTES = 16 << 20
_AS_ETCD = ApplySettings()
_ONLY_LOOKED_AT = ApplySettings(bcrypt_cost=4)
_OTHER_LOG = "Use another member's log"


@dataclass(frozen=True, slots=True)
class OpenRequest:
    """The inputs. At least one of `path` and `log` is given."""

    path: Path | None
    log: Path | None = None
    to_revision: int | None = None
    checks: bool = True  # whether the result is compared with the member's database
    release: Release | None = None  # of the etcd that wrote the log


class Opened(NamedTuple):
    """What the store holds."""

    applied_index: int
    lines: list[tuple[str, str]]  # for the user: a heading and a sentence


class _MisfitError(PastError):
    """No part of the log continues the backup."""


def fill(store: LmdbStore, request: OpenRequest, scratch: Path) -> Opened:
    """Fills an empty store with all but the members and the position. Blocks. Raises PastError, OSError."""
    with ExitStack() as inputs:
        return _Opening(store, request, scratch, inputs).run()


class _Opening:
    """One run of `fill`."""

    def __init__(self, store: LmdbStore, request: OpenRequest, scratch: Path, inputs: ExitStack) -> None:
        self._store, self._request, self._scratch = store, request, scratch
        self._lines: list[tuple[str, str]] = []
        path, given = request.path, request.log or request.path
        folder = log_folder(given) if given is not None and given.is_dir() else None
        if request.log is not None and folder is None:
            request.log.stat()
            raise PastError(f"{request.log} has no .wal files: name a data directory, or its --wal-dir")
        self._backup = None if path is None else inputs.enter_context(open_database(path, scratch))

        # The member's database is copied before its log is read, so that it is not ahead of it.
        member = None if folder is None else member_folder(folder)
        self._is_own_log = member is not None and path is not None and member == member_folder(path)
        self._witness: Database | None = None
        self._unchecked = "the member's database is not beside the log" if request.checks else "--skip-check"
        if (
            member is not None
            and keyspace_file_in(member).exists()
            and request.checks
            and not self._is_own_log
        ):
            try:
                self._witness = inputs.enter_context(open_database(member, scratch))
            except PastError as error:
                self._unchecked = error.cause
        self._log = None if folder is None else inputs.enter_context(open_log(folder))

        self._first = self._applied = self._backup.applied_index if self._backup else 0
        self._seen = 0  # the index of the last committed entry that was read
        self._members = self._backup.members() if self._backup else {}
        self._revision_of_witness = 0  # the replay's, at the witness's index
        self._rules: EtcdRules | None = None  # for a log of etcd
        self._is_restored = False
        self._is_taken_over = False  # whether requests in a log of miniraft were translated from etcd's

    def run(self) -> Opened:
        to_revision, backup = self._request.to_revision, self._backup
        if backup is not None:
            require_disk(self._scratch, backup.contents.size_bytes(), f"the keyspace of {backup.path}")
            with backup.reading(), Progress("reading the keyspace") as progress:
                self._store.load(backup.runs(progress))
            if backup.contents.size_bytes() > SLOW_BYTES:
                show_step("indexing the keys")
        self._describe_sources()
        if self._log is None and to_revision is None:
            return Opened(self._applied, self._lines)
        release = self._request.release if self._log is not None and self._log.is_etcds else None
        with backup.reading() if backup else ExitStack():
            replay = Replay(
                self._store, to_revision or MAX_REVISION, self._commit_if_due, commands_of(release)
            )
            last_put = LastPut(replay.machine)
        if self._log is not None:
            self._replay(replay, self._log, last_put)
        if to_revision is not None:
            self._rewind(replay, to_revision)
        return Opened(self._applied, self._lines)

    def _commit_if_due(self) -> None:
        if self._store.pending_bytes() >= _COMMIT_BYTES:
            self._store.commit_now()

    def _describe_sources(self) -> None:
        backup, path = self._backup, self._request.path
        if backup is None or path is None:
            self._lines.append(("Source", "no backup: the log goes back to the beginning"))
            return
        kind = "data directory" if path.is_dir() else "snapshot" if backup.contents.has_hash else "db file"
        names = ", ".join(sorted(filter(None, self._members.values())))
        self._lines.append(("Source", f"{kind} {path}, up to log entry {backup.applied_index}"))
        if self._log is None:
            self._lines.append(("Cluster", f"members {names or 'unknown'}; only a log has the cluster's id"))
            if not backup.contents.has_hash:
                self._lines.append(("Note", "the member's last writes may be only in its log: add --log"))

    # The replay -------------------------------------------------------------------------------
    def _replay(self, replay: Replay, log: Log, last_put: LastPut) -> None:
        commits, stop = Commits(), None
        if log.is_etcds:
            is_old = self._backup is not None and not self._backup.term
            self._rules = EtcdRules(replay, self._request.release, is_backup_of_3_4=is_old)
        try:
            for entry in self._committed(log, commits):
                self._take(entry, log, replay, last_put)
        except _MisfitError:
            self._check_owner(log)
            raise
        except PastError as error:
            stop = error
        except (ApplyError, DecodeError, UnusableError, ValueError) as error:
            if isinstance(error.__cause__, OSError):  # from the scratch store
                raise error.__cause__ from None
            stop = PastError(str(error))
        replay.forget_compactions()
        revision, wanted = replay.keyspace.revision, self._request.to_revision
        self._check_owner(log)
        if stop and not (wanted and wanted <= revision and self._applied > self._first):
            is_usable = revision > replay.backup_revision
            before = f"; --to-rev {revision} opens what comes before" if is_usable else ""
            other = "Open member/snap/db alone" if self._is_own_log else f"{_OTHER_LOG}, or a newer backup"
            remedy = stop.remedy or other
            raise PastError(stop.cause, remedy + before)
        is_short = self._seen < self._first and not commits.term_at(self._first)
        if is_short and not self._is_own_log:
            raise self._different(f"the log ends with entry {self._seen}, before the backup", log)
        self._describe_replay(log, commits, stop, revision)
        if is_short:
            doubt = "the log ends before the database, so it is damaged: later writes may be lost"
            self._lines.append(("In doubt", doubt))
        self._judge(replay, log, last_put)

    def _describe_replay(self, log: Log, commits: Commits, stop: PastError | None, revision: int) -> None:
        if log.owner.member_id:
            name = self._members.get(log.owner.member_id) or f"{log.owner.member_id:x}"
            self._lines.append(("Cluster", f"{log.owner.cluster_id:x}; the log is that of member {name}"))
        left_out = (
            f"{len(commits.pending)} left out{', which may not be committed' if commits.pending else ''}"
        )
        self._lines.append(
            ("Log", f"{log.folder}: {self._applied - self._first} entries replayed, {left_out}")
        )
        if stop:
            self._lines.append(("Note", f"the replay ends at revision {revision}: {stop.cause}"))
        elif log.torn_end:
            self._lines.append(("Note", f"the log ends with an incomplete record: {log.torn_end}"))

    def _committed(self, log: Log, commits: Commits) -> Iterator[Entry]:
        with Progress("replaying the log") as progress:
            yield from commits.of(log.records(self._first, progress))
        # The commit index in a log lags behind. What a database contains was committed, too.
        for database in filter(None, (self._backup, self._witness)):
            index = database.applied_index
            if database.term and commits.pending:  # the entries of one term come from one leader
                index = min(index, commits.pending[-1].index)
            if database.term in (0, commits.term_at(index)):
                yield from commits.up_to(index)

    def _take(self, entry: Entry, log: Log, replay: Replay, last_put: LastPut) -> None:
        index, is_in_backup = entry.index, entry.index <= self._first
        if entry.kind == SNAPSHOT or index != self._seen + 1:
            self._skip_to(entry, log, last_put)
        self._seen = index
        if index == self._first and self._backup and self._backup.term not in (0, entry.term):
            terms = f"term {self._backup.term} in the backup, but {entry.term} in the log"
            raise self._different(f"entry {index} has {terms}", log)
        if entry.kind == SNAPSHOT:
            return
        if log.is_etcds:
            entry = translate(entry, _ONLY_LOOKED_AT if is_in_backup else _AS_ETCD)
        if entry.kind == EntryKind.CONFIG_CHANGE:
            change = ConfigChange.FromString(entry.data)
            if not is_in_backup:
                self._members.setdefault(change.member_id, change.name)
        elif entry.data and is_in_backup:
            last_put.see(entry.data)
            if self._rules is not None:
                self._rules.see_in_backup(entry, log.owner.member_id)
        elif entry.data and self._rules is not None:
            self._rules.apply(entry, log.owner.member_id)
        elif entry.data:
            self._is_taken_over |= not request_id_of(entry.data)
            replay.apply(entry)
        self._applied = max(self._applied, index)
        if self._witness is not None and index == self._witness.applied_index:
            self._revision_of_witness = replay.keyspace.revision

    def _skip_to(self, entry: Entry, log: Log, last_put: LastPut) -> None:
        """Handles a place where entries are missing. Raises PastError unless the backup has their effects."""
        is_snapshot = entry.kind == SNAPSHOT
        if is_snapshot and not log.is_etcds and (entry.index, entry.term) == (FIRST_INDEX, FIRST_TERM):
            self._first = self._applied = max(self._first, FIRST_INDEX)  # a new cluster's empty keyspace
            return
        last_put.skipped()
        self._is_restored |= is_snapshot and entry.term == FIRST_TERM
        last_missing = entry.index if is_snapshot else entry.index - 1
        if self._backup is None and (self._is_restored or not self._seen):
            restore = "a restore" if log.is_etcds else "a restore or a takeover"
            start = restore if self._is_restored else f"entry {last_missing + 1}"
            raise _MisfitError(
                f"the log in {log.folder} does not go back to the beginning, only to {start}: name a backup "
                f"that is newer than that, as in: miniraft open BACKUP --log {shlex.quote(str(log.folder))}"
            )
        if last_missing > self._applied and is_snapshot and entry.term == FIRST_TERM:
            raise self._different(f"it begins after entry {last_missing}", log)
        if last_missing > self._applied:
            why = (
                "the member got a snapshot instead"
                if is_snapshot
                else "they were purged, or a file is missing"
            )
            raise PastError(
                f"the log in {log.folder} has a gap: it lacks entries {self._applied + 1} to "
                f"{last_missing} ({why})"
            )

    def _different(self, finding: str, log: Log) -> _MisfitError:
        cause = (
            "This log begins with a restore: use a backup made after it, or the log from before it"
            if self._is_restored
            else "One of them is from before a restore, or of another cluster with the same ids, or the log "
            "is an older copy: use a backup and a log of the same history"
        )
        return _MisfitError(
            f"the log in {log.folder} does not continue {self._request.path}: {finding}", cause
        )

    # The verdict ------------------------------------------------------------------------------
    def _check_owner(self, log: Log) -> None:
        is_judged = self._backup is not None and self._members and not self._is_own_log
        if is_judged and log.owner.member_id and log.owner.member_id not in self._members:
            known = ", ".join(f"{one:x}" for one in sorted(self._members))
            raise PastError(
                f"the log in {log.folder} is of another cluster, or of a member that joined after the "
                f"backup: it was written by member {log.owner.member_id:x} of cluster "
                f"{log.owner.cluster_id:x}, but the backup has the members {known}",
                "Use the log of one of those",
            )

    def _judge(self, replay: Replay, log: Log, last_put: LastPut) -> None:
        """Raises PastError if the replay is wrong; otherwise says what is known and what is in doubt."""
        if self._is_own_log:
            if replay.keyspace.compact_revision > 1:
                older = "for earlier revisions, name this directory after --log, with an older backup or none"
                self._lines.append(("Note", older))
            checked = differing = 0
        else:
            checked, differing = self._compare(replay)
        is_confirmed = checked and not differing
        if last_put.is_contradicted and not is_confirmed and not self._is_own_log:
            raise self._different(f"their writes up to entry {self._first} differ", log)
        doubts = [*self._rules.doubts.values()] if self._rules else []
        if differing and self._witness is not None:
            cause = doubts[0] if doubts else "the backup may be of another history, or that file is damaged"
            raise PastError(
                f"the replay differs from the member's own database {self._witness.path} at revision "
                f"{differing}: {cause}. {_OTHER_LOG}, or --skip-check to serve the replay all the same"
            )
        if self._backup is None and self._is_taken_over and not is_confirmed:
            raise PastError(
                f"the log in {log.folder} was taken over from etcd, and does not show whether it began with "
                f"a restore: name a backup, or the whole data directory after --log"
            )
        if is_confirmed:
            self._lines.append(("Checked", f"equal to the member's own database at revision {checked}"))
        elif not self._is_own_log:
            self._lines.append(("Checked", f"no: {self._unchecked}"))
            if self._backup is not None and not last_put.is_found:
                doubts.append("only ids and positions show that the log continues this backup")
        self._lines += [("In doubt", doubt) for doubt in doubts]

    def _compare(self, replay: Replay) -> tuple[int, int]:
        """Returns up to which revision the replay was compared, and where it differs; 0 for neither."""
        witness, keyspace = self._witness, replay.keyspace
        if witness is None:
            return 0, 0
        if witness.applied_index < self._first:
            self._unchecked = "the member's database is older than the backup"
            return 0, 0
        is_ahead = witness.applied_index > self._applied
        last = keyspace.revision if is_ahead else self._revision_of_witness or replay.backup_revision
        if is_ahead:
            self._lines.append(
                ("Note", f"the member's database goes on to log entry {witness.applied_index}")
            )
        try:
            with witness.reading(), Progress("comparing with the member's database") as progress:
                keys = (SCHEDULED_COMPACTION_KEY, FINISHED_COMPACTION_KEY)
                compacted = max(main_of(value_of(witness.contents, b"meta", key) or b"") for key in keys)
                first = max(1, compacted, keyspace.compact_revision)
                if first > last:
                    self._unchecked = "the member's database is compacted beyond the end of the replay"
                    return (0, 0) if is_ahead else (last, last)
                stored = _stored_revisions(witness, progress)
                return last, first_difference(keyspace, stored, first, last, may_go_on=is_ahead)
        except PastError as error:
            self._unchecked = error.cause
            return 0, 0

    def _rewind(self, replay: Replay, to_revision: int) -> None:
        first, last = max(1, replay.keyspace.compact_revision), replay.keyspace.revision
        if not first <= to_revision <= last:
            remedy = "an older backup" if to_revision < first else "a log that goes further"
            raise PastError(
                f"revision {to_revision} is not in these files, which have {first} to {last}: use {remedy}"
            )
        self._lines.append(("Rewound", f"from revision {last} to {to_revision}"))
        lost_count = replay.rewind()
        if to_revision < replay.backup_revision:
            note = "leases, users and alarms have no history before the backup: they are newer than the keys"
            self._lines.append(("Note", note))
        if lost_count:
            note = f"{lost_count} leases that had ended were granted again, for {LOST_LEASE_TTL_SECONDS} s"
            self._lines.append(("Note", note))


def _stored_revisions(database: Database, progress: Progress) -> Iterator[tuple[bytes, bytes]]:
    done_bytes, total_bytes = 0, database.contents.size_bytes()
    for places, pairs in database.contents.runs(b"key"):
        yield from zip(places, pairs, strict=True)
        done_bytes += sum(map(len, pairs))
        progress(done_bytes, total_bytes)
    progress(total_bytes, total_bytes)
