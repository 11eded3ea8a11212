"""The Watch service over gRPC, through the real listener."""

import contextlib
import time

import grpc
import pytest

from miniraft.api.application import ApiOptions
from miniraft.member.config import Limits
from miniraft.pb import rpc_pb2 as rpc
from miniraft.storage.steps import run
from tests.storage.keyspace.helpers import compact, delete_operation, put_operation
from tests.support.client_api import served
from tests.support.http2_client import Connection, framed
from tests.support.memory_service import MEMBER_ID, MemoryService
from tests.support.waiting import until
from tests.support.watch_client import WatchClient

pytestmark = pytest.mark.real_time


WATCH = "/etcdserverpb.Watch/Watch"


@pytest.fixture
def api(request):
    options = getattr(request, "param", {})
    limits = options.get("limits")
    api_options = ApiOptions(watch_progress_interval_ms=options.get("progress_interval_ms", 600_000))
    with served(MemoryService(limits), api=api_options) as served_api:
        yield served_api


def own_channel(api):
    """A channel with a connection of its own."""
    return api.channel(**{"grpc.max_receive_message_length": -1, "grpc.use_local_subchannel_pool": 1})


@contextlib.contextmanager
def watching(api, **options):
    """A watch stream on a connection of its own."""
    with own_channel(api) as channel, WatchClient(channel, **options) as client:
        yield client


def txn(api, *operations):
    api.do(run, api.service.member.keyspace.txn_in_steps(rpc.TxnRequest(success=operations)))


def test_created_then_events(api):
    with watching(api) as client:
        created = client.create(b"a")
        assert created == rpc.WatchResponse(
            header=rpc.ResponseHeader(
                cluster_id=api.service.member.cluster_id, member_id=MEMBER_ID, revision=1, raft_term=3
            ),
            created=True,
        )
        api.put(b"a", b"1")
        response = client.next()
        assert response.header.revision == 2
        (event,) = response.events
        assert (event.type, event.kv.key, event.kv.value) == (event.PUT, b"a", b"1")
        assert (event.kv.create_revision, event.kv.mod_revision, event.kv.version) == (2, 2, 1)
        assert not event.HasField("prev_kv")


def test_a_delete_event_has_only_key_and_revision_and_prev_kv_on_request(api):
    with watching(api) as client:
        client.create(b"a", b"c", prev_kv=True)
        client.create(b"a", b"c")
        txn(api, put_operation(b"a", b"1"), put_operation(b"b", b"2"))
        txn(api, delete_operation(b"a"), put_operation(b"b", b"3"))
        first = [client.next(), client.next()]
        assert {response.watch_id for response in first} == {0, 1}
        assert all(len(response.events) == 2 for response in first)
        second = {response.watch_id: response for response in (client.next(), client.next())}
        delete, put = second[0].events
        assert delete.type == delete.DELETE
        assert delete.kv.mod_revision == 3
        assert (delete.kv.key, delete.kv.value, delete.kv.version, delete.kv.create_revision) == (
            b"a",
            b"",
            0,
            0,
        )
        assert (delete.prev_kv.value, put.prev_kv.value) == (b"1", b"2")
        assert not any(event.HasField("prev_kv") for event in second[1].events)


def test_answers_come_in_the_order_of_the_requests(api):
    with watching(api) as client:
        for number in range(300):
            client.ask(b"k%d" % number, b"", watch_id=0 if number % 3 else 1000 + number)
        answers = [client.next() for _ in range(300)]
    automatic = iter(range(300))
    assert [answer.watch_id for answer in answers] == [
        next(automatic) if number % 3 else 1000 + number for number in range(300)
    ]


def test_negative_watch_ids_are_accepted(api):
    with watching(api) as client:
        assert client.create(b"a", watch_id=-5).watch_id == -5
        api.put(b"a")
        assert client.next().watch_id == -5


