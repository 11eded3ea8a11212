"""Floods of requests, in virtual time: turns stay short, clients get equal shares, no work is wasted."""

from dataclasses import asdict

import pytest

from miniraft.api.admission.limits import AdmissionLimits
from miniraft.api.admission.memory import CALL_BYTES
from miniraft.api.metrics.network import client_families
from miniraft.api.services import kv
from miniraft.api.web.pages import Monitoring
from miniraft.errors import Code, TooManyRequests
from miniraft.http.exchange import RemoteAddress
from miniraft.pb import rpc_pb2 as rpc
from miniraft.server.network.input_gate import InputGate
from tests.api.admission.rig import KIB, Call, Connection, JsonCall, Member, get, put
from tests.storage.keyspace import helpers

LINEARIZABLE, SERIALIZABLE = get(1000), get(1000, serializable=True)
MAX_TURN_MS = 35  # three slices, and the requests that end them


def test_nothing_waits_without_overload():
    member = Member()
    member.service.delay_ms = 2
    for _ in range(4):
        Connection(member).flood(get(50), 10).flood(put(), 50)
    member.run(100)
    assert all(connection.completed > 500 for connection in member.connections)
    assert member.scheduler.monitor.wait_seconds.settle().count == 0


def test_a_burst_is_served_at_once_but_a_flood_in_short_slices():
    member = Member(**asdict(AdmissionLimits()))
    member.service.delay_ms = 2
    connection = Connection(member)
    member.finish(*(connection.send(*request) for request in [put()] * 1000 + [SERIALIZABLE] * 40))
    assert member.scheduler.monitor.wait_seconds.settle().count == 0
    connection.flood(SERIALIZABLE, 500)
    member.run(200)
    assert member.longest_turn_ms <= 2 * 50 + MAX_TURN_MS
    member.longest_turn_ms = 0
    member.run(300)
    assert member.longest_turn_ms <= 12


@pytest.mark.medium
@pytest.mark.parametrize(("request_", "spike"), [(get(30), [get(1000)] * 100), (put(), [put()] * 600)])
def test_queueing_ends_after_a_spike_although_the_clients_stay_busy(request_, spike):
    member = Member(**asdict(AdmissionLimits()))
    member.service.delay_ms = 30
    connections = [Connection(member).flood(request_, 80) for _ in range(10)]
    member.finish(*(connections[0].send(*request) for request in spike))
    member.run(100)
    waits = member.scheduler.monitor.wait_seconds.settle().count
    member.run(60)
    assert 0 < waits == member.scheduler.monitor.wait_seconds.settle().count


@pytest.mark.medium
@pytest.mark.parametrize("read", [LINEARIZABLE, SERIALIZABLE])
@pytest.mark.parametrize(("connections", "in_flight"), [(1, 1000), (20, 50), (150, 1)])
def test_a_flood_leaves_time_for_timers_and_for_another_client(read, connections, in_flight):
    member = Member()
    for _ in range(connections):
        Connection(member).flood(read, in_flight)
    member.run(1500)
    other = Connection(member)
    for request in (get(100), put(), get(100)):
        call = other.send(*request)
        assert member.finish(call) <= 4
        assert call.is_ok
        member.run(150)
    assert member.longest_turn_ms <= MAX_TURN_MS
    assert member.reads > 0.85 * member.host.now_ms(), "the member must stay busy"


def test_a_client_that_pauses_goes_first_although_it_uses_more_than_an_equal_share():
    member = Member()
    for _ in range(100):
        Connection(member).flood(get(500, serializable=True), 2)
    member.run(500)
    other = Connection(member)
    for _ in range(6):
        assert member.finish(other.send(*get(2000))) <= 4
        member.run(110)


def test_parsing_input_is_scheduled_and_a_full_gate_stops_reading():
    member, parsed = Member(), []

    def parse(data):
        parsed.append(data)
        member.host.spend(5)

    gate = InputGate(member.scheduler, RemoteAddress("10.0.0.1", 1, is_secure=False), parse)
    pieces = [bytes([number]) * 32 * KIB for number in range(20)]
    for piece in pieces:
        if not gate.holds(piece):
            parse(piece)
    assert (len(parsed), gate.is_full) == (2, True)
    member.run(200)
    assert (parsed, gate.is_full) == (pieces, False)
    assert member.longest_turn_ms <= MAX_TURN_MS


def test_a_turn_parses_a_bounded_amount_of_queued_input_however_cheap_it_is():
    member, parsed = Member(burst_seconds=0), []
    gates = [
        InputGate(member.scheduler, RemoteAddress("10.0.0.1", port, False), parsed.append)
        for port in range(100)
    ]
    assert all(gate.holds(bytes(64 * KIB)) for gate in gates)
    member.turn()
    assert 1024 * KIB <= sum(map(len, parsed)) <= 1088 * KIB
    member.turn()
    assert 2048 * KIB <= sum(map(len, parsed)) <= 2176 * KIB


