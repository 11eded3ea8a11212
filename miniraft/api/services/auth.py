"""The Auth service: login, users, roles, and enabling authentication.

Changes are replicated and authorized when they are applied. Passwords are hashed and compared before that, in
threads, since hashing takes a tenth of a second by design. No plaintext password is written to the log.
"""

from __future__ import annotations

import base64
from typing import TYPE_CHECKING

from miniraft.api.current_rules import confirm_root
from miniraft.api.operation import replicated, unary
from miniraft.errors import AuthFailed, AuthNotEnabled, AuthRevisionOld, NoPasswordUser
from miniraft.member.auth.authorization import Authorization
from miniraft.member.auth.users import AuthenticatedUser
from miniraft.member.commands import Command, RequestKind
from miniraft.pb import rpc_pb2 as rpc
from miniraft.pb.log_pb2 import AssignToken, ProposalHeader

if TYPE_CHECKING:
    from miniraft.api.call import Call
    from miniraft.member.apply import StateMachine

_AUTH = "/etcdserverpb.Auth/"
# If users or roles change while a password is being checked, the check is repeated.
_LOGIN_ATTEMPTS = 10
_COST_BYTES = len("$2a$10$")  # a bcrypt hash begins with its variant and its cost, which may be outdated


# Login ----------------------------------------------------------------------------------------
@unary(_AUTH + "AuthStatus", json="auth/status")
async def status(call: Call, _request: rpc.AuthStatusRequest) -> rpc.AuthStatusResponse:
    """Returns whether authentication is enabled. Raises InvalidAuthToken."""
    await call.caller()  # no token is required, but an invalid one is rejected
    await call.service.read_index()
    authorization = call.service.authorization
    return rpc.AuthStatusResponse(
        header=call.header(), enabled=authorization.enabled, authRevision=authorization.users.revision
    )


@unary(_AUTH + "Authenticate", json="auth/authenticate")
async def authenticate(call: Call, request: rpc.AuthenticateRequest) -> rpc.AuthenticateResponse:
    """Checks a password and returns a token."""
    await call.service.read_index()
    for _ in range(_LOGIN_ATTEMPTS):
        caller = await _check_password(call, request.name, request.password)
        token = await _new_token(call, caller)
        if token is not None:
            return rpc.AuthenticateResponse(header=call.header(), token=token)
    raise AuthRevisionOld


async def _check_password(call: Call, name: str, password: str) -> AuthenticatedUser:
    """Checks a user's password; returns the user with the auth revision at the start of the check.

    Raises AuthNotEnabled, AuthFailed, NoPasswordUser.
    """
    authorization = call.service.authorization
    if not authorization.enabled:
        raise AuthNotEnabled
    caller = AuthenticatedUser(name, authorization.users.revision)
    user = authorization.users.user(name)
    if user is None:
        raise AuthFailed
    if user.options.no_password:
        raise NoPasswordUser
    if not await call.run_password_hash(call.service.credentials.is_password, password, user.password):
        raise AuthFailed
    return caller


async def _new_token(call: Call, caller: AuthenticatedUser) -> str | None:
    """Returns a token, or None if users or roles have changed since the password was checked."""
    service = call.service
    token = service.credentials.signed_token(caller)
    if token is not None:
        return token if caller.auth_revision == service.authorization.users.revision else None
    request = AssignToken(letters=service.credentials.token_letters()).SerializeToString()
    header = ProposalHeader(username=caller.username, auth_revision=caller.auth_revision)
    try:
        return await call.propose(RequestKind.AUTHENTICATE, request, header=header.SerializeToString())
    except AuthRevisionOld:
        return None


def _create_token(state: StateMachine, request: AssignToken) -> str:
    """Creates the same token on every member."""
    return state.authorization.create_token(request.letters, state.entry_index, state.caller)


ASSIGN_TOKEN = Command(RequestKind.AUTHENTICATE, "Authenticate", AssignToken, _create_token, None)


# Enabling and disabling -----------------------------------------------------------------------
@replicated(_AUTH + "AuthEnable", RequestKind.AUTH_ENABLE, json="auth/enable")
def enable(state: StateMachine, _request: rpc.AuthEnableRequest) -> None:
    """Enables authentication."""
    state.authorization.enable()