def test_refusals_leave_the_stream_usable(api):
    with watching(api) as client:
        for options, reason in (
            ({"start_revision": -1}, "etcdserver: mvcc: required revision has been compacted"),
            ({"range_end": b"a"}, "mvcc: watcher range is empty"),
        ):
            answer = client.create(b"b", **options)
            assert (answer.created, answer.canceled, answer.watch_id) == (True, True, -1)
            assert answer.cancel_reason == reason
            assert answer.compact_revision == 0
        client.send(rpc.WatchRequest())  # an empty request gets no response
        assert client.create(b"b").watch_id == 0


def test_a_compacted_watch_is_created_and_then_cancelled(api):
    api.put(b"a", count=5)
    api.do(compact, api.service.member.keyspace, 4)
    with watching(api) as client:
        assert client.create(b"a", start_revision=2).created
        end = client.next()
        assert (end.canceled, end.compact_revision, end.header.revision) == (True, 4, 0)
        assert end.header.member_id == MEMBER_ID
        assert end.cancel_reason == ""


def test_cancel_and_progress(api):
    with watching(api) as client:
        client.create(b"a")
        client.create(b"b")
        client.request_progress()
        assert (client.next().watch_id, client.is_silent()) == (-1, True)
        client.cancel(1)
        answer = client.next()
        assert (answer.watch_id, answer.canceled, answer.cancel_reason) == (1, True, "")
        client.cancel(1)
        api.put(b"b")
        api.put(b"a")
        assert client.next().watch_id == 0


def test_the_end_of_the_requests_is_not_the_end_of_the_stream(api):
    with watching(api) as client:
        client.create(b"a")
        client.end_requests()
        api.put(b"a")
        assert len(client.next().events) == 1


@pytest.mark.parametrize("api", [{"progress_interval_ms": 50}], indirect=True)
def test_periodic_progress_goes_only_to_watches_that_requested_it(api):
    with watching(api) as client:
        client.create(b"a")
        client.create(b"b", progress_notify=True)
        for _ in range(2):
            notification = client.next()
            assert (notification.watch_id, notification.header.revision, list(notification.events)) == (
                1,
                1,
                [],
            )
        api.put(b"x")
        until(lambda: client.next().header.revision == 2)


@pytest.mark.parametrize("api", [{"limits": Limits(max_request_bytes=1)}], indirect=True)
def test_large_responses_are_split_where_the_client_allows_it(api):
    value = b"x" * 200_000
    with watching(api) as client:
        client.create(b"a", b"z", fragment=True)
        client.create(b"a", b"z")
        operations = [put_operation(b"k%d" % number, value) for number in range(5)]
        txn(api, *operations)
        txn(api, put_operation(b"k", value * 5))
        responses = [client.next() for _ in range(6)]
    whole = [(len(r.events), r.fragment) for r in responses if r.watch_id == 1]
    parts = [(len(r.events), r.fragment, r.header.revision) for r in responses if r.watch_id == 0]
    assert whole == [(5, False), (1, False)]
    assert parts == [(2, True, 2), (2, True, 2), (1, False, 2), (1, False, 3)]


# How streams end ------------------------------------------------------------------------------
NO_LEADER = (grpc.StatusCode.UNAVAILABLE, "etcdserver: no leader")
REQUIRE_LEADER = (("hasleader", "true"),)


def final_error(client):
    """Returns code and text of the error that ends a stream."""
    error = client.next()
    return error.code(), error.details()


def test_no_leader_at_the_start(api):
    api.service.member.raft.leader = 0
    with watching(api, metadata=REQUIRE_LEADER) as client, watching(api) as other:
        assert final_error(client) == NO_LEADER
        assert other.create(b"a").created  # it did not ask for a leader


def test_losing_the_leader_ends_the_streams_that_require_one(api):
    with watching(api, metadata=REQUIRE_LEADER) as client, watching(api) as other:
        client.create(b"a")
        other.create(b"a")
        api.do(api.service.lose_leader)
        assert final_error(client) == NO_LEADER
        assert api.watches("watcher_count") == 1
        api.put(b"a")
        assert len(other.next().events) == 1


def test_a_stream_ends_with_the_server(api):
    with watching(api) as client:
        client.create(b"a")
        api.do(api.application.stop)
        assert final_error(client) == (grpc.StatusCode.UNAVAILABLE, "etcdserver: server stopped")


