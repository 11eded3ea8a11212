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
    from miniraft.member.auth.users import Caller
    from miniraft.member.maintenance.alarms import Alarm
    from miniraft.pb import rpc_pb2 as rpc
    from miniraft.pb.log_pb2 import AssignToken, PublishMember, SetClusterVersion
    from miniraft.storage.keyspace.results import (
        CompactionResult,
        DeleteRangeResult,
        LeaseGrantResult,
        PutResult,
        TxnResult,
    )


Request = TypeVar("Request", bound="Message")
Result = TypeVar("Result")


class Kind(int, Generic[Request, Result]):
    """The kind of a request, as numbered in the log. The type parameters are its request and result."""


class RequestKind:
    """All kinds. The numbers are part of the log format: never reuse one."""

    PUT: Kind[rpc.PutRequest, PutResult] = Kind(4)
    DELETE_RANGE: Kind[rpc.DeleteRangeRequest, DeleteRangeResult] = Kind(5)
    TXN: Kind[rpc.TxnRequest, TxnResult] = Kind(6)
    COMPACT: Kind[rpc.CompactionRequest, CompactionResult] = Kind(7)
    LEASE_GRANT: Kind[rpc.LeaseGrantRequest, LeaseGrantResult] = Kind(8)
    LEASE_REVOKE: Kind[rpc.LeaseRevokeRequest, DeleteRangeResult] = Kind(9)
    ALARM: Kind[rpc.AlarmRequest, Sequence[Alarm]] = Kind(10)
    LEASE_CHECKPOINT: Kind[rpc.LeaseCheckpointRequest, None] = Kind(11)
    AUTH_ENABLE: Kind[rpc.AuthEnableRequest, None] = Kind(1000)
    AUTH_DISABLE: Kind[rpc.AuthDisableRequest, None] = Kind(1011)
    AUTHENTICATE: Kind[AssignToken, str] = Kind(1012)
    USER_ADD: Kind[rpc.AuthUserAddRequest, None] = Kind(1100)
    USER_DELETE: Kind[rpc.AuthUserDeleteRequest, None] = Kind(1101)
    USER_CHANGE_PASSWORD: Kind[rpc.AuthUserChangePasswordRequest, None] = Kind(1103)
    USER_GRANT_ROLE: Kind[rpc.AuthUserGrantRoleRequest, None] = Kind(1104)
    USER_REVOKE_ROLE: Kind[rpc.AuthUserRevokeRoleRequest, None] = Kind(1105)
    ROLE_ADD: Kind[rpc.AuthRoleAddRequest, None] = Kind(1200)
    ROLE_DELETE: Kind[rpc.AuthRoleDeleteRequest, None] = Kind(1201)
    ROLE_GRANT_PERMISSION: Kind[rpc.AuthRoleGrantPermissionRequest, None] = Kind(1203)
    ROLE_REVOKE_PERMISSION: Kind[rpc.AuthRoleRevokePermissionRequest, None] = Kind(1204)
    SET_CLUSTER_VERSION: Kind[SetClusterVersion, None] = Kind(1300)
    PUBLISH_MEMBER: Kind[PublishMember, None] = Kind(1301)


def root_only(authorization: Authorization, caller: Caller, _request: Any) -> None:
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
    authorize: Callable[[Authorization, Caller, Any], None] | None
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