@replicated(_AUTH + "AuthDisable", RequestKind.AUTH_DISABLE, json="auth/disable")
def disable(state: StateMachine, _request: rpc.AuthDisableRequest) -> None:
    """Disables authentication."""
    state.authorization.disable()


# Users ----------------------------------------------------------------------------------------
async def _hash(call: Call, password: str, user_name: str = "") -> str:
    """Returns a password's hash, in base64. That is the named user's present one, if it fits as well.

    A watch ends when its user's hash changes, and some tools set the same password at every run.
    """
    credentials = call.service.credentials
    hashed = await call.run_password_hash(credentials.hash_password, password)
    user = call.service.authorization.users.user(user_name)
    present = b"" if user is None else user.password
    may_fit = present != hashed and present[:_COST_BYTES] == hashed[:_COST_BYTES]
    if may_fit and await call.run_password_hash(credentials.is_password, password, present):
        hashed = present
    return base64.b64encode(hashed).decode()


def _decode_hash(text: str) -> bytes:
    """Decodes a bcrypt hash from a log entry. Raises NoPasswordUser if it is not valid base64."""
    try:
        return base64.b64decode(text, validate=True)
    except ValueError:
        raise NoPasswordUser from None


async def _serve_user_add(call: Call, request: rpc.AuthUserAddRequest) -> bytes:
    await call.permit_write(Authorization.check_root)  # so that other users cannot occupy the threads
    request.hashedPassword = ""
    if request.password and not request.options.no_password:  # without a hash, no password is accepted
        request.hashedPassword = await _hash(call, request.password)
    request.password = ""
    await confirm_root(call)
    await call.propose(RequestKind.USER_ADD, request.SerializeToString())
    return call.header_field()


@replicated(_AUTH + "UserAdd", RequestKind.USER_ADD, json="auth/user/add", serve=_serve_user_add)
def user_add(state: StateMachine, request: rpc.AuthUserAddRequest) -> None:
    """Adds a user."""
    no_password = request.options.no_password
    password_hash = b"" if no_password else _decode_hash(request.hashedPassword)
    state.authorization.users.add_user(request.name, password_hash, no_password=no_password)


async def _serve_change_password(call: Call, request: rpc.AuthUserChangePasswordRequest) -> bytes:
    await call.permit_write(Authorization.check_root)
    if request.password:
        request.hashedPassword = await _hash(call, request.password, request.name)
    # Go's decoder skips line breaks, which `base64` adds to a hash.
    request.hashedPassword = request.hashedPassword.replace("\r", "").replace("\n", "")
    _decode_hash(request.hashedPassword)  # refuses a malformed hash before it enters the log
    request.password = ""
    await confirm_root(call)
    await call.propose(RequestKind.USER_CHANGE_PASSWORD, request.SerializeToString())
    return call.header_field()


@replicated(
    _AUTH + "UserChangePassword",
    RequestKind.USER_CHANGE_PASSWORD,
    json="auth/user/changepw",
    serve=_serve_change_password,
)
def user_change_password(state: StateMachine, request: rpc.AuthUserChangePasswordRequest) -> None:
    """Replaces a password. An empty one disables login by password."""
    state.authorization.change_password(request.name, _decode_hash(request.hashedPassword))


@replicated(_AUTH + "UserDelete", RequestKind.USER_DELETE, json="auth/user/delete")
def user_delete(state: StateMachine, request: rpc.AuthUserDeleteRequest) -> None:
    """Deletes a user."""
    state.authorization.delete_user(request.name)


@replicated(_AUTH + "UserGrantRole", RequestKind.USER_GRANT_ROLE, json="auth/user/grant")
def user_grant_role(state: StateMachine, request: rpc.AuthUserGrantRoleRequest) -> None:
    """Grants a role to a user."""
    state.authorization.users.grant_role(request.user, request.role)


@replicated(_AUTH + "UserRevokeRole", RequestKind.USER_REVOKE_ROLE, json="auth/user/revoke")
def user_revoke_role(state: StateMachine, request: rpc.AuthUserRevokeRoleRequest) -> None:
    """Revokes a role from a user."""
    state.authorization.users.revoke_role(request.name, request.role)


