"""Responses that take several turns to convert to JSON, and what happens meanwhile. Time is virtual."""

import json

import pytest
from google.protobuf.json_format import MessageToJson

from miniraft.api.web.json_codec import MessageCodec
from miniraft.http.http2 import server
from miniraft.pb import rpc_pb2 as rpc
from tests.api.responses.large_responses import ALL, KEYS, LIST, RESPONSE_BYTES, Grpc, Json, Member
from tests.http import wire
from tests.storage.keyspace.helpers import put

HISTORY = rpc.WatchRequest(create_request={**ALL, "start_revision": 1})


@pytest.fixture
def member():
    return Member(limit_bytes=100 * RESPONSE_BYTES)


@pytest.fixture
def during_conversion(member, monkeypatch):
    """Runs an action between two steps of the next conversion; returns a list of how far that one got."""
    encode_pieces, stages = MessageCodec.encode_pieces, []

    def schedule(action):
        def encode(codec, pieces):
            monkeypatch.undo()
            member.host.call_later(0, lambda: (stages.append("action"), action()))
            while not stages:
                yield b""
            yield from encode_pieces(codec, pieces)
            stages.append("converted")

        monkeypatch.setattr(MessageCodec, "encode_pieces", encode)
        return stages

    return schedule


def test_a_new_event_follows_the_response_that_is_being_converted(member, during_conversion):
    stages = during_conversion(lambda: put(member.keyspace, b"k/new", b""))
    client = Json(member).send("Watch/Watch", HISTORY)
    member.run()
    assert stages == ["action", "converted"]
    results = [json.loads(line)["result"] for line in client.output.splitlines() if line.startswith(b"{")]
    revisions = [int(event["kv"]["mod_revision"]) for result in results for event in result.get("events", ())]
    assert revisions == list(range(2, KEYS + 3))


def test_a_conversion_ends_when_its_client_leaves(member, during_conversion):
    client = Json(member).send("KV/Range", LIST)
    stages = during_conversion(client.connection.lost)
    member.assert_idle()
    assert stages == ["action"]


def test_a_conversion_ends_when_the_member_stops_its_stream(member, during_conversion):
    client = Json(member).send("Watch/Watch", HISTORY)
    stages = during_conversion(member.api.stop)
    member.assert_idle()
    assert stages == ["action"]
    assert b"server stopped" in client.output


def test_an_unread_response_over_http2_does_not_make_its_connection_refuse_requests(member, monkeypatch):
    monkeypatch.setattr(server, "_MAX_RESPONSE_BYTES", 1000)
    client = Grpc(member, reads=False)
    fields = {b":method": b"POST", b":scheme": b"http", b":path": b"/v3/kv/range", b":authority": b"x"}
    body = MessageToJson(rpc.RangeRequest(**ALL, limit=5)).encode()
    for stream in (1, 3):
        client.connection.receive(
            wire.headers(stream, [*fields.items()]) + wire.data(stream, body, wire.END_STREAM)
        )
        member.run()
    client.read()
    member.run()
    assert [client.streams()[stream][1].get(":status") for stream in (1, 3)] == ["200", "200"]
