"""In-process calls: no network, no event loop, and virtual time."""

from random import Random
from types import NoneType

import pytest

from miniraft.api.direct import DirectUnaryCall
from miniraft.common.tasks import InlineFuture
from miniraft.errors import Code
from miniraft.pb.election_pb2 import LeaderRequest, LeaderResponse
from miniraft.pb.lock_pb2 import LockRequest, LockResponse
from miniraft.pb.rpc_pb2 import (
    CompactionRequest,
    DeleteRangeRequest,
    LeaseTimeToLiveRequest,
    LeaseTimeToLiveResponse,
    PutRequest,
    RangeRequest,
    RangeResponse,
    TxnRequest,
)
from miniraft.storage.store import Bucket
from tests.api.direct_client import LOCK, OBSERVE, PUT, RANGE, Client
from tests.storage.keyspace.helpers import delete_keys

COMPACT, DELETE = "/etcdserverpb.KV/Compact", "/etcdserverpb.KV/DeleteRange"


@pytest.fixture
def client():
    return Client()


def test_calls_are_answered_synchronously(client):
    assert client.put(b"k", b"v") == 2
    _, (response,) = client.call(RANGE, RangeRequest(key=b"k"))
    assert RangeResponse.FromString(response).kvs[0].value == b"v"
    client.call(PUT, PutRequest())
    assert [error.message for error in client.errors] == ["etcdserver: key is not provided"]
    with pytest.raises(KeyError):
        client.call("/etcdserverpb.KV/Nothing", PutRequest())


@pytest.mark.parametrize(
    ("raw", "fast_path_type"),
    [
        (b"\x0a\x01k\x38\x01", bytes),
        (b"\x0a\x7f" + 127 * b"k" + b"\x38\x01", bytes),
        (b"\x0a\x03k\x38\x01\x38\x01", bytes),
        (b"\x0a\x01k", NoneType),  # linearizable
        (b"\x0a\x03k\x38\x01", NoneType),  # these bytes are part of the key
        (b"\x0a\x80\x01" + 128 * b"k" + b"\x38\x01", NoneType),  # two-byte lengths
        (b"\x0a\x81\x00k", NoneType),
        (b"\x0a\x00\x38\x01", NoneType),  # no key
        (b"\x0a\x00", NoneType),
        (b"\x38\x01", NoneType),
        (b"", NoneType),
        (b"\x0a\x01k\x38\x00", NoneType),
        (b"\x0a\x01k\x12\x01l\x38\x01", NoneType),  # a range
        (b"\x0a\x01k\x20\x01\x38\x01", NoneType),  # at revision 1
        (b"\x0a\x01k\x48\x01", NoneType),  # count_only
        (b"\x0a\x04k\x38\x01", NoneType),  # truncated
    ],
)
def test_the_range_fast_path_answers_like_the_general_path(client, raw, fast_path_type):
    for key in (b"k", 127 * b"k", 128 * b"k", b"k\x38\x01"):
        client.put(key, b"v")
    answers = []

    def answered(response, error):
        answers.append((response, error and (error.code, error.message)))

    endpoint = client.context.endpoints[RANGE]
    served = endpoint.quick(DirectUnaryCall(client.context, RANGE, raw, answered), raw)
    assert type(served) is fast_path_type
    endpoint.quick = None
    DirectUnaryCall(client.context, RANGE, raw, answered)
    assert answers[0] == answers[1]


def test_a_call_that_waits_is_answered_by_the_event_that_it_waits_for(client):
    _, (first,) = client.call(LOCK, LockRequest(name=b"l"))
    _, second = client.call(LOCK, LockRequest(name=b"l"))
    assert (second, len(client.context.waiting)) == ([], 1)
    delete_keys(client.service.member.keyspace, [LockResponse.FromString(first).key])
    assert len(second) == 1
    assert not client.context.waiting


