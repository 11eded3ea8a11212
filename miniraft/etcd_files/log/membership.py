"""Finds the members of etcd's cluster as of an entry of its log.

Up to etcd 3.5 they are those in the newest `.snap` file, changed by the entries after it. The keyspace's
bucket `members` is only a copy there; from 3.6 on it is authoritative.

Both lists can contradict Raft's configuration, by which etcd really votes: they can have former members, call
a promoted member a learner, or call a learner a voter after `member update`. Raft's records then decide.
"""

from __future__ import annotations

import json
import sys
from contextlib import suppress
from typing import TYPE_CHECKING, Any, NamedTuple

from google.protobuf.message import DecodeError
from google_crc32c import value as crc32c

from miniraft.errors import EtcdError
from miniraft.etcd_files import UnusableError
from miniraft.etcd_files.log.entries import change_in, publication_in
from miniraft.etcd_files.log.wal import config_in
from miniraft.member.membership.member_list import Cluster, MemberInfo, decode_member, write_member
from miniraft.pb import etcd_files_pb2 as etcd
from miniraft.pb.log_pb2 import ConfigChange
from miniraft.raft.entry import EntryKind
from miniraft.storage.memory_store import MemoryStore
from miniraft.storage.store import Bucket

if TYPE_CHECKING:
    from collections.abc import Iterable

    from miniraft.raft.entry import Entry
    from miniraft.raft.state import ConfigState
    from miniraft.storage.store import Store


class Membership(NamedTuple):
    """The members and the removed ids, each in ascending order."""

    members: tuple[MemberInfo, ...] = ()
    removed: tuple[int, ...] = ()

    def write(self, store: Store) -> None:
        """Writes the members and the removed ids to a store that has none yet."""
        for member in self.members:
            write_member(store, member)
        for member_id in self.removed:
            store.put(Bucket.MEMBERS_REMOVED, b"%x" % member_id, b"removed")


class SnapFile(NamedTuple):
    """What a `.snap` file holds: etcd's v2 store as of an entry. It has no v3 keys."""

    membership: Membership
    has_v2_keys: bool
    unplaced_ids: tuple[int, ...] = ()  # of members that it lists without a peer URL


def decode_snap_file(data: bytes) -> tuple[tuple[int, int], SnapFile] | None:
    """Returns ((index, term), contents), or None for a damaged file, which etcd ignores too."""
    try:
        file = etcd.SnapFile.FromString(data)
        if not file.snapshot or crc32c(file.snapshot) != file.crc:
            return None
        snapshot = etcd.Snapshot.FromString(file.snapshot)
        root = json.loads(snapshot.v2_store)["Root"]
        members = sorted(_member(name, node) for name, node in _children(root, "0", "members").items())
        removed = sorted(int(name, 16) for name in _children(root, "0", "removed_members"))
        has_v2_keys = bool(_children(root, "1"))
    except (AttributeError, DecodeError, KeyError, RecursionError, TypeError, ValueError):
        return None
    metadata = snapshot.metadata
    listed = corrected(Membership(tuple(members), tuple(removed)), config_in(metadata.configuration), ())
    unplaced_ids = tuple(member.id for member in members if not member.peer_urls)
    return (metadata.index, metadata.term), SnapFile(listed, has_v2_keys, unplaced_ids)


def _children(node: dict[str, Any], *path: str) -> dict[str, Any]:
    children: dict[str, Any] = node.get("Children") or {}
    return _children(children.get(path[0], {}), *path[1:]) if path else children


def _member(name: str, node: dict[str, Any]) -> MemberInfo:
    fields = {"id": int(name, 16)}
    for part in _children(node).values():  # raftAttributes, and attributes once the member has started
        fields |= json.loads(part["Value"])
    return decode_member(json.dumps(fields).encode())


def from_buckets(members: Iterable[bytes], removed: Iterable[bytes]) -> Membership:
    """Decodes the values of bucket `members` and the keys of `members_removed`. Raises UnusableError."""
    try:
        return Membership(
            tuple(sorted(map(decode_member, members))), tuple(sorted(int(key, 16) for key in removed))
        )
    except ValueError as error:
        raise UnusableError(str(error)) from None


def corrected(listed: Membership, config: ConfigState, entries: Iterable[Entry]) -> Membership:
    """Returns a member list corrected by Raft's configuration at a snapshot and by the entries since then.

    Members that Raft does not have are dropped, and Raft decides which are learners.
    """
    is_learner = dict.fromkeys(config.voters, False) | dict.fromkeys(config.learners, True)
    for change in (change_in(entry) for entry in entries if entry.kind == EntryKind.CONFIG_CHANGE):
        if change.kind not in (ConfigChange.REMOVE, ConfigChange.UPDATE):
            is_learner[change.member_id] = change.kind == ConfigChange.ADD_LEARNER
    members = (
        member._replace(is_learner=is_learner[member.id])
        for member in listed.members
        if member.id in is_learner
    )
    return listed._replace(members=tuple(members))


def after(before: Membership, entries: Iterable[Entry], max_learners: int, stored: Membership) -> Membership:
    """Returns the membership after etcd's entries are applied. Raises UnusableError.

    `stored`: the list in the keyspace. etcd has accepted a learner that is in it, whatever the limit is now.
    """
    accepted = {*(member.id for member in stored.members), *stored.removed}
    store = MemoryStore()
    before.write(store)
    for entry in entries:
        if entry.kind == EntryKind.CONFIG_CHANGE:
            change = change_in(entry)
            change.max_learners = sys.maxsize if change.member_id in accepted else max_learners
            with suppress(EtcdError):  # etcd refused it too
                Cluster(store).apply(store, change)
        elif (published := publication_in(entry)) is not None:
            Cluster(store).publish(store, published)
    return from_buckets(
        (value for _, value in store.scan(Bucket.MEMBERS)),
        (key for key, _ in store.scan(Bucket.MEMBERS_REMOVED)),
    )
