"""Deadlines and timeouts of calls that wait: they neither defeat admission control nor are defeated by it."""

import re
from functools import partial
from pathlib import Path

import pytest

from miniraft.api import services
from miniraft.api.admission.scheduler import Stage
from miniraft.api.direct import DirectUnaryCall
from miniraft.common.tasks import Future
from miniraft.errors import Code, NoLeader, TimedOutConnectionLost
from miniraft.http.exchange import RemoteAddress
from miniraft.pb import rpc_pb2 as rpc
from miniraft.storage.steps import STEP_KEYS
from tests.api.admission.rig import Connection, Member, put
from tests.api.test_direct import RANGE, Client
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


def test_a_flood_with_deadlines_completes_as_many_writes_as_the_member_can_apply():
    member, calls = Member(write_window=4, max_write_window=4), []
    member.service.delay_ms = 40
    connection = Connection(member)
    for _ in range(1000):  # five times too many
        calls.append(connection.send(*put(), timeout_ms=400))
        member.run(2)
    patient = [connection.send(*put()) for _ in range(40)]  # other work waits until the last deadline
    member.finish(*calls, *patient)
    assert sum(call.is_ok for call in calls) == member.keyspace.revision - 1 - len(patient) >= 200
    assert {call.status.code for call in calls} == {Code.OK, Code.DEADLINE_EXCEEDED}
    member.assert_idle()


@pytest.mark.parametrize("queue", ["cpu", "steps", "writes", "urgent_writes", "passwords"])
@pytest.mark.parametrize("others", [[], ["other"]])
def test_after_a_stall_work_with_little_time_left_yields_to_other_work_and_is_then_served(queue, others):
    member, served = Member(), []
    scheduler, now_ms = member.scheduler, member.host.now_ms()
    client = scheduler.client(RemoteAddress("10.0.0.1", 1, False))
    timeouts_ms = {"expired": 4000, "first": 5000, "second": 5000} | dict.fromkeys(others, 60_000)
    for name, timeout_ms in timeouts_ms.items():
        deadline_ms = now_ms + timeout_ms
        if queue == "cpu":
            ticket = scheduler.wait_for_cpu(client, Stage.START, deadline_ms)
        elif queue == "steps":
            ticket = scheduler.wait_for_step(client, 0, deadline_ms)
        else:
            ticket = scheduler.wait_for_window(getattr(scheduler, queue), client, 0, now_ms, deadline_ms)
        ticket.when_done(partial(served.append, name))
    member.host.spend(4500)
    scheduler._schedule_run()  # as when a window opens
    member.run(20)
    assert served == [*others, "first", "second"]
    assert scheduler.queued_count == 0


@pytest.mark.parametrize(
    ("timeout_ms", "waited_ms", "yields"),
    [(2000, 1499, False), (2000, 1500, True), (30_000, 29_000, False), (30_000, 29_001, True)],
)
def test_work_yields_in_the_last_quarter_of_its_timeout_or_its_last_second(timeout_ms, waited_ms, yields):
    member, served = Member(), []
    client = member.scheduler.client(RemoteAddress("10.0.0.1", 1, False))
    for name, deadline_ms in (("first", timeout_ms), ("patient", 60_000)):
        member.scheduler.wait_for_cpu(client, Stage.START, deadline_ms).when_done(
            partial(served.append, name)
        )
    member.host.spend(waited_ms)
    member.turn()
    assert served[0] == ("patient" if yields else "first")


@pytest.mark.parametrize("stage", ["start", "read index", "steps"])
def test_a_read_with_little_time_left_yields_at_each_stage(stage):
    client, answered, read_indexes = Client(), [], [Future(), Future()]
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
    client.host.timers = [(max(due_ms, 1900), callback) for due_ms, callback in client.host.timers]  # a stall
    client.host.pass_time(1950)
    assert answered == [b"60S", b"2S"]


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
