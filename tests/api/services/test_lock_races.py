"""Locks and elections when something else happens between two steps of a call. Time is virtual."""

import pytest

from miniraft.common.tasks import Future
from miniraft.errors import LockSessionExpired
from miniraft.pb.election_pb2 import LeaderRequest, LeaderResponse
from miniraft.pb.lock_pb2 import LockRequest
from tests.api.test_direct import LOCK, OBSERVE, Client
from tests.storage.keyspace.helpers import delete_keys

REQUEST, OWN_KEY = LockRequest(name=b"l", lease=7), b"l/7"


@pytest.fixture
def client():
    client = Client()
    client.service.member.keyspace.leases.grant(7, 60)
    yield client
    client.context.stop()


@pytest.mark.parametrize("is_held", [False, True])
def test_a_call_that_is_cancelled_during_its_write_deletes_only_a_key_that_it_created(client, is_held):
    if is_held:
        client.call(LOCK, REQUEST)
    client.service.delay_ms = 10
    call, _ = client.call(LOCK, REQUEST)
    call.cancel()
    client.host.pass_time(100)
    assert bool(client.service.member.keyspace.get(OWN_KEY)) is is_held


def test_a_waiter_whose_key_is_recreated_during_its_read_index_does_not_get_the_lock(client):
    caught_up = Future()
    client.service.read_index = lambda: caught_up
    client.put(b"l/holder")
    client.call(LOCK, REQUEST)
    delete_keys(client.service.member.keyspace, [b"l/holder", OWN_KEY])
    client.put(b"l/next holder")
    client.put(OWN_KEY)
    caught_up.resolve(None)
    client.host.pass_time(0)
    assert [error.message for error in client.errors] == [LockSessionExpired.message]


def test_observers_of_two_elections_that_change_together_get_their_own_leaders(client):
    for key in (b"a/1", b"a/2", b"b/1", b"b/2"):
        client.put(key)
    seen = [client.stream(OBSERVE, LeaderRequest(name=name), LeaderResponse)[1] for name in (b"a", b"b")]
    delete_keys(client.service.member.keyspace, [b"a/1", b"b/1"])
    client.host.pass_time(0)
    assert [responses[-1].kv.key for responses in seen] == [b"a/2", b"b/2"]