@pytest.mark.parametrize(
    ("timeout", "timeout_ms"), [(b"5S", 5000), (b"20m", 20), (b"1H", 3_600_000), (b"7u", 0)]
)
def test_a_deadline_fires_at_most_a_32nd_of_its_timeout_late(client, timeout, timeout_ms):
    client.service.hold_writes = True
    client.host.pass_time(12_345)
    client.call(PUT, PutRequest(key=b"k"), timeout=timeout)
    client.host.pass_time(timeout_ms)
    assert client.errors == []
    client.host.pass_time(max(8, timeout_ms // 32))
    assert [error.code for error in client.errors] == [Code.DEADLINE_EXCEEDED]


def test_distinct_timeouts_do_not_accumulate_timers(client):
    """Cancelled calls leave a bounded number of timers, whatever their timeouts."""
    client.service.hold_writes = True
    for number in range(3000):
        call, _ = client.call(PUT, PutRequest(key=b"k"), timeout=b"%dS" % (number * 33_333))
        call.cancel()
    assert len(client.host.timers) < 1500
    assert not client.context.waiting


def test_a_cancelled_call_gets_no_response(client):
    client.service.hold_writes = True
    call, responses = client.call(PUT, PutRequest(key=b"k"))
    call.cancel()
    (proposed,) = client.service.held
    assert client.service.member.withdrawn == [proposed]
    proposed.resolve(None)
    assert (responses, client.errors) == ([], [])
    assert client.context.endpoints[PUT].handled[Code.CANCELLED] == 1


def test_unread_responses_are_bounded(client):
    stream, responses = client.watch(b"k")
    for _ in range(100):
        client.put(b"k")
    assert len(responses) == 16
    while len(responses) < 101:
        stream.read()
    assert [response.header.revision for response in responses] == [1, *range(2, 102)]
    client.context.stop()
    assert [error.message for error in client.errors] == ["etcdserver: server stopped"]


def test_observers_of_one_election_share_the_search_for_its_next_leader(client):
    for key in (b"e/1", b"e/2", b"e/3", b"e/4", b"f/1", b"f/2"):
        client.put(key)
    observers = [client.stream(OBSERVE, LeaderRequest(name=n), LeaderResponse) for n in (b"e", b"e", b"f")]
    counters = client.service.member.keyspace.counters
    before = counters.ranges
    client.call(DELETE, DeleteRangeRequest(key=b"e/1"))
    client.call(DELETE, DeleteRangeRequest(key=b"f/1"))
    client.host.pass_time(0)
    assert counters.ranges == before + 2
    for key in (b"e/2", b"e/3"):
        client.call(DELETE, DeleteRangeRequest(key=key))
        client.host.pass_time(0)
    leaders = [b" ".join(response.kv.key for response in responses) for _, responses in observers]
    assert leaders == [b"e/1 e/2 e/3 e/4", b"e/1 e/2 e/3 e/4", b"f/1 f/2"]
    for stream, _ in observers:
        stream.cancel()


def test_an_observer_gets_a_leader_only_once_across_a_compaction(client):
    client.put(b"e/1", b"one")
    client.put(b"e/2", b"two")
    client.put(b"e/1", b"more")
    stream, responses = client.stream(OBSERVE, LeaderRequest(name=b"e"), LeaderResponse, max_unread=1)
    client.put(b"other")
    client.call(COMPACT, CompactionRequest(revision=client.put(b"other")))
    stream.read()
    client.host.pass_time(0)
    client.call(DELETE, DeleteRangeRequest(key=b"e/1"))
    client.host.pass_time(0)
    assert [response.kv.value for response in responses] == [b"more", b"two"]
    assert client.errors == []


def test_a_read_of_damaged_data_fails_with_unavailable(client):
    """Clients retry UNAVAILABLE on another member. The damaged value is not returned, and serving stops."""
    client.call(PUT, PutRequest(key=b"a", value=b"1"))
    store = client.service.member.store
    commit = store.begin_commit()
    commit.write()
    commit.finish()
    store.damage_value(Random(1), [Bucket.KEY])
    for request in (RangeRequest(key=b"a"), RangeRequest(key=b"a", serializable=True)):
        _, responses = client.call(RANGE, request)
        assert not responses
    assert {(error.code, error.message) for error in client.errors} == {
        (Code.UNAVAILABLE, "etcdserver: server stopped")
    }


def test_a_slow_request_is_logged(client):
    logged = []
    client.host.log = lambda level, message, **fields: logged.append((level, message, fields))
    client.service.delay_ms = 299
    client.call(PUT, PutRequest(key=b"quick"))
    client.host.pass_time(299)
    assert not logged
    client.service.delay_ms = 300
    for key in (b"slow", b"too"):  # one line a second is enough
        client.call(PUT, PutRequest(key=key))
    client.host.pass_time(300)
    ((level, message, fields),) = logged
    assert (level, message) == ("warn", "slow request")
    assert fields.pop("response size") > 0
    assert fields == {
        "cause": "slow-request",
        "time spent": "300ms",
        "remote": "local",
        "response type": PUT,
        "request size": 6,
        "request content": 'key:"slow"',
        "since_start": 1,
    }


@pytest.mark.parametrize(("terms_later", "read_indexes"), [(0, 0), (2, 1)])
def test_only_a_leader_that_has_answered_lists_the_keys_of_a_lease_at_once(client, terms_later, read_indexes):
    service, asked = client.service, []
    service.member.keyspace.leases.grant(7, 60)

    async def lease_time_to_live(_lease_id):
        service.member.raft.term += terms_later  # another leader may have answered
        return 60, 60

    async def read_index():
        asked.append(True)

    service.lease_time_to_live, service.read_index = lease_time_to_live, read_index
    _, responses = client.call("/etcdserverpb.Lease/LeaseTimeToLive", LeaseTimeToLiveRequest(ID=7, keys=True))
    assert (len(responses), len(asked)) == (1, read_indexes)


@pytest.mark.parametrize(("is_revoked", "expected"), [(False, (60, [b"a", b"b"])), (True, (-1, []))])
def test_a_member_catches_up_before_it_lists_the_keys_of_a_lease(client, is_revoked, expected):
    leases, caught_up = client.service.member.keyspace.leases, InlineFuture()
    lease = leases.grant(7, 60)
    client.service.member.raft.leader = client.service.member.member_id + 1
    client.service.read_index = lambda: caught_up
    _, responses = client.call("/etcdserverpb.Lease/LeaseTimeToLive", LeaseTimeToLiveRequest(ID=7, keys=True))
    if is_revoked:
        leases.remove(lease)
    for key in (b"b", b"a"):
        client.call(PUT, PutRequest(key=key, lease=7))
    caught_up.resolve(None)
    (response,) = map(LeaseTimeToLiveResponse.FromString, responses)
    assert (response.TTL, response.keys) == expected


def test_durations_do_not_pile_up_until_they_are_scraped(client):
    for _ in range(2000):
        client.call(RANGE, RangeRequest(key=b"a", serializable=True))
    histograms = (
        client.context.range_seconds[True],
        client.context.endpoints[RANGE].request_seconds[True][True],
    )
    assert [len(histogram._values) < 1000 for histogram in histograms] == [True, True]
    assert [histogram.settle().count for histogram in histograms] == [2000, 2000]


@pytest.mark.parametrize(
    ("path", "write"),
    [
        (PUT, PutRequest(key=b"k")),
        ("/etcdserverpb.KV/Txn", TxnRequest(success=[{"request_put": {"key": b"k"}}])),
        (LOCK, LockRequest(name=b"l", lease=7)),
    ],
    ids=["put", "txn", "lock"],
)
def test_a_full_disk_refuses_each_kind_of_put_before_it_is_proposed(client, path, write):
    service = client.service
    service.has_space, service.hold_writes = False, True
    service.member.is_full, service.member.shortage = True, "no space"
    client.call(path, write)
    assert service.held == []
    assert "this member is out of space" in client.errors[0].message
