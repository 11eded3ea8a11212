"""Simulated administrators: one manages users and roles, another frees space after a quota alarm.

Authentication is often enabled, and a right often taken away, just while a member is down.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from miniraft.errors import RoleExists, UserExists
from miniraft.pb import rpc_pb2 as rpc
from miniraft.pb.auth_pb2 import Permission
from miniraft.sim.clients.client import PASSWORD

if TYPE_CHECKING:
    from collections.abc import Iterator

    from google.protobuf.message import Message

    from miniraft.errors import EtcdError
    from miniraft.sim.clients.client import Clients
    from miniraft.sim.faults.random_faults import Faults

_PAUSE_US = (100_000, 1_000_000)
_TIMEOUT_US = 1_000_000
_CHANGE_PAUSE_US = (20_000, 300_000)
_RETRY_US = (50_000, 200_000)
_DOWN_MS = (300, 700)
_RESTRICTIONS = (
    rpc.AlarmRequest,
    rpc.AuthEnableRequest,
    rpc.AuthUserDeleteRequest,
    rpc.AuthUserRevokeRoleRequest,
    rpc.AuthRoleRevokePermissionRequest,
)
_MISSED_SHARE = 0.8  # of restrictions: a follower is taken down just before
_USERS = ("alice", "bob")
_ROLES = ("staff", "guests")
_RANGES = ((b"key", b"kez"), (b"key0", b""), (b"key0", b"key2"), (b"key1", b"key4"), (b"a", b"\0"))


class Administrators:
    """Clients that manage users and roles, and that raise and clear NOSPACE alarms.

    Enabling authentication and freeing space continue after the other clients have stopped.
    """

    def __init__(self, clients: Clients, faults: Faults) -> None:
        self._faults = faults
        self._clients = clients
        self._random = clients.random
        self._options = clients.world.options

    def start(self) -> None:
        """Starts the administrators that the options require."""
        if self._options.users:
            self._clients.start(self._manage_users())
        if self._options.quota_bytes:
            self._clients.start(self._free_space())
            self._clients.start(self._raise_alarm())

    # Users ------------------------------------------------------------------------------------
    async def _manage_users(self) -> None:
        """Enables authentication, then changes users and roles at random. Deleted users soon come back."""
        for request in self._setup_requests():
            while True:
                error = await self._request(request)
                if error is None or isinstance(error, (UserExists, RoleExists)):
                    break
                await self._clients.pause(*_RETRY_US)
        while await self._clients.pause(*_CHANGE_PAUSE_US):
            change = self._change()
            await self._request(change)
            if isinstance(change, rpc.AuthUserDeleteRequest) and await self._clients.pause(*_PAUSE_US):
                await self._request(rpc.AuthUserAddRequest(name=change.name, password=PASSWORD))
                await self._request(rpc.AuthUserGrantRoleRequest(user=change.name, role=_ROLES[0]))
            elif isinstance(change, rpc.AuthDisableRequest) and await self._clients.pause(*_PAUSE_US):
                await self._request(rpc.AuthEnableRequest())

    async def _request(self, request: Message) -> EtcdError | None:
        servers = self._clients.world.servers
        followers = [server for server in servers if server.is_serving and not server.leads]
        may_miss = isinstance(request, _RESTRICTIONS) and len(followers) > 1 and not self._faults.is_healed
        if may_miss and self._random.random() < _MISSED_SHARE:
            self._faults.crash(self._random.choice(followers), _DOWN_MS)
        server = self._random.choice([server for server in servers if server.is_serving] or servers)
        return (await self._clients.ask(request, server, timeout_us=_TIMEOUT_US)).error

    def _setup_requests(self) -> Iterator[Message]:
        for role in _ROLES:
            yield rpc.AuthRoleAddRequest(name=role)
        everything = Permission(key=b"key", range_end=b"kez", permType=Permission.READWRITE)
        yield rpc.AuthRoleGrantPermissionRequest(name=_ROLES[0], perm=everything)
        for user in filter(None, self._options.users):
            yield rpc.AuthUserAddRequest(name=user, password=PASSWORD)
            yield rpc.AuthUserGrantRoleRequest(user=user, role="root" if user == "root" else _ROLES[0])
        yield rpc.AuthEnableRequest()

    def _change(self) -> Message:
        """Returns a random change. Some fail, such as revoking a permission that was not granted."""
        random = self._random
        user, role = random.choice(_USERS), random.choice(_ROLES)
        key, range_end = random.choice(_RANGES)
        permission = Permission(key=key, range_end=range_end)
        permission.permType = random.choice(Permission.Type.values())  # type: ignore[assignment]  # its number
        changes: tuple[tuple[Message, int], ...] = (
            (rpc.AuthRoleGrantPermissionRequest(name=role, perm=permission), 8),
            (rpc.AuthRoleRevokePermissionRequest(role=role, key=key, range_end=range_end), 3),
            (rpc.AuthUserGrantRoleRequest(user=user, role=role), 6),
            (rpc.AuthUserRevokeRoleRequest(name=user, role=role), 3),
            (rpc.AuthUserChangePasswordRequest(name=user, password=PASSWORD), 1),
            (rpc.AuthUserDeleteRequest(name=user), 5),
            (rpc.AuthUserAddRequest(name=user, password=PASSWORD), 2),
            (rpc.AuthRoleDeleteRequest(role=_ROLES[1]), 4),
            (rpc.AuthRoleAddRequest(name=_ROLES[1]), 3),
            (rpc.AuthDisableRequest(), 2),
            (rpc.AuthEnableRequest(), 2),
        )
        return random.choices([request for request, _ in changes], [share for _, share in changes])[0]

    # Space ------------------------------------------------------------------------------------
    async def _raise_alarm(self) -> None:
        """Raises NOSPACE once, so that members far from their quota meet an alarm too."""
        safety_us = self._options.safety_ms * 1000
        if await self._clients.pause(safety_us // 2, safety_us):
            await self._request(rpc.AlarmRequest(action="ACTIVATE", memberID=1, alarm="NOSPACE"))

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
        """Sends a request to each server in turn, and returns the first response; None if all fail.

        Some servers have been removed and do not know it yet.
        """
        for server in [*self._clients.world.servers]:
            answer = await self._clients.ask(request, server, timeout_us=_TIMEOUT_US)
            if answer.error is None:
                return answer.response
        return None