@pytest.mark.medium
def test_clients_share_by_cost_not_by_requests_or_by_calls_in_flight():
    member = Member()
    costs_us = {Connection(member).flood(get(cost, serializable=True), count): cost for cost, count in
                ((2000, 300), (100, 300), (500, 40))}  # fmt: skip
    member.run(1000)
    before = {connection: connection.completed for connection in costs_us}
    member.run(1000)
    spent_ms = [(client.completed - before[client]) * cost / 1000 for client, cost in costs_us.items()]
    assert min(spent_ms) > 0.85 * max(spent_ms), spent_ms


URGENT = [
    ("Maintenance/Status", rpc.StatusRequest()),
    ("Maintenance/Alarm", rpc.AlarmRequest()),
    ("Lease/LeaseKeepAlive", rpc.LeaseKeepAliveRequest(ID=7)),
    ("Lease/LeaseRevoke", rpc.LeaseRevokeRequest(ID=7)),
    ("KV/Compact", rpc.CompactionRequest(revision=1)),
]


@pytest.mark.medium
@pytest.mark.parametrize("urgent", URGENT, ids=lambda urgent: urgent[0])
@pytest.mark.parametrize("flood", [SERIALIZABLE, put()], ids=["reads", "writes"])
def test_urgent_calls_pass_the_flood_on_their_own_connection(urgent, flood):
    member = Member(write_window=4, max_write_window=4)
    member.service.delay_ms = 2
    member.keyspace.leases.grant(7, 60)
    connection = Connection(member).flood(flood, 1000)
    member.run(100)
    urgent_call, ordinary_call = connection.send(*urgent), connection.send(*flood)
    assert member.finish(urgent_call) <= 8
    assert urgent_call.is_ok
    member.run(100)
    assert ordinary_call.status is None


def test_a_health_check_passes_the_flood_on_its_own_connection():
    member = Member()
    connection = Connection(member).flood(get(2000, serializable=True), 200)
    member.run(20)
    call = JsonCall(connection.client, b"/livez")
    call.send_end()
    assert member.finish(call) <= 8


def test_pages_are_scheduled(monkeypatch):
    member, answer = Member(), Monitoring.answer
    monkeypatch.setattr(Monitoring, "answer", lambda *arguments: member.host.spend(2) or answer(*arguments))
    connection = Connection(member)
    calls = [JsonCall(connection.client, b"/version") for _ in range(200)]
    for call in calls:
        call.send_end()
    member.finish(*calls)
    assert member.host.now_ms() > 400
    assert member.longest_turn_ms <= MAX_TURN_MS


def test_the_creation_of_watches_is_scheduled():
    member = Member()
    open_stream = member.service.member.watches.open_stream
    member.service.member.watches.open_stream = lambda send: member.host.spend(1) or open_stream(send)
    connection, request = Connection(member), rpc.WatchRequest(create_request={"key": b"k"})
    watches = [connection.send("Watch/Watch", request) for _ in range(300)]
    member.run(500)
    assert all(watch.responses for watch in watches)
    assert member.longest_turn_ms <= MAX_TURN_MS


def test_steps_of_long_reads_are_shared_between_clients_not_between_reads():
    member = Member()
    for number in range(2000):
        helpers.put(member.keyspace, b"1%04d" % number, b"value")
    long_list = "KV/Range", rpc.RangeRequest(key=b"1", range_end=b"2", keys_only=True, serializable=True)
    alone = member.finish(Connection(member).send(*long_list))
    flood = Connection(member).flood(long_list, 50)
    member.run(10)
    assert member.finish(Connection(member).send(*long_list)) <= 3 * alone
    member.run(3 * alone)
    assert flood.completed >= 3, "its lists are finished one after the other"


def test_a_short_list_does_not_wait_for_the_long_lists_of_its_connection():
    member = Member()
    for number in range(12_000):
        helpers.put(member.keyspace, b"1%05d" % number, b"value")
    short, long = (("KV/Range", rpc.RangeRequest(key=b"1", range_end=end)) for end in (b"101200", b"2"))
    alone = member.finish(Connection(member).send(*short))
    connection = Connection(member)
    long_lists = [connection.send(*long) for _ in range(8)]
    member.finish(*long_lists[:4])
    assert member.finish(connection.send(*short)) <= 2 * alone
    assert long_lists[-1].status is None


