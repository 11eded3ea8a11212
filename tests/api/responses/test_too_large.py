"""--max-response-bytes: what is too large for one response is sent in parts, or refused with the remedy."""

import pytest

from miniraft.api.services import range_stream
from miniraft.errors import Code
from miniraft.member.config import Limits
from miniraft.pb import rpc_pb2 as rpc
from tests.api.responses.large_responses import (
    ALL,
    GETS,
    KEYS,
    LIST,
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
from tests.storage.keyspace.helpers import delete, put

MAX_BYTES = RESPONSE_BYTES // 2
COPIES = [{"request_put": {"key": b"k/%02d" % number, "ignore_value": True}} for number in range(KEYS)]
REFUSED = {
    **{name: REQUESTS[name] for name in REQUESTS if name not in ("range stream", "history", "long revision")},
    "one key many times": lambda *_: ("KV/Txn", rpc.TxnRequest(success=GETS[:1] * KEYS)),
    "copies of values": lambda *_: ("KV/Txn", rpc.TxnRequest(success=COPIES)),
    "an old revision": lambda *_: ("KV/Range", rpc.RangeRequest(**ALL, revision=KEYS)),
}


@pytest.fixture
def member():
    member = Member()
    member.keyspace.max_response_bytes = MAX_BYTES
    return member


def ask(member, name, request):
    client = Grpc(member).send(name, request)
    member.run()
    return client


def error_of(client, code=Code.RESOURCE_EXHAUSTED):
    assert client.status() == code
    return client.streams()[1][1]["grpc-message"]


@pytest.mark.parametrize(
    ("quota_bytes", "expected"),
    [(0, 2**31 - 1), (-1, 2**31 - 1), (8 << 30, 2**31 - 1), (1 << 30, 1 << 30), (32 << 20, 256 << 20)],
)
def test_the_default_follows_the_quota(quota_bytes, expected):
    assert Limits(quota_backend_bytes=quota_bytes).effective_max_response_bytes == expected


@pytest.mark.parametrize("name", REFUSED)
def test_it_is_refused_before_anything_is_read_or_written(member, name):
    request = REFUSED[name](member, 0)
    revision = member.keyspace.revision
    with at_most(MAX_BYTES):  # half of the response
        client = ask(member, *request)
    assert f"--max-response-bytes is {MAX_BYTES}: ask for fewer keys" in error_of(client)
    assert "the request reads about" in error_of(client)
    assert member.keyspace.revision == revision
    member.assert_idle()


@pytest.mark.parametrize(("limit", "code"), [(8, Code.OK), (9, Code.RESOURCE_EXHAUSTED)])
def test_a_sort_by_value_with_a_large_limit_counts_the_whole_range(member, monkeypatch, limit, code):
    monkeypatch.setattr("miniraft.api.responses.reservations.STEP_KEYS", 9)
    request = rpc.RangeRequest(**ALL, limit=limit, sort_target="VALUE", sort_order="DESCEND")
    assert ask(member, "KV/Range", request).status() == code


def test_the_gateway_refuses_it_too(member):
    client = Json(member).send("KV/Range", LIST)
    member.run()
    assert client.output.startswith(b"HTTP/1.1 429")
    assert b"--max-response-bytes" in client.output


@pytest.mark.parametrize(
    ("name", "request_", "values"),
    [
        ("KV/Range", rpc.RangeRequest(**ALL, limit=9), 9),
        ("KV/Range", rpc.RangeRequest(**ALL, limit=9, sort_target="VALUE", sort_order="DESCEND"), 9),
        ("KV/Range", rpc.RangeRequest(**ALL, min_mod_revision=KEYS), 2),
        ("KV/Range", rpc.RangeRequest(**ALL, keys_only=True), 0),
        ("KV/Range", rpc.RangeRequest(**ALL, count_only=True, revision=KEYS), 0),
        ("KV/Txn", rpc.TxnRequest(success=[{"request_range": {**ALL, "count_only": True}}]), 0),
        ("KV/DeleteRange", rpc.DeleteRangeRequest(**ALL), 0),
        ("KV/RangeStream", LIST, KEYS),
        ("Watch/Watch", rpc.WatchRequest(create_request={**ALL, "start_revision": 1}), KEYS),
    ],
)
def test_the_remedies_work(member, name, request_, values):
    client = ask(member, name, request_)
    assert (client.status() or Code.OK, client.values()) == (Code.OK, values)


def test_a_transaction_that_reads_its_own_put_many_times_is_applied_without_its_response(member):
    large = {"request_put": {"key": b"new", "value": bytes(VALUE_BYTES)}}
    request = rpc.TxnRequest(success=[large, *[{"request_range": {"key": b"new"}}] * 100, PUT])
    with at_most(2 * MAX_BYTES):  # the whole response would take ten times the limit
        client = ask(member, "KV/Txn", request)
    assert "the write was applied" in error_of(client, Code.UNKNOWN)
    assert member.keyspace.key_count == KEYS + 2


def test_a_read_whose_keys_have_grown_since_the_estimate_is_refused(member, monkeypatch):
    monkeypatch.setattr(member.keyspace, "preview", lambda *_: (0, 0))
    assert "the response is too large" in error_of(ask(member, *REQUESTS["reading txn"]()))


@pytest.mark.parametrize("name", ["writing txn", "delete"])
def test_a_write_whose_keys_have_grown_since_the_estimate(member, name, monkeypatch):
    method, request = REQUESTS[name](member, 0)
    monkeypatch.setattr(member.keyspace, "preview", lambda *_: (0, 0))
    count = member.keyspace.key_count
    assert "the write was applied" in error_of(ask(member, method, request), Code.UNKNOWN)
    assert member.keyspace.key_count == (count - KEYS if name == "delete" else count + 1)


@pytest.mark.parametrize("limit", [0, 150 + KEYS])
def test_a_part_of_a_stream_ends_early_where_the_values_become_large(member, monkeypatch, limit):
    monkeypatch.setattr(range_stream, "_MAX_PART_BYTES", 2 * VALUE_BYTES)
    for number in range(150):
        put(member.keyspace, b"k/-%03d" % number)
    client = ask(member, "KV/RangeStream", rpc.RangeRequest(**ALL, limit=limit))
    parts = [rpc.RangeStreamResponse.FromString(message).range_response for message in client.messages()]
    keys = [pair.key for part in parts for pair in part.kvs]
    assert keys == sorted(set(keys))
    assert (len(keys), parts[-1].count, parts[-1].more) == (150 + KEYS, 150 + KEYS, False)
    assert max(part.ByteSize() for part in parts) < 5 * VALUE_BYTES


def test_only_the_watch_with_too_much_in_one_revision_is_ended_and_only_there(member):
    keyspace = member.keyspace
    before = put(keyspace, b"k/x").revision
    revision = delete(keyspace, *ALL.values()).revision
    creations = [
        {**ALL, "prev_kv": True},
        {**listing(b"k/"), "range_end": b"k/05", "prev_kv": True},
        ALL,
    ]
    clients = [
        Grpc(member).send(
            "Watch/Watch", rpc.WatchRequest(create_request={**options, "start_revision": before})
        )
        for options in creations
    ]
    member.run()
    responses = [[*map(rpc.WatchResponse.FromString, client.messages())] for client in clients]
    assert [sum(len(response.events) for response in some) for some in responses] == [1, 5, KEYS + 2]
    assert [some[-1].canceled for some in responses] == [True, False, False]
    assert f"without --prev-kv, or from revision {revision + 1} on" in responses[0][-1].cancel_reason


def test_a_history_of_large_revisions_comes_in_parts(member):
    first = member.keyspace.revision + 1
    puts = [{"request_put": {"key": b"k/%02d" % n, "value": bytes(VALUE_BYTES // 3)}} for n in range(7)]
    for _ in range(3):
        ask(member, "KV/Txn", rpc.TxnRequest(success=puts))
    client = ask(member, "Watch/Watch", rpc.WatchRequest(create_request={**ALL, "start_revision": first}))
    assert [len(rpc.WatchResponse.FromString(message).events) for message in client.messages()] == [
        0,
        7,
        7,
        7,
    ]
