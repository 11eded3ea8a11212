"""Commands: what a log entry can do to the state machine, and which users are allowed to.

Each command is declared once: those that clients send in `api/`, next to the rest of their operation,
those that only members propose in `apply.py`. Every member must be configured with the same commands.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Generic, TypeVar

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Mapping, Sequence

    from google.protobuf.message import Message

    from miniraft.member.apply import StateMachine
    from miniraft.member.auth.authorization import Authorization
    from miniraft.member.auth.users import AuthenticatedUser
    from miniraft.member.maintenance.alarms import Alarm
    from miniraft.pb import rpc_pb2 as rpc
    from miniraft.pb.log_pb2 import AssignToken, BumpRevision, PublishMember, SetClusterVersion
    from miniraft.storage.keyspace.results import (
        CompactionResult,
        DeleteRangeResult,
        LeaseGrantResult,
        PutResult,
        TxnResult,
    )


Request = TypeVar("Request", bound="Message")
Result = TypeVar("Result")


class CommandKind(int, Generic[Request, Result]):
    """The kind of a request, as numbered in the log. The type parameters are its request and result."""


class RequestKind:
    """All kinds. The numbers are part of the log format: never reuse one."""

    PUT: CommandKind[rpc.PutRequest, PutResult] = CommandKind(4)
    DELETE_RANGE: CommandKind[rpc.DeleteRangeRequest, DeleteRangeResult] = CommandKind(5)
    TXN: CommandKind[rpc.TxnRequest, TxnResult] = CommandKind(6)
    COMPACT: CommandKind[rpc.CompactionRequest, CompactionResult] = CommandKind(7)
    LEASE_GRANT: CommandKind[rpc.LeaseGrantRequest, LeaseGrantResult] = CommandKind(8)
    LEASE_REVOKE: CommandKind[rpc.LeaseRevokeRequest, DeleteRangeResult] = CommandKind(9)
    ALARM: CommandKind[rpc.AlarmRequest, Sequence[Alarm]] = CommandKind(10)
    LEASE_CHECKPOINT: CommandKind[rpc.LeaseCheckpointRequest, None] = CommandKind(11)
    AUTH_ENABLE: CommandKind[rpc.AuthEnableRequest, None] = CommandKind(1000)
    AUTH_DISABLE: CommandKind[rpc.AuthDisableRequest, None] = CommandKind(1011)
    AUTHENTICATE: CommandKind[AssignToken, str] = CommandKind(1012)
    USER_ADD: CommandKind[rpc.AuthUserAddRequest, None] = CommandKind(1100)
    USER_DELETE: CommandKind[rpc.AuthUserDeleteRequest, None] = CommandKind(1101)
    USER_CHANGE_PASSWORD: CommandKind[rpc.AuthUserChangePasswordRequest, None] = CommandKind(1103)
    USER_GRANT_ROLE: CommandKind[rpc.AuthUserGrantRoleRequest, None] = CommandKind(1104)
    USER_REVOKE_ROLE: CommandKind[rpc.AuthUserRevokeRoleRequest, None] = CommandKind(1105)
    ROLE_ADD: CommandKind[rpc.AuthRoleAddRequest, None] = CommandKind(1200)
    ROLE_DELETE: CommandKind[rpc.AuthRoleDeleteRequest, None] = CommandKind(1201)
    ROLE_GRANT_PERMISSION: CommandKind[rpc.AuthRoleGrantPermissionRequest, None] = CommandKind(1203)
    ROLE_REVOKE_PERMISSION: CommandKind[rpc.AuthRoleRevokePermissionRequest, None] = CommandKind(1204)
    SET_CLUSTER_VERSION: CommandKind[SetClusterVersion, None] = CommandKind(1300)
    PUBLISH_MEMBER: CommandKind[PublishMember, None] = CommandKind(1301)
    BUMP_REVISION: CommandKind[BumpRevision, None] = CommandKind(1302)


def root_only(authorization: Authorization, caller: AuthenticatedUser, _request: Any) -> None:
    """Allows only users with the role root. Raises what `Authorization.check_root` raises."""
    authorization.check_root(caller)


@dataclass(frozen=True, slots=True)
class Command:
    """How one kind of entry is authorized and applied.

    `apply` runs on every member and must be deterministic: it depends only on the state and the
    request. An EtcdError that it raises is the result, and the state must then be unchanged.
    """

    kind: int  # a RequestKind
    name: str  # etcd's name for it, used in metrics
    request: type[Message]
    apply: Callable[[StateMachine, Any], Any]
    # Checked on every member when the entry is applied, because users and roles may have changed since it was
    # proposed. None: the check by the member that received the request is sufficient.
    authorize: Callable[[Authorization, AuthenticatedUser, Any], None] | None
    cost: Callable[[Any], int] | None = None  # bytes counted against the quota; None: takes no space
    is_refused_when_corrupt: bool = False  # refused while a CORRUPT alarm is active


def by_kind(commands: Iterable[Command]) -> Mapping[int, Command]:
    """Returns the commands by kind. Raises ValueError if two have the same kind."""
    found: dict[int, Command] = {}
    for command in commands:
        if command.kind in found:
            raise ValueError(f"{command.name} and {found[command.kind].name} are both kind {command.kind}")
        found[command.kind] = command
    return found
