"""Replays the log on a plan's base state, and compares the result with the other states.

After a gap in the log, the revisions are no longer the cluster's, so conditions cannot be evaluated. Each
transaction is then taken to have succeeded, as most do.
"""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING

from google.protobuf.message import DecodeError

from miniraft.errors import EtcdError
from miniraft.etcd_files import FilesError
from miniraft.etcd_files.snapshot.contents import MAX_REVISION
from miniraft.member.apply import ApplyError, change_of
from miniraft.member.commands import RequestKind
from miniraft.member.proposals import encode_proposal
from miniraft.pb.kv_pb2 import KeyValue
from miniraft.pb.rpc_pb2 import LeaseRevokeRequest, PutRequest, RangeRequest, TxnRequest
from miniraft.raft.entry import EntryKind
from miniraft.storage.store import Bucket
from miniraft.tools.replay.etcd_rules import EtcdRules, commands_of
from miniraft.tools.replay.replay import Replay
from miniraft.tools.replay.writes import (
    has_conditions,
    has_lease,
    likely_writes,
    may_have_failed,
    request_in,
    writes_in,
)
from miniraft.tools.rescue.evidence import END, Caveat, CaveatKind, first_place, revision_at
from miniraft.tools.rescue.judging.lost_puts import lost_puts
from miniraft.tools.rescue.judging.plans import LOST_LEASE_TTL_SECONDS

if TYPE_CHECKING:
    from collections.abc import Callable

    from miniraft.common.progress import OnProgress
    from miniraft.etcd_files.versions import Release
    from miniraft.raft.entry import Entry
    from miniraft.storage.store import Store
    from miniraft.tools.replay.writes import Request
    from miniraft.tools.rescue.evidence import Evidence, Log, Logged, State
    from miniraft.tools.rescue.judging.merging import Merge
    from miniraft.tools.rescue.judging.plans import Plan

_NO_LEASE = "its lease is lost, and was granted again for an hour"
_DEPENDS = "a later write of it depends on what is in doubt"
_FROM_LOG = "it was in a damaged page, and is taken from a write in the log that may have failed"
_GUESSED = "a write of it may have failed"


