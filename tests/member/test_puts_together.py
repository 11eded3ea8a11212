"""Consecutive plain puts are applied as one batch, with the same results as one by one."""

import pytest

from miniraft.errors import EtcdError
from miniraft.member.commands import RequestKind
from miniraft.pb import rpc_pb2 as rpc
from miniraft.storage.steps import run
from tests.member.harness import MemoryCluster
from tests.storage.keyspace.helpers import new_keyspace, put_operation


def requests():
    """Yields (kind, request): plain puts mixed with other requests."""
    for number in range(40):
        yield RequestKind.PUT, rpc.PutRequest(key=b"k%d" % (number % 7), value=b"%d" % number)
        if number % 10 == 3:
            yield RequestKind.PUT, rpc.PutRequest(key=b"k1", value=b"v", lease=5)  # no such lease
        if number % 10 == 5:
            yield RequestKind.PUT, rpc.PutRequest(key=b"k2", value=b"v", prev_kv=True)
        if number % 10 == 6:
            yield RequestKind.DELETE_RANGE, rpc.DeleteRangeRequest(key=b"k3", range_end=b"k5")
        if number % 10 == 8:
            yield RequestKind.TXN, rpc.TxnRequest(success=[put_operation(b"a", b"1"), put_operation(b"b")])


def one_by_one(keyspace, changes):
    """Applies each decoded request directly to a keyspace; yields (result, error message)."""
    keyspace.on_changes = lambda *change: changes.append(change)
    for kind, request in requests():
        try:
            if kind == RequestKind.PUT:
                yield keyspace.put(request), None
            else:
                is_txn = kind == RequestKind.TXN
                begin = keyspace.txn_in_steps if is_txn else keyspace.delete_range_in_steps
                yield run(begin(request)), None
        except EtcdError as error:
            yield None, str(error)


@pytest.mark.parametrize("watched", [False, True])
def test_batched_puts_have_the_same_results_as_single_ones(watched):
    cluster, changes = MemoryCluster(), []
    leader = cluster.elect()
    if watched:
        leader.member.keyspace.on_changes = lambda *change: changes.append(change)
    for future, (kind, request) in enumerate(requests()):
        leader.member.requests.propose(future, kind, request.SerializeToString(), b"", 0)
    cluster.pump()
    keyspace, expected_changes = new_keyspace(), []
    expected = [*one_by_one(keyspace, expected_changes)]
    replies = [leader.answers.replies[future] for future in range(len(expected))]
    assert [(reply.result, reply.error and str(reply.error)) for reply in replies] == expected
    assert {node.member.keyspace.hash_kv(0) for node in cluster.nodes} == {keyspace.hash_kv(0)}
    assert changes == (expected_changes if watched else [])
    assert leader.member.keyspace.counters == keyspace.counters
    assert leader.member.metrics.applies.succeeded["Put"].count == 44
