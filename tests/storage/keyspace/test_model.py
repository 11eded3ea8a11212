"""Random histories against the naive model, with restarts and crashes in between."""

from itertools import product

import pytest
from hypothesis import given
from hypothesis import strategies as st

from miniraft.errors import EtcdError
from miniraft.pb import rpc_pb2 as rpc
from miniraft.storage.steps import run
from tests.conformance.endpoint import Failure, KeyspaceEndpoint
from tests.conformance.examples import examples
from tests.conformance.requests import LEASES, PROLOGUE, sequences
from tests.storage.keyspace.helpers import keys_by_lease
from tests.storage.keyspace.naive_keyspace import NaiveKeyspace

_REFUSED_BY_VALIDATION = (
    "key is not provided",
    "value is provided",
    "lease is provided",
    "too many operations",
    "duplicate key",
    "a comparison has",
)


def ask_model(model, request):
    try:
        return model.call(request)
    except EtcdError as error:
        return Failure(int(error.code), error.message)


def is_refused_by_validation(answer, request):
    if not isinstance(answer, Failure):
        return False
    empty_operation = isinstance(request, rpc.TxnRequest) and request.success == [rpc.RequestOp()]
    return empty_operation or any(text in answer.message for text in _REFUSED_BY_VALIDATION)


def restart(endpoint):
    """Reloads the keyspace from a copy of its store, as after a crash."""
    restarted = KeyspaceEndpoint(endpoint.keyspace._store.copy())
    assert keys_by_lease(restarted.keyspace) == keys_by_lease(endpoint.keyspace)
    assert restarted.keyspace.revision == endpoint.keyspace.revision
    assert restarted.keyspace.compact_revision == endpoint.keyspace.compact_revision
    assert restarted.keyspace.key_count == endpoint.keyspace.key_count
    return restarted


def assert_same_everywhere(endpoint, model):
    for revision in range(max(1, model.compact_revision), model.revision + 1):
        everything = rpc.RangeRequest(key=b"\0", range_end=b"\0", revision=revision)
        assert endpoint.call(everything) == ask_model(model, everything)
    attached = {}
    for key, pair in model.state(model.revision).items():
        if pair.lease:
            attached.setdefault(pair.lease, set()).add(key)
    assert {lease: keys for lease, keys in keys_by_lease(endpoint.keyspace).items() if keys} == attached
    assert endpoint.keyspace.key_count == len(model.state(model.revision))


@pytest.mark.medium
@examples(50)
@given(sequences, st.integers(1, 12))
def test_same_answers_as_the_model(requests, restart_every):
    endpoint, model = KeyspaceEndpoint(), NaiveKeyspace(LEASES)
    for lease in LEASES:
        endpoint.grant_lease(lease)
    # Advances to the revision at which the requests expect to start (see tests/conformance/requests.py).
    filler = [rpc.PutRequest(key=b"a", value=b"%d" % number) for number in range(18)]
    delete = rpc.DeleteRangeRequest(key=b"\0", range_end=b"\0")
    for number, request in enumerate([*filler, delete, *PROLOGUE, *requests]):
        answer = endpoint.call(request)
        if not is_refused_by_validation(answer, request):
            assert answer == ask_model(model, request)
        if number % restart_every == 0:
            endpoint = restart(endpoint)
    assert_same_everywhere(endpoint, model)
    assert_same_everywhere(restart(endpoint), model)


def test_every_option_on_one_key():
    endpoint, model = KeyspaceEndpoint(), NaiveKeyspace(LEASES)
    endpoint.grant_lease(LEASES[0])
    for value in b"2", b"3", b"4":
        put = rpc.PutRequest(key=b"a", value=value, lease=LEASES[0])
        assert endpoint.call(put) == ask_model(model, put)
    bounds = [f"{end}_{kind}_revision" for end in ("min", "max") for kind in ("mod", "create")]
    for bound, number, revision, target, flag in product(
        bounds, range(-1, 6), (0, 3), ("MOD", "VALUE"), ("serializable", "keys_only", "count_only")
    ):
        request = rpc.RangeRequest(
            key=b"a", revision=revision, sort_target=target, **{bound: number, flag: True}
        )
        assert endpoint.call(request) == ask_model(model, request), request


def write(keyspace, request, is_awaited):
    """Returns the revision after a write, or its error."""
    try:
        if isinstance(request, rpc.PutRequest):
            return keyspace.put(request, is_awaited).revision
        steps = (
            keyspace.txn_in_steps if isinstance(request, rpc.TxnRequest) else keyspace.delete_range_in_steps
        )
        return run(steps(request, is_awaited)).revision
    except EtcdError as error:
        return error.message


@pytest.mark.medium
@examples(50)
@given(sequences)
def test_a_member_without_the_client_changes_and_counts_the_same(requests):
    validator, asked, other = endpoints = [KeyspaceEndpoint() for _ in range(3)]
    for endpoint in endpoints:
        for lease in LEASES:
            endpoint.grant_lease(lease)
    for request in [*PROLOGUE, *requests]:
        if isinstance(request, rpc.CompactionRequest):
            assert asked.call(request) == other.call(request)
        elif not isinstance(request, rpc.RangeRequest) and not is_refused_by_validation(
            validator.call(request), request
        ):
            assert write(asked.keyspace, request, True) == write(other.keyspace, request, False)
        assert asked.keyspace.counters == other.keyspace.counters
    assert asked.keyspace.hash_kv(0) == other.keyspace.hash_kv(0)
    assert keys_by_lease(asked.keyspace) == keys_by_lease(other.keyspace)


def test_a_member_without_the_client_reads_no_pair(monkeypatch):
    keyspace = KeyspaceEndpoint().keyspace
    for key in (b"a", b"b", b"c"):
        keyspace.put(rpc.PutRequest(key=key))
    for method in ("get", "get_many", "get_all"):
        monkeypatch.setattr(keyspace._store, method, None)
    put, delete = rpc.PutRequest(key=b"a", prev_kv=True), rpc.DeleteRangeRequest(key=b"b", prev_kv=True)
    listed = {"request_range": {"key": b"a", "range_end": b"z"}}
    txn = rpc.TxnRequest(
        success=[listed, {"request_put": put}, {"request_delete_range": {"key": b"c", "prev_kv": True}}]
    )
    assert [write(keyspace, request, False) for request in (put, delete, txn)] == [5, 6, 7]
