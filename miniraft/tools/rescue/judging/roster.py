"""Works out the cluster's members from the files, and the role (`MemberRole`) of each directory's member.

Only a voter's log shows that nothing came later: no leader waits for a learner, and none writes to a member
that it has removed.
"""

from __future__ import annotations

import sys
from contextlib import suppress
from enum import StrEnum
from typing import TYPE_CHECKING, NamedTuple

from google.protobuf.message import DecodeError

from miniraft.errors import EtcdError
from miniraft.etcd_files import UnusableError
from miniraft.etcd_files.log.membership import Membership, from_buckets
from miniraft.member.membership.member_list import Cluster, decode_change, voters_of
from miniraft.member.proposals import split_proposal
from miniraft.pb.log_pb2 import PublishMember
from miniraft.raft.entry import EntryKind
from miniraft.storage.memory_store import MemoryStore
from miniraft.storage.store import Bucket

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

    from miniraft.member.membership.member_list import MemberInfo
    from miniraft.raft.entry import Entry
    from miniraft.tools.rescue.evidence import Evidence, SalvagedData, State


class MemberRole(StrEnum):
    """The role of a directory's member in its cluster."""

    VOTER = "voter"  # also if nothing shows otherwise
    LEARNER = "learner"
    JOINING = "joining"  # its log ends before its own addition
    REMOVED = "removed"
    BLANK = "blank"


class Roster(NamedTuple):
    """The cluster's members as of the last entry in the given files."""

    members: Sequence[MemberInfo]
    removed: frozenset[int]
    known: dict[int, MemberInfo]  # also former members
    is_current: bool  # no change can be missing up to that end
    in_databases: Sequence[MemberInfo] = ()  # etcd's second copy of the list, if it can be compared

    @property
    def voters(self) -> list[MemberInfo]:
        """The members that count for a majority."""
        return voters_of(self.members)

    def standing(self, member: SalvagedData) -> MemberRole:
        """Returns the role of a directory's member: voter, learner, joining, removed or blank."""
        if member.is_blank:
            return MemberRole.BLANK
        if member.id in self.removed:
            return MemberRole.REMOVED
        if listed := next((listed for listed in self.members if listed.id == member.id), None):
            return MemberRole.LEARNER if listed.is_learner else MemberRole.VOTER
        return MemberRole.JOINING if member.id and self.is_current else MemberRole.VOTER


def label(member: MemberInfo) -> str:
    """Returns a member's name, or else its ID."""
    return member.name or f"{member.id:x}"


class _Start(NamedTuple):
    """A stored member list, and the log index after which later changes must be applied to it."""

    is_rafts: bool  # up to etcd 3.5, the list in a database can contradict the one by which it votes
    after_index: int
    membership: Membership


def roster_of(evidence: Evidence, states: Sequence[State]) -> Roster:
    """Returns the members at the end of the log: the best stored list, with the log's later changes applied.

    `states` must belong to the members' history.
    """
    log, starts = evidence.log, sorted(_starts(evidence, states), key=lambda start: start.after_index)
    end = max([log.last_index, *(start.after_index for start in starts)])
    known = {member.id: member for start in starts for member in start.membership.members}
    named = {member.id: member for start in starts for member in start.membership.members if member.name}
    reaching = [start for start in starts if log.has(start.after_index, end)]
    best = max(reaching, key=lambda start: start[:2], default=starts[-1] if starts else None)
    if best is None:
        return Roster((), frozenset(), {}, is_current=False)
    # The earliest start adds the names and addresses of members that have come and gone since.
    _after(starts[0], log.member_changes, known)
    members, removed = _after(best, log.member_changes, known)
    members = tuple(_with_name(member, named) for member in members if member.id not in removed)
    copies = [start for start in reaching if best.is_rafts and not start.is_rafts]
    stored = {member for start in copies for member in _after(start, log.member_changes, {}).members}
    return Roster(members, frozenset(removed), known, bool(reaching and members), sorted(stored))


def _with_name(member: MemberInfo, named: dict[int, MemberInfo]) -> MemberInfo:
    """Fills in a member's name and client URLs from `named`, because one copy of the list can lack them."""
    source = member if member.name else named.get(member.id, member)
    return member._replace(name=source.name, client_urls=source.client_urls)


def _starts(evidence: Evidence, states: Sequence[State]) -> Iterator[_Start]:
    for member in evidence.members:
        if member.log and member.log.is_from_start and member.log.is_etcds:
            yield _Start(True, 0, Membership())
        yield from (
            _Start(True, index, membership)
            for index, membership in member.memberships.items()
            if membership.members
        )
    for state in states:
        listed, removed = (
            state.buckets.get(bucket, {}) for bucket in (Bucket.MEMBERS, Bucket.MEMBERS_REMOVED)
        )
        with suppress(UnusableError):
            yield from [_Start(False, state.index, from_buckets(listed.values(), removed))] if listed else ()


def _after(start: _Start, changes: Sequence[Entry], known: dict[int, MemberInfo]) -> Membership:
    """Returns the membership after the changes that follow `start`.

    Adds every member that it sees to `known`.
    """
    store = MemoryStore()
    start.membership.write(store)
    cluster = Cluster(store)
    for entry in changes:
        with suppress(EtcdError, DecodeError, ValueError):  # the members have refused it too
            if entry.index <= start.after_index:
                continue
            if entry.kind == EntryKind.CONFIG_CHANGE:
                cluster.apply(store, decode_change(entry.data, sys.maxsize))
            else:
                cluster.publish(store, PublishMember.FromString(split_proposal(entry.data)[3]))
            known.update((member.id, member) for member in cluster.members())
    known.update((member.id, member) for member in cluster.members())
    removed = (int(key, 16) for key, _ in store.scan(Bucket.MEMBERS_REMOVED))
    return Membership(tuple(cluster.members()), tuple(removed))
