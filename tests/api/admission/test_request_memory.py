"""The memory of requests is bounded by refusing the heaviest clients, and never by slowing a stream down."""

from random import Random

import pytest

from miniraft.api.admission.memory import STALL_MS
from miniraft.errors import Code
from miniraft.pb import rpc_pb2 as rpc
from miniraft.server.config.assembly import admission_limits
from miniraft.server.config.settings import ServerConfig
from tests.api.admission.rig import KIB, MIB, Call, Connection, Http1Call, JsonCall, Member, put

LIMIT_BYTES = 4 * MIB


@pytest.fixture
def member():
    member = Member(request_bytes=LIMIT_BYTES)
    member.service.delay_ms = 3
    return member


def framed(request):
    return b"\0" + request.ByteSize().to_bytes(4) + request.SerializeToString()


def unfinished(connection, size_bytes, method="KV/Put"):
    """Sends all but the last byte of a message."""
    call = Call(connection.client, method)
    call.send_data(framed(put(b"unfinished", size_bytes)[1])[:-1])
    return call


def complete(member, calls):
    """Sends the last bytes of `unfinished` calls."""
    for call in calls:
        call.send_end(b"\0")
    member.run(50)


def flooding(member):
    """Returns a connection that stays at its limit."""
    connection = Connection(member).flood(put(size_bytes=200 * KIB), 40)
    member.run(60)
    assert member.scheduler.monitor.refused_count
    return connection


@pytest.mark.parametrize("transport", ["send", "send_json"])
def test_within_the_bound_every_request_gets_through(member, transport):
    send = getattr(Connection(member), transport)
    calls = [send(*put(size_bytes=250 * KIB)) for _ in range(10)]
    member.finish(*calls)
    assert all(call.is_ok for call in calls)
    member.assert_idle()


@pytest.mark.medium
@pytest.mark.parametrize("transport", ["send", "send_json", "http1"])
@pytest.mark.parametrize(("connections", "in_flight", "size_kib"), [(1, 40, 300), (8, 8, 200), (30, 1, 500)])
def test_beyond_the_bound_requests_are_refused_and_not_applied(
    member, transport, connections, in_flight, size_kib
):
    clients, calls = [Connection(member) for _ in range(connections)], {}
    for number, client in enumerate(clients * in_flight):
        request = put(key := b"%d" % number, size_kib * KIB)
        calls[key] = (
            Http1Call(member, *request) if transport == "http1" else getattr(client, transport)(*request)
        )
    member.finish(*calls.values())
    stored = {key for key in calls if member.keyspace.get(key) is not None}
    assert all(call.is_ok if key in stored else call.is_refused for key, call in calls.items())
    assert len(calls) - len(stored) == member.scheduler.monitor.refused_count > 0
    assert len(stored) * size_kib * KIB > LIMIT_BYTES / 2, "the uploads must not all displace each other"
    assert LIMIT_BYTES * 0.8 < member.peak_bytes <= LIMIT_BYTES
    member.assert_idle()


@pytest.mark.parametrize("seed", range(6))
def test_a_sender_never_blocks_in_whatever_order_it_serves_its_streams(member, seed):
    """Like a proxy, it sends nothing else until its current frame has left."""
    random, connection = Random(seed), Connection(member)
    calls = [Call(connection.client, "KV/Put") for _ in range(20)]
    unsent = {call: framed(put(size_bytes=random.choice((10, 100_000, 900_000)))[1]) for call in calls}
    while unsent:
        call = random.choice([*unsent])
        data = unsent.pop(call)
        call.send_data(data[: 32 * KIB])
        if rest := data[32 * KIB :]:
            unsent[call] = rest
        member.turn()
        assert not call.unsent_bytes
    member.finish(*calls)
    assert all(call.is_ok or call.is_refused for call in calls)
    member.assert_idle()


@pytest.mark.medium
@pytest.mark.parametrize("seed", range(6))
def test_any_mix_of_sizes_and_cancellations_ends_and_leaks_nothing(member, seed):
    random, calls = Random(seed), []
    connections = [Connection(member) for _ in range(3)]
    for _ in range(60):
        connection = random.choice(connections)
        send = random.choice((connection.send, connection.send, connection.send_json))
        calls.append(send(*put(size_bytes=random.choice((0, 16_380, 20_000, 150_000, 600_000, 900_000)))))
        member.run(random.choice((0, 0, 0, 2)))
        if random.random() < 0.2 and isinstance(victim := random.choice(calls), Call):
            victim.cancel()
    member.finish(*calls)
    assert all(call.is_ok or call.is_refused or call.status.code is Code.CANCELLED for call in calls)
    assert member.peak_bytes <= LIMIT_BYTES
    member.assert_idle()


