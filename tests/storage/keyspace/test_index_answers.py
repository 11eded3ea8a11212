"""What the index knows is not read from the store: revisions, versions and sizes."""

import pytest

from miniraft.pb import rpc_pb2 as rpc
from miniraft.storage.keyspace.keyspace import Keyspace
from miniraft.storage.steps import STEP_BYTES, STEP_KEYS, run
from tests.storage.keyspace.counting_stores import ReadCountingStore
from tests.storage.keyspace.helpers import keys, put, put_operation, range_operation, txn

QUEUE = {"key": b"lock/", "range_end": b"lock0"}
OLDEST = {**QUEUE, "sort_target": "CREATE", "sort_order": "ASCEND", "limit": 1}


def filled(count, *, restarts=False):
    """Keys that were created in descending order, beside one huge value."""
    store = ReadCountingStore()
    keyspace = Keyspace(store)
    put(keyspace, b"huge", bytes(STEP_BYTES))
    for number in reversed(range(count)):
        put(keyspace, b"lock/%05d" % number, bytes(200 + number % 100))
    keyspace = Keyspace(store) if restarts else keyspace
    store.take_counts()
    return store, keyspace


@pytest.mark.parametrize("count", [20, 3 * STEP_KEYS])
def test_taking_a_lock_reads_only_the_holder(count):
    store, keyspace = filled(count)
    run(keyspace.preview_in_steps([rpc.RangeRequest(**OLDEST)]))
    result = txn(keyspace, success=[put_operation(b"lock/new"), range_operation(**OLDEST)])
    assert keys(result.responses[1]) == [b"lock/%05d" % (count - 1)]
    assert store.take_counts()[0] == 2  # the put, and the holder


@pytest.mark.parametrize(
    ("target", "operand"), [("MOD", "mod_revision"), ("CREATE", "create_revision"), ("VERSION", "version")]
)
def test_a_comparison_of_the_revisions_of_a_range_reads_nothing(target, operand):
    store, keyspace = filled(3 * STEP_KEYS)
    highest = 1 if target == "VERSION" else keyspace.revision
    for bound, holds in (highest + 1, True), (highest, False):
        compare = rpc.Compare(**QUEUE, target=target, result="LESS", **{operand: bound})
        assert keyspace.read_only_txn(rpc.TxnRequest(compare=[compare])).succeeded == holds
    assert store.take_counts()[0] == 0


@pytest.mark.parametrize("restarts", [False, True])
@pytest.mark.parametrize("count", [20, 3 * STEP_KEYS])
@pytest.mark.parametrize(
    "options",
    [
        QUEUE,
        {"key": b"lock/00007"},
        {**QUEUE, "keys_only": True},
        {**QUEUE, "limit": 7, "sort_order": "DESCEND"},
        {**QUEUE, "limit": 7, "sort_target": "MOD", "sort_order": "DESCEND"},
        {**QUEUE, "max_create_revision": 12},
    ],
)
def test_the_size_of_a_response_is_known_without_reading_it(options, count, restarts):
    store, keyspace = filled(count, restarts=restarts)
    request = rpc.RangeRequest(**options)
    size_bytes, pairs = run(keyspace.preview_in_steps([request]))
    assert store.take_counts()[0] == 0
    found = keyspace.range(request).kvs
    assert pairs == len(found)
    assert sum(map(len, found)) <= size_bytes <= 2 * sum(map(len, found))


def test_in_key_order_the_limit_ends_the_search_for_the_size():
    _, keyspace = filled(3 * STEP_KEYS)
    request = rpc.RangeRequest(**QUEUE, limit=10)
    assert list(keyspace.preview_in_steps([request])) == []


@pytest.mark.parametrize(
    "options", [QUEUE, OLDEST, {**QUEUE, "sort_target": "VALUE"}, {**QUEUE, "revision": 12}]
)
def test_a_huge_value_elsewhere_does_not_make_a_short_range_take_steps(options):
    _, keyspace = filled(20)
    assert keyspace.range_if_small(rpc.RangeRequest(**options)).kvs


@pytest.mark.parametrize("options", [{}, {"limit": 2}, {"sort_target": "VALUE"}, {"sort_target": "MOD"}])
@pytest.mark.parametrize("revision", [0, 4])
def test_a_few_huge_values_take_steps(options, revision):
    keyspace = Keyspace(ReadCountingStore())
    for key in (b"lock/a", b"lock/b", b"lock/c") * 2:
        put(keyspace, key, bytes(STEP_BYTES))
    assert keyspace.range_if_small(rpc.RangeRequest(**QUEUE, revision=revision, **options)) is None


@pytest.mark.parametrize("count", [20, 3 * STEP_KEYS])
def test_a_sort_by_value_reads_old_pairs_once(count):
    store, keyspace = filled(count)
    revision = keyspace.revision
    for number in range(count):
        put(keyspace, b"lock/%05d" % number, b"new")
    store.take_counts()
    found = keyspace.range(rpc.RangeRequest(**QUEUE, sort_target="VALUE", revision=revision))
    assert len(found.kvs) == store.take_counts()[0] == count


@pytest.mark.parametrize(
    "options",
    [
        {"keys_only": True, "revision": 2},
        {"min_mod_revision": 9, "revision": 2},
        {"keys_only": True, "sort_target": "VALUE"},
    ],
)
def test_huge_values_that_are_read_but_not_returned_end_a_step(options):
    keyspace = Keyspace(ReadCountingStore())
    for _ in range(2):
        put(keyspace, b"huge", bytes(STEP_BYTES))
    request = rpc.TxnRequest(success=[range_operation(b"huge", **options)] * 5)
    assert len(list(keyspace.read_only_txn_in_steps(request))) == 5
