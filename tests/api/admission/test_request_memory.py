"""Large requests are slowed down by flow control: their memory is bounded, and all of them get through."""

from random import Random

import pytest

from miniraft.api.admission.memory import CALL_BYTES, STALL_MS, RequestNotSent
from miniraft.errors import Code, TooManyRequests
from miniraft.http.http2.receiving import THROTTLED_WINDOW_BYTES
from miniraft.pb import rpc_pb2 as rpc
from tests.api.admission.rig import KIB, MIB, WINDOW_BYTES, Call, Connection, Http1Call, JsonCall, Member, put

LIMIT_BYTES = MIB


@pytest.fixture
def member():
    member = Member(request_bytes=LIMIT_BYTES)
    member.service.delay_ms = 3
    return member


def is_throttled(connection):
    return connection.client.initial_window_bytes == THROTTLED_WINDOW_BYTES


def throttled(member):
    """Returns a connection that stays throttled."""
    connection = Connection(member).flood(put(size_bytes=100 * KIB), 40)
    member.run(30)
    assert is_throttled(connection)
    return connection


@pytest.mark.parametrize("transport", ["send", "send_json"])
@pytest.mark.parametrize(("connections", "in_flight", "size_kib"), [(1, 40, 300), (8, 8, 200), (4, 70, 30)])
def test_memory_is_bounded_and_every_request_gets_through(
    member, transport, connections, in_flight, size_kib
):
    request = put(size_bytes=size_kib * KIB)
    clients = [Connection(member) for _ in range(connections)]
    calls = [getattr(client, transport)(*request) for client in clients for _ in range(in_flight)]
    member.finish(*calls)
    assert all(call.is_ok for call in calls), {call.status for call in calls}
    started_bytes = len(calls) * (THROTTLED_WINDOW_BYTES + CALL_BYTES)
    largest_bytes = size_kib * KIB * 4 // 3
    bound_bytes = 2 * LIMIT_BYTES + largest_bytes + connections * 2 * WINDOW_BYTES + started_bytes
    assert LIMIT_BYTES < member.peak_bytes <= bound_bytes < len(calls) * size_kib * KIB * 0.7
    member.assert_idle()
    assert not any(map(is_throttled, clients))


def test_http1_is_not_read_while_memory_is_short(member):
    calls = [Http1Call(member, *put(size_bytes=MIB)) for _ in range(12)]
    member.finish(*calls)
    assert all(call.is_ok for call in calls)
    assert member.peak_bytes <= 3 * LIMIT_BYTES + len(calls) * 320 * KIB
    member.assert_idle()


@pytest.mark.parametrize("seed", range(6))
def test_any_mix_of_sizes_and_cancellations_ends_and_leaks_nothing(member, seed):
    random, calls = Random(seed), []
    connections = [Connection(member) for _ in range(3)]
    for _ in range(60):
        connection = random.choice(connections)
        send = random.choice((connection.send, connection.send, connection.send_json))
        calls.append(send(*put(size_bytes=random.choice((0, 1015, 1020, 20_000, 150_000, 600_000)))))
        member.run(random.choice((0, 0, 0, 2)))
        if random.random() < 0.2 and isinstance(victim := random.choice(calls), Call):
            victim.cancel()
    member.finish(*calls)
    assert all(call.is_ok or call.status.code is Code.CANCELLED for call in calls)
    member.assert_idle()


def test_the_largest_message_gets_through_although_it_exceeds_the_bound(member):
    call = throttled(member).send(*put(size_bytes=1536 * KIB - 100))
    member.finish(call)
    assert call.is_ok


def test_small_and_urgent_requests_pass_on_a_throttled_connection(member):
    connection = throttled(member)
    member.keyspace.leases.grant(7, 60)
    renewals = Call(connection.client, "Lease/LeaseKeepAlive")
    renewals.send_messages([rpc.LeaseKeepAliveRequest(ID=7).SerializeToString()] * 500)
    assert member.finish(connection.send("Maintenance/Status", rpc.StatusRequest())) <= 3
    member.run(50)
    assert len(renewals.responses) == 500


@pytest.mark.parametrize("is_short", [False, True])
def test_a_stream_carries_one_large_message_after_another(member, is_short):
    connection = throttled(member) if is_short else Connection(member)
    watch = Call(connection.client, "Watch/Watch")
    sizes = (500_000, 1_800_000, 3, 2000, 600, 600, 70_000)
    for size_bytes in sizes:
        watch.send_message(rpc.WatchRequest(create_request={"key": b"w" * size_bytes}).SerializeToString())
    member.run(600)
    assert len(watch.responses) == len(sizes)


def test_a_json_stream_carries_large_messages_on_a_throttled_connection(member):
    watch = JsonCall(throttled(member).client, b"/v3/watch")
    for size_bytes in (200_000, 4, 2000):
        watch.send_data(b'{"create_request":{"key":"%b"}}' % (b"AAAA" * size_bytes))
    member.run(400)
    assert watch.body.count(b'"created":true') == 3


def test_a_light_connection_is_not_throttled_beside_heavy_ones(member):
    throttled(member)
    light = Connection(member)
    assert member.finish(light.send(*put(size_bytes=2 * KIB))) <= 10
    assert not is_throttled(light)


def test_a_client_that_stops_sending_keeps_its_grant_only_while_nobody_waits(member):
    stalled = Connection(member)
    calls = [stalled.send(*put(size_bytes=1400 * KIB)) for _ in range(2)]
    while not is_throttled(stalled):
        member.turn()
    stalled.is_sending = False
    member.skip(2 * STALL_MS // 1000)
    assert [call.status for call in calls] == [None, None]
    waiting = Connection(member).send(*put(size_bytes=500 * KIB))
    member.skip(STALL_MS // 1000 + 2)
    assert calls[0].status[:2] == (Code.UNAVAILABLE, RequestNotSent.message)
    stalled.is_sending = True
    member.finish(waiting, calls[1])
    assert waiting.is_ok
    assert calls[1].is_ok
    member.assert_idle()


def test_an_upload_waits_for_a_minute_at_most(member):
    member.service.hold_writes = True
    connection = Connection(member)
    calls = [connection.send(*put(size_bytes=1400 * KIB)) for _ in range(2)]
    member.run(50)
    member.skip(62)
    assert calls[0].status is None
    assert calls[1].status.message == TooManyRequests.message
    assert len(member.service.held) == 1


def test_the_number_of_waiting_uploads_is_bounded():
    member = Member(request_bytes=64 * KIB, max_waiting_bytes=100 * CALL_BYTES)
    member.service.hold_writes = True
    heavy, light = Connection(member), Connection(member)
    heavy.send(*put(size_bytes=300 * KIB))  # gets the only grant, and keeps it
    member.run(20)
    many = [heavy.send(*put(size_bytes=8 * KIB)) for _ in range(200)]
    few = [light.send(*put(size_bytes=200 * KIB)) for _ in range(5)]
    member.skip(2)
    assert [call.status and call.status.message for call in many] == [None] * 50 + [
        TooManyRequests.message
    ] * 150
    assert not any(call.status for call in few)


def test_a_lost_connection_frees_its_uploads(member):
    connection = throttled(member)
    member.connections.clear()
    connection.server.lost()
    member.assert_idle()
