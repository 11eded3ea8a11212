"""The Election service. The leader is the candidate with the oldest key.

As with a lock, a leader may have lost its lease without noticing: see `lock.py`.
"""

from __future__ import annotations

from contextlib import aclosing
from typing import TYPE_CHECKING

from miniraft.api.operation import stream, unary
from miniraft.api.services.key_queue import CandidateQueue, errors_as_unknown
from miniraft.errors import ElectionNoLeader, ElectionNotLeader, LeaderKeyMissing
from miniraft.pb.election_pb2 import (
    CampaignRequest,
    CampaignResponse,
    LeaderKey,
    LeaderRequest,
    LeaderResponse,
    ProclaimRequest,
    ProclaimResponse,
    ResignRequest,
    ResignResponse,
)
from miniraft.pb.kv_pb2 import KeyValue

if TYPE_CHECKING:
    from miniraft.api.call import Call, StreamCall

_ELECTION = "/v3electionpb.Election/"


# Candidates -----------------------------------------------------------------------------------
@unary(_ELECTION + "Campaign", json="election/campaign", is_long=True)
async def campaign(call: Call, request: CampaignRequest) -> CampaignResponse:
    """Adds a candidate and waits until it is the leader."""
    queue = CandidateQueue(call, request.name)
    with errors_as_unknown():
        lease_id = await queue.lease_or_new(request.lease)
        async with queue.entered(lease_id, request.value) as place:
            if place.existing_value is not None and place.existing_value != request.value:
                await queue.set_value(place.key, place.create_revision, lease_id, request.value)
            revision = await queue.wait_for_turn(place)
        if revision is None:
            raise ElectionNotLeader
    leader = LeaderKey(name=request.name, key=place.key, rev=place.create_revision, lease=lease_id)
    return CampaignResponse(header=call.header(place.revision), leader=leader)


@unary(_ELECTION + "Proclaim", json="election/proclaim")
async def proclaim(call: Call, request: ProclaimRequest) -> ProclaimResponse:
    """Changes the leader's value."""
    if not request.HasField("leader"):
        raise LeaderKeyMissing
    leader = request.leader
    queue = CandidateQueue(call, leader.name)
    with errors_as_unknown():
        lease_id = await queue.lease_or_new(leader.lease, leader.key)
        revision = await queue.set_value(leader.key, leader.rev, lease_id, request.value)
    return ProclaimResponse(header=call.header(revision))


@unary(_ELECTION + "Resign", json="election/resign")
async def resign(call: Call, request: ResignRequest) -> ResignResponse:
    """Gives up leadership. Succeeds even if it has already been lost."""
    if not request.HasField("leader"):
        raise LeaderKeyMissing
    leader = request.leader
    with errors_as_unknown():
        result = await CandidateQueue(call, leader.name).give_up(leader.key, leader.rev)
    return ResignResponse(header=call.header(result.revision))


# Observers ------------------------------------------------------------------------------------
@unary(_ELECTION + "Leader", json="election/leader")
async def leader(call: Call, request: LeaderRequest) -> LeaderResponse:
    """Returns the current leader."""
    call.is_read = True
    with errors_as_unknown():
        revision, pair = await CandidateQueue(call, request.name).first()
    if pair is None:
        raise ElectionNoLeader
    return LeaderResponse(header=call.header(revision), kv=pair)


@stream(_ELECTION + "Observe", json="election/observe")
async def observe(call: StreamCall) -> None:
    """Sends the current leader, then each change of its value and each new leader."""
    request = await call.receive(LeaderRequest) or LeaderRequest()
    with errors_as_unknown():
        await _observe(call, request)


async def _observe(call: StreamCall, request: LeaderRequest) -> None:
    queue = CandidateQueue(call, request.name)
    last_sent, find_leader = None, queue.first
    while True:
        revision, pair = await find_leader()
        find_leader = queue.first_after_event
        if pair is None:
            pair = await queue.wait_for_entry(revision + 1)
            if pair is None:
                continue
            revision = pair.mod_revision
        # The events may also have ended because of a compaction, with the leader unchanged.
        if pair != last_sent:
            last_sent = pair
            await call.send(LeaderResponse(header=call.header(revision), kv=pair))
        async with aclosing(queue.events(revision + 1, (pair.key, b""))) as events:
            async for event in events:
                if event.is_delete:
                    break
                last_sent = KeyValue.FromString(event.pair)
                await call.send(LeaderResponse(header=call.header(event.revision), kv=last_sent))
