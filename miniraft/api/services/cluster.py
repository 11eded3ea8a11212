"""The Cluster service: lists and changes the members.

The response to a change contains the members after the change, as applied by the member that serves the call.
"""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING

from miniraft.api.current_rules import confirm_root
from miniraft.api.operation import unary
from miniraft.member.auth.authorization import Authorization
from miniraft.member.identity.ids import parse_peer_urls, valid_peer_urls
from miniraft.pb import rpc_pb2 as rpc

if TYPE_CHECKING:
    from collections.abc import Iterable

    from miniraft.api.call import Call
    from miniraft.member.membership.member_list import MemberInfo

_CLUSTER = "/etcdserverpb.Cluster/"


@unary(_CLUSTER + "MemberAdd", json="cluster/member/add")
async def add(call: Call, request: rpc.MemberAddRequest) -> rpc.MemberAddResponse:
    """Adds a member, which has to be started afterwards."""
    urls = parse_peer_urls(request.peerURLs)
    await call.permit_write(Authorization.check_root)
    added, members = await call.service.changes.add(
        urls, partial(confirm_root, call), is_learner=request.isLearner
    )
    return rpc.MemberAddResponse(
        header=call.header(revision=0), member=_member(added), members=_members(members)
    )


@unary(_CLUSTER + "MemberRemove", json="cluster/member/remove")
async def remove(call: Call, request: rpc.MemberRemoveRequest) -> rpc.MemberRemoveResponse:
    """Removes a member. If it is running, it stops."""
    await call.permit_write(Authorization.check_root)
    members = await call.service.changes.remove(request.ID, partial(confirm_root, call))
    return rpc.MemberRemoveResponse(header=call.header(revision=0), members=_members(members))


@unary(_CLUSTER + "MemberUpdate", json="cluster/member/update")
async def update(call: Call, request: rpc.MemberUpdateRequest) -> rpc.MemberUpdateResponse:
    """Changes a member's peer URLs."""
    await confirm_root(call)
    members = await call.service.changes.update(request.ID, valid_peer_urls(request.peerURLs))
    return rpc.MemberUpdateResponse(header=call.header(revision=0), members=_members(members))


@unary(_CLUSTER + "MemberPromote", json="cluster/member/promote")
async def promote(call: Call, request: rpc.MemberPromoteRequest) -> rpc.MemberPromoteResponse:
    """Promotes a learner to a voter."""
    await call.permit_write(Authorization.check_root)
    members = await call.service.changes.promote(request.ID, partial(confirm_root, call))
    return rpc.MemberPromoteResponse(header=call.header(revision=0), members=_members(members))


@unary(_CLUSTER + "MemberList", json="cluster/member/list")
async def list_(call: Call, request: rpc.MemberListRequest) -> rpc.MemberListResponse:
    """Lists the members. Unless the request is linearizable, the list may be stale."""
    if request.linearizable:
        await call.service.read_index()
    await call.require_user()
    members = _members(call.service.member.cluster.members())
    return rpc.MemberListResponse(header=call.header(revision=0), members=members)


def _members(members: Iterable[MemberInfo]) -> list[rpc.Member]:
    return [_member(member) for member in members]


def _member(member: MemberInfo) -> rpc.Member:
    return rpc.Member(
        ID=member.id,
        name=member.name,
        peerURLs=member.peer_urls,
        clientURLs=member.client_urls,
        isLearner=member.is_learner,
    )