@pytest.mark.parametrize("seed", range(20))
def test_a_request_arrives_intact_however_it_is_cut_into_frames(member, seed):
    random, call = Random(seed), Call(Connection(member).client, "KV/Put")
    value = random.randbytes(random.choice((1, 30, 40_000)))
    unsent = framed(rpc.PutRequest(key=b"k", value=value))
    while unsent:
        size_bytes = random.choice((1, 2, 5, 9, 9000))
        call.send_data(unsent[:size_bytes])
        unsent = unsent[size_bytes:]
    member.finish(call)
    assert member.keyspace.get(b"k").endswith(value)
    member.assert_idle()


def test_renewals_and_urgent_calls_pass_on_a_connection_at_its_limit(member):
    connection = flooding(member)
    member.keyspace.leases.grant(7, 60)
    renewals = Call(connection.client, "Lease/LeaseKeepAlive")
    renewals.send_messages([rpc.LeaseKeepAliveRequest(ID=7).SerializeToString()] * 2000)
    status = connection.send("Maintenance/Status", rpc.StatusRequest())
    member.run(15)
    assert status.is_ok
    assert len(renewals.responses) == 2000


def test_a_lighter_client_takes_memory_from_the_uploads_of_a_heavy_one(member):
    suspended = Connection(member)
    held = [unfinished(suspended, 500 * KIB) for _ in range(7)]
    member.run(100)
    call = Connection(member).send(*put(size_bytes=MIB))
    member.finish(call)
    assert call.is_ok
    assert not any(upload.status for upload in held), "a proxy would lose an early response"
    complete(member, held)
    assert [upload.is_refused for upload in held] == [False] * 5 + [True] * 2


@pytest.mark.parametrize("method", ["KV/Put", "Watch/Watch"])
def test_stalled_uploads_keep_their_memory_only_until_it_is_needed(member, method):
    held = [unfinished(Connection(member), 200 * KIB, method) for _ in range(19)]
    member.skip(2 * STALL_MS // 1000)
    assert not member.scheduler.monitor.refused_count
    call = Connection(member).send(*put(size_bytes=MIB))  # the heaviest of all
    member.finish(call)
    assert call.is_ok
    complete(member, held)
    assert sum(upload.is_refused for upload in held) == 5


def test_a_json_stream_is_refused_too(member):
    connection = Connection(member)
    watches = [JsonCall(connection.client, b"/v3/watch") for _ in range(4)]
    for watch in watches:
        watch.send_data(b'{"create_request":{"key":"' + b"A" * MIB)
    member.run(100)
    assert [watch.is_refused for watch in watches] == [False, False, False, True]
    connection.server.lost()
    member.assert_idle()


def test_a_stream_carries_one_large_message_after_another(member):
    watch = Call(Connection(member).client, "Watch/Watch")
    sizes = (500_000, 1_800_000, 3, 2000, 600, 600, 70_000)
    for size_bytes in sizes:
        watch.send_message(rpc.WatchRequest(create_request={"key": b"w" * size_bytes}).SerializeToString())
    member.run(600)
    assert len(watch.responses) == len(sizes)
    member.assert_idle()


def test_a_json_stream_carries_one_large_message_after_another(member):
    watch = JsonCall(Connection(member).client, b"/v3/watch")
    for size_bytes in (200_000, 4, 600_000, 2000):
        watch.send_data(b'{"create_request":{"key":"%b"}}' % (b"AAAA" * size_bytes))
    member.run(400)
    assert watch.body.count(b'"created":true') == 4
    member.assert_idle()


@pytest.mark.medium
@pytest.mark.parametrize("ending", [b"", b"\0\0"], ids=["complete", "truncated"])
def test_the_input_of_a_stream_is_split_only_as_it_is_handled(member, ending):
    connection, watch_ids = Connection(member), range(1, 8001)
    watch = Call(connection.client, "Watch/Watch")
    creations = ({"key": b"k" * (1 if n % 3000 else 50_000), "watch_id": n} for n in watch_ids)
    watch.send_end(
        b"".join(framed(rpc.WatchRequest(create_request=request)) for request in creations), ending
    )
    member.run(4)
    (served,) = connection.server.streams.values()
    assert 0 < len(served.requests) < 1500
    assert member.memory.used_bytes > 150_000
    member.run(200)
    assert [rpc.WatchResponse.FromString(response).watch_id for response in watch.responses] == [*watch_ids]
    assert watch.status.code is Code.INTERNAL if ending else served.requests_have_ended
    member.assert_idle()


def test_a_lost_connection_frees_its_uploads(member):
    connection = flooding(member)
    member.connections.clear()
    connection.server.lost()
    member.assert_idle()


def test_the_largest_request_fits_however_low_the_flag_is():
    config = ServerConfig(max_request_memory_bytes=1)
    member = Member(request_bytes=admission_limits(config).request_bytes)
    call = Connection(member).send_json(*put(size_bytes=config.max_request_bytes - 100))
    member.finish(call)
    assert call.is_ok
