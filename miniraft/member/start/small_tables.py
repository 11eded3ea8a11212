"""Verifies the small tables of a keyspace, before a start believes anything in them.

A lookup that finds nothing verifies no checksum. So a damaged `authEnabled` would pass for one that was never
set, and turn authentication off. A scan verifies every checksum, and the number of records.

A checksum does not say which table a record belongs to, so each must also have the form of its table. These
rules are as lenient as they can be: a record that they wrongly refused would stop every member.

The tables `key` and `lease` can be large. `Keyspace` verifies them while it loads them.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from google.protobuf.message import DecodeError

from miniraft.member.auth.permissions import ROOT
from miniraft.member.auth.users import AuthStore
from miniraft.member.maintenance.alarms import Alarms
from miniraft.member.membership.member_list import Cluster
from miniraft.member.position import load_position
from miniraft.pb.auth_pb2 import Role, User
from miniraft.storage.store import BUCKET_NAMES, Bucket

if TYPE_CHECKING:
    from miniraft.storage.store import Store

_SMALL_TABLES = [bucket for bucket in Bucket if bucket not in (Bucket.KEY, Bucket.LEASE)]
# Each of these tables fits into one page. Unless it is empty, it has at least one of these keys.
_KNOWN_KEYS = {
    Bucket.META: {b"consistent_index", b"confState"},
    Bucket.AUTH: {b"authEnabled", b"authRevision"},
    Bucket.CLUSTER: {b"clusterVersion"},
}


def verify_small_tables(store: Store) -> None:
    """Reads and decodes every table except `key` and `lease`. Raises StoreDamaged."""
    try:
        for bucket in _SMALL_TABLES:
            _verify(store, bucket)
        for load in (load_position, Cluster, AuthStore, Alarms):
            load(store)
    except (DecodeError, ValueError) as error:
        raise store.damaged(f"a record cannot be decoded: {error}") from error


def _verify(store: Store, bucket: Bucket) -> None:
    table = BUCKET_NAMES[bucket].decode()
    records = dict(store.scan(bucket))
    if not _belong_to(bucket, records):
        raise store.damaged(f"the table {table} has records of another kind")
    if any(store.get(bucket, key) != value for key, value in records.items()):
        raise store.damaged(f"a lookup misses a record of the table {table}")


def _belong_to(bucket: Bucket, records: dict[bytes, bytes]) -> bool:
    if bucket in _KNOWN_KEYS:
        return not records or not _KNOWN_KEYS[bucket].isdisjoint(records)
    if bucket is Bucket.AUTH_USERS:
        return all(_is_user(name, value) for name, value in records.items())
    if bucket is Bucket.AUTH_ROLES:
        return all(_as_role(name, value) is not None for name, value in records.items())
    if bucket is Bucket.MEMBERS_REMOVED:
        return all(value == b"removed" for value in records.values())
    if bucket is Bucket.ALARM:
        return not any(records.values())
    return True  # no other record decodes as a member


def _is_user(name: bytes, value: bytes) -> bool:
    """Whether a record is a user. Every role decodes as one too, with a permission as its password."""
    role = _as_role(name, value)
    # A record with only a name may be a user of etcd 3.3, which stored no options.
    is_role = role is not None and (bool(role.keyPermission) or name == ROOT.encode())
    return not is_role and User.FromString(value).name == name


def _as_role(name: bytes, value: bytes) -> Role | None:
    """Returns the role in a record; None if it has another name, or a field that only users have."""
    try:
        role, user = Role.FromString(value), User.FromString(value)
    except DecodeError:
        return None
    return role if role.name == name and not user.roles and not user.HasField("options") else None
