"""Every RPC of etcd's v3 API: its path, its response type, and whether it is safe to repeat.

This table and the one of failures in `retry.py` decide which requests are sent again when a response is lost.
For alarms, grants and transactions, the request's content counts too.

`Client.call` takes any of these RPCs with its request message.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Generic, NamedTuple, TypeVar

from miniraft.client import messages as pb

if TYPE_CHECKING:
    from collections.abc import Callable

Answer = TypeVar("Answer")


class Rpc(NamedTuple, Generic[Answer]):
    """One RPC. `answer` returns the response class: a function, to import it on first use only."""

    path: str
    answer: Callable[[], type[Answer]]
    repeatable: bool = False  # whether another attempt does no harm, even if it is applied late
    # Whether the request needs a leader. A member without one then refuses it immediately, and the client
    # retries at another member. Otherwise the request would wait there for seconds.
    needs_leader: bool = True
    headers: tuple[tuple[str, str], ...] = ()  # sent in addition to the usual ones


def is_repeatable(rpc: Rpc[Any], request: Any) -> bool:
    """Whether a request is safe to send again, by its RPC and its content."""
    kind = type(request).__name__
    if kind == "TxnRequest" and not rpc.repeatable:
        return all(operation.HasField("request_range") for operation in (*request.success, *request.failure))
    if kind == "AlarmRequest" and request.action != request.GET:  # it could disarm the next alarm
        return False
    if kind == "LeaseGrantRequest" and request.ID:  # it could revive a revoked lease
        return False
    return rpc.repeatable


_KV = "/etcdserverpb.KV/"
RANGE = Rpc(_KV + "Range", lambda: pb.RangeResponse, repeatable=True)
RANGE_STREAM = Rpc(_KV + "RangeStream", lambda: pb.RangeStreamResponse)
PUT = Rpc(_KV + "Put", lambda: pb.PutResponse)
DELETE_RANGE = Rpc(_KV + "DeleteRange", lambda: pb.DeleteRangeResponse)
TXN = Rpc(_KV + "Txn", lambda: pb.TxnResponse)
COMPACT = Rpc(_KV + "Compact", lambda: pb.CompactionResponse)

WATCH = Rpc("/etcdserverpb.Watch/Watch", lambda: pb.WatchResponse)

_LEASE = "/etcdserverpb.Lease/"
# A repeated grant leaves an extra lease, which expires because it is not renewed.
LEASE_GRANT = Rpc(_LEASE + "LeaseGrant", lambda: pb.LeaseGrantResponse, repeatable=True)
# A late revocation finds no lease, unless a program grants the same id again.
LEASE_REVOKE = Rpc(_LEASE + "LeaseRevoke", lambda: pb.LeaseRevokeResponse, repeatable=True)
# A stream in etcd's API, with one message in each direction here: see `RENEWAL_PATH`.
LEASE_KEEP_ALIVE = Rpc(_LEASE + "LeaseKeepAlive", lambda: pb.LeaseKeepAliveResponse, repeatable=True)
LEASE_TIME_TO_LIVE = Rpc(_LEASE + "LeaseTimeToLive", lambda: pb.LeaseTimeToLiveResponse, repeatable=True)
LEASE_LEASES = Rpc(_LEASE + "LeaseLeases", lambda: pb.LeaseLeasesResponse, repeatable=True)

_CLUSTER = "/etcdserverpb.Cluster/"
MEMBER_ADD = Rpc(_CLUSTER + "MemberAdd", lambda: pb.MemberAddResponse)
MEMBER_REMOVE = Rpc(_CLUSTER + "MemberRemove", lambda: pb.MemberRemoveResponse)
MEMBER_UPDATE = Rpc(_CLUSTER + "MemberUpdate", lambda: pb.MemberUpdateResponse)
MEMBER_LIST = Rpc(_CLUSTER + "MemberList", lambda: pb.MemberListResponse, repeatable=True)
MEMBER_PROMOTE = Rpc(_CLUSTER + "MemberPromote", lambda: pb.MemberPromoteResponse)

_MAINTENANCE = "/etcdserverpb.Maintenance/"
ALARM = Rpc(_MAINTENANCE + "Alarm", lambda: pb.AlarmResponse, repeatable=True)
STATUS = Rpc(_MAINTENANCE + "Status", lambda: pb.StatusResponse, repeatable=True, needs_leader=False)
DEFRAGMENT = Rpc(_MAINTENANCE + "Defragment", lambda: pb.DefragmentResponse, needs_leader=False)
HASH = Rpc(_MAINTENANCE + "Hash", lambda: pb.HashResponse, repeatable=True, needs_leader=False)
HASH_KV = Rpc(_MAINTENANCE + "HashKV", lambda: pb.HashKVResponse, repeatable=True, needs_leader=False)
SNAPSHOT = Rpc(_MAINTENANCE + "Snapshot", lambda: pb.SnapshotResponse, needs_leader=False)
MOVE_LEADER = Rpc(_MAINTENANCE + "MoveLeader", lambda: pb.MoveLeaderResponse)
DOWNGRADE = Rpc(_MAINTENANCE + "Downgrade", lambda: pb.DowngradeResponse)

_AUTH = "/etcdserverpb.Auth/"
AUTH_ENABLE = Rpc(_AUTH + "AuthEnable", lambda: pb.AuthEnableResponse)
AUTH_DISABLE = Rpc(_AUTH + "AuthDisable", lambda: pb.AuthDisableResponse)
AUTH_STATUS = Rpc(_AUTH + "AuthStatus", lambda: pb.AuthStatusResponse, repeatable=True)
AUTHENTICATE = Rpc(_AUTH + "Authenticate", lambda: pb.AuthenticateResponse, repeatable=True)
USER_ADD = Rpc(_AUTH + "UserAdd", lambda: pb.AuthUserAddResponse)
USER_GET = Rpc(_AUTH + "UserGet", lambda: pb.AuthUserGetResponse, repeatable=True)
USER_LIST = Rpc(_AUTH + "UserList", lambda: pb.AuthUserListResponse, repeatable=True)
USER_DELETE = Rpc(_AUTH + "UserDelete", lambda: pb.AuthUserDeleteResponse)
USER_CHANGE_PASSWORD = Rpc(_AUTH + "UserChangePassword", lambda: pb.AuthUserChangePasswordResponse)
USER_GRANT_ROLE = Rpc(_AUTH + "UserGrantRole", lambda: pb.AuthUserGrantRoleResponse)
USER_REVOKE_ROLE = Rpc(_AUTH + "UserRevokeRole", lambda: pb.AuthUserRevokeRoleResponse)
ROLE_ADD = Rpc(_AUTH + "RoleAdd", lambda: pb.AuthRoleAddResponse)
ROLE_GET = Rpc(_AUTH + "RoleGet", lambda: pb.AuthRoleGetResponse, repeatable=True)
ROLE_LIST = Rpc(_AUTH + "RoleList", lambda: pb.AuthRoleListResponse, repeatable=True)
ROLE_DELETE = Rpc(_AUTH + "RoleDelete", lambda: pb.AuthRoleDeleteResponse)
ROLE_GRANT_PERMISSION = Rpc(_AUTH + "RoleGrantPermission", lambda: pb.AuthRoleGrantPermissionResponse)
ROLE_REVOKE_PERMISSION = Rpc(_AUTH + "RoleRevokePermission", lambda: pb.AuthRoleRevokePermissionResponse)

# Server-side locks and elections. `Client.lock` and `Client.election` do not use them: a member that was
# partitioned could later delete the key of a lock that its client has since acquired through another member.
LOCK = Rpc("/v3lockpb.Lock/Lock", lambda: pb.LockResponse)
UNLOCK = Rpc("/v3lockpb.Lock/Unlock", lambda: pb.UnlockResponse)
_ELECTION = "/v3electionpb.Election/"
CAMPAIGN = Rpc(_ELECTION + "Campaign", lambda: pb.CampaignResponse)
PROCLAIM = Rpc(_ELECTION + "Proclaim", lambda: pb.ProclaimResponse)
LEADER = Rpc(_ELECTION + "Leader", lambda: pb.LeaderResponse, repeatable=True)
OBSERVE = Rpc(_ELECTION + "Observe", lambda: pb.LeaderResponse)
RESIGN = Rpc(_ELECTION + "Resign", lambda: pb.ResignResponse)

_HEALTH = "/grpc.health.v1.Health/"
HEALTH_CHECK = Rpc(_HEALTH + "Check", lambda: pb.HealthCheckResponse, repeatable=True, needs_leader=False)
HEALTH_LIST = Rpc(_HEALTH + "List", lambda: pb.HealthListResponse, repeatable=True, needs_leader=False)
HEALTH_WATCH = Rpc(_HEALTH + "Watch", lambda: pb.HealthCheckResponse, needs_leader=False)
