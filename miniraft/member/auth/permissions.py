"""The permissions of one user: the union of the permissions of all the user's roles."""

from __future__ import annotations

from typing import TYPE_CHECKING

from miniraft.pb.auth_pb2 import Permission
from miniraft.storage.keyspace.key_ranges import RangeSet, upper_bound

if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping

    from sortedcontainers import SortedList

    from miniraft.pb.auth_pb2 import Role


ROOT = "root"  # the name of the user and of the role with all permissions

_READS = (Permission.READ, Permission.READWRITE)
_WRITES = (Permission.WRITE, Permission.READWRITE)


class UserPermissions:
    """The permissions of one user as of one auth revision."""

    __slots__ = ("_granted", "_read", "_write", "is_root")

    def __init__(self, role_names: Iterable[str], roles: Mapping[str, Role]) -> None:
        """Merges the permissions of the named roles into one set of readable and one of writable ranges.

        Roles that do not exist are ignored, except `root`: as in etcd, its name is sufficient.
        """
        names = list(role_names)
        granted = [
            (permission.permType, (permission.key, upper_bound(permission.key, permission.range_end)))
            for name in names
            if name in roles
            for permission in roles[name].keyPermission
        ]
        self._granted = granted
        self.is_root = ROOT in names
        self._read = RangeSet(keys for kind, keys in granted if kind in _READS)
        self._write = RangeSet(keys for kind, keys in granted if kind in _WRITES)

    def may_read(self, key: bytes, range_end: bytes) -> bool:
        """Whether every key of the range may be read."""
        return self.is_root or self._read.covers(key, upper_bound(key, range_end))

    def reads_the_same_as(self, other: UserPermissions) -> bool:
        """Whether both allow reading exactly the same keys."""
        return self.is_root == other.is_root and self._read.has_the_keys_of(other._read)

    def may_write(self, key: bytes, range_end: bytes) -> bool:
        """Whether every key of the range may be written."""
        return self.is_root or self._write.covers(key, upper_bound(key, range_end))

    def refuses_inverted(self, key: bytes, range_end: bytes, *, is_write: bool) -> bool:
        """Whether to refuse an inverted range (one that ends below its key) although its key is permitted.

        That is so if one of the user's permissions lies between the range's end and its key. etcd's search of
        its interval tree may stop at such a permission before it finds the key.
        """
        kinds = _WRITES if is_write else _READS
        return not self.is_root and any(
            kind in kinds and range_end <= start and end is not None and end <= key
            for kind, (start, end) in self._granted
        )

    def may_read_all(self, keys: SortedList[bytes]) -> bool:
        """Whether each of these keys may be read."""
        return self.is_root or self._read.contains_all(keys)

    def may_write_all(self, keys: SortedList[bytes]) -> bool:
        """Whether each of these keys may be written."""
        return self.is_root or self._write.contains_all(keys)