def test_a_crowd_of_new_connections_delays_neither_a_light_client_nor_an_urgent_call():
    member = Member()
    light = Connection(member)
    member.run(200)
    for _ in range(500):
        Connection(member).flood(get(2000), 1)
    member.run(50)
    calls = [light.send(*get(100)), Connection(member).send(*URGENT[0])]
    assert member.finish(*calls) <= 4


# Writes -----------------------------------------------------------------------------------------
def test_writes_wait_outside_the_log_and_another_client_goes_first():
    member = Member(write_window=8, max_write_window=8)
    member.service.hold_writes = True
    flood = Connection(member)
    for _ in range(500):
        flood.send(*put(b"flood"))
    member.run(5)
    assert len(member.service.held) == 8
    member.service.hold_writes = False
    call = Connection(member).send(*put(b"other"))
    member.run(5)
    member.service.held.pop().fail(TooManyRequests())
    member.finish(call)
    assert rpc.PutResponse.FromString(call.responses[0]).header.revision <= 10


@pytest.mark.parametrize(
    ("write", "count"),
    [
        (put(), 100),
        (put(size_bytes=100_000), 4),
        (put(size_bytes=1_000_000), 1),
        (("KV/Txn", rpc.TxnRequest(success=[{"request_put": {"key": b"%d" % n}} for n in range(100)])), 2),
        (("Lease/LeaseGrant", rpc.LeaseGrantRequest(TTL=5)), 100),
        (("KV/Compact", rpc.CompactionRequest(revision=1)), 100),
    ],
    ids=["small", "medium", "large", "transaction", "grant", "compaction"],
)
def test_the_window_counts_what_writes_cost(write, count):
    member = Member(write_window=100)
    member.service.hold_writes = True
    connection = Connection(member)
    for _ in range(count + 3):
        connection.send(*write)
    member.run(100)
    assert len(member.service.held) == count


def test_queued_writes_cost_one_timer_and_fill_a_free_window_over_several_turns():
    member = Member(write_window=100, max_write_window=100, burst_seconds=0, slice_seconds=0)
    held, connection = member.service.held, Connection(member)
    member.service.hold_writes = True
    for _ in range(200):
        connection.send(*put())
    member.run(300)
    assert len(member.host.timers) == 1
    while held:
        held.pop().fail(TooManyRequests())
    member.run(300)
    assert len(held) == 100


def test_reads_do_not_wait_for_writes_that_are_stuck():
    member = Member(write_window=1)
    member.service.hold_writes = True
    connection = Connection(member).flood(put(), 100)
    reads = [connection.send(*get(10)), Connection(member).send("KV/Txn", rpc.TxnRequest())]
    assert member.finish(*reads) <= 3


def test_writes_behind_those_of_their_connection_are_not_validated_early_and_keep_their_order(monkeypatch):
    member, checked = Member(write_window=4, max_write_window=4), []
    monkeypatch.setattr(kv, "check_put", lambda request: checked.append(request.key))
    member.service.delay_ms = 20
    connection, keys = Connection(member), [b"%d" % number for number in range(50)]
    calls = [connection.send(*put(key)) for key in keys]
    member.run(10)
    assert checked == keys[:5]
    member.finish(*calls)
    assert [rpc.PutResponse.FromString(call.responses[0]).header.revision for call in calls] == [
        *range(2, 52)
    ]
    member.assert_idle()


def test_writes_keep_their_order_whether_or_not_they_also_wait_for_cpu_time():
    member, writes = Member(write_window=2, max_write_window=2), []
    member.service.delay_ms = 15
    Connection(member).flood(SERIALIZABLE, 50)
    connection = Connection(member)
    for number in range(40):
        for _ in range(8 * (number % 3 == 0)):
            connection.send(*SERIALIZABLE)
        writes += [connection.send(*put()) for _ in range(3)]
        member.turn()
    member.finish(*writes)
    revisions = [rpc.PutResponse.FromString(call.responses[0]).header.revision for call in writes]
    assert revisions == sorted(revisions)


def test_the_window_grows_on_a_slow_link_but_not_behind_a_backlog():
    far = Member(write_window=16)
    far.service.delay_ms = 150
    Connection(far).flood(put(), 200)
    far.run(1200)
    assert far.scheduler.queued_count == 0
    busy = Member(write_window=16)
    propose = busy.service.propose

    def propose_behind_others(*arguments):
        busy.service.delay_ms = 5 * (busy.scheduler.writes.used + 1)
        return propose(*arguments)

    busy.service.propose = propose_behind_others
    Connection(busy).flood(put(), 200)
    busy.run(1200)
    assert busy.scheduler.writes.size <= 32


