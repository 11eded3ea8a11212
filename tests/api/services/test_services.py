"""KV, Cluster, Maintenance and Health through grpcio: responses, and etcd's errors."""

import grpc
import pytest

from miniraft.pb.health_pb2 import HealthCheckRequest, HealthCheckResponse, HealthListRequest
from miniraft.pb.rpc_pb2 import (
    AlarmRequest,
    CompactionRequest,
    Compare,
    DeleteRangeRequest,
    HashKVRequest,
    MemberListRequest,
    MoveLeaderRequest,
    PutRequest,
    RangeRequest,
    RequestOp,
    StatusRequest,
    TxnRequest,
)
from miniraft.storage.steps import run
from tests.support.memory_service import CLUSTER_ID, MEMBER_ID
from tests.support.patience import PATIENCE_SECONDS
from tests.support.waiting import until

pytestmark = pytest.mark.real_time


# KV -------------------------------------------------------------------------------------------
def test_put_and_range(api):
    put = api.call("KV/Put", PutRequest(key=b"k", value=b"v"))
    assert (put.header.cluster_id, put.header.member_id) == (CLUSTER_ID, MEMBER_ID)
    assert (put.header.revision, put.header.raft_term) == (2, 3)
    for serializable in (False, True):
        answer = api.call("KV/Range", RangeRequest(key=b"k", serializable=serializable))
        (pair,) = answer.kvs
        assert (pair.key, pair.value, pair.mod_revision) == (b"k", b"v", 2)
        assert (answer.count, answer.more, answer.header.revision) == (1, False, 2)


def test_only_linearizable_reads_ask_for_the_read_index(api):
    def rounds(name, request):
        before = api.service.read_index_rounds
        api.call(name, request)
        return api.service.read_index_rounds - before

    def reading(serializable):
        return RequestOp(request_range=RangeRequest(key=b"k", serializable=serializable))

    assert rounds("KV/Range", RangeRequest(key=b"k")) == 1
    assert rounds("KV/Range", RangeRequest(key=b"k", serializable=True)) == 0
    assert rounds("KV/Txn", TxnRequest(success=[reading(True), reading(False)])) == 1
    assert rounds("KV/Txn", TxnRequest(success=[reading(True)], failure=[reading(True)])) == 0
    assert rounds("KV/Txn", TxnRequest(compare=[Compare(key=b"k")])) == 1
    assert rounds("KV/Txn", TxnRequest()) == 1
    assert rounds("Cluster/MemberList", MemberListRequest(linearizable=True)) == 1
    assert rounds("Cluster/MemberList", MemberListRequest()) == 0
    assert rounds("KV/Put", PutRequest(key=b"k")) == 0
    before = api.service.read_index_rounds
    stream_chunks(api, RangeRequest(key=b"k"))
    assert api.service.read_index_rounds == before + 1


def test_delete_range_and_previous_pairs(api):
    api.call("KV/Put", PutRequest(key=b"a", value=b"1"))
    again = api.call("KV/Put", PutRequest(key=b"a", value=b"2", prev_kv=True))
    assert again.prev_kv.value == b"1"
    deleted = api.call("KV/DeleteRange", DeleteRangeRequest(key=b"a", range_end=b"b", prev_kv=True))
    assert (deleted.deleted, [pair.value for pair in deleted.prev_kvs]) == (1, [b"2"])
    assert api.call("KV/Range", RangeRequest(key=b"a")).count == 0


def test_txn_reads_and_writes(api):
    put = RequestOp(request_put=PutRequest(key=b"k", value=b"v"))
    get = RequestOp(request_range=RangeRequest(key=b"k"))
    absent = Compare(key=b"k", target=Compare.CREATE, result=Compare.EQUAL, create_revision=0)
    created = api.call("KV/Txn", TxnRequest(compare=[absent], success=[put, get], failure=[get]))
    assert created.succeeded
    assert created.responses[1].response_range.kvs[0].value == b"v"
    assert created.responses[0].response_put.header.revision == 2
    assert created.responses[0].response_put.header.cluster_id == 0
    seen = api.call("KV/Txn", TxnRequest(compare=[absent], success=[get], failure=[get]))
    assert not seen.succeeded
    assert (seen.header.revision, seen.responses[0].response_range.count) == (2, 1)


