"""Simulated administrators: one manages users and roles, another frees space after a quota alarm."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from miniraft.errors import RoleExists, UserExists
from miniraft.pb import rpc_pb2 as rpc
from miniraft.pb.auth_pb2 import Permission
from miniraft.sim.clients import PASSWORD

if TYPE_CHECKING:
    from collections.abc import Iterator

    from google.protobuf.message import Message

    from miniraft.sim.clients import Clients

_PAUSE_US = (100_000, 1_000_000)
_TIMEOUT_US = 1_000_000
_ROLES = ("reader", "writer")
_RANGES = ((b"key", b"kez"), (b"key0", b""), (b"key0", b"key2"), (b"key1", b"key4"), (b"a", b"\0"))


class Administrators:
    """Enabling authentication and freeing space continue after the other clients have stopped."""

    def __init__(self, clients: Clients) -> None:
        self._clients = clients
        self._random = clients.random
        self._options = clients.world.options

    def start(self) -> None:
        """Starts the administrators that the options require."""
        if self._options.users:
            self._clients.start(self._manage_users())
        if self._options.quota_bytes:
            self._clients.start(self._free_space())

    # Users ------------------------------------------------------------------------------------
    async def _manage_users(self) -> None:
        """Enables authentication, then makes random changes to users and roles."""
        for request in self._setup_requests():
            while True:
                error = (await self._clients.ask(request)).error
                if error is None or isinstance(error, (UserExists, RoleExists)):
                    break
                await self._clients.pause(*_PAUSE_US)
        while await self._clients.pause(*_PAUSE_US):
            await self._clients.ask(self._change())

    def _setup_requests(self) -> Iterator[Message]:
        for role in _ROLES:
            yield rpc.AuthRoleAddRequest(name=role)
        for user in filter(None, self._options.users):
            yield rpc.AuthUserAddRequest(name=user, password=PASSWORD)
        yield rpc.AuthUserGrantRoleRequest(user="root", role="root")
        yield rpc.AuthEnableRequest()

    def _change(self) -> Message:
        """Returns a random change. Some fail, such as revoking a permission that was not granted."""
        random = self._random
        user, role = random.choice(("alice", "bob")), random.choice(_ROLES)
        key, range_end = random.choice(_RANGES)
        permission = Permission(key=key, range_end=range_end)
        permission.permType = random.choice(Permission.Type.values())  # type: ignore[assignment]  # its number
        changes: tuple[tuple[Message, int], ...] = (
            (rpc.AuthRoleGrantPermissionRequest(name=role, perm=permission), 8),
            (rpc.AuthRoleRevokePermissionRequest(role=role, key=key, range_end=range_end), 3),
            (rpc.AuthUserGrantRoleRequest(user=user, role=role), 6),
            (rpc.AuthUserRevokeRoleRequest(name=user, role=role), 2),
            (rpc.AuthUserChangePasswordRequest(name=user, password=PASSWORD), 1),
            (rpc.AuthUserDeleteRequest(name=user), 1),
            (rpc.AuthUserAddRequest(name=user, password=PASSWORD), 2),
            (rpc.AuthDisableRequest(), 1),
            (rpc.AuthEnableRequest(), 3),
        )
        return random.choices([request for request, _ in changes], [share for _, share in changes])[0]

    # Space ------------------------------------------------------------------------------------
    async def _free_space(self) -> None:
        """Frees space and disarms the alarms whenever the quota blocks writes."""
        while True:
            await self._clients.pause(*_PAUSE_US)
            alarms = await self._ask_any_server(rpc.AlarmRequest())
            if alarms is None or not alarms.alarms:
                continue
            await self._ask_any_server(rpc.DeleteRangeRequest(key=b"key", range_end=b"kez"))
            revision = self._clients.checker.observed_revision
            await self._ask_any_server(rpc.CompactionRequest(revision=revision, physical=True))
            await self._clients.pause(*_PAUSE_US)  # wait for the stores to commit the compaction
            for server in [*self._clients.world.servers]:
                await self._clients.ask(rpc.DefragmentRequest(), server)
            for alarm in alarms.alarms:
                await self._ask_any_server(
                    rpc.AlarmRequest(
                        action=rpc.AlarmRequest.DEACTIVATE, memberID=alarm.memberID, alarm=alarm.alarm
                    )
                )

    async def _ask_any_server(self, request: Message) -> Any:
        """Tries each server until one responds: some have been removed and do not know it yet."""
        for server in [*self._clients.world.servers]:
            answer = await self._clients.ask(request, server, timeout_us=_TIMEOUT_US)
            if answer.error is None:
                return answer.response
        return None
