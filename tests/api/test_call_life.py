"""Which calls may start, what they hold while they wait, and that they release it. Time is virtual."""

import weakref

import pytest

from miniraft.api.context import TooManyConnections
from miniraft.api.direct import DirectUnaryCall
from miniraft.errors import NoLeader, NoSpace, ServerStopped
from miniraft.pb import rpc_pb2 as rpc
from miniraft.pb.lock_pb2 import LockRequest
from miniraft.pb.observer_pb2 import CutRequest
from tests.api.direct_client import LOCK, PUT, RANGE, Client

WRITE, READ = rpc.PutRequest(key=b"k"), rpc.RangeRequest(key=b"k", serializable=True)


@pytest.fixture
def client():
    client = Client()
    yield client
    client.context.stop()


def refusals(client):
    return [*map(type, client.errors)]


def test_a_member_that_is_not_ready_serves_only_viewers(client):
    client.context.is_ready = False
    client.service.cut = lambda _members: None
    client.call(RANGE, READ)
    client.watch(b"k")
    _, responses = client.call("/miniraft.observer.Observer/Cut", CutRequest())
    assert (refusals(client), len(responses)) == ([NoLeader, NoLeader], 1)


def test_an_extra_connection_is_refused_only_the_calls_that_would_keep_it_open(client):
    client.context.may_stay = lambda _caller: False
    client.put(b"k")
    _, parts = client.stream("/etcdserverpb.KV/RangeStream", READ, rpc.RangeStreamResponse)
    client.host.pass_time(0)
    assert parts
    client.errors.clear()
    client.watch(b"k")
    client.call(LOCK, LockRequest())
    assert refusals(client) == [TooManyConnections] * 2


def test_a_stopping_member_answers_its_pending_writes_and_those_that_still_arrive(client):
    client.service.delay_ms = 10
    _, pending = client.call(PUT, WRITE)
    client.context.stop()
    _, later = client.call(PUT, WRITE)
    client.host.pass_time(10)
    assert (len(pending), len(later)) == (1, 1)


def test_a_call_that_is_ended_in_its_first_step_does_not_wait(client, monkeypatch):
    monkeypatch.setattr(DirectUnaryCall, "admit", lambda call: call.end(ServerStopped()))
    client.service.hold_writes = True
    client.call(PUT, WRITE)
    assert (refusals(client), client.context.waiting) == ([ServerStopped], {})


def test_a_waiting_write_counts_4_kib_more_than_its_size_and_watches_and_locks_nothing(client):
    memory = client.context.scheduler.memory
    client.service.hold_writes = True
    calls = [client.watch(b"k"), client.call(LOCK, LockRequest(lease=7)), client.call(PUT, WRITE)]
    assert memory.used_bytes == WRITE.ByteSize() + 4096
    assert client.context.scheduler.writes.used >= 2, "the lock's write has a place in the window too"
    for call, _ in calls:
        call.cancel()
    assert memory.used_bytes == 0


def test_an_answered_call_is_not_kept_until_its_deadline(client):
    client.service.delay_ms = 10
    call = weakref.ref(client.call(PUT, WRITE, timeout=b"1H")[0])
    client.host.pass_time(10)
    assert call() is None


def test_beyond_the_quota_the_alarm_is_proposed_once_and_transactions_still_read_and_delete(client):
    member = client.service.member
    client.service.has_space = False
    index = member.applied_index
    for _ in range(2):
        client.call(PUT, WRITE)
    assert member.applied_index == index + 1
    for operation in ("request_range", "request_delete_range"):
        client.call("/etcdserverpb.KV/Txn", rpc.TxnRequest(success=[{operation: {"key": b"k"}}]))
    assert refusals(client) == [NoSpace] * 2