def test_compact(api):
    for value in (b"1", b"2"):
        api.call("KV/Put", PutRequest(key=b"k", value=value))
    assert api.call("KV/Compact", CompactionRequest(revision=3)).header.revision == 3
    assert api.failure("KV/Range", RangeRequest(key=b"k", revision=2)) == (
        "OUT_OF_RANGE",
        "etcdserver: mvcc: required revision has been compacted",
    )
    assert api.failure("KV/Compact", CompactionRequest(revision=9))[1] == (
        "etcdserver: mvcc: required revision is a future revision"
    )


def test_writes_are_proposed_as_the_client_encoded_them(api):
    proposed = []
    propose = api.service.propose

    def record(kind, request, header=b""):
        proposed.append((kind, request))
        return propose(kind, request, header)

    api.service.propose = record
    raw = b"\x12\x01v\x0a\x01k\xfa\x01\x01x"  # fields out of order, one unknown
    api.own_channel.unary_unary("/etcdserverpb.KV/Put")(raw, timeout=PATIENCE_SECONDS)
    assert proposed == [(4, raw)]


# KV/RangeStream -------------------------------------------------------------------------------
def stream_chunks(api, request):
    return [answer.range_response for answer in api.responses("KV/RangeStream", request)]


def test_range_stream_sends_growing_chunks_of_one_revision(api):
    for number in range(100):
        api.put(b"k%03d" % number, b"v")
    whole = api.call("KV/Range", RangeRequest(key=b"k", range_end=b"l"))
    chunks = stream_chunks(api, RangeRequest(key=b"k", range_end=b"l"))
    assert [len(chunk.kvs) for chunk in chunks] == [10, 20, 40, 30]
    assert [pair for chunk in chunks for pair in chunk.kvs] == list(whole.kvs)
    assert not any(chunk.HasField("header") or chunk.count or chunk.more for chunk in chunks[:-1])
    assert (chunks[-1].header, chunks[-1].count, chunks[-1].more) == (whole.header, 100, False)


@pytest.mark.parametrize("revision", [0, -1])  # both ask for the current one
def test_range_stream_does_not_see_concurrent_writes(api, revision):
    for number in range(30):
        api.put(b"k%03d" % number, b"old")
    keyspace = api.service.member.keyspace
    read, written = api.service.read_in_turns, []

    async def range_then_write(begin):
        result = await read(begin)
        written.append(keyspace.put(PutRequest(key=b"k029", value=b"new")))
        return result

    api.service.read_in_turns = range_then_write
    chunks = stream_chunks(api, RangeRequest(key=b"k", range_end=b"l", revision=revision))
    assert len(written) == len(chunks) > 1
    assert {pair.value for chunk in chunks for pair in chunk.kvs} == {b"old"}


def test_range_stream_honours_limit_and_count(api):
    for number in range(30):
        api.put(b"k%03d" % number, b"v")
    chunks = stream_chunks(api, RangeRequest(key=b"k", range_end=b"l", limit=15))
    assert [len(chunk.kvs) for chunk in chunks] == [10, 5]
    assert (chunks[-1].count, chunks[-1].more) == (30, True)
    (only,) = stream_chunks(api, RangeRequest(key=b"k", range_end=b"l", count_only=True))
    assert (only.count, len(only.kvs)) == (30, 0)


@pytest.mark.parametrize(
    ("request_", "text"),
    [
        (
            RangeRequest(key=b"k", sort_order=RangeRequest.DESCEND),
            "RangeStream does not support custom sort orders",
        ),
        (RangeRequest(key=b"k", sort_target="MOD"), "RangeStream does not support custom sort orders"),
        (RangeRequest(key=b"k", min_mod_revision=1), "RangeStream does not support revision filters"),
    ],
)
def test_range_stream_refuses_sorting_and_filters(api, request_, text):
    with pytest.raises(grpc.RpcError) as raised:
        stream_chunks(api, request_)
    assert (raised.value.code(), raised.value.details()) == (grpc.StatusCode.UNIMPLEMENTED, text)