@unary(_AUTH + "UserGet", json="auth/user/get")
async def user_get(call: Call, request: rpc.AuthUserGetRequest) -> rpc.AuthUserGetResponse:
    """Lists a user's roles. Allowed for root and for the user."""
    authorization = call.service.authorization
    authorization.check_user_shown(await _caller_now(call), request.name)
    roles = authorization.users.existing_user(request.name).roles
    return rpc.AuthUserGetResponse(header=call.header(), roles=roles)


@unary(_AUTH + "UserList", json="auth/user/list")
async def user_list(call: Call, _request: rpc.AuthUserListRequest) -> rpc.AuthUserListResponse:
    """Lists all users. Allowed for root."""
    authorization = call.service.authorization
    authorization.check_root(await _caller_now(call))
    return rpc.AuthUserListResponse(header=call.header(), users=authorization.users.users())


# Roles ----------------------------------------------------------------------------------------
@replicated(_AUTH + "RoleAdd", RequestKind.ROLE_ADD, json="auth/role/add")
def role_add(state: StateMachine, request: rpc.AuthRoleAddRequest) -> None:
    """Adds a role."""
    state.authorization.users.add_role(request.name)


@replicated(_AUTH + "RoleDelete", RequestKind.ROLE_DELETE, json="auth/role/delete")
def role_delete(state: StateMachine, request: rpc.AuthRoleDeleteRequest) -> None:
    """Deletes a role and revokes it from all users."""
    state.authorization.users.delete_role(request.role)


async def _serve_grant_permission(call: Call, request: rpc.AuthRoleGrantPermissionRequest) -> bytes:
    """Grants a permission, after revoking copies that would keep an earlier one in force.

    etcd may store a range twice in a role, and a member of 0.13.0 replaces only the first. So it would still
    allow writes if a role with two copies of `readwrite /app` got `read /app`. A revocation removes both.
    """
    await confirm_root(call)
    granted = request.perm
    types = call.service.authorization.users.granted_types(request.name, granted.key, granted.range_end)
    if any(kind != granted.permType for kind in types[1:]):
        revocation = rpc.AuthRoleRevokePermissionRequest(
            role=request.name, key=granted.key, range_end=granted.range_end
        )
        await call.propose(RequestKind.ROLE_REVOKE_PERMISSION, revocation.SerializeToString())
    await call.propose(RequestKind.ROLE_GRANT_PERMISSION, call.raw)
    return call.header_field()


@replicated(
    _AUTH + "RoleGrantPermission",
    RequestKind.ROLE_GRANT_PERMISSION,
    json="auth/role/grant",
    serve=_serve_grant_permission,
)
def role_grant_permission(state: StateMachine, request: rpc.AuthRoleGrantPermissionRequest) -> None:
    """Grants a role permission to read or write keys."""
    permission = request.perm if request.HasField("perm") else None
    state.authorization.users.grant_permission(request.name, permission)


@replicated(_AUTH + "RoleRevokePermission", RequestKind.ROLE_REVOKE_PERMISSION, json="auth/role/revoke")
def role_revoke_permission(state: StateMachine, request: rpc.AuthRoleRevokePermissionRequest) -> None:
    """Revokes a permission from a role."""
    state.authorization.users.revoke_permission(request.role, request.key, request.range_end)


@unary(_AUTH + "RoleGet", json="auth/role/get")
async def role_get(call: Call, request: rpc.AuthRoleGetRequest) -> rpc.AuthRoleGetResponse:
    """Lists a role's permissions. Allowed for root and for users with this role."""
    authorization = call.service.authorization
    authorization.check_role_shown(await _caller_now(call), request.role)
    permissions = authorization.users.role_permissions(request.role)
    return rpc.AuthRoleGetResponse(header=call.header(), perm=permissions)


@unary(_AUTH + "RoleList", json="auth/role/list")
async def role_list(call: Call, _request: rpc.AuthRoleListRequest) -> rpc.AuthRoleListResponse:
    """Lists all roles. Allowed for root."""
    authorization = call.service.authorization
    authorization.check_root(await _caller_now(call))
    return rpc.AuthRoleListResponse(header=call.header(), roles=authorization.users.roles())


async def _caller_now(call: Call) -> AuthenticatedUser:
    """Returns the caller, after a read index round that ensures that earlier changes are applied here."""
    await call.service.read_index()
    return await call.caller()
