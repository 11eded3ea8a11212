"""The model's users, roles and permissions: a second, simple implementation of authorization."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, NamedTuple

from miniraft.errors import (
    AuthRevisionOld,
    InvalidAuthManagement,
    PermissionDenied,
    PermissionNotGranted,
    RoleExists,
    RoleNotFound,
    RoleNotGranted,
    RootRoleNotGranted,
    RootUserMissing,
    UserExists,
    UserNameEmpty,
    UserNotFound,
)
from miniraft.member.commands import RequestKind
from miniraft.pb.auth_pb2 import Permission

if TYPE_CHECKING:
    from collections.abc import Mapping

    from miniraft.errors import KnownError


ROOT = "root"
_READ, _WRITE = (Permission.READ, Permission.READWRITE), (Permission.WRITE, Permission.READWRITE)
_LAST_KEY = b"\xff" * 64  # after every key that the clients use


class Caller(NamedTuple):
    """The user of a request, and the auth revision at which it was authenticated (0: anonymous)."""

    name: str = ""
    auth_revision: int = 0


class Users(NamedTuple):
    """The immutable auth state after one entry."""

    enabled: bool = False
    revision: int = 1
    roles_of: Mapping[str, frozenset[str]] = {}
    permissions_of: Mapping[str, Mapping[tuple[bytes, bytes], int]] = {}  # role -> range -> permission type

    def after(self, kind: int, request: Any) -> Users:
        """Returns the users and roles after an Auth request of this `RequestKind`.

        Raises EtcdError if the request is refused.
        """
        if kind == RequestKind.AUTH_ENABLE:
            _refuse(RootUserMissing, when=ROOT not in self.roles_of)
            _refuse(RootRoleNotGranted, when=ROOT not in self.roles_of[ROOT])
            return self._replace(enabled=True)
        if kind == RequestKind.AUTH_DISABLE:
            return self._replace(enabled=False, revision=self.revision + self.enabled)
        if kind == RequestKind.ROLE_DELETE:
            return self._without_role(request.role)
        changes_role = kind in (
            RequestKind.ROLE_ADD,
            RequestKind.ROLE_GRANT_PERMISSION,
            RequestKind.ROLE_REVOKE_PERMISSION,
        )
        return self._role_after(kind, request) if changes_role else self._user_after(kind, request)

    def _user_after(self, kind: int, request: Any) -> Users:
        name = request.user if kind == RequestKind.USER_GRANT_ROLE else request.name
        if kind == RequestKind.USER_ADD:
            _refuse(UserExists, when=name in self.roles_of)
            return self._with_user(name, frozenset())
        removes_root = kind == RequestKind.USER_DELETE or getattr(request, "role", "") == ROOT
        if kind in (RequestKind.USER_DELETE, RequestKind.USER_REVOKE_ROLE):
            _refuse(InvalidAuthManagement, when=self.enabled and name == ROOT and removes_root)
        _refuse(UserNotFound, when=name not in self.roles_of)
        roles = self.roles_of[name]
        if kind == RequestKind.USER_GRANT_ROLE:
            _refuse(RoleNotFound, when=request.role not in (ROOT, *self.permissions_of))
            return self if request.role in roles else self._with_user(name, roles | {request.role})
        if kind == RequestKind.USER_REVOKE_ROLE:
            _refuse(RoleNotGranted, when=request.role not in roles)
            return self._with_user(name, roles - {request.role})
        return self._with_user(name, None if kind == RequestKind.USER_DELETE else roles)

    def _with_user(self, name: str, roles: frozenset[str] | None) -> Users:
        roles_of = {user: others for user, others in self.roles_of.items() if user != name}
        if roles is not None:
            roles_of[name] = roles
        return self._replace(roles_of=roles_of, revision=self.revision + 1)

    def _without_role(self, name: str) -> Users:
        _refuse(InvalidAuthManagement, when=self.enabled and name == ROOT)
        _refuse(RoleNotFound, when=name not in self.permissions_of)
        return self._replace(
            roles_of={user: roles - {name} for user, roles in self.roles_of.items()},
            permissions_of={role: ranges for role, ranges in self.permissions_of.items() if role != name},
            revision=self.revision + 1,
        )

    def _role_after(self, kind: int, request: Any) -> Users:
        name = request.role if kind == RequestKind.ROLE_REVOKE_PERMISSION else request.name
        _refuse(RoleExists, when=kind == RequestKind.ROLE_ADD and name in self.permissions_of)
        _refuse(RoleNotFound, when=kind != RequestKind.ROLE_ADD and name not in self.permissions_of)
        permissions = dict(self.permissions_of.get(name, {}))
        if kind == RequestKind.ROLE_GRANT_PERMISSION:
            permissions[request.perm.key, request.perm.range_end] = request.perm.permType
        elif kind == RequestKind.ROLE_REVOKE_PERMISSION:
            revoked = permissions.pop((request.key, request.range_end), None)
            _refuse(PermissionNotGranted, when=revoked is None)
        return self._replace(
            permissions_of={**self.permissions_of, name: permissions}, revision=self.revision + 1
        )

    # Authorization: each check raises EtcdError if access is denied -----------------------------
    def is_root(self, caller: Caller) -> bool:
        """Whether the caller has the root role."""
        return ROOT in self.roles_of.get(caller.name, ())

    def check_root(self, caller: Caller) -> None:
        """Requires the root role, as for managing users and members, and for maintenance."""
        if self.enabled:
            _refuse(UserNameEmpty, when=not caller.name)
            _refuse(UserNotFound, when=caller.name not in self.roles_of)
            _refuse(PermissionDenied, when=not self.is_root(caller))

    def check_read(self, caller: Caller, request: Any) -> None:
        """Requires read permission for the key or range of a request."""
        self._check_keys(caller, request.key, request.range_end, _READ)

    def check_write(self, caller: Caller, key: bytes, range_end: bytes = b"") -> None:
        """Requires write permission for a key or range."""
        self._check_keys(caller, key, range_end, _WRITE)

    def check_request(self, caller: Caller, request: Any) -> None:
        """Requires the permissions for a range, put, delete or transaction.

        A transaction needs them for all comparisons and both branches. `prev_kv` needs read permission.
        """
        if hasattr(request, "compare"):
            for compare in request.compare:
                self.check_read(caller, compare)
            for operation in (*request.success, *request.failure):
                self.check_request(caller, getattr(operation, operation.WhichOneof("request")))
        elif hasattr(request, "prev_kv"):
            range_end = getattr(request, "range_end", b"")
            self.check_write(caller, request.key, range_end)
            if request.prev_kv:
                self._check_keys(caller, request.key, range_end, _READ)
        else:
            self.check_read(caller, request)

    def _check_keys(self, caller: Caller, key: bytes, range_end: bytes, sufficient: tuple[int, ...]) -> None:
        if not self.enabled:
            return
        _refuse(UserNameEmpty, when=not caller.auth_revision)
        _refuse(AuthRevisionOld, when=caller.auth_revision < self.revision)
        if not self.is_root(caller):
            permissions = [self.permissions_of.get(role, {}) for role in self.roles_of.get(caller.name, ())]
            granted = [
                _bounds(*keys)
                for ranges in permissions
                for keys, kind in ranges.items()
                if kind in sufficient
            ]
            start, end = _bounds(key, range_end)
            for first, last in sorted(granted):
                if first <= start < last:
                    start = last
            _refuse(PermissionDenied, when=start < end)


def _bounds(key: bytes, range_end: bytes) -> tuple[bytes, bytes]:
    """Converts a request's key and range end to a half-open interval. An empty range covers just `key`."""
    return key, _LAST_KEY if range_end == b"\0" else max(range_end, key + b"\0")


def _refuse(error: type[KnownError], *, when: bool) -> None:
    if when:
        raise error
