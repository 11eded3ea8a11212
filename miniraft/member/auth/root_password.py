"""Gives root a password and turns authentication on, from inside a member. Several members may do so at once.

Only what differs is proposed: each change of a user makes signed tokens invalid, and a new password ends the
user's sessions.
"""

from __future__ import annotations

from base64 import b64encode
from typing import TYPE_CHECKING

from miniraft.member.auth.permissions import ROOT
from miniraft.member.commands import RequestKind
from miniraft.pb import rpc_pb2 as rpc
from miniraft.pb.log_pb2 import ProposalHeader

if TYPE_CHECKING:
    from typing import Any

    from google.protobuf.message import Message

    from miniraft.member.commands import CommandKind
    from miniraft.member.service import Service


async def set_root_password(service: Service, password: str) -> bool:
    """Creates root or sets its password, and turns authentication on; returns whether anything changed.

    Raises EtcdError, also if another member has made one of these changes first.
    """
    users, credentials = service.authorization.users, service.credentials

    async def propose(kind: CommandKind[Any, None], request: Message) -> None:
        header = ProposalHeader(username=ROOT, auth_revision=users.revision)
        await service.propose(kind, request.SerializeToString(), header.SerializeToString())

    async def hashed() -> str:
        return b64encode(await credentials.hash_password(password)).decode()

    await service.read_index()
    before, root = service.authorization.version, users.user(ROOT)
    if root is None:
        await propose(RequestKind.USER_ADD, rpc.AuthUserAddRequest(name=ROOT, hashedPassword=await hashed()))
    elif not (root.options.no_password or await credentials.is_password(password, root.password)):
        change = rpc.AuthUserChangePasswordRequest(name=ROOT, hashedPassword=await hashed())
        await propose(RequestKind.USER_CHANGE_PASSWORD, change)
    if not users.enabled:
        if ROOT not in users.roles():
            await propose(RequestKind.ROLE_ADD, rpc.AuthRoleAddRequest(name=ROOT))
        await propose(RequestKind.USER_GRANT_ROLE, rpc.AuthUserGrantRoleRequest(user=ROOT, role=ROOT))
        await propose(RequestKind.AUTH_ENABLE, rpc.AuthEnableRequest())
    return service.authorization.version != before
