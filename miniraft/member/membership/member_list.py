"""The cluster's membership, as of the last applied entry.

It is stored in etcd's layout: bucket `members` maps the id in hexadecimal to a JSON object,
`members_removed` contains all removed ids, which are never reused, and `cluster` the cluster version.
Each change is validated when it is applied, on every member, even though it was already validated when
it was proposed: the membership may have changed in the meantime.
"""

from __future__ import annotations

import json
from typing import TYPE_CHECKING, NamedTuple

from google.protobuf.message import DecodeError

from miniraft.errors import (
    LearnersOnlyPromoted,
    MemberIdExists,
    MemberNotFound,
    NotEnoughStarted,
    PeerUrlsExist,
    TooManyLearners,
)
from miniraft.member.identity.ids import directory_id_in, format_id
from miniraft.pb.log_pb2 import ConfigChange
from miniraft.raft.state import NO_MEMBER, ConfigChangeKind, ConfigState
from miniraft.storage.store import Bucket

if TYPE_CHECKING:
    from collections.abc import Collection, Iterable, Sequence

    from miniraft.pb.log_pb2 import PublishMember
    from miniraft.storage.store import Store


_VERSION_KEY = b"clusterVersion"
_REMOVED_VALUE = b"removed"
_MIN_GRACE_TICKS = 10
_MAX_GRACE_ELECTION_TIMEOUTS = 5


class MemberInfo(NamedTuple):
    """One member of the cluster, as MemberList shows it."""

    id: int
    name: str  # empty until the member has published itself
    peer_urls: tuple[str, ...]
    client_urls: tuple[str, ...]
    is_learner: bool
    # The id of the member's data directory, as it has published it in `PublishMember`.
    incarnation: int = 0
    # An entry that the member has applied durably. A directory with a lower commit index is stale.
    held_index: int = 0

    @property
    def directory_id(self) -> int:
        """The id of its data directory; 0 if it has not published one."""
        return directory_id_in(self.incarnation)

    @property
    def has_run(self) -> bool:
        """Whether it has taken part in the cluster. The initial members have names before that."""
        return bool(self.client_urls or self.incarnation)


