"""The bound on response memory, on real connection objects and a virtual clock.

A client that does not read is a connection whose socket is full. Memory is measured by tracemalloc, so that
it does not depend on the member's own accounting.
"""

import random

import grpc
import pytest

from miniraft.api.direct import DirectStreamCall
from miniraft.api.responses import memory as memory_module
from miniraft.api.responses import reservations
from miniraft.api.responses.memory import STALL_MS, Holder, ResponseMemory, ResponseNotRead
from miniraft.api.services.maintenance import MAX_BACKUPS
from miniraft.errors import Code
from miniraft.http.http2 import server
from miniraft.pb import rpc_pb2 as rpc
from tests.api.responses.large_responses import (
    ALL,
    GETS,
    KEYS,
    LIMIT_BYTES,
    LIST,
    MEDIUM_BYTES,
    NEVER,
    PUT,
    REQUESTS,
    RESPONSE_BYTES,
    VALUE_BYTES,
    Grpc,
    Json,
    Member,
    at_most,
    listing,
    scaled_down,  # noqa: F401 (a fixture)
)
from tests.http import wire
from tests.storage.keyspace.helpers import delete, put
from tests.support.waiting import until


@pytest.fixture
def member():
    return Member()


@pytest.mark.slow
@pytest.mark.parametrize(
    ("kind", "name"),
    [(kind, name) for kind in (Grpc, Json) for name in REQUESTS if (kind, name) != (Json, "range stream")],
)
def test_large_responses_stay_within_the_bound_and_all_arrive(member, kind, name):
    requests = [REQUESTS[name](member, number) for number in range(12)]
    with at_most(LIMIT_BYTES + 3 * RESPONSE_BYTES):
        clients = [kind(member, reads=False).send(*request) for request in requests]
        member.run()
    assert member.memory.used_bytes > LIMIT_BYTES // 2
    for client in clients:
        client.read()
    member.run()
    assert [client.values() for client in clients] == [KEYS] * len(clients)
    member.assert_idle()


@pytest.mark.medium
@pytest.mark.parametrize("kind", [Grpc, Json])
@pytest.mark.parametrize(
    ("name", "request_"),
    [
        ("KV/Range", rpc.RangeRequest(key=b"k/01")),
        ("KV/Range", rpc.RangeRequest(key=b"k/01", serializable=True)),
        ("KV/Put", rpc.PutRequest(key=b"k/01", ignore_value=True, prev_kv=True)),
    ],
)
def test_single_large_values_wait_too(kind, name, request_):
    member = Member(limit_bytes=10 * VALUE_BYTES)
    clients = [kind(member, reads=False).send(name, request_) for _ in range(20)]
    member.run()
    assert member.memory.waiting_count >= 8
    for client in clients:
        client.read()
    member.run()
    assert [client.values() for client in clients] == [1] * len(clients)
    member.assert_idle()


def take_all_memory(member):
    """Returns a function that frees it again."""
    holders = [Holder(), Holder()]
    assert member.memory.reserve(holders[0], LIMIT_BYTES)
    while member.memory.reserve(holders[-1], MEDIUM_BYTES):
        holders.append(Holder())
    return lambda: [member.memory.ended(holder) for holder in holders]


@pytest.mark.parametrize("name", REQUESTS)
def test_each_kind_of_large_response_waits_before_it_is_built_or_anything_is_written(member, name):
    request, free = REQUESTS[name](member, 0), take_all_memory(member)
    revision = member.keyspace.revision
    client = Grpc(member).send(*request)
    member.run(0)
    assert (member.memory.waiting_count, member.keyspace.revision) == (1, revision)
    assert len(client.output) < VALUE_BYTES
    free()
    member.run(0)
    assert len(client.output) // VALUE_BYTES == KEYS
    member.assert_idle()


def test_only_a_new_event_that_grpc_watches_share_does_not_wait(member):
    free, request = take_all_memory(member), rpc.WatchRequest(create_request={**ALL, "prev_kv": True})
    clients = [kind(member).send("Watch/Watch", request) for kind in (Grpc, Json)]
    member.run(0)
    delete(member.keyspace, b"k/01")
    member.run(0)
    assert [len(client.output) > VALUE_BYTES for client in clients] == [True, False]
    delete(member.keyspace, b"k/02", b"k/04")  # too long for one step
    member.run(0)
    assert member.memory.waiting_count == 2
    free()
    member.run(0)
    assert [client.values() for client in clients] == [3, 3]