# Cluster and Maintenance ----------------------------------------------------------------------
def test_member_list_has_no_revision(api):
    answer = api.call("Cluster/MemberList", MemberListRequest(linearizable=True))
    assert (answer.header.revision, answer.header.raft_term) == (0, 3)
    (member,) = answer.members
    assert (member.ID, member.name, list(member.clientURLs)) == (MEMBER_ID, "one", ["http://127.0.0.1:2379"])


def test_status(api):
    status = api.call("Maintenance/Status", StatusRequest())
    assert status.version == "3.7.1"
    assert status.storageVersion == "3.7.0"
    assert (status.dbSize, status.dbSizeInUse, status.dbSizeQuota) == (20480, 16384, 2147483648)
    assert (status.leader, status.raftTerm, status.raftIndex) == (MEMBER_ID, 3, 10)
    assert status.HasField("downgradeInfo")
    assert list(status.errors) == []
    api.service.member.raft.leader = 0
    assert list(api.call("Maintenance/Status", StatusRequest()).errors) == ["etcdserver: no leader"]


def test_hash_kv(api):
    api.put(b"k", b"v")
    answer = api.call("Maintenance/HashKV", HashKVRequest())
    expected = api.do(api.service.member.keyspace.hash_kv, 0)
    assert (answer.hash, answer.compact_revision, answer.hash_revision) == expected
    assert api.failure("Maintenance/HashKV", HashKVRequest(revision=99))[0] == "OUT_OF_RANGE"


def test_hash_kv_after_the_last_key_is_deleted_includes_the_pairs_as_of_the_compaction(api):
    """That is etcd's hash, and not the one that the members compare."""
    keyspace = api.service.member.keyspace
    api.put(b"k", b"v")
    api.call("KV/Compact", CompactionRequest(revision=2))
    api.call("KV/DeleteRange", DeleteRangeRequest(key=b"k"))
    answer = api.call("Maintenance/HashKV", HashKVRequest())
    assert answer.hash == api.do(keyspace.hash_kv, 0).hash
    assert answer.hash != api.do(run, keyspace.hash_in_steps(0, 10)).hash


def test_alarms(api):
    def alarms(**fields):
        answer = api.call("Maintenance/Alarm", AlarmRequest(**fields))
        return [(alarm.memberID, alarm.alarm) for alarm in answer.alarms]

    assert alarms() == []
    assert alarms(action=AlarmRequest.ACTIVATE, memberID=MEMBER_ID, alarm=1) == [(MEMBER_ID, 1)]
    assert alarms(action=AlarmRequest.ACTIVATE, memberID=7, alarm=2) == [(7, 2)]
    assert alarms() == [(7, 2), (MEMBER_ID, 1)]
    assert alarms(alarm=2) == [(7, 2)]
    assert alarms(action=AlarmRequest.DEACTIVATE, memberID=7, alarm=2) == [(7, 2)]
    assert alarms(action=AlarmRequest.DEACTIVATE, memberID=7, alarm=2) == []


def test_move_leader(api):
    answer = api.call("Maintenance/MoveLeader", MoveLeaderRequest(targetID=42))
    assert not answer.HasField("header")
    assert api.service.transferred_to == [42]
    api.service.member.raft.leader = 42
    assert api.failure("Maintenance/MoveLeader", MoveLeaderRequest(targetID=1)) == (
        "FAILED_PRECONDITION",
        "etcdserver: not leader",
    )


# Health ---------------------------------------------------------------------------------------
def test_health_service(api):
    assert api.call("Health/Check", HealthCheckRequest()).status == HealthCheckResponse.SERVING
    assert api.failure("Health/Check", HealthCheckRequest(service="x")) == ("NOT_FOUND", "unknown service")
    listed = api.call("Health/List", HealthListRequest()).statuses
    assert {name: answer.status for name, answer in listed.items()} == {"": HealthCheckResponse.SERVING}