class Replaying:
    """Applies the log to a store that holds a plan's merged records, and collects the doubts that arise."""

    def __init__(
        self, store: Store, plan: Plan, merge: Merge, release: Release | None, wrote: Callable[[], None]
    ) -> None:
        """Sets up a replay on `store`, starting at the base's index and with the plan's doubts.

        `wrote` is called after each write, so that the caller can commit the store. `release` is the etcd
        that wrote the log, if known.
        """
        self.replay = Replay(store, MAX_REVISION, wrote, commands_of(release))
        self.index = plan.base.index  # of the last entry that was applied
        self.entry_count = 0
        self.needs_release = False  # of etcd: the user can end a doubt by naming it
        self.doubts = [*plan.doubts]
        self.listed = merge.listed
        self.damaged_values = merge.damaged_values
        self.lagging: list[State] = []  # they lack writes that they claim to have
        self._store = store
        self._plan = plan
        is_old = not plan.base.term and bool(plan.base.file) and not plan.base.rewound_from
        self._rules = EtcdRules(self.replay, release, is_backup_of_3_4=is_old)
        self._is_guessing = any(doubt.kind is CaveatKind.ANYTHING for doubt in plan.doubts)
        self._doubts_rules = any(doubt.kind in (CaveatKind.LEASES, CaveatKind.USERS) for doubt in plan.doubts)
        self._first_revision = self.replay.keyspace.revision
        for key in merge.leaseless:
            self.listed.setdefault(key, _NO_LEASE)
        if merge.leaseless:  # the replay may take their keys away, and then nothing would show them
            self.doubts.append(Caveat(CaveatKind.LEASES, "Leases that were granted again may have ended."))
        self._is_base_sure = not (self.doubts or self.listed)

    @property
    def sure_revision(self) -> int:
        """The last revision whose number is certain to be the one that it had in the cluster."""
        return self._first_revision if self.doubts or self.listed else self.replay.keyspace.revision

    def run(self, evidence: Evidence, progress: OnProgress) -> None:
        """Applies the log's entries after the plan's base state to the store. Raises OSError."""
        base, log = self._plan.base, evidence.log
        owners = [member.log.member_id for member in evidence.members if member.log and member.log.is_etcds]
        for logged in log.entries(base.index) if self._plan.uses_log else ():
            entry = logged.entry
            if entry.index > base.index and (logged.is_committed or entry.term >= base.term):
                self._take(logged, owners[0] if owners else 0)
                progress(entry.index - base.index, log.last_index - base.index)
            elif entry.index <= base.index and logged.is_etcds and _is_request(entry):
                with suppress(DecodeError):
                    self._rules.see_in_backup(entry, owners[0])
        self.doubts += (
            Caveat(CaveatKind.ANYTHING, f"{text[0].upper()}{text[1:]}.")
            for text in self._rules.doubts.values()
        )

    def add_lost_puts(self, log: Log) -> None:
        """Puts again, from the log, the keys that are missing because their records were in a gap."""
        keyspace = self.replay.keyspace
        for put in lost_puts(self._plan, log) if self._plan.uses_log else ():
            if keyspace.get(put.key) is None and (not put.lease or keyspace.leases.exists(put.lease)):
                keyspace.put(put)
                self.listed[put.key] = _FROM_LOG

    def _take(self, logged: Logged, member_id: int) -> None:
        entry, keyspace = logged.entry, self.replay.keyspace
        if entry.index > self.index + 1 and not self._is_guessing:
            self._is_guessing = True
            sentence = (
                f"Log entries {self.index + 1:,} to {entry.index - 1:,} are lost. Later ones were applied, "
                f"but a key that was written after revision {self.sure_revision:,} may be missing, out of "
                "date, or back."
            )
            self.doubts.append(Caveat(CaveatKind.LOST_CHANGES, sentence, self.sure_revision + 1))
            self.doubts.append(Caveat(CaveatKind.LEASES, "Those entries may have changed leases."))
            self.doubts.append(Caveat(CaveatKind.USERS, "Those entries may have changed users and roles."))
        try:
            if entry.kind == EntryKind.CONFIG_CHANGE:
                self.replay.machine.apply_config_change(entry, change_of(entry, max_learners=1))
            elif entry.data:
                self._apply(logged, member_id)
        except (ApplyError, DecodeError, FilesError) as error:
            if isinstance(error.__cause__, OSError):  # from the scratch store
                raise error.__cause__ from None
            if not (self._is_guessing or self.needs_release):
                self.needs_release = isinstance(error, FilesError) and not self.doubts
                self.doubts.append(Caveat(CaveatKind.ANYTHING, f"The replay may be wrong: {error}."))
        self.index, self.entry_count = entry.index, self.entry_count + 1
        if self._is_base_sure and not self.doubts:
            here = (
                state for state in self._plan.others if state.index == entry.index and not state.has_lost_end
            )
            self.lagging += (state for state in here if state.revision < keyspace.revision)

    def _apply(self, logged: Logged, member_id: int) -> None:
        entry = logged.entry
        if self._is_guessing or self._doubts_rules:
            self.replay.machine.authorization.enabled = False  # not in the store
        if self._is_guessing:
            self.replay.apply(self._as_guessed(entry))
            return
        if not self._is_base_sure:
            request = request_in(entry.data)
            if has_conditions(request) or self._doubts_rules or has_lease(request):
                self._list_keys(request, _DEPENDS)
        if logged.is_etcds:
            self._rules.apply(entry, member_id)
        else:
            self.replay.apply(entry)

    def _as_guessed(self, entry: Entry) -> Entry:
        request = request_in(entry.data)
        writes = likely_writes(request)
        if not writes:
            if may_have_failed(entry.data):  # a revocation by a user
                self._list_keys(request, _GUESSED)
            return entry
        guess, leases = TxnRequest(), self.replay.keyspace.leases
        for write in writes:
            self.listed.pop(write.key, None)
            if isinstance(write, PutRequest):
                guess.success.add(request_put=write)
                with suppress(EtcdError):  # it exists, or is none
                    leases.grant(write.lease, LOST_LEASE_TTL_SECONDS)
            else:
                guess.success.add(request_delete_range=write)
        if may_have_failed(entry.data):
            self._list_keys(request, _GUESSED)
        return entry._replace(data=encode_proposal(0, RequestKind.TXN, guess.SerializeToString()))

    def _list_keys(self, request: Request | None, reason: str) -> None:
        if isinstance(request, LeaseRevokeRequest) and (
            lease := self.replay.keyspace.leases.find(request.ID)
        ):
            for key in sorted(lease.keys):
                self.listed.setdefault(key, reason)
        for write in writes_in(request):
            keys = [write.key]
            if not isinstance(write, PutRequest) and write.range_end:
                found = self.replay.keyspace.range(
                    RangeRequest(key=write.key, range_end=write.range_end, keys_only=True)
                )
                keys = [KeyValue.FromString(pair).key for pair in found.kvs]
            for key in keys:
                self.listed.setdefault(key, reason)

    def compare(self, last_revision: int, progress: OnProgress) -> None:
        """Compares the result with the other states' records, and adds a doubt if they differ.

        The result must not be compacted yet. `last_revision` is the highest that any state has.
        """
        base, origin = self._plan.base, self._plan.base.rewound_from
        if self.doubts:
            return
        if self.replay.keyspace.revision < last_revision:
            sentence = f"The replayed log does not reach revision {last_revision:,}, which a database has."
            self.doubts.append(Caveat(CaveatKind.ANYTHING, sentence))
            return
        for state in dict.fromkeys((*self._plan.others, *([origin] if origin else []))):
            if revision := self._first_difference(state, progress):
                sentence = f"The replayed log differs from {state.file} at revision {revision:,}."
                self.doubts.append(Caveat(CaveatKind.ANYTHING, sentence))
                return
        if origin and not any(_confirms(state, origin) for state in (origin, *self._plan.others)):
            sentence = (
                f"Revisions from {base.revision + 1:,} on were rebuilt from the log, and no later record "
                "confirms them."
            )
            self.doubts.append(Caveat(CaveatKind.LOST_CHANGES, sentence, base.revision + 1))

    def _first_difference(self, state: State, progress: OnProgress) -> int:
        base = self._plan.base
        replayed_from = first_place(base.revision + 1)
        for record in state.records(0 if base.has_checksums else base.revision):
            progress(revision_at(record.place), state.revision)
            if record.place < replayed_from and not base.has_checksums:
                continue
            own = self._store.get(Bucket.KEY, record.stored_key)
            if own == record.pair or (own is None and record.place < replayed_from):
                continue
            if own is None or state.has_checksums or not _differ_in_value(own, record.pair):
                return revision_at(record.place)
            self.damaged_values[state.file] += 1
        return 0


def _is_request(entry: Entry) -> bool:
    return entry.kind == EntryKind.NORMAL and bool(entry.data)


def _confirms(state: State, rewound: State) -> bool:
    """Whether `state`, which agrees with the result, has records after the gaps of `rewound`.

    Such records confirm the revisions that were rebuilt from the log.
    """
    return rewound.gaps[-1][1] < END or (state.index >= rewound.index and not state.has_lost_end)


def _differ_in_value(one: bytes, other: bytes) -> bool:
    """Whether two stored pairs look like copies of one write, so that their difference may be damage.

    They must have the same length and version and, unless that is 0, the same key and create revision.
    """
    ours, theirs = KeyValue.FromString(one), KeyValue.FromString(other)
    is_same_write = (ours.key, ours.create_revision) == (theirs.key, theirs.create_revision)
    return len(one) == len(other) and ours.version == theirs.version and (is_same_write or not ours.version)
