"""The Lease service. Grants and revocations are replicated; renewals are handled by the leader."""

from __future__ import annotations

from functools import lru_cache
from itertools import islice
from operator import itemgetter
from typing import TYPE_CHECKING

from miniraft.api.operation import replicated, stream, unary
from miniraft.api.responses.pieces import is_short, joined_if_small, repeated_in_steps
from miniraft.api.services.renewals import MAX_BATCH, renewals
from miniraft.common.wire import repeated
from miniraft.errors import LeaseNotFound
from miniraft.member.commands import RequestKind
from miniraft.pb import rpc_pb2 as rpc
from miniraft.storage.keyspace.results import DeleteRangeResult, LeaseGrantResult
from miniraft.storage.steps import PAUSE, STEP_KEYS, Pace, Sorting

if TYPE_CHECKING:
    from collections.abc import Sequence

    from miniraft.api.call import Call, StreamCall
    from miniraft.member.apply import StateMachine
    from miniraft.member.auth.authorization import Authorization
    from miniraft.member.auth.users import AuthenticatedUser
    from miniraft.storage.steps import Steps

_LEASE = "/etcdserverpb.Lease/"
_LEASE_COST_BYTES = 64  # counted against the quota for each lease
_UNKNOWN_TTL = -1
_KEY_OVERHEAD_BYTES = 12  # of memory: its place in a list, its tag and its length
_LISTED_LEASE_BYTES = 100  # of memory, while the leases are sorted
_KEYS = b"\x2a"  # LeaseTimeToLiveResponse.keys: field 5
_SECOND = itemgetter(1)


def _cost(_request: rpc.LeaseGrantRequest) -> int:
    return _LEASE_COST_BYTES


async def _serve_grant(call: Call, request: rpc.LeaseGrantRequest) -> rpc.LeaseGrantResponse:
    await call.require_space(RequestKind.LEASE_GRANT, request)
    granted = await call.grant_lease(request.ID, request.TTL)
    return rpc.LeaseGrantResponse(header=call.header(), ID=granted.lease_id, TTL=granted.ttl_seconds)


@replicated(
    _LEASE + "LeaseGrant",
    RequestKind.LEASE_GRANT,
    json="lease/grant",
    cost=_cost,
    authorize=None,
    is_refused_when_corrupt=True,
    serve=_serve_grant,
)
def grant(state: StateMachine, request: rpc.LeaseGrantRequest) -> LeaseGrantResult:
    """Grants a lease."""
    lease = state.keyspace.leases.grant(request.ID, request.TTL)
    state.lease_changes.append(lease)
    return LeaseGrantResult(lease.id, lease.ttl_seconds)


def _may_revoke(
    authorization: Authorization, caller: AuthenticatedUser, request: rpc.LeaseRevokeRequest
) -> None:
    authorization.check_lease_write(caller, request.ID)


async def _serve_revoke(call: Call, _request: rpc.LeaseRevokeRequest) -> bytes:
    await call.require_existing_user()
    permissions = call.service.authorization.users.permissions((await call.caller()).username)
    if permissions is not None and permissions.is_root:
        await call.service.read_index()  # apply ignores root's auth revision: the token must be valid now
    result = await call.propose(RequestKind.LEASE_REVOKE, call.raw)
    return call.header_field(result.revision)


@replicated(
    _LEASE + "LeaseRevoke",
    RequestKind.LEASE_REVOKE,
    json=("lease/revoke", "kv/lease/revoke"),  # the second one before etcd 3.4; clients still use it
    authorize=_may_revoke,
    is_refused_when_corrupt=True,
    serve=_serve_revoke,
)
def revoke(state: StateMachine, request: rpc.LeaseRevokeRequest) -> Steps[DeleteRangeResult]:
    """Revokes a lease and deletes its keys, in one revision."""
    lease = state.keyspace.leases.find(request.ID)
    if lease is None:
        raise LeaseNotFound
    result = yield from state.keyspace.delete_keys_in_steps(lease.keys)
    state.keyspace.leases.remove(lease)
    state.lease_changes.append(lease)
    return result