class Cluster:
    """The members and the removed ids. Reads are served from memory; changes are also written to the store.

    Invariants: no id is both a member's and removed; no peer URL belongs to two members.
    """

    def __init__(self, store: Store) -> None:
        """Loads the membership from the store. Raises ValueError if a member is malformed."""
        self.reload(store)

    def reload(self, store: Store) -> None:
        """Reads everything from the store. Must be called again when a snapshot has replaced the store."""
        self._keep(decode_member(value) for _, value in store.scan(Bucket.MEMBERS))
        self._removed = {int(key, 16) for key, _ in store.scan(Bucket.MEMBERS_REMOVED)}
        # The cluster version; empty until the members have agreed on one
        self.version = (store.get(Bucket.CLUSTER, _VERSION_KEY) or b"").decode()

    def assume(self, members: Iterable[MemberInfo]) -> None:
        """Sets the membership in memory, from the list that a joining member got from its peers.

        The member needs their addresses until it receives the membership with its first snapshot.
        Raises RuntimeError if the membership is already known.
        """
        if self._members:
            raise RuntimeError("the membership is already known: it can only be changed through the log")
        self._keep(members)

    # Queries ------------------------------------------------------------------------------
    def members(self) -> Sequence[MemberInfo]:
        """Returns the members in ascending order of their ids."""
        return tuple(self._members.values())

    def member(self, member_id: int) -> MemberInfo | None:
        """Returns the member with this id, or None."""
        return self._members.get(member_id)

    def is_removed(self, member_id: int) -> bool:
        """Whether the member with this id has been removed from the cluster."""
        return member_id in self._removed

    def removed_ids(self) -> Collection[int]:
        """Returns the ids of all members that have been removed."""
        return self._removed

    def check(self, change: ConfigChange) -> None:
        """Raises EtcdError if the change is invalid for the current membership.

        Raises MemberNotFound (also for any removed id), MemberIdExists, PeerUrlsExist,
        TooManyLearners, LearnersOnlyPromoted, in etcd's order; NotEnoughStarted for the last voter.
        """
        if change.member_id in self._removed:
            raise MemberNotFound
        if change.kind in (ConfigChangeKind.ADD_VOTER, ConfigChangeKind.ADD_LEARNER):
            self._check_addition(change)
            return
        member = self._members.get(change.member_id)
        if member is None:
            raise MemberNotFound
        if change.kind == ConfigChangeKind.PROMOTE and not member.is_learner:
            raise LearnersOnlyPromoted
        if change.kind == ConfigChangeKind.UPDATE:
            self._check_peer_urls(change)
        if change.kind == ConfigChangeKind.REMOVE and self._is_last_voter(member):
            raise NotEnoughStarted  # without voters, nothing could be committed

    # Changes ------------------------------------------------------------------------------
    def apply(self, store: Store, change: ConfigChange) -> None:
        """Applies a committed change. Raises what `check` raises, in which case nothing changes.

        Raises ValueError for an unknown kind.
        """
        self.check(change)
        kind, member_id = change.kind, change.member_id
        if kind in (ConfigChangeKind.ADD_VOTER, ConfigChangeKind.ADD_LEARNER):
            is_learner = kind == ConfigChangeKind.ADD_LEARNER
            urls, client_urls = tuple(change.peer_urls), tuple(change.client_urls)
            self._write(store, MemberInfo(member_id, change.name, urls, client_urls, is_learner))
        elif kind == ConfigChangeKind.REMOVE:
            self._remove(store, member_id)
        elif kind == ConfigChangeKind.UPDATE:
            self._write(store, self._members[member_id]._replace(peer_urls=tuple(change.peer_urls)))
        elif kind == ConfigChangeKind.PROMOTE:
            self._write(store, self._members[member_id]._replace(is_learner=False))
        else:
            raise ValueError(f"membership change of unknown kind {kind}")

    def publish(self, store: Store, published: PublishMember) -> bool:
        """Records a member's name, client URLs, directory id and durable index; returns whether any changed.

        Does nothing if the member has been removed in the meantime, or is known with another directory.
        """
        member = self._members.get(published.member_id)
        if member is None or member.directory_id not in (0, published.incarnation):
            return False
        changed = member._replace(
            name=published.name,
            client_urls=tuple(published.client_urls),
            incarnation=published.incarnation or member.incarnation,
            held_index=max(published.held_index, member.held_index),
        )
        if changed == member:
            return False
        self._write(store, changed)
        return True

    def set_version(self, store: Store, version: str) -> None:
        """Records the cluster version, which all members support."""
        store.put(Bucket.CLUSTER, _VERSION_KEY, version.encode())
        self.version = version

    # Internals ----------------------------------------------------------------------------
    def _keep(self, members: Iterable[MemberInfo]) -> None:
        self._members = {member.id: member for member in sorted(members)}

    def _check_addition(self, change: ConfigChange) -> None:
        if change.member_id in self._members:
            raise MemberIdExists
        self._check_peer_urls(change)
        if change.kind == ConfigChangeKind.ADD_LEARNER:
            learners = sum(member.is_learner for member in self._members.values())
            if learners >= change.max_learners:
                raise TooManyLearners

    def _is_last_voter(self, member: MemberInfo) -> bool:
        return voters_of(self._members.values()) == [member]

    def _check_peer_urls(self, change: ConfigChange) -> None:
        urls = set(change.peer_urls)
        for member in self._members.values():
            if member.id != change.member_id and not urls.isdisjoint(member.peer_urls):
                raise PeerUrlsExist

    def _write(self, store: Store, member: MemberInfo) -> None:
        write_member(store, member)
        self._keep((self._members | {member.id: member}).values())

    def _remove(self, store: Store, member_id: int) -> None:
        key = format_id(member_id).encode()
        store.delete(Bucket.MEMBERS, key)
        store.put(Bucket.MEMBERS_REMOVED, key, _REMOVED_VALUE)
        del self._members[member_id]
        self._removed.add(member_id)


