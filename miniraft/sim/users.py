"""Who may do what after each committed entry, worked out a second time and simply."""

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


class Who(NamedTuple):
    """Somebody who asks, and as of which revision of the users that was established; 0: nobody."""

    name: str = ""
    auth_revision: int = 0


class Users(NamedTuple):
    """The state after one entry. A change makes another one."""

    enabled: bool = False
    revision: int = 1
    roles_of: Mapping[str, frozenset[str]] = {}
    rights_of: Mapping[str, Mapping[tuple[bytes, bytes], int]] = {}  # role -> range -> kind

    def after(self, kind: int, request: Any) -> Users:
        """Returns the state after a request that changes it. Raises EtcdError when it is refused."""
        if kind == RequestKind.AUTH_ENABLE:
            _refuse(RootUserMissing, when=ROOT not in self.roles_of)
            _refuse(RootRoleNotGranted, when=ROOT not in self.roles_of[ROOT])
            return self._replace(enabled=True)
        if kind == RequestKind.AUTH_DISABLE:
            return self._replace(enabled=False, revision=self.revision + self.enabled)
        is_of_role = kind in (
            RequestKind.ROLE_ADD,
            RequestKind.ROLE_GRANT_PERMISSION,
            RequestKind.ROLE_REVOKE_PERMISSION,
        )
        return self._role_after(kind, request) if is_of_role else self._user_after(kind, request)

    def _user_after(self, kind: int, request: Any) -> Users:
        name = request.user if kind == RequestKind.USER_GRANT_ROLE else request.name
        if kind == RequestKind.USER_ADD:
            _refuse(UserExists, when=name in self.roles_of)
            return self._with_user(name, frozenset())
        takes_root = kind == RequestKind.USER_DELETE or getattr(request, "role", "") == ROOT
        if kind in (RequestKind.USER_DELETE, RequestKind.USER_REVOKE_ROLE):
            _refuse(InvalidAuthManagement, when=self.enabled and name == ROOT and takes_root)
        _refuse(UserNotFound, when=name not in self.roles_of)
        roles = self.roles_of[name]
        if kind == RequestKind.USER_GRANT_ROLE:
            _refuse(RoleNotFound, when=request.role not in (ROOT, *self.rights_of))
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

    def _role_after(self, kind: int, request: Any) -> Users:
        name = request.role if kind == RequestKind.ROLE_REVOKE_PERMISSION else request.name
        _refuse(RoleExists, when=kind == RequestKind.ROLE_ADD and name in self.rights_of)
        _refuse(RoleNotFound, when=kind != RequestKind.ROLE_ADD and name not in self.rights_of)
        rights = dict(self.rights_of.get(name, {}))
        if kind == RequestKind.ROLE_GRANT_PERMISSION:
            rights[request.perm.key, request.perm.range_end] = request.perm.permType
        elif kind == RequestKind.ROLE_REVOKE_PERMISSION:
            kept = rights.pop((request.key, request.range_end), None)
            _refuse(PermissionNotGranted, when=kept is None)
        return self._replace(rights_of={**self.rights_of, name: rights}, revision=self.revision + 1)

    # Rights. Each check raises EtcdError for who may not. ---------------------------------------
    def is_root(self, who: Who) -> bool:
        """Whether somebody may do everything."""
        return ROOT in self.roles_of.get(who.name, ())

    def check_root(self, who: Who) -> None:
        """Who manages users, members, or the data as a whole."""
        if self.enabled:
            _refuse(UserNameEmpty, when=not who.name)
            _refuse(UserNotFound, when=who.name not in self.roles_of)
            _refuse(PermissionDenied, when=not self.is_root(who))

    def check_read(self, who: Who, request: Any) -> None:
        """Who reads the key or range that a message names."""
        self._check_keys(who, request.key, request.range_end, _READ)

    def check_write(self, who: Who, key: bytes, range_end: bytes = b"") -> None:
        """Who changes a range of keys."""
        self._check_keys(who, key, range_end, _WRITE)

    def check_request(self, who: Who, request: Any) -> None:
        """Who asks for anything that has to do with keys. Of a transaction all conditions and both sides
        count, whichever is taken; and what was there before is told only to who may read it."""
        if hasattr(request, "compare"):
            for compare in request.compare:
                self.check_read(who, compare)
            for operation in (*request.success, *request.failure):
                self.check_request(who, getattr(operation, operation.WhichOneof("request")))
        elif hasattr(request, "prev_kv"):
            range_end = getattr(request, "range_end", b"")
            self.check_write(who, request.key, range_end)
            if request.prev_kv:
                self._check_keys(who, request.key, range_end, _READ)
        else:
            self.check_read(who, request)

    def _check_keys(self, who: Who, key: bytes, range_end: bytes, wanted: tuple[int, ...]) -> None:
        if not self.enabled:
            return
        _refuse(UserNameEmpty, when=not who.auth_revision)
        _refuse(AuthRevisionOld, when=who.auth_revision < self.revision)
        if not self.is_root(who):
            rights = [self.rights_of.get(role, {}) for role in self.roles_of.get(who.name, ())]
            granted = [_bounds(*keys) for ranges in rights for keys, kind in ranges.items() if kind in wanted]
            start, end = _bounds(key, range_end)
            for first, last in sorted(granted):
                if first <= start < last:
                    start = last
            _refuse(PermissionDenied, when=start < end)


def _bounds(key: bytes, range_end: bytes) -> tuple[bytes, bytes]:
    """Returns first key and end; an empty range counts as its first key."""
    return key, _LAST_KEY if range_end == b"\0" else max(range_end, key + b"\0")


def _refuse(error: type[KnownError], *, when: bool) -> None:
    if when:
        raise error
