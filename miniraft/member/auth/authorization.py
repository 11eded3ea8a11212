"""Authorization: checks requests against the permissions of their users.

A write is checked when it is applied, with the same result on every member, since the proposal's header
contains the user and the auth revision. It is also checked before it is proposed, to keep it out of the log.
A read is checked immediately before it is answered. While authentication is off, nothing is checked; the hot
path only tests `enabled`.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from miniraft.errors import AuthNotEnabled, AuthRevisionOld, PermissionDenied, UserNameEmpty, UserNotFound
from miniraft.member.auth.inverted_ranges import InvertedRange, is_inverted
from miniraft.member.auth.simple_tokens import SimpleTokens
from miniraft.member.auth.users import AuthenticatedUser, AuthStore

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Sequence

    from sortedcontainers import SortedList

    from miniraft.member.auth.permissions import UserPermissions
    from miniraft.pb.rpc_pb2 import DeleteRangeRequest, PutRequest, RequestOp, TxnRequest
    from miniraft.storage.leases import Lessor
    from miniraft.storage.store import Store


class Authorization:
    """The users, roles and tokens, and the checks that use them. There is one instance per member.

    Invariant: `enabled` is `users.enabled`.
    """

    def __init__(self, store: Store, token_ttl_ms: int) -> None:
        """Loads the users and roles from the store, without tokens. Raises ValueError if one is malformed."""
        self.users = AuthStore(store)
        self.enabled = self.users.enabled
        self.tokens = SimpleTokens(token_ttl_ms)
        self.leases: Lessor | None = None  # set by StateMachine; replaced when a snapshot is installed
        # Called when users, roles or `enabled` have changed, before the next entry is applied
        self.after_each_change: list[Callable[[], None]] = []
        self.users.on_change = self._changed

    def _changed(self) -> None:
        self.enabled = self.users.enabled
        for callback in self.after_each_change:
            callback()

    def load(self, store: Store) -> None:
        """Reads everything again after a snapshot has replaced the store. Raises what the constructor does.

        If users or roles have changed, all tokens are dropped: the entries that changed them, which may have
        revoked tokens, were not applied here.
        """
        before = self.users.revision
        self.users.load(store)
        if not self.users.enabled or self.users.revision != before:
            self.tokens.clear()
        self._changed()

    @property
    def version(self) -> tuple[int, bool]:
        """A value that changes with every change of users or roles, and when authentication is enabled."""
        return self.users.revision, self.enabled

    # Checks of users --------------------------------------------------------------------------
    def check_user(self, caller: AuthenticatedUser) -> None:
        """Allows any authenticated user. Raises UserNameEmpty."""
        if self.enabled and not caller.auth_revision:
            raise UserNameEmpty

    def check_existing_user(self, caller: AuthenticatedUser) -> None:
        """Like `check_user`, but refuses a certificate that names no user. Also raises PermissionDenied."""
        self.check_user(caller)
        if self.enabled and self.users.user(caller.username) is None:
            raise PermissionDenied

    def check_root(self, caller: AuthenticatedUser) -> None:
        """Allows only users with the role root. Raises UserNameEmpty, UserNotFound, PermissionDenied.

        As in etcd, the caller's auth revision may be outdated, because the current role is checked.
        A token of an earlier password does not get this far: see `Credentials.identify`.
        """
        if not self.enabled:
            return
        if not caller.username:
            raise UserNameEmpty
        permissions = self.users.permissions(caller.username)
        if permissions is None:
            raise UserNotFound
        if not permissions.is_root:
            raise PermissionDenied

    def check_user_shown(self, caller: AuthenticatedUser, user_name: str) -> None:
        """Allows users to view themselves, and root to view all. Raises what `check_root` does."""
        if caller.username != user_name:
            self.check_root(caller)

    def check_role_shown(self, caller: AuthenticatedUser, role_name: str) -> None:
        """Allows users to view their own roles, and root to view all. Raises what `check_root` does."""
        user = self.users.user(caller.username)
        if user is None or role_name not in user.roles:
            self.check_root(caller)

    # Checks of keys ---------------------------------------------------------------------------
    # Each raises UserNameEmpty, AuthRevisionOld, PermissionDenied.
    def check_read(self, caller: AuthenticatedUser, key: bytes, range_end: bytes = b"") -> None:
        """Requires read permission for every key of the range. Not for apply: see `check_inverted`."""
        self._check_covered(caller, key, range_end)
        if self.enabled and is_inverted(key, range_end):
            self.check_inverted(caller, [InvertedRange(key, range_end, is_write=False)])

    def check_inverted(self, caller: AuthenticatedUser, ranges: Iterable[InvertedRange]) -> None:
        """Raises PermissionDenied for an inverted range (one that ends below its key) that etcd may refuse.

        A write is checked for this before it is proposed, and not at apply: releases up to 0.9.0 allow these
        ranges, and all members have to apply a log in the same way.
        """
        for key, range_end, is_write in ranges:
            if self.enabled and self._permissions(caller).refuses_inverted(key, range_end, is_write=is_write):
                raise PermissionDenied

    def _check_covered(self, caller: AuthenticatedUser, key: bytes, range_end: bytes = b"") -> None:
        if self.enabled and not self._permissions(caller).may_read(key, range_end):
            raise PermissionDenied

    def check_write(self, caller: AuthenticatedUser, key: bytes, range_end: bytes = b"") -> None:
        """Requires write permission for every key of the range."""
        if self.enabled and not self._permissions(caller).may_write(key, range_end):
            raise PermissionDenied

    def check_put(self, caller: AuthenticatedUser, request: PutRequest) -> None:
        """Requires write permission for the key and, if the put attaches it to a lease, for all keys of that
        lease, which are deleted when it is revoked."""
        self.check_write(caller, request.key)
        if request.lease:
            self.check_lease_write(caller, request.lease)
        if request.prev_kv:
            self._check_covered(caller, request.key)

    def check_delete_range(self, caller: AuthenticatedUser, request: DeleteRangeRequest) -> None:
        """Requires write permission for the range, and read permission if deleted pairs are returned."""
        self.check_write(caller, request.key, request.range_end)
        if request.prev_kv:
            self._check_covered(caller, request.key, request.range_end)

    def check_txn(self, caller: AuthenticatedUser, request: TxnRequest) -> None:
        """Requires permissions for all comparisons and both branches, including nested transactions. A
        comparison needs read permission because the branch taken reveals its result."""
        if not self.enabled:
            return
        for compare in request.compare[:]:
            self._check_covered(caller, compare.key, compare.range_end)
        self._check_operations(caller, request.success[:])
        self._check_operations(caller, request.failure[:])

    def check_lease_write(self, caller: AuthenticatedUser, lease_id: int) -> None:
        """Requires write permission for all keys of the lease. As in etcd, root's revision is not checked."""
        permissions = self.users.permissions(caller.username) if self.enabled else None
        if permissions is not None and permissions.is_root:
            return
        if (keys := self._lease_keys(lease_id)) and not self._permissions(caller).may_write_all(keys):
            raise PermissionDenied

    def check_lease_read(self, caller: AuthenticatedUser, lease_id: int) -> None:
        """Requires read permission for every key of the lease."""
        if (keys := self._lease_keys(lease_id)) and not self._permissions(caller).may_read_all(keys):
            raise PermissionDenied

    def _check_operations(self, caller: AuthenticatedUser, operations: Sequence[RequestOp]) -> None:
        for operation in operations:
            kind = operation.WhichOneof("request")
            if kind == "request_range":
                self._check_covered(caller, operation.request_range.key, operation.request_range.range_end)
            elif kind == "request_put":
                self.check_put(caller, operation.request_put)
            elif kind == "request_delete_range":
                self.check_delete_range(caller, operation.request_delete_range)
            elif kind == "request_txn":
                self.check_txn(caller, operation.request_txn)

    def _lease_keys(self, lease_id: int) -> SortedList[bytes] | None:
        if not self.enabled:
            return None
        if self.leases is None:
            raise RuntimeError("the keys of a lease cannot be checked: `Authorization.leases` is not set")
        lease = self.leases.find(lease_id)
        return None if lease is None else lease.keys

    def _permissions(self, caller: AuthenticatedUser) -> UserPermissions:
        if not caller.auth_revision:
            raise UserNameEmpty
        if caller.auth_revision < self.users.revision:
            raise AuthRevisionOld
        permissions = self.users.permissions(caller.username)
        if permissions is None:
            raise PermissionDenied
        return permissions

    # Changes ----------------------------------------------------------------------------------
    # These also affect `enabled` or the tokens. Each raises what the AuthStore method raises.
    def enable(self) -> None:
        """Enables authentication."""
        self.users.enable()

    def disable(self) -> None:
        """Disables authentication and drops all tokens."""
        self.users.disable()
        self.tokens.clear()

    def delete_user(self, name: str) -> None:
        """Deletes a user and drops the user's tokens."""
        self.users.delete_user(name)
        self.tokens.drop_user(name)

    def change_password(self, name: str, password_hash: bytes) -> None:
        """Replaces a password and drops the user's tokens."""
        self.users.change_password(name, password_hash)
        self.tokens.drop_user(name)

    def create_token(self, letters: str, index: int, caller: AuthenticatedUser) -> str:
        """Creates a token for a user whose password has been checked; `index` is that of the log entry.

        Raises AuthNotEnabled, or AuthRevisionOld if users or roles have changed since the check.
        `letters` are the random part of the token.
        """
        if not self.enabled:
            raise AuthNotEnabled
        if caller.auth_revision != self.users.revision:
            raise AuthRevisionOld
        return self.tokens.create(letters, index, caller.username)
