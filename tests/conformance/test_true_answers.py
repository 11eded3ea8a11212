"""Requests that etcd answers wrongly, and miniraft therefore answers differently."""

import json

import pytest

from miniraft.errors import Code
from miniraft.pb import rpc_pb2 as rpc
from miniraft.storage.steps import run
from tests.conformance.endpoint import KeyspaceEndpoint
from tests.support.http_client import encoded, post


def test_a_sort_target_without_an_order_sorts_before_the_limit(pair):
    request = rpc.RangeRequest(key=b"s", range_end=b"t", sort_target="CREATE", limit=1)
    for server in pair:
        for key in (b"s3", b"s2", b"s1"):
            server.call(rpc.PutRequest(key=key))
    assert [server.call(request).kvs[0].key for server in pair] == [b"s2", b"s3"]


@pytest.mark.parametrize(
    "fields", [{"value": b"mine"}, {"mod_revision": 7}, {"result": 4, "version": 1}, {"target": 5}]
)
def test_a_malformed_comparison_is_refused_but_holds_in_an_old_log(pair, fields):
    real, ours = pair
    request = rpc.TxnRequest(
        compare=[{"key": b"missing", **fields}], success=[{"request_put": {"key": b"m"}}]
    )
    assert real.call(request).succeeded
    assert ours.call(request).code == Code.INVALID_ARGUMENT
    assert not ours.call(rpc.RangeRequest(key=b"m")).kvs
    assert run(KeyspaceEndpoint().keyspace.txn_in_steps(request)).succeeded


def test_a_misspelt_condition_is_refused(pair):
    key = encoded(b"j")
    body = {"compares": [{"key": key, "version": 5}], "success": [{"request_put": {"key": key}}]}
    assert [post(server.address, "/v3/kv/txn", json.dumps(body).encode()).status for server in pair] == [
        200,
        400,
    ]


def test_an_unknown_alarm_action_is_refused(pair):
    """It is not sent to etcd 3.5, which crashes."""
    assert pair[1].call(rpc.AlarmRequest(action=7)).code == Code.INVALID_ARGUMENT


def test_a_negative_revision_has_the_current_hash(pair):
    for server in pair:
        server.call(rpc.PutRequest(key=b"h"))
    assert [server.hash_kv(-1) == server.hash_kv(0) for server in pair] == [False, True]
