"""Deadlines and timeouts of calls that wait: they neither defeat admission control nor are defeated by it."""

import re
from functools import partial
from math import inf
from pathlib import Path

import pytest

from miniraft.api import services
from miniraft.api.admission.scheduler import Stage
from miniraft.api.direct import DirectUnaryCall
from miniraft.common.tasks import InlineFuture
from miniraft.errors import Code, NoLeader, TimedOutConnectionLost
from miniraft.http.exchange import RemoteAddress
from miniraft.pb import rpc_pb2 as rpc
from miniraft.storage.steps import STEP_KEYS
from tests.api.admission.rig import Connection, Member, get, put
from tests.api.direct_client import RANGE, Client
from tests.storage.keyspace import helpers


def test_services_start_writes_and_password_hashes_only_through_their_call():
    bypass = re.compile(r"service\.(propose|grant_lease)\(|credentials\.(hash|is)_password\(")
    sources = sorted(Path(services.__file__).parent.glob("*.py"))
    assert len(sources) > 10
    assert [source.name for source in sources if bypass.search(source.read_text())] == []


@pytest.mark.parametrize("write", [put(), ("Lease/LeaseGrant", rpc.LeaseGrantRequest(TTL=5))])
def test_a_write_holds_its_place_after_its_call_has_timed_out(write):
    member = Member(write_window=4)
    member.service.hold_writes = True
    connection = Connection(member)
    for _ in range(5):
        member.finish(*(connection.send(*write, timeout_ms=20) for _ in range(10)))
    assert len(member.service.held) == 4
    for proposed in member.service.held:
        proposed.resolve(None)
    member.assert_idle()


def test_a_password_hash_holds_its_place_after_its_call_has_timed_out():
    member, hashing = Member(), []
    member.host.in_thread = lambda *_: hashing.append(member.host.sleep(1000)) or hashing[-1]
    connection, request = Connection(member), rpc.AuthUserAddRequest(name="a", password="b")
    for _ in range(5):
        member.finish(*(connection.send("Auth/UserAdd", request, timeout_ms=20) for _ in range(10)))
    assert len(hashing) == 4
    member.assert_idle()


