"""Locks and elections when something else happens between two steps of a call. Time is virtual."""

import pytest

from miniraft.common.tasks import InlineFuture
from miniraft.errors import LockSessionExpired
from miniraft.pb.election_pb2 import CampaignRequest, CampaignResponse, LeaderRequest, LeaderResponse
from miniraft.pb.lock_pb2 import LockRequest
from tests.api.direct_client import LOCK, OBSERVE, Client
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
    caught_up = InlineFuture()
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


def test_a_waiter_that_repeats_its_call_still_waits_for_the_holder(client):
    client.put(b"l/holder")
    client.call(LOCK, REQUEST)
    _, responses = client.call(LOCK, REQUEST)
    client.host.pass_time(0)
    assert responses == []
    delete_keys(client.service.member.keyspace, [b"l/holder"])
    client.host.pass_time(0)
    assert len(responses) == 1


def test_a_waiter_is_not_held_up_by_older_keys_outside_its_queue(client):
    for key in (b"a", b"z", b"l/holder"):
        client.put(key)
    _, responses = client.call(LOCK, REQUEST)
    delete_keys(client.service.member.keyspace, [b"l/holder"])
    client.host.pass_time(0)
    assert len(responses) == 1


def test_a_waiter_is_woken_only_by_the_key_that_was_created_just_before_its_own(client):
    for key in (b"l/a", b"l/z", b"l/m"):
        client.put(key)
    client.call(LOCK, REQUEST)
    delete_keys(client.service.member.keyspace, [b"l/a", b"l/z"])
    client.host.pass_time(0)
    assert client.service.read_index_rounds == 0


def test_a_slow_observer_misses_no_value_and_gets_each_with_its_revision(client):
    client.put(b"e/1", b"first")
    stream, seen = client.stream(OBSERVE, LeaderRequest(name=b"e"), LeaderResponse, max_unread=1)
    client.put(b"e/1", b"second")
    client.put(b"other")
    stream.read()
    client.host.pass_time(0)
    assert [(response.kv.value, response.header.revision) for response in seen] == [
        (b"first", 2),
        (b"second", 3),
    ]


def test_a_campaign_that_has_waited_is_answered_with_the_revision_of_its_key(client):
    client.put(b"e/1")
    _, responses = client.call("/v3electionpb.Election/Campaign", CampaignRequest(name=b"e", lease=7))
    delete_keys(client.service.member.keyspace, [b"e/1"])
    client.host.pass_time(0)
    response = CampaignResponse.FromString(*responses)
    assert response.header.revision == response.leader.rev == 3