def test_watches_that_wait_together_all_catch_up(member):
    free, request = take_all_memory(member), REQUESTS["long revision"](member, 0)
    clients = [Grpc(member).send(*request) for _ in range(3)]
    member.run(0)
    free()
    member.run(0)
    assert [len(client.output) // VALUE_BYTES for client in clients] == [KEYS] * 3


def test_a_stream_waits_once_for_all_its_watches_and_returns_memory_that_they_no_longer_need(member):
    free = take_all_memory(member)
    stream = DirectStreamCall(member.api.context, "/etcdserverpb.Watch/Watch", lambda _: None, lambda _: None)
    for watch_id in (1, 2):
        creation = {**ALL, "start_revision": 1, "watch_id": watch_id}
        stream.add_request(rpc.WatchRequest(create_request=creation).SerializeToString())
    member.run(0)
    assert member.memory.waiting_count == 1
    for watch_id in (1, 2):
        stream.add_request(rpc.WatchRequest(cancel_request={"watch_id": watch_id}).SerializeToString())
    free()
    member.assert_idle()


def test_a_watch_whose_client_does_not_read_takes_no_place_in_the_line(member):
    take_all_memory(member)
    stream = DirectStreamCall(member.api.context, "/etcdserverpb.Watch/Watch", bool, bool, max_unread=1)
    stream.add_request(REQUESTS["history"]()[1].SerializeToString())
    member.run(0)
    assert member.memory.waiting_count == 0
    stream.read()
    member.run(0)
    assert member.memory.waiting_count == 1


def test_a_watch_waits_for_more_memory_only_after_it_has_sent_what_it_holds(member):
    client = Grpc(member).send("Watch/Watch", rpc.WatchRequest(create_request={**ALL, "prev_kv": True}))
    member.run(0)
    delete(member.keyspace, b"k/00", b"k/02")
    assert member.memory.used_bytes > 2 * VALUE_BYTES
    free = take_all_memory(member)
    delete(member.keyspace, b"k/02", b"k/04")
    assert member.memory.waiting_count == 0
    free()
    member.run(0)
    assert len(client.output) // VALUE_BYTES == 4


@pytest.mark.parametrize("name", ["history", "long revision"])
def test_a_watch_keeps_the_memory_that_it_has_waited_for(member, name):
    free, request = take_all_memory(member), REQUESTS[name](member, 0)
    client = Grpc(member).send(*request)
    member.run(0)
    for size_bytes in (LIMIT_BYTES, *[MEDIUM_BYTES] * 4):
        member.memory.wait(Holder(), size_bytes)
    free()
    member.run(0)
    assert len(client.output) > VALUE_BYTES


def test_a_write_whose_response_has_outgrown_its_estimate_is_answered_and_not_repeated(member):
    take_all_memory(member)
    member.service.delay_ms = 10
    client = Grpc(member).send("KV/Put", rpc.PutRequest(key=b"x", prev_kv=True))
    member.run(0)
    put(member.keyspace, b"x", bytes(VALUE_BYTES))
    member.run(20)
    assert (client.status(), client.values()) == (Code.OK, 1)


@pytest.mark.parametrize("name", ["reading txn", "range stream"])
def test_a_read_that_is_encoded_at_its_end_reserves_for_its_pairs_too(member, name):
    sizes_bytes, reserve = [], member.memory.reserve
    member.memory.reserve = lambda call, size_bytes: (
        sizes_bytes.append(size_bytes) or reserve(call, size_bytes)
    )
    Grpc(member).send(*REQUESTS[name]())
    member.run(0)
    assert [size_bytes // VALUE_BYTES for size_bytes in sizes_bytes[:3]] == [2, 4, 6]


@pytest.mark.parametrize("options", [{}, {"keys_only": True}])
def test_a_sort_by_value_waits_before_it_reads_any_value(member, options):
    take_all_memory(member)
    before = member.keyspace.counters.ranges
    Grpc(member).send("KV/Range", rpc.RangeRequest(**ALL, sort_target="VALUE", sort_order=2, **options))
    member.run(0)
    assert (member.memory.waiting_count, member.keyspace.counters.ranges) == (1, before)


def test_a_large_write_that_waits_for_its_commit_does_not_hold_up_large_reads(member):
    free, member.service.hold_writes = take_all_memory(member), True
    Grpc(member).send(*REQUESTS["delete"](member, 0))
    member.run(0)
    reader = Grpc(member).send("KV/Range", LIST)
    member.run(0)
    free()
    member.run(0)
    assert (len(member.service.held), reader.status()) == (1, Code.OK)


def test_a_burst_of_transactions_that_each_get_one_large_value(member):
    client = Grpc(member, reads=False)
    with at_most(2 * LIMIT_BYTES):
        for _ in range(300):
            client.send("KV/Txn", rpc.TxnRequest(success=GETS[:1]))
        member.run(0)


def test_reads_that_arrive_together_do_not_all_start_at_once(member, monkeypatch):
    monkeypatch.setattr(reservations, "_BUSY_BYTES", 8 * VALUE_BYTES)
    client, before = Grpc(member), member.keyspace.counters.ranges
    for _ in range(30):
        client.send("KV/Range", LIST)
    assert member.keyspace.counters.ranges - before < 10


def test_the_keys_of_a_lease_wait(member):
    member.keyspace.leases.grant(1, 60)
    for number in range(300):
        put(member.keyspace, b"%01000d" % number, lease=1)
    blockers = member.block()
    client = Grpc(member).send("Lease/LeaseTimeToLive", rpc.LeaseTimeToLiveRequest(ID=1, keys=True))
    member.run()
    assert client.status() is None
    for blocker in blockers:
        blocker.read()
    member.run()
    assert len(rpc.LeaseTimeToLiveResponse.FromString(*client.messages()).keys) == 300


@pytest.mark.parametrize(
    ("name", "request_"),
    [
        ("KV/Put", rpc.PutRequest(key=b"x", value=b"y")),
        ("KV/Range", rpc.RangeRequest(key=b"k/01")),
        ("KV/Range", rpc.RangeRequest(**ALL, limit=2)),
        ("KV/Range", rpc.RangeRequest(**ALL, keys_only=True)),
        ("KV/Range", rpc.RangeRequest(**ALL, count_only=True, revision=5)),
        ("KV/Txn", rpc.TxnRequest(compare=[NEVER], success=[PUT], failure=GETS[:1])),
        ("KV/DeleteRange", rpc.DeleteRangeRequest(**ALL)),
        ("KV/DeleteRange", rpc.DeleteRangeRequest(key=b"k/01", prev_kv=True)),
        ("KV/Compact", rpc.CompactionRequest(revision=2)),
        ("Maintenance/Status", rpc.StatusRequest()),
        ("Maintenance/Snapshot", rpc.SnapshotRequest()),
    ],
)
def test_other_requests_pass_the_large_reads(member, name, request_):
    member.block()
    client = Grpc(member).send(name, request_)
    member.run(0)
    assert client.status() == Code.OK


def test_watches_get_new_events_and_a_short_history_while_large_reads_wait(member):
    member.block()
    request = rpc.WatchRequest(create_request={"key": b"k/01", "start_revision": 1})
    clients = [kind(member).send("Watch/Watch", request) for kind in (Grpc, Json)]
    member.run(0)
    put(member.keyspace, b"k/01", b"\2" * VALUE_BYTES)
    member.run(0)
    assert [client.values() for client in clients] == [2, 2]


def test_large_responses_do_not_make_their_connection_refuse_requests(member, monkeypatch):
    monkeypatch.setattr(server, "_MAX_RESPONSE_BYTES", RESPONSE_BYTES // 2)
    client = Grpc(member, reads=False).send("KV/Range", LIST)
    member.run()
    client.send("KV/Put", rpc.PutRequest(key=b"x")).read()
    member.run()
    assert (client.status(1), client.status(3)) == (Code.OK, Code.OK)


@pytest.mark.parametrize("limit_bytes", [1, RESPONSE_BYTES // 2])
@pytest.mark.parametrize("name", ["range", "range stream", "delete", "long revision"])
def test_responses_larger_than_the_bound_are_answered(limit_bytes, name):
    member = Member(limit_bytes)
    clients = [Grpc(member).send(*REQUESTS[name](member, number)) for number in range(3)]
    member.run(5000)
    assert [client.values() for client in clients] == [KEYS] * 3
    member.assert_idle()


def test_clients_take_turns(member):
    blockers = member.block()
    greedy = Grpc(member, reads=False)
    for _ in range(20):
        greedy.send("KV/Range", LIST)
    modest = Grpc(member).send("KV/Range", LIST)
    member.run()
    for blocker in blockers:
        blocker.read()
    member.run()
    assert modest.values() == KEYS
    assert member.memory.waiting_count > 10


# Clients that do not read ---------------------------------------------------------------------
def test_a_client_may_pause_while_nobody_waits(member):
    client = Grpc(member, reads=False).send("KV/Range", LIST)
    member.run(10 * STALL_MS)
    client.read()
    member.run()
    assert (client.status(), client.values()) == (Code.OK, KEYS)


@pytest.mark.medium
@pytest.mark.parametrize("kind", [Grpc, Json])
@pytest.mark.parametrize("name", ["range", "history", "long revision"])
def test_clients_that_stop_reading_are_cut_off_when_others_wait(member, kind, name):
    stalled = [kind(member, reads=False).send(*REQUESTS[name](member, number)) for number in range(5)]
    member.run()
    client = Grpc(member).send("KV/Range", LIST)
    member.run(STALL_MS - 2000)
    assert (client.status(), member.memory.cut_off_count) == (None, 0)
    member.run(2 * STALL_MS)
    assert client.values() == KEYS
    for reader in stalled:
        reader.read()
    member.run()
    cut_off = [reader for reader in stalled if reader.values() < KEYS]
    assert 0 < len(cut_off) == member.memory.cut_off_count < len(stalled)
    watch = member.api.context.endpoints["/etcdserverpb.Watch/Watch"]
    assert (watch.receive_failures, watch.send_failures) == (0, 0 if name == "range" else len(cut_off))
    for reader in cut_off:
        if kind is Grpc:
            assert (reader.status(), reader.streams()[1][1]["grpc-message"]) == (
                Code.UNAVAILABLE,
                ResponseNotRead.message,
            )
        else:
            assert reader.connection.is_over
            assert not reader.output.endswith(b"0\r\n\r\n")
    member.assert_idle()


def test_slow_readers_are_not_cut_off():
    member = Member(limit_bytes=RESPONSE_BYTES // 4)
    clients = [Grpc(member, reads=False).send("KV/Range", LIST) for _ in range(2)]
    for _ in range(8):
        member.run(STALL_MS - 1000)
        for client in clients:
            client.read_once()
    assert [client.values() for client in clients] == [KEYS, KEYS]


def test_clients_are_not_blamed_for_a_pause_of_the_member(member):
    member.block()
    member.host.timers = [(due_ms + 2 * STALL_MS, callback) for due_ms, callback in member.host.timers]
    member.run(2 * STALL_MS + 1000)
    assert member.memory.cut_off_count == 0


def test_a_client_that_reads_a_trickle_is_cut_off():
    member = Member(limit_bytes=RESPONSE_BYTES // 4)
    trickling = Grpc(member)
    trickling.connection.receive(wire.settings(window=1))
    trickling.send("KV/Range", LIST)
    member.run()
    client = Grpc(member).send("KV/Range", LIST)
    for _ in range(STALL_MS // 1000 + 1):
        trickling.connection.receive(wire.frame(wire.WINDOW_UPDATE, 0, 1, wire.number(100)))
        trickling.flush()
        member.run()
    assert (trickling.status(), client.status()) == (Code.UNAVAILABLE, Code.OK)


@pytest.mark.real_time
def test_a_real_client_is_told_why_its_stream_was_cut_off(api, monkeypatch):
    monkeypatch.setattr(memory_module, "STALL_MS", 0)
    api.application.context.memory = ResponseMemory(api.service.host, 1)
    for number in range(KEYS):
        api.put(b"k/%02d" % number, bytes(VALUE_BYTES))
    options = {"grpc.http2.bdp_probe": 0, "grpc.use_local_subchannel_pool": 1}
    with api.channel(**options) as channel:
        unread = channel.unary_stream("/etcdserverpb.KV/RangeStream")(LIST.SerializeToString())
        until(lambda: api.do(lambda: any(call.unsent_bytes for call in api.application.context.waiting)))
        assert len(api.call("KV/Range", LIST).kvs) == KEYS
        with pytest.raises(grpc.RpcError) as raised:
            list(unread)
    assert (raised.value.code(), raised.value.details()) == (
        grpc.StatusCode.UNAVAILABLE,
        ResponseNotRead.message,
    )
    metrics = api.get("/metrics").text
    assert "miniraft_response_memory_cut_off_total 1" in metrics
    assert "miniraft_response_memory_limit_bytes 1\n" in metrics


def test_backups_take_turns_and_one_that_is_not_read_gives_way(member):
    stalled = [
        Grpc(member, reads=False).send("Maintenance/Snapshot", rpc.SnapshotRequest())
        for _ in range(MAX_BACKUPS)
    ]
    client = Grpc(member).send("Maintenance/Snapshot", rpc.SnapshotRequest())
    member.run(STALL_MS - 1000)
    assert not client.messages()
    member.run(2000)
    assert (client.status(), len(client.messages())) == (Code.OK, 3)
    for reader in stalled:
        reader.read()
    member.run()
    assert [reader.status() for reader in stalled] == [Code.UNAVAILABLE] + [Code.OK] * (MAX_BACKUPS - 1)


# While a call waits ---------------------------------------------------------------------------
def test_a_waiting_call_ends_at_its_deadline_and_has_written_nothing(member):
    member.block()
    request = rpc.DeleteRangeRequest(**ALL, prev_kv=True)
    client = Grpc(member).send("KV/DeleteRange", request, (b"grpc-timeout", b"2S"))
    member.run(2200)
    assert client.status() == Code.DEADLINE_EXCEEDED
    assert (member.keyspace.key_count, member.memory.waiting_count) == (KEYS, 1)


def test_a_compaction_neither_waits_for_a_waiting_read_nor_fails_it(member):
    *blockers, client = member.block()
    delete(member.keyspace, b"k/00")
    member.keyspace.compact(rpc.CompactionRequest(revision=member.keyspace.revision))
    assert not all(member.keyspace.compact_step(1000) for _ in range(100))
    for reader in (*blockers, client):
        reader.read()
    member.run()
    response = rpc.RangeResponse.FromString(*client.messages())
    assert (len(response.kvs), response.header.revision) == (KEYS - 1, member.keyspace.revision)
    assert member.service.read_index_rounds == len(blockers) + 1


@pytest.mark.parametrize("name", ["range", "range stream", "reading txn"])
def test_permissions_are_checked_again_after_waiting(member, name):
    blockers = member.block()
    client = Grpc(member).send(*REQUESTS[name]())
    member.run()
    member.service.authorization.enabled = True
    for blocker in blockers:
        blocker.read()
    member.run()
    assert (client.status(), client.values()) == (Code.INVALID_ARGUMENT, 0)  # no user name


@pytest.mark.medium
@pytest.mark.parametrize("seed", range(8))
def test_no_memory_is_lost_whenever_clients_leave(seed):
    chance = random.Random(seed)
    member, clients = Member(chance.choice([1, RESPONSE_BYTES, LIMIT_BYTES])), []
    for number in range(15):
        name = chance.choice(list(REQUESTS))
        kind = Grpc if name == "range stream" else chance.choice([Grpc, Json])
        clients.append(kind(member, reads=chance.random() < 0.5).send(*REQUESTS[name](member, number)))
        for _ in range(chance.randrange(60)):  # single turns, so that clients leave in the middle of anything
            if due := [timer for timer in member.host.timers if timer[0] <= member.host.now_ms()]:
                member.host.timers.remove(due[0])
                due[0][1]()
        if chance.random() < 0.5:
            member.run(0 if chance.random() < 0.7 else 20)
        if chance.random() < 0.4 and not isinstance(leaving := chance.choice(clients), Json):
            leaving.connection.receive(wire.frame(wire.RST_STREAM, 0, 1, wire.number(8)))
            clients.remove(leaving)
        elif chance.random() < 0.3:
            clients.pop(chance.randrange(len(clients))).connection.lost()
    for client in clients:
        client.read()
    member.run(5000)
    assert [client.values() for client in clients] == [KEYS] * len(clients)
    member.assert_idle()


@pytest.mark.parametrize(("name", "count", "value_bytes"), [("range", 600, 20), ("history", 1, VALUE_BYTES)])
def test_the_gateway_reserves_memory_for_the_size_of_its_text(member, monkeypatch, name, count, value_bytes):
    def reserve(_memory, _holder, size_bytes):
        reserved.append(size_bytes)
        return True

    keys, reserved = listing(b"j/"), [0]
    start = {"start_revision": member.keyspace.revision + 1}
    for number in range(count):
        put(member.keyspace, b"j/%d" % number, bytes(value_bytes))
    monkeypatch.setattr(ResponseMemory, "reserve", reserve)
    if name == "range":
        client = Json(member).send("KV/Range", rpc.RangeRequest(**keys))
    else:
        client = Json(member).send("Watch/Watch", rpc.WatchRequest(create_request=keys | start))
    member.run()
    assert client.output.count(b'"value"') == count
    assert max(reserved) > 0.95 * len(client.output)
