"""Raises the revision of a restored or forced cluster above every revision that clients can have seen.

Such a cluster lacks some writes, and would give their revisions to new ones. A client that has seen revision
10 of a cluster that goes back to 5 resumes its watch at 11, and silently misses the new changes 6 to 10.

Members are restored separately, so a restore cannot choose the new revision. It only marks the keyspace. The
first leader then commits an entry that sets the revision and compacts all earlier ones. Until a member has
applied that entry, it serves no client. A member that joins meanwhile gets the mark with its snapshot.

The new revision comes from the leader's clock, because nothing in a backup can tell how often it has been
restored before. Adding a fixed amount would give two restores of one backup the same revisions. So a
leader whose clock has not been set waits, unless the restore was given an amount, which is a minimum.

The cluster keeps its id, and clients such as Patroni reject a member whose term has gone back. A restore
begins with the first term, and a survivor may have missed any number of elections while it was down. So the
leader first takes a term from the clock too.

A forced start bumps nothing if the member was already the only one, unless a peer has told it that its data
directory is stale.

The revision grows by 100,000 for each second since the beginning of 2025, and stays below 10^14. The term has
eight digits or more. The leader ignores a clock that shows a year after 2053, or that is behind the revision
although no amount explains that. It then adds at least a billion to the revision, and logs a warning.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, NamedTuple

from miniraft.common.revision_clock import MIN_BUMP, revision_at, term_at
from miniraft.member.commands import RequestKind
from miniraft.member.position import NUMBER, load_number
from miniraft.pb.log_pb2 import BumpRevision
from miniraft.raft.observation import FORCED, RESTORE
from miniraft.storage.store import Bucket

if TYPE_CHECKING:
    from miniraft.member.apply import StateMachine
    from miniraft.member.host import Host
    from miniraft.member.member import Member
    from miniraft.storage.store import Store

_MARK_KEY = b"bumpRevisionAfter"  # in Bucket.META
# Lua prints numbers from 10**14 on with an exponent. The clock gets here in 2053, and the rest is left for
# writes, and for bumps without a usable clock.
_MAX_BY_CLOCK = 9 * 10**13
_AMOUNT_SPREAD = 10**11  # the clock passes through this many revisions in 11 days
_MAX_BY_AMOUNT = 1 << 62  # --bump-revision may have gone further, close to the highest revision
_ELECTION_SECONDS = 60  # a term that is this close to the clock has just been taken from it
_LOG_INTERVAL_MS = 30_000


class Bump(NamedTuple):
    """The revision from which a cluster continues."""

    revision: int
    is_by_clock: bool  # False: the clock is wrong, or an earlier bump has gone beyond it


def choose_bump(revision: int, unix_seconds: float, *, has_amount: bool = False) -> Bump:
    """Returns the revision from which a cluster that is at `revision` continues.

    That is the time, counted in revisions. It has no minimum distance from `revision`, because that would put
    a cluster ahead of the clock: if a backup made just after one restore were bumped by a billion, the next
    restore within three hours, of an older backup, would take the revision back. `has_amount` says that a
    restore has just added to `revision`, which may have put it ahead of a right clock.

    If the time is of no use, at least a billion is added. The amount still varies with the clock, so that
    two restores of one backup are unlikely to use the same revisions.
    """
    by_clock = revision_at(unix_seconds)
    if MIN_BUMP < by_clock <= _MAX_BY_CLOCK:
        if revision < by_clock or has_amount:
            return Bump(max(by_clock, revision + 1), is_by_clock=True)
        if revision <= by_clock + MIN_BUMP:  # as after etcdutl's billion, which must not grow into days
            return Bump(by_clock + 2 * MIN_BUMP, is_by_clock=False)
    by_amount = min(revision + MIN_BUMP + by_clock % _AMOUNT_SPREAD, _MAX_BY_AMOUNT)
    return Bump(max(by_amount, revision + 1), is_by_clock=False)


def mark_for_bump(store: Store, after_index: int = 0) -> None:
    """Records that the revision must be bumped by a log entry that comes after `after_index`.

    An earlier entry does not count: the log of a forced member may still have the bump of a restore.
    """
    store.put(Bucket.META, _MARK_KEY, NUMBER.pack(after_index))


def is_marked_for_bump(store: Store) -> bool:
    """Whether the revision still has to be bumped."""
    return store.get(Bucket.META, _MARK_KEY) is not None


def is_marked_by_force(store: Store) -> bool:
    """Whether the revision still has to be bumped because of a forced start, and not only of a restore."""
    return load_number(store, Bucket.META, _MARK_KEY) > 0


def apply_bump(state: StateMachine, request: BumpRevision) -> None:
    """Raises the revision, compacts all earlier ones, and removes the mark.

    The first two do not depend on the mark, because `miniraft open` replays logs on backups, which have none.
    """
    # Leases may have expired since the leader chose the revision.
    state.keyspace.skip_to(max(request.revision, state.keyspace.revision + 1))
    state.compaction_recorded = True
    if state.is_bump_due and state.entry_index > load_number(state.store, Bucket.META, _MARK_KEY):
        state.store.delete(Bucket.META, _MARK_KEY)
        state.is_bump_due = False


class BumpProposer:
    """Proposes the bump on a leader, so that the log gets exactly one.

    A second one would reach members that already serve, and `Keyspace.skip_to` tells no watcher.
    """

    def __init__(self, member: Member, host: Host) -> None:
        self._member = member
        self._host = host
        self._proposed_in_term = 0
        self._log_at_ms = 0
        self._was_compacting = member.keyspace.is_compacting

    def tick(self) -> None:
        """Appends the entry to the log if the bump is due, and no earlier entry can still make it."""
        member, raft = self._member, self._member.raft
        # Once a leader has applied an entry of its own term, it has applied all those of earlier leaders.
        is_up_to_date = member.is_bump_due and member.applied_snapshot.term == raft.term
        if not is_up_to_date or raft.leader != member.member_id or self._proposed_in_term == raft.term:
            return
        now, keyspace = self._host.unix_seconds(), member.keyspace
        # An amount leaves the same trace as a bump of the backup's own cluster that no write has followed,
        # except that its compaction is still to be done when the member starts.
        has_amount = keyspace.is_compacted_by_bump and keyspace.compact_revision == keyspace.revision
        if revision_at(now) < 0 and not has_amount:
            self._log_wait()
            return
        if raft.term < term_at(now) - _ELECTION_SECONDS and revision_at(now) <= _MAX_BY_CLOCK:
            raft.campaign_in(term_at(now), FORCED if is_marked_by_force(member.store) else RESTORE)
            return
        bump = choose_bump(keyspace.revision, now, has_amount=has_amount and self._was_compacting)
        request = BumpRevision(revision=bump.revision).SerializeToString()
        if member.requests.writes.append_own(raft, RequestKind.BUMP_REVISION, request, raft.term):
            self._proposed_in_term = raft.term
            self._log(bump)

    def _log_wait(self) -> None:
        if self._host.now_ms() >= self._log_at_ms:
            self._log_at_ms = self._host.now_ms() + _LOG_INTERVAL_MS
            self._host.log(
                "warn",
                "waiting for this machine's clock to be set: the new revision cannot come from before 2025",
                cause="clock-not-set",
                fix="set the clock, or stop this member until another one leads. Without any right clock, "
                "restore with --mark-compacted and a --bump-revision of more than a billion",
            )

    def _log(self, bump: Bump) -> None:
        revisions = {"old_revision": self._member.keyspace.revision, "new_revision": bump.revision}
        message = "raising the revision, so that none that clients have seen is used again"
        self._host.log("info", message, **revisions)
        if not bump.is_by_clock:
            self._host.log(
                "warn",
                "the new revision cannot be taken from the clock, which is wrong or is behind the data",
                cause="doubtful-setting",
                fix="check this machine's clock, unless an earlier --bump-revision explains it. If the "
                "cluster has been restored or forced before, clients may have seen higher revisions, so "
                "restart the programs that watch keys or hold locks",
                **revisions,
            )
