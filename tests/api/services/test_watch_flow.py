"""A watch stream whose client reads slowly: order, flow control and cleanup. Time is virtual."""

import pytest

from miniraft.api.direct import DirectStreamCall
from miniraft.api.responses.encoding import WatchResponses
from miniraft.errors import Code
from miniraft.pb.rpc_pb2 import WatchRequest, WatchResponse
from miniraft.storage.steps import STEP_KEYS
from miniraft.storage.watch.stream import MAX_MESSAGES
from tests.api.direct_client import WATCH, Client
from tests.storage.keyspace.helpers import delete_keys, put


@pytest.fixture
def client():
    return Client()


def watch(client, max_unread=16, **creation):
    request = WatchRequest(create_request={"key": b"k", **creation})
    return client.stream(WATCH, request, WatchResponse, max_unread=max_unread)


def test_requests_wait_while_their_responses_are_unread_and_then_continue(client):
    stream, responses = watch(client, max_unread=1)
    count = MAX_MESSAGES + 10
    for _ in range(count):
        stream.add_request(WatchRequest(progress_request={}).SerializeToString())
    client.host.pass_time(0)
    assert len(stream.requests) == 10
    for _ in range(count):
        stream.read()
        client.host.pass_time(0)
    assert len(responses) == 1 + count


def test_many_requests_are_handled_in_several_turns(client):
    stream, _ = watch(client)
    for _ in range(STEP_KEYS):
        stream.add_request(b"")
    assert stream.requests
    client.host.pass_time(0)
    assert not stream.requests


def test_a_new_event_does_not_overtake_history_that_is_being_encoded(client):
    keyspace = client.service.member.keyspace
    for _ in range(STEP_KEYS + 1):
        put(keyspace, b"k", b"")
    _, responses = watch(client, start_revision=2)
    while client.service.member.watches.replay_step():
        pass
    put(keyspace, b"k", b"")
    client.host.pass_time(0)
    revisions = [event.kv.mod_revision for response in responses for event in response.events]
    assert revisions == [*range(2, keyspace.revision + 1)]


def test_an_event_that_is_written_between_two_fragments_does_not_overtake_the_rest(client):
    def responded(response):
        received.extend(event.kv.key for event in WatchResponse.FromString(response).events)
        if received == keys[:2]:
            stream.read()
            put(keyspace, b"k4", b"")

    context, keyspace = client.context, client.service.member.keyspace
    context.watch_responses = WatchResponses(context.headers, 100)
    keys, received = [b"k1", b"k2", b"k3"], []
    for key in keys:
        put(keyspace, key, bytes(100))
    stream = DirectStreamCall(context, WATCH, responded, client.errors.append, max_unread=2)
    creation = {"key": b"k", "range_end": b"l", "prev_kv": True, "fragment": True}
    stream.add_request(WatchRequest(create_request=creation).SerializeToString())
    delete_keys(keyspace, keys)
    for _ in range(2):
        client.host.pass_time(0)
        stream.read()
    assert received == [*keys, b"k4"]


@pytest.mark.parametrize("max_unread", [1, 2], ids=["queued", "at-once"])
def test_an_event_that_cannot_be_sent_ends_the_stream_but_not_the_write(client, max_unread):
    def fail(*_):
        raise OSError

    stream, _ = watch(client, max_unread)
    stream.write = fail
    assert client.put(b"k") == 2
    stream.read()
    assert [error.code for error in client.errors] == [Code.UNAVAILABLE]


def test_a_compaction_sees_a_client_that_reads_even_a_part_of_a_message(client, monkeypatch):
    stream, _ = watch(client, max_unread=1)
    is_being_read = client.context.watch_streams[stream].is_being_read
    for unsent_bytes in (1000, 999):
        monkeypatch.setattr(DirectStreamCall, "unsent_bytes", unsent_bytes)
        assert is_being_read()
        assert not is_being_read()
    stream.read()
    assert is_being_read()


def test_a_stream_has_one_progress_timer_and_leaves_nothing_behind(client):
    stream, responses = watch(client, progress_notify=True)
    stream.add_request(WatchRequest(create_request={"progress_notify": True}).SerializeToString())
    responses.clear()
    interval_ms = client.context.progress_interval_ms
    client.host.pass_time(1.5 * interval_ms)
    assert [response.watch_id for response in responses] == [0, 1]
    stream.cancel()
    client.host.pass_time(interval_ms)
    assert (client.host.timers, client.context.watch_streams) == ([], {})
