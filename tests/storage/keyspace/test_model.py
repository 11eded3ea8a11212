"""Random histories against the naive model, with restarts and crashes in between."""

from hypothesis import given
from hypothesis import strategies as st

from miniraft.errors import EtcdError
from miniraft.pb import rpc_pb2 as rpc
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