@stream(_LEASE + "LeaseKeepAlive", json="lease/keepalive")
async def keep_alive(call: StreamCall) -> None:
    """Renews one lease per request; the response for a lease that does not exist has TTL 0.

    Requests that have arrived together are handled together, so that the leader is confirmed only once.
    """
    with call.context.renewals.delayed.recording(call) as recorded:
        while True:
            await call.context.renewals.serve(call)
            await call.wait_for_capacity()
            requests = await call.receive_some(rpc.LeaseKeepAliveRequest, MAX_BATCH)
            if not requests:
                return
            lease_ids = [request.ID for request in requests]
            await _authorize_renewals(call, lease_ids)
            header = call.header_field()  # with the revision before the renewal, as in `SharedRenewals`
            recorded.taken = lease_ids
            call.send_all_now(renewals(header, lease_ids, await call.service.renew_leases(lease_ids)))
            recorded.taken = ()


async def _authorize_renewals(call: StreamCall, lease_ids: Sequence[int]) -> None:
    authorization = call.service.authorization
    if authorization.enabled:
        caller = await call.caller()
        authorization.check_user(caller)
        for lease_id in lease_ids:
            authorization.check_lease_write(caller, lease_id)


@unary(_LEASE + "LeaseTimeToLive", json=("lease/timetolive", "kv/lease/timetolive"))
async def time_to_live(call: Call, request: rpc.LeaseTimeToLiveRequest) -> list[bytes]:
    """Returns the remaining TTL of a lease, -1 if it does not exist."""
    await call.require_user()
    service = call.service
    leading_term = service.leading_term
    times = await service.lease_time_to_live(request.ID)
    keys: list[bytes] | None = []
    if request.keys and times is not None:
        # A leader that has answered by itself has had a read index for that, and has applied it.
        is_current = leading_term > 0 and leading_term == service.leading_term
        keys = await _keys(call, request.ID, is_current=is_current)
    if times is None or keys is None:
        return [call.header_field() + _time_to_live(request.ID, _UNKNOWN_TTL, 0)]
    start = call.header_field() + _time_to_live(request.ID, times[1], times[0])
    if is_short(keys):
        return [start + repeated(_KEYS, keys)] if keys else [start]
    return [start, *await service.in_turns(repeated_in_steps(_KEYS, keys, Pace()))]


def _time_to_live(lease_id: int, ttl_seconds: int, granted_seconds: int) -> bytes:
    return rpc.LeaseTimeToLiveResponse(
        ID=lease_id, TTL=ttl_seconds, grantedTTL=granted_seconds
    ).SerializeToString()


async def _keys(call: Call, lease_id: int, *, is_current: bool) -> list[bytes] | None:
    """Returns the keys of a lease in key order, or None if it does not exist.

    Waits for a read index first, unless the member is known to be up to date (`is_current`).
    """
    service = call.service
    if not is_current:
        await service.read_index()
    service.authorization.check_lease_read(await call.caller(), lease_id)
    lease = service.member.keyspace.leases.find(lease_id)
    if lease is None:
        return None
    keys = list(lease.keys)
    call.reserve(call.memory_for(sum(map(len, keys)) + len(keys) * _KEY_OVERHEAD_BYTES))
    return keys


@unary(_LEASE + "LeaseLeases", json=("lease/leases", "kv/lease/leases"))
async def leases(call: Call, _request: rpc.LeaseLeasesRequest) -> list[bytes]:
    """Lists all leases, on the leader in order of expiry. Linearizable, unlike in etcd."""
    await call.require_user()
    await call.service.read_index()
    await call.require_user()
    call.reserve(len(call.service.member.keyspace.leases) * _LISTED_LEASE_BYTES)
    return await call.service.in_turns(_list_leases(call, await call.caller()))


def _list_leases(call: Call, caller: AuthenticatedUser) -> Steps[list[bytes]]:
    authorization, pace = call.service.authorization, Pace()
    pieces, unordered = [call.header_field()], call.service.member.leases()
    sorting: Sorting[tuple[int, int]] = Sorting(tuple)
    while batch := list(islice(unordered, STEP_KEYS)):
        if authorization.enabled:
            for _, lease_id in batch:
                authorization.check_lease_read(caller, lease_id)
        yield from sorting.add(batch)
        if pace.ends_step(len(batch)):
            yield PAUSE
    in_order = sorting.result()
    while found := [*map(_listed, map(_SECOND, islice(in_order, STEP_KEYS)))]:
        pieces.append(b"".join(found))
        if pace.ends_step(len(found)):
            yield PAUSE
    return joined_if_small(pieces)


@lru_cache(maxsize=8192)  # ids are long, and take longer to encode than to find
def _listed(lease_id: int) -> bytes:
    return rpc.LeaseLeasesResponse(leases=[rpc.LeaseStatus(ID=lease_id)]).SerializeToString()