@pytest.mark.medium
@pytest.mark.parametrize(("latency_ms", "excess"), [(40, 5), (960, 2)])
def test_a_flood_with_deadlines_completes_as_many_writes_as_the_member_can_apply(latency_ms, excess):
    member, calls = Member(write_window=4, max_write_window=4), []
    member.service.delay_ms = latency_ms
    connection = Connection(member)
    for _ in range(200 * excess):  # that many times too many
        calls.append(connection.send(*put(), timeout_ms=10 * latency_ms))
        member.run(latency_ms // (4 * excess))
    patient = [connection.send(*put()) for _ in range(40)]  # other work waits until the last deadline
    member.run(20 * latency_ms)
    member.finish(*calls, *patient)
    assert sum(call.is_ok for call in calls) == member.keyspace.revision - 1 - len(patient) >= 200
    assert {call.status.code for call in calls} == {Code.OK, Code.DEADLINE_EXCEEDED}
    member.assert_idle()


def test_a_flood_with_deadlines_completes_as_many_reads_as_the_member_can_serve():
    member, calls = Member(), []
    member.host.now_ms = lambda now_ms=member.host.now_ms: int(now_ms())  # as deadlines need
    connection = Connection(member)
    while member.host.now_ms() < 2000:
        while len(calls) <= member.host.now_ms() // 2:  # five times too many
            calls.append(connection.send(*get(10_000), timeout_ms=400))
        member.turn()
    assert sum(call.is_ok for call in calls) >= 0.95 * member.reads > 150


def queue_work(scheduler, queue, client, deadline_ms):
    """Returns a ticket that has waited since the time 0."""
    if queue == "cpu":
        return scheduler.wait_for_cpu(client, Stage.RESUME, deadline_ms)
    if queue == "steps":
        return scheduler.wait_for_step(client, 0, deadline_ms)
    return scheduler.wait_for_window(getattr(scheduler, queue), client, 0, 0, deadline_ms)


def served_after_stall(queue, stall_ms, timeouts_ms):
    """Queues one client's work with these timeouts; returns their positions, in the order of service."""
    member, served = Member(write_window=64), []
    scheduler = member.scheduler
    client = scheduler.client(RemoteAddress("10.0.0.1", 1, False))
    for position, timeout_ms in enumerate(timeouts_ms):
        queue_work(scheduler, queue, client, timeout_ms).when_done(partial(served.append, position))
    member.host.spend(stall_ms)
    scheduler._schedule_run()  # as when a window opens
    member.run(20)
    assert scheduler.queued_count == 0
    return served


QUEUES = ["cpu", "steps", "writes", "urgent_writes", "passwords"]


@pytest.mark.parametrize("queue", QUEUES)
def test_a_short_queue_serves_work_with_little_time_left_in_order_and_drops_expired_work(queue):
    assert served_after_stall(queue, 4500, [4000, *[5000] * 10, 60_000, 4500]) == [*range(1, 12)]


@pytest.mark.parametrize("queue", QUEUES)
@pytest.mark.parametrize(
    ("timeout_ms", "waited_ms", "is_dropped"),
    [(2000, 1499, False), (2000, 1500, True), (30_000, 29_000, False), (30_000, 29_001, True)],
)
def test_a_long_queue_drops_work_in_the_last_quarter_of_its_timeout_or_its_last_second(
    queue, timeout_ms, waited_ms, is_dropped
):
    served = served_after_stall(queue, waited_ms, [timeout_ms, *[60_000] * 2100])
    assert served[0] == (1 if is_dropped else 0)
    assert served == sorted(served)


def test_a_stall_within_one_read_does_not_make_a_short_queue_seem_long():
    member = Member()
    exact_ms = member.host.now_ms
    member.host.now_ms = lambda: int(exact_ms())  # deadlines need whole milliseconds
    connection = Connection(member)
    costs_us = [11_000, 4_000_000, *[100] * 300]
    calls = [connection.send(*get(cost_us, serializable=True), timeout_ms=5000) for cost_us in costs_us]
    member.finish(*calls)
    assert all(call.is_ok for call in calls)


def test_after_a_stall_the_puts_of_a_connection_are_applied_in_order():
    member, calls = Member(write_window=4), []
    member.service.hold_writes = True
    connection = Connection(member)
    for _ in range(4):
        connection.send(*put(), timeout_ms=20)
    for _ in range(17):
        calls.append(connection.send(*put(), timeout_ms=5000))
        member.run(250)
    member.service.hold_writes = False
    for proposed in member.service.held:
        proposed.resolve(None)
    member.finish(*calls)
    assert [rpc.PutResponse.FromString(*call.responses).header.revision for call in calls] == [*range(2, 19)]


@pytest.mark.parametrize(("size_bytes", "are_all_served"), [(1, True), (100_000, False)])
def test_a_few_late_writes_are_a_long_queue_only_if_they_are_large_themselves(size_bytes, are_all_served):
    member = Member(write_window=4, max_write_window=4)
    member.service.hold_writes = True
    Connection(member).send(*put(size_bytes=100_000), timeout_ms=20)
    member.run(10)
    connection = Connection(member)
    calls = [connection.send(*put(size_bytes=size_bytes), timeout_ms=5000) for _ in range(10)]
    member.run(4200)
    member.service.hold_writes, member.service.delay_ms = False, 1
    member.service.held.pop().resolve(None)
    member.finish(*calls)
    assert all(call.is_ok for call in calls) is are_all_served


LARGE_WRITES = {
    "put": put(size_bytes=200_000),
    "txn": ("KV/Txn", rpc.TxnRequest(success=[{"request_put": {"key": b"%d" % n}} for n in range(100)])),
}


def answers_after_a_stall(writes):
    """Queues (connection, write) pairs until they have 800 ms left; returns which ones succeed."""
    member = Member(write_window=16, max_write_window=16)
    member.service.hold_writes = True
    connections = [Connection(member) for _ in range(3)]
    connections[2].send(*LARGE_WRITES["put"], timeout_ms=20)
    member.run(10)
    calls = [connections[number].send(*write, timeout_ms=5000) for number, write in writes]
    member.run(4200)
    member.service.hold_writes, member.service.delay_ms = False, 1
    member.service.held.pop().resolve(None)
    member.finish(*calls)
    assert member.scheduler.writes.queue.cost == 0
    return [call.is_ok for call in calls]


@pytest.mark.parametrize("kind", LARGE_WRITES)
@pytest.mark.parametrize("position", [0, 15, 30], ids=["first", "between", "last"])
@pytest.mark.parametrize("connection", [0, 1], ids=["one client", "two clients"])
def test_one_large_write_among_small_ones_is_no_long_queue(kind, position, connection):
    writes = [(0, put())] * 30
    writes.insert(position, (connection, LARGE_WRITES[kind]))
    assert all(answers_after_a_stall(writes))


@pytest.mark.parametrize("kind", LARGE_WRITES)
@pytest.mark.parametrize("connection", [0, 1], ids=["one client", "two clients"])
def test_a_long_queue_of_large_writes_drops_some_of_them_but_no_small_one(kind, connection):
    answers = answers_after_a_stall([(connection, LARGE_WRITES[kind]), (0, put())] * 20)
    assert all(answers[1::2])
    assert 0 < sum(answers[::2]) < 20


@pytest.mark.parametrize("stage", ["start", "read index", "steps"])
def test_a_long_queue_drops_a_read_with_little_time_left_at_each_stage(stage):
    client, answered, read_indexes = Client(), [], [InlineFuture(), InlineFuture()]
    for number in range(2 * STEP_KEYS if stage == "steps" else 0):
        helpers.put(client.service.member.keyspace, b"k%d" % number)
    scheduler, caller = client.context.scheduler, RemoteAddress("10.0.0.1", 1, False)
    client.service.read_index = iter(read_indexes).__next__
    request = rpc.RangeRequest(
        key=b"k", range_end=b"l", serializable=stage != "read index"
    ).SerializeToString()
    if stage == "start":
        scheduler.wait_for_cpu(scheduler.client(caller), Stage.START)
    for timeout in (b"2S", b"60S"):
        DirectUnaryCall(
            client.context,
            RANGE,
            request,
            lambda *_, timeout=timeout: answered.append(timeout),
            None,
            timeout,
            caller,
        )
    scheduler.wait_for_cpu(scheduler.client(caller), Stage.START)
    for read_index in read_indexes:
        read_index.resolve(None)
    for _ in range(1000):
        queue_work(scheduler, "steps" if stage == "steps" else "cpu", scheduler.client(caller), inf)
    client.host.timers = [(max(due_ms, 1900), callback) for due_ms, callback in client.host.timers]  # a stall
    client.host.pass_time(1950)
    assert answered == [b"60S"]


def test_a_long_deadline_can_be_used_up_to_its_last_second():
    member = Member(write_window=1, max_write_window=1)
    member.service.hold_writes = True
    connection = Connection(member)
    _, queued = connection.send(*put()), connection.send(*put(), timeout_ms=30_000)
    member.skip(29)
    member.service.hold_writes = False
    member.service.held.pop().fail(NoLeader())
    member.finish(queued)
    assert queued.is_ok


@pytest.fixture
def stuck():
    """A member whose writes are not answered, and three writes, of which the first fills the window."""
    member = Member(write_window=1)
    member.service.hold_writes, member.service.member.pending = True, 1
    requests = member.service.member.requests
    requests.timeout_ms, requests.writes.timeout_error = 7000, lambda *_: TimedOutConnectionLost()

    def time_out(futures, _raft):
        for future in futures:
            member.service.member.withdrawn.append(future)
            future.fail(TimedOutConnectionLost())

    requests.writes.time_out = time_out
    connection = Connection(member)
    calls = [connection.send(*put()) for _ in range(3)]
    member.run(3)
    return member, calls


@pytest.mark.parametrize(("leader", "cause"), [(5, TimedOutConnectionLost), (0, NoLeader)])
def test_while_nothing_is_applied_the_request_timeout_counts_from_the_arrival(stuck, leader, cause):
    member, (_, proposed_late, queued) = stuck
    member.service.member.raft.leader = leader
    member.skip(4)
    member.service.held.pop().fail(NoLeader())
    member.skip(1)
    assert (proposed_late.status, queued.status) == (None, None)
    member.skip(2)
    assert proposed_late.status.message == TimedOutConnectionLost.message, "it may have been applied"
    assert queued.status.message == cause.message
    assert len(member.service.held) == 1
    assert member.service.member.withdrawn == member.service.held
    member.assert_idle()


def test_while_entries_are_applied_a_write_may_wait_longer(stuck):
    member, calls = stuck
    for _ in range(20):
        member.service.member.applied_index += 1
        member.skip(1)
    assert not any(call.status for call in calls)
