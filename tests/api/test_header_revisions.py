"""A response's header has the revision of its data, also if writes happen while the response is built.

A client that watches from the next revision on would otherwise never see those writes.
"""

import json

import pytest

from miniraft.api.direct import DirectStreamCall, DirectUnaryCall
from miniraft.member.maintenance import hash_questions
from miniraft.pb import rpc_pb2 as rpc
from miniraft.pb.election_pb2 import LeaderRequest
from miniraft.pb.lock_pb2 import LockRequest
from tests.api.direct_client import BY_NAME
from tests.api.responses.filled_member import ALL, FEW, LISTING, SHORT_STEP, Filled
from tests.member.driven import DrivenCluster
from tests.storage.keyspace.helpers import put
from tests.support.short_steps import shorten_steps


@pytest.fixture
def member(monkeypatch):
    shorten_steps(monkeypatch, SHORT_STEP)
    monkeypatch.setattr(hash_questions, "_STEP_REVISIONS", SHORT_STEP)
    return Filled(FEW)


def write_between_turns(member):
    """Runs the member until it is idle; adds a key after each turn, unless a write is in progress."""
    before = member.keyspace.revision
    while member.turn():
        if not member.service.member.store.is_changing:
            put(member.keyspace, b"k/new%d" % member.keyspace.revision)
    assert member.keyspace.revision > before + 2


def answered(member, path, request):
    member.post(path, request)
    write_between_turns(member)
    response = json.loads(member.response())
    return int(response["header"]["revision"]), response


def count_at(member, revision):
    return member.keyspace.range(rpc.RangeRequest(**ALL, revision=revision)).count


def test_a_range(member):
    revision, response = answered(member, "kv/range", rpc.RangeRequest(**ALL))
    assert len(response["kvs"]) == int(response["count"]) == count_at(member, revision)


@pytest.mark.parametrize("writes", [[], [{"request_put": {"key": b"x"}}]])
def test_a_transaction(member, writes):
    revision, response = answered(member, "kv/txn", rpc.TxnRequest(success=[LISTING, LISTING, *writes]))
    for listed in response["responses"][:2]:
        assert len(listed["response_range"]["kvs"]) == count_at(member, revision)


def test_a_delete(member):
    revision, response = answered(member, "kv/deleterange", rpc.DeleteRangeRequest(**ALL, prev_kv=True))
    assert (count_at(member, revision - 1), count_at(member, revision)) == (len(response["prev_kvs"]), 0)


@pytest.mark.parametrize("asked_revision", [0, -1, FEW // 2])
def test_a_range_stream(member, asked_revision):
    request = rpc.RangeRequest(**ALL, revision=asked_revision)
    expected, parts = member.keyspace.range(request), []
    call = DirectStreamCall(member.api.context, "/etcdserverpb.KV/RangeStream", parts.append, bool)
    call.add_request(request.SerializeToString())
    write_between_turns(member)
    listed = rpc.RangeStreamResponse.FromString(b"".join(parts)).range_response
    assert (listed.header.revision, len(listed.kvs)) == (expected.revision, expected.count)


def test_a_hash_of_the_current_revision(member):
    revision, response = answered(member, "maintenance/hashkv", rpc.HashKVRequest())
    assert response["hash"] == member.keyspace.hash_kv(revision).hash


def test_a_hash_of_the_store(member):
    async def hash_store():
        await member.host.sleep(0)
        await member.host.sleep(0)
        return 1

    member.host.hash_store, before = hash_store, member.keyspace.revision
    assert answered(member, "maintenance/hash", rpc.HashRequest())[0] == before


def test_the_leader_of_an_election(member):
    before = member.keyspace.revision
    assert answered(member, "election/leader", LeaderRequest(name=b"k"))[0] == before


def test_a_lock(member):
    member.keyspace.leases.grant(FEW + 1, 60)
    revision, _ = answered(member, "lock/lock", LockRequest(name=b"lock", lease=FEW + 1))
    assert member.keyspace.range(rpc.RangeRequest(key=b"lock/65", revision=revision - 1)).count == 0
    assert member.keyspace.range(rpc.RangeRequest(key=b"lock/65", revision=revision)).count == 1


LEADER = {"leader": {"name": b"e", "key": b"e/7", "rev": 2, "lease": 7}}
WRITES = {
    "KV/Put": {"key": b"k"},
    "KV/DeleteRange": {"key": b"e/7"},
    "KV/Txn": {"success": [{"request_put": {"key": b"k"}}]},
    "Lease/LeaseRevoke": {"ID": 7},
    "Lock/Lock": {"name": b"l", "lease": 7},
    "Lock/Unlock": {"key": b"e/7"},
    "Election/Proclaim": LEADER,
    "Election/Resign": LEADER,
}


@pytest.mark.parametrize("name", WRITES)
def test_a_write_that_is_applied_together_with_a_later_one(name):
    cluster, operation, responses = DrivenCluster(1), BY_NAME[name], []
    (node,) = cluster.nodes
    cluster.run(node.service.grant_lease(7, 60))
    cluster.call(node, "KV/Put", rpc.PutRequest(key=b"e/7", lease=7))
    request = operation.request(**WRITES[name]).SerializeToString()
    DirectUnaryCall(
        node.driver.context, operation.path, request, lambda response, _: responses.append(response)
    )
    node.put("later")
    cluster.pump()
    assert operation.response.FromString(*responses).header.revision == 3
    assert node.answers.result("later").revision == 4
