"""Decides what a member's new directory holds, from what its etcd left.

Members convert on their own, and none of them can know what is committed: the keyspace lags behind the log,
the stored commit index behind what was acknowledged, and one member's log behind another's. So a conversion
decides nothing. To Raft it is a restart: the member keeps its ids, its term, its vote, and every entry with
its index and term. It adds none, and an election settles the end of the log.

The keyspace is taken as it is, with the index that etcd stored in it. The member applies the later entries
when it starts, as etcd would. That includes those whose effects etcd 3.4 has stored without the index, such
as lease grants and compactions; the second time, they fail and change nothing.

A directory fresh from `etcdutl snapshot restore` has no history to keep, and its position says nothing about
its data. It becomes what etcdutl-py would have made: members restored from one snapshot by either tool form
a cluster, and one restored from another snapshot is told apart by its lineage. So its revision is bumped
too, unless etcdutl has done that.
"""

from __future__ import annotations

from itertools import takewhile
from typing import TYPE_CHECKING, NamedTuple

from miniraft.etcd_files import UnusableError
from miniraft.etcd_files.log import membership
from miniraft.etcd_files.log.entries import translate, writes_v2_key
from miniraft.etcd_files.log.membership import Membership
from miniraft.member.membership.member_list import config_of
from miniraft.member.position import FIRST_TERM
from miniraft.member.start.bootstrap import NOTHING, RESTORED_INDEX
from miniraft.raft.entry import EntryKind
from miniraft.raft.state import NO_MEMBER, HardState, SnapshotMetadata
from miniraft.storage.log.recovery import RecoveredLog

if TYPE_CHECKING:
    from miniraft.etcd_files.log.entries import ApplySettings
    from miniraft.etcd_files.log.membership import SnapFile
    from miniraft.etcd_files.log.wal import EtcdLog

# Applied entries that are kept, so that a member that was stopped a little earlier needs no snapshot
_CATCHUP_ENTRIES = 5000
_CATCHUP_BYTES = 32 << 20


class EtcdMember(NamedTuple):
    """The state read from a stopped etcd's files, except for the keys, leases, users and alarms."""

    log: EtcdLog
    snap_file: SnapFile | None  # of `log.snapshot`
    applied_index: int  # of the keyspace
    stored_membership: Membership  # in the keyspace
    is_3_6_or_later: bool  # by the keyspace's storage version


class Conversion(NamedTuple):
    """The new directory: its log, and what its keyspace holds besides etcd's data."""

    log: RecoveredLog
    position: SnapshotMetadata
    membership: Membership  # as of `position`
    is_restored: bool  # `etcdutl snapshot restore` made the directory, and no leader has written to it
    has_v2_keys: bool  # they are left behind


def convert(etcd: EtcdMember, settings: ApplySettings) -> Conversion:
    """Returns miniraft's log, applied position and members for an etcd member's state.

    Raises UnusableError if the keyspace and the log do not belong together.
    """
    log = etcd.log
    _check_fit(log, etcd.applied_index)
    term, vote, commit = log.hard_state
    if term < log.term_at(log.last_index):  # it died between writing entries and writing their term
        term, vote = log.term_at(log.last_index), NO_MEMBER
    commit = max(commit, etcd.applied_index)
    if not commit:  # it was added to a cluster, and has acknowledged nothing yet
        empty = RecoveredLog(log.metadata, HardState(term, vote, 0), NOTHING, [])
        return Conversion(empty, NOTHING, Membership(), is_restored=False, has_v2_keys=False)

    # etcd's first members are in its first entries, but miniraft's must be in the keyspace.
    committed = log.between(etcd.applied_index, commit)
    changes = takewhile(lambda entry: entry.kind == EntryKind.CONFIG_CHANGE, committed)
    applied = etcd.applied_index + len([*changes])
    members = _membership_at(applied, etcd, settings.max_learners)
    config = config_of(members.members)
    if not config.voters:
        raise UnusableError(f"the cluster has no members as of entry {applied}")
    if log.snapshot.term == FIRST_TERM and not log.entries:  # a leader's term is 2 or more
        start = SnapshotMetadata(RESTORED_INDEX, FIRST_TERM, config)
        empty = RecoveredLog(log.metadata, HardState(FIRST_TERM, NO_MEMBER, RESTORED_INDEX), start, [])
        return Conversion(empty, start, members, is_restored=True, has_v2_keys=False)

    first = _first_kept(log, applied)
    entries = [translate(entry, settings) for entry in log.between(first, log.last_index)]
    snapshot = SnapshotMetadata(first, log.term_at(first), config)
    repairs = [f"{log.torn_end}: the last write was incomplete, as after a crash"] if log.torn_end else []
    return Conversion(
        RecoveredLog(log.metadata, HardState(term, vote, commit), snapshot, entries, repairs),
        SnapshotMetadata(applied, log.term_at(applied), config),
        members,
        is_restored=False,
        has_v2_keys=bool(etcd.snap_file and etcd.snap_file.has_v2_keys)
        or any(map(writes_v2_key, log.entries)),
    )


def _check_fit(log: EtcdLog, applied_index: int) -> None:
    first = log.snapshot.index
    if applied_index < first:
        raise UnusableError(
            f"the keyspace ends with entry {applied_index}, but the log begins after entry {first}"
        )
    if applied_index > log.last_index:
        raise UnusableError(
            f"the keyspace contains entry {applied_index}, but the log ends with entry {log.last_index}"
        )


def _membership_at(index: int, etcd: EtcdMember, max_learners: int) -> Membership:
    log, known_at = etcd.log, etcd.log.snapshot.index
    known = etcd.snap_file.membership if etcd.snap_file else Membership()
    # After a restore, the keyspace may look newer than the etcdutl that wrote the `.snap` file.
    if etcd.is_3_6_or_later and (log.snapshot.config.voters or not known_at):
        applied = log.between(known_at, etcd.applied_index)
        known = membership.corrected(etcd.stored_membership, log.snapshot.config, applied)
        known_at = etcd.applied_index
    return membership.after(known, log.between(known_at, index), max_learners, etcd.stored_membership)


def _first_kept(log: EtcdLog, applied: int) -> int:
    """Returns the index after which the new log begins: a little before `applied`, for lagging peers.

    No membership change lies between the two.
    """
    first, size_bytes = applied, 0
    for entry in reversed(log.between(max(log.snapshot.index, applied - _CATCHUP_ENTRIES), applied)):
        size_bytes += len(entry.data)
        if entry.kind == EntryKind.CONFIG_CHANGE or size_bytes > _CATCHUP_BYTES:
            break
        first -= 1
    return first