def test_password_hashes_wait_outside_the_threads():
    member, hashing = Member(), []
    member.host.in_thread = lambda *_: hashing.append(member.host.sleep(50)) or hashing[-1]
    add_user = "Auth/UserAdd", rpc.AuthUserAddRequest(name="a", password="b")
    Connection(member).flood(add_user, 100)
    member.run(20)
    assert len(hashing) == 4


# No wasted work ---------------------------------------------------------------------------------
@pytest.mark.medium
@pytest.mark.parametrize("ending", ["deadline", "cancel", "disconnect"])
@pytest.mark.parametrize("request_", [SERIALIZABLE, LINEARIZABLE, put()], ids=["start", "resume", "write"])
def test_a_queued_request_that_nobody_waits_for_is_not_executed(request_, ending):
    member = Member(write_window=1, max_write_window=1)
    member.service.delay_ms = 5
    connection = Connection(member)
    calls = [connection.send(*request_, timeout_ms=50 if ending == "deadline" else None) for _ in range(500)]
    member.run(50)
    if ending == "cancel":
        for call in calls:
            call.cancel()
    elif ending == "disconnect":
        connection.server.lost()
    member.run(1000)
    assert 0 < member.reads + member.keyspace.revision - 1 < 100
    member.assert_idle()


def test_a_write_whose_deadline_has_passed_is_not_proposed_although_its_timer_is_late():
    member = Member(write_window=1)
    member.service.hold_writes = True
    connection = Connection(member)
    _, late = connection.send(*put()), connection.send(*put(), timeout_ms=4100)  # its timer: at 4,224 ms
    member.run(3)
    member.host.spend(4110)
    member.service.held.pop().fail(TooManyRequests())
    member.finish(late)
    assert (late.status.code, member.service.held) == (Code.DEADLINE_EXCEEDED, [])


def test_beyond_the_bound_the_heavy_client_is_refused_and_nothing_of_that_is_applied():
    member = Member(request_bytes=113 * CALL_BYTES, write_window=4, max_write_window=4)
    member.service.delay_ms = 20
    flood = Connection(member)
    calls = {b"%d" % number: flood.send(*put(b"%d" % number)) for number in range(300)}
    member.run(3)
    refused = {key for key, call in calls.items() if call.status is not None}
    assert {calls[key].status[:2] for key in refused} == {(TooManyRequests.code, TooManyRequests.message)}
    assert len(refused) == 200 == member.scheduler.monitor.refused_count
    others = [Connection(member).send(*put(b"other")), flood.send(*URGENT[0])]
    member.finish(*calls.values(), *others)
    assert all(call.is_ok for call in others)
    assert {key for key in calls if member.keyspace.get(key) is None} == refused
    member.assert_idle()


def test_a_write_waits_for_a_minute_at_most():
    member = Member(write_window=1)
    member.service.hold_writes = True
    connection = Connection(member)
    _, queued = connection.send(*put()), connection.send(*put())
    member.skip(58)
    assert queued.status is None
    member.skip(4)
    assert queued.status.message == TooManyRequests.message
    assert len(member.service.held) == 1
    assert (member.scheduler.queued_count, member.scheduler.monitor.refused_count) == (0, 1)


def test_a_watch_that_is_cancelled_while_it_is_queued_never_opens():
    member = Member(burst_seconds=0, slice_seconds=0)
    connection = Connection(member)
    calls = [Call(connection.client, "Watch/Watch") for _ in range(50)]
    for call in calls:
        call.cancel()
    member.run(10)
    assert not member.api.context.watch_streams
    assert not member.api.context.waiting
    member.assert_idle()


# What operators see -----------------------------------------------------------------------------
def test_an_overload_is_logged_now_and_then_and_names_the_heaviest_client():
    member = Member()
    Connection(member, "10.0.0.7").flood(get(4000, serializable=True), 250)
    Connection(member, "10.0.0.9").flood(get(4000, serializable=True), 200)
    Connection(member, "10.0.0.9").flood(get(4000, serializable=True), 100)
    member.run(15_000)
    lines = [fields for fields in member.host.logged if fields["cause"] == "overloaded"]
    assert [(line["heaviest_client"], line["its_connections"]) for line in lines] == [
        ("10.0.0.9:1001", 2)
    ] * 2
    samples = {
        sample.name: sample.value
        for family in client_families([member.api.context])
        for sample in family.samples
    }
    assert 500 <= samples["miniraft_admission_queued_requests"] <= 550
    assert samples["miniraft_admission_wait_seconds_sum"] > 1000
    assert samples["miniraft_request_memory_bytes"] >= 500 * CALL_BYTES
    assert samples["miniraft_admission_refused_total"] == 0
