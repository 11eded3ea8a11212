"""The same requests to the real etcd and to miniraft: the same answers and the same errors."""

from itertools import product

from hypothesis import given, settings
from hypothesis import strategies as st

from miniraft.errors import Code
from miniraft.pb import rpc_pb2 as rpc
from tests.conformance.differences import (
    deletes_from_key_and_puts,
    differ_only_in_error_order,
    has_malformed_comparison,
    with_explicit_order,
)
from tests.conformance.endpoint import KeyspaceEndpoint
from tests.conformance.examples import examples
from tests.conformance.requests import LEASES, ORIGIN, PROLOGUE, any_request, ranges, relative, shifted
from tests.conformance.server import GRPC, PROTOCOLS, protocols
from tests.support.auth_client import Failure

_SEQUENCES = st.lists(st.tuples(any_request, protocols), min_size=10, max_size=30)
_ALL = {"key": b"\0", "range_end": b"\0"}


def reset(endpoint):
    """Empties and compacts the server; returns the offset from relative revisions to its own."""
    for lease in LEASES:
        endpoint.grant_lease(lease)
    while endpoint.call(rpc.RangeRequest(key=b"a")).header.revision < ORIGIN:
        endpoint.call(rpc.PutRequest(key=b"a"))
    revision = endpoint.call(rpc.DeleteRangeRequest(**_ALL)).header.revision
    endpoint.call(rpc.CompactionRequest(revision=revision))  # fails if it is already compacted there
    return revision - ORIGIN


def ask(endpoint, request, offset, protocol=GRPC):
    answer = endpoint.call(shifted(request, offset), protocol)
    return answer if isinstance(answer, Failure) else relative(answer, offset)


def compare(request, expected, actual):
    if isinstance(expected, Failure) or isinstance(actual, Failure):
        assert actual == expected or differ_only_in_error_order(request, expected, actual)
        return
    assert actual == expected


def compare_all(pair, requests):
    """Sends the prologue, then each (request, protocol), to etcd, a member and a bare keyspace."""
    servers = (*pair, KeyspaceEndpoint())
    offsets = [reset(server) for server in servers]
    for request, protocol in [*((request, GRPC) for request in PROLOGUE), *requests]:
        if has_malformed_comparison(request):
            for answer in map(ask, servers[1:], [request] * 2, offsets[1:], [protocol] * 2):
                assert answer.code == Code.INVALID_ARGUMENT
        elif not deletes_from_key_and_puts(request):
            sent = with_explicit_order(request), request, request
            expected, *answers = map(ask, servers, sent, offsets, [protocol] * 3)
            for answer in answers:
                compare(request, expected, answer)


def test_same_answers(pair):
    @examples(60)
    @given(_SEQUENCES)
    def run(requests):
        compare_all(pair, [*requests, *((rpc.RangeRequest(**_ALL), protocol) for protocol in PROTOCOLS)])

    run()


def test_most_random_requests_are_distinct():
    """Fails if Hypothesis varies earlier examples despite the backend that `examples` selects."""
    requests = []

    @settings(examples(20), max_examples=20)
    @given(st.lists(ranges, min_size=10, max_size=10))
    def collect(sequence):
        requests.extend(map(str, sequence))

    collect()
    assert len(set(requests)) > 0.8 * len(requests)


def test_combinations_that_random_requests_rarely_reach(pair):
    bounds = ("min_mod_revision", "max_mod_revision", "min_create_revision", "max_create_revision")
    fields = [
        {"sort_order": order, "sort_target": target, "limit": limit}
        for order, target, limit in product((0, 1, 2), range(5), (0, 2))
    ]
    fields += [
        {bound: ORIGIN + 12, "limit": limit, "revision": revision, "sort_order": order}
        for bound, limit, revision, order in product(bounds, (0, 1), (0, ORIGIN + 13), (0, 2))
    ]
    fields += [
        {only: True, "limit": limit, "revision": revision}
        for only, limit, revision in product(("keys_only", "count_only"), (0, 2), (0, ORIGIN + 13))
    ]
    reads = [rpc.RangeRequest(**_ALL, **each) for each in fields]
    puts = [
        rpc.PutRequest(key=key, ignore_value=value, ignore_lease=lease, prev_kv=previous)
        for key, value, lease, previous in product((b"a", b"b", b"new"), *[(False, True)] * 3)
    ]
    compare_all(pair, [(request, GRPC) for request in [*reads, *puts, *reads]])