def test_health_watch_stays_open_until_the_client_leaves(api):
    for service, status in (("", HealthCheckResponse.SERVING), ("x", HealthCheckResponse.SERVICE_UNKNOWN)):
        stream = api.responses("Health/Watch", HealthCheckRequest(service=service))
        assert next(stream).status == status
        assert api.waiting_count() == 1
        stream.cancel()
        until(lambda: api.waiting_count() == 0)


# Errors ---------------------------------------------------------------------------------------
@pytest.mark.parametrize(
    ("name", "request_", "code", "text"),
    [
        ("KV/Range", RangeRequest(), "INVALID_ARGUMENT", "etcdserver: key is not provided"),
        (
            "KV/Range",
            RangeRequest(key=b"k", sort_order=9),
            "INVALID_ARGUMENT",
            "etcdserver: invalid sort option",
        ),
        ("KV/Put", PutRequest(), "INVALID_ARGUMENT", "etcdserver: key is not provided"),
        (
            "KV/Put",
            PutRequest(key=b"k", value=b"v", ignore_value=True),
            "INVALID_ARGUMENT",
            "etcdserver: value is provided",
        ),
        (
            "KV/Put",
            PutRequest(key=b"k", ignore_value=True),
            "INVALID_ARGUMENT",
            "etcdserver: key not found",
        ),
        ("KV/Put", PutRequest(key=b"k", lease=7), "NOT_FOUND", "etcdserver: requested lease not found"),
        ("KV/DeleteRange", DeleteRangeRequest(), "INVALID_ARGUMENT", "etcdserver: key is not provided"),
        (
            "KV/Txn",
            TxnRequest(success=[RequestOp(request_put=PutRequest(key=b"k"))] * 2),
            "INVALID_ARGUMENT",
            "etcdserver: duplicate key given in txn request",
        ),
        (
            "KV/Txn",
            TxnRequest(compare=[Compare(key=b"k")] * 129),
            "INVALID_ARGUMENT",
            "etcdserver: too many operations in txn request",
        ),
        ("KV/Txn", TxnRequest(success=[RequestOp()]), "INVALID_ARGUMENT", "etcdserver: key not found"),
    ],
)
def test_errors_match_etcds(shared_api, name, request_, code, text):
    assert shared_api.failure(name, request_) == (code, text)


def test_the_quota_is_checked_after_the_request(api):
    api.service.has_space = False
    no_space = ("RESOURCE_EXHAUSTED", "etcdserver: mvcc: database space exceeded")
    assert api.failure("KV/Put", PutRequest())[0] == "INVALID_ARGUMENT"
    assert api.failure("KV/Put", PutRequest(key=b"k")) == no_space
    put = RequestOp(request_put=PutRequest(key=b"k"))
    assert api.failure("KV/Txn", TxnRequest(success=[put])) == no_space
    assert api.call("KV/DeleteRange", DeleteRangeRequest(key=b"k")).deleted == 0


def test_has_leader(api):
    required = [("hasleader", "true")]
    assert api.call("KV/Range", RangeRequest(key=b"k"), metadata=required).count == 0
    api.service.member.raft.leader = 0
    assert api.failure("KV/Range", RangeRequest(key=b"k"), metadata=required) == (
        "UNAVAILABLE",
        "etcdserver: no leader",
    )
    assert api.call("KV/Range", RangeRequest(key=b"k", serializable=True)).count == 0


def test_a_learner_serves_only_serializable_reads_and_status(api):
    api.service.member.is_learner = True
    unsupported = ("FAILED_PRECONDITION", "etcdserver: rpc not supported for learner")
    assert api.failure("KV/Range", RangeRequest(key=b"k")) == unsupported
    assert api.failure("KV/Put", PutRequest(key=b"k")) == unsupported
    assert api.failure("Cluster/MemberList", MemberListRequest()) == unsupported
    assert api.call("KV/Range", RangeRequest(key=b"k", serializable=True)).count == 0
    assert api.call("Maintenance/Status", StatusRequest()).version == "3.7.1"