def decode_change(data: bytes, max_learners: int) -> ConfigChange:
    """Decodes a membership change; sets `max_learners` if it adds a learner without one. Raises DecodeError.

    A new change gets the limit before it is proposed. One that is in the log without a limit was written by
    etcd or by a release up to 0.8.0, where each member used its own flag, so it is replayed in that way.
    """
    change = ConfigChange.FromString(data)
    if change.kind == ConfigChange.ADD_LEARNER and not change.HasField("max_learners"):
        change.max_learners = max_learners
    return change


def removed_by(data: bytes) -> int:
    """Returns the member that an encoded membership change removes, or NO_MEMBER."""
    try:
        change = ConfigChange.FromString(data)
    except DecodeError:
        return NO_MEMBER  # the entry is reported if it is ever applied
    return change.member_id if change.kind == ConfigChange.REMOVE else NO_MEMBER


def voters_of(members: Iterable[MemberInfo]) -> list[MemberInfo]:
    """Returns the members that are not learners."""
    return [member for member in members if not member.is_learner]


def config_of(members: Iterable[MemberInfo]) -> ConfigState:
    """Returns the Raft configuration for these members."""
    listed = sorted(members)
    return ConfigState(
        tuple(member.id for member in voters_of(listed)),
        tuple(member.id for member in listed if member.is_learner),
    )


def write_member(store: Store, member: MemberInfo) -> None:
    """Writes a member to the store in etcd's JSON format, which omits empty fields."""
    fields: dict[str, object] = {"id": member.id, "peerURLs": list(member.peer_urls)}
    if member.is_learner:
        fields["isLearner"] = True
    if member.name:
        fields["name"] = member.name
    if member.client_urls:
        fields["clientURLs"] = list(member.client_urls)
    # Two additions of ours, which etcd ignores
    if member.incarnation:
        fields["incarnation"] = member.incarnation
    if member.held_index:
        fields["heldIndex"] = member.held_index
    encoded = json.dumps(fields, separators=(",", ":"), ensure_ascii=False).encode()
    store.put(Bucket.MEMBERS, format_id(member.id).encode(), encoded)


def decode_member(value: bytes) -> MemberInfo:
    """Decodes a value of bucket `members`. Raises ValueError if it is malformed."""
    try:
        fields = json.loads(value)
        return MemberInfo(
            int(fields["id"]),
            str(fields.get("name") or ""),
            tuple(fields.get("peerURLs") or ()),
            tuple(fields.get("clientURLs") or ()),
            bool(fields.get("isLearner", False)),
            int(fields.get("incarnation", 0)),
            int(fields.get("heldIndex", 0)),
        )
    except (AttributeError, KeyError, TypeError, ValueError) as error:
        raise ValueError(f"a member in the store cannot be read ({error!r}): {value[:200]!r}") from error


class RemovalGracePeriod:
    """How long a removed member keeps running, so that the others can learn of its removal.

    Its removal is committed, but a follower may not know that yet and still count this member in its quorum.
    In a cluster of two, the remaining member could then never be elected. A removed member therefore keeps
    running for a few ticks (in etcd, a second).

    It stays for five election timeouts if the leader that committed the removal may be gone: if it was that
    leader itself, or has seen a later term. Hearing from a new leader is no reason to stop. That leader calls
    it only because it does not know of the removal, and may need its acknowledgement to commit anything.
    """

    __slots__ = ("_led", "_max_ticks", "_term", "_ticks")

    def __init__(self, led: bool, term: int, election_ticks: int) -> None:
        """Starts the period in `term`. `led`: this member may have been the leader."""
        self._led = led
        self._term = term
        self._max_ticks = max(_MIN_GRACE_TICKS, _MAX_GRACE_ELECTION_TIMEOUTS * election_ticks)
        self._ticks = 0

    def is_over(self, term: int) -> bool:
        """Called once per tick with the current term; returns whether the member may stop."""
        self._ticks += 1
        may_be_needed = self._led or term > self._term
        return self._ticks >= (self._max_ticks if may_be_needed else _MIN_GRACE_TICKS)
