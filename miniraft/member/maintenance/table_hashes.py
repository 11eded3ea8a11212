"""Hashes of what decides an answer besides the keys: users and roles, leases, and alarms.

These tables have no history, so a peer can only report their present state, which may be some entries ahead
of the member that asks. That member therefore records each state that its own tables pass through during the
comparison. Say it asks at entry 10, and a peer answers at entry 14. Once the member has applied entry 14 too,
the peer's hash must be among those that it has recorded.

Up to 3.4, each member of etcd hashed a password with a salt of its own, so the intact members of a migrated
cluster store different bytes. Of a password that etcd may have hashed, only that fact is therefore compared.
Nor does it count how a role's rights are stored: etcd may list a range twice where miniraft lists it once.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, NamedTuple

from google_crc32c import extend
from google_crc32c import value as crc32c

from miniraft.pb.auth_pb2 import Permission, Role, User
from miniraft.storage.store import Bucket

if TYPE_CHECKING:
    from collections.abc import Callable

    from miniraft.member.member import Member

_ETCDS_BCRYPT_PREFIX = b"$2a$"  # also that of miniraft up to 0.12.0


class TableHashes(NamedTuple):
    """One hash for each table."""

    users: int  # with the roles, and whether authentication is on
    leases: int
    alarms: int


def hash_tables(member: Member) -> TableHashes:
    """Returns the hashes of a member's present tables. Raises OSError if its store is damaged or closed."""
    return TableHashes(_hash_users(member), member.keyspace.leases.checksum, _hash_alarms(member))


def hash_users_as_stored(member: Member) -> int:
    """Returns the hash of the users and roles that a member of 0.13.0 computes. Raises as `hash_tables`."""
    return _hash_users(member, encode_role=bytes)


def _rights_in(record: bytes) -> bytes:
    """Encodes a role so that `read /a` and `write /a`, in any order and number, equal one `readwrite /a`."""
    role = Role.FromString(record)
    rights = {
        Permission(permType=kind, key=granted.key, range_end=granted.range_end).SerializeToString()
        for granted in role.keyPermission
        for kind in (Permission.READ, Permission.WRITE)
        if granted.permType in (kind, Permission.READWRITE)
    }
    return b"".join(b"%d %b" % (len(part), part) for part in (role.name, *sorted(rights)))


def _hash_users(member: Member, encode_role: Callable[[bytes], bytes] = _rights_in) -> int:
    checksum: int = crc32c(b"%d %d" % member.authorization.version)
    for bucket in (Bucket.AUTH_USERS, Bucket.AUTH_ROLES):
        for _name, stored in member.store.scan(bucket):  # each record contains its name
            record = _without_etcds_salt(stored) if bucket is Bucket.AUTH_USERS else encode_role(stored)
            checksum = extend(checksum, b"%d %d %b" % (bucket, len(record), record))
    return checksum


def _without_etcds_salt(record: bytes) -> bytes:
    user = User.FromString(record)
    if user.password.startswith(_ETCDS_BCRYPT_PREFIX):
        user.password = _ETCDS_BCRYPT_PREFIX
    return user.SerializeToString()


def _hash_alarms(member: Member) -> int:
    checksum: int = crc32c(b"".join(b"%d %d," % alarm for alarm in member.alarms.all()))
    return checksum


class TableHistory:
    """Records the hashes of a member's tables until it is closed. A member has only one at a time."""

    def __init__(self, member: Member) -> None:
        """Raises as `hash_tables`."""
        self.first = hash_tables(member)
        self._member = member
        self._users, self._leases, self._alarms = ({hashed} for hashed in self.first)
        self._users.add(hash_users_as_stored(member))
        self._lessor, self._alarm_table = member.keyspace.leases, member.alarms
        member.authorization.after_each_change.append(self._record_users)
        self._lessor.on_change = self._leases.add
        self._alarm_table.on_change = self._record_alarms

    def close(self) -> None:
        """Stops recording."""
        self._member.authorization.after_each_change.remove(self._record_users)
        self._lessor.on_change = None
        self._alarm_table.on_change = None

    def align(self, hashes: TableHashes) -> TableHashes:
        """Returns a peer's hashes, with that of `first` in place of each that this member has had too."""
        return TableHashes(
            self.first.users if hashes.users in self._users else hashes.users,
            self.first.leases if hashes.leases in self._leases else hashes.leases,
            self.first.alarms if hashes.alarms in self._alarms else hashes.alarms,
        )

    def _record_users(self) -> None:
        self._users |= {_hash_users(self._member), hash_users_as_stored(self._member)}

    def _record_alarms(self) -> None:
        self._alarms.add(_hash_alarms(self._member))