def test_a_malformed_request_ends_the_stream(api):
    stream = api.own_channel.stream_stream(WATCH)(iter([b"\xff\xff"]))
    with pytest.raises(grpc.RpcError) as raised:
        next(stream)
    assert raised.value.code() == grpc.StatusCode.INTERNAL
    assert api.watches("stream_count") == 0


# Many watches ---------------------------------------------------------------------------------
def test_ten_thousand_watches_do_not_slow_down_writes(api):
    """A write notifies the watches on its key without scanning the others."""
    keyspace = api.service.member.keyspace

    def seconds():
        """CPU time of this thread: how busy the machine is does not matter."""
        began = time.thread_time()
        for number in range(200):
            keyspace.put(rpc.PutRequest(key=b"k%d" % (number * 50), value=b"seen"))
        return time.thread_time() - began

    alone = api.do(seconds)
    creations = [
        framed(rpc.WatchRequest(create_request={"key": b"k%d" % number})) for number in range(10_000)
    ]
    with Connection(api.address) as connection:
        streams = [connection.open(WATCH, b"".join(creations[start::10]), reads=True) for start in range(10)]
        connection.until(lambda: api.watches("watcher_count") == 10_000)
        watched = api.do(seconds)
        connection.until(lambda: sum(connection.answer(s).body.count(b"seen") for s in streams) == 200)
    print(f"200 puts took {alone * 1000:.1f} ms alone, {watched * 1000:.1f} ms with 10,000 watches")
    assert watched < 10 * alone + 0.01
    until(lambda: api.watches("watcher_count") == 0)


@pytest.mark.parametrize("api", [{"limits": Limits(max_request_bytes=20_000)}], indirect=True)
@pytest.mark.parametrize("puts", [3, 700])
def test_watches_that_replay_the_same_history_each_get_what_they_asked_for(api, puts):
    for number in range(puts):
        api.put(b"a", b"%01000d" % number)
    kinds = [{}, {"prev_kv": True}, {"fragment": True}] * 2
    expected = [b"%01000d" % number for number in range(puts)]
    with own_channel(api) as channel:
        requests = [
            rpc.WatchRequest(create_request={"key": b"a", "start_revision": 2, **kind}) for kind in kinds
        ]
        call = channel.stream_stream(WATCH, rpc.WatchRequest.SerializeToString, rpc.WatchResponse.FromString)
        responses, events = call(iter(requests)), [[] for _ in kinds]
        while sum(map(len, events)) < puts * len(kinds):
            response = next(responses)
            events[response.watch_id] += response.events
            assert "fragment" not in kinds[response.watch_id] or response.ByteSize() < 20_000 + 512 * 1024
        responses.cancel()
    for kind, got in zip(kinds, events, strict=True):
        assert [event.kv.value for event in got] == expected
        assert [event.prev_kv.value for event in got[1:]] == (
            expected[:-1] if "prev_kv" in kind else [b""] * (puts - 1)
        )


def test_many_watches_get_the_events_of_a_burst_together_and_each_what_it_asked_for(api):
    def burst():
        for number in range(20):
            api.service.member.keyspace.put(rpc.PutRequest(key=b"a", value=b"%d" % number))

    kinds = [{}, {}, {"prev_kv": True}, {"prev_kv": True, "fragment": True}] * 5
    with watching(api) as client:
        for kind in kinds:
            client.create(b"a", **kind)
        api.do(burst)  # in one turn of the event loop, so no pause ends meanwhile
        first, rest = ([client.next() for _ in kinds] for _ in range(2))
    assert {(response.header.revision, len(response.events)) for response in first} == {(2, 1)}
    assert [(response.watch_id, response.header.revision) for response in rest] == [
        (n, 21) for n in range(20)
    ]
    for kind, response in zip(kinds, rest, strict=True):
        assert [(event.kv.value, event.prev_kv.value) for event in response.events] == [
            (b"%d" % number, b"%d" % (number - 1) if kind else b"") for number in range(1, 20)
        ]
