"""Long requests run in bounded steps and give the same result as a single call."""

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from miniraft.errors import EtcdError
from miniraft.pb import rpc_pb2 as rpc
from miniraft.storage.keyspace.keyspace import Keyspace
from miniraft.storage.memory_store import MemoryStore
from miniraft.storage.steps import STEP_BYTES, STEP_KEYS, batches, run
from miniraft.storage.store import Bucket
from tests.storage.keyspace.counting_stores import CountingStore
from tests.storage.keyspace.helpers import (
    compact,
    decoded,
    delete,
    get,
    keys,
    new_keyspace,
    put,
    put_operation,
    range_operation,
    read,
    txn,
)
from tests.support.dict_store import DictStore
from tests.support.short_steps import shorten_steps

EVERYTHING = {"key": b"\0", "range_end": b"\0"}
MANY = 5 * STEP_KEYS


@pytest.fixture
def steps_of_two(monkeypatch):
    shorten_steps(monkeypatch, 2)


def finish(work, between=lambda: None):
    """Returns (pairs yielded, result)."""
    pairs = []
    while True:
        try:
            pairs += next(work)
        except StopIteration as end:
            return pairs, end.value
        between()


@pytest.fixture(scope="module")
def large():
    store = CountingStore()
    keyspace = Keyspace(store)
    for number in range(MANY):
        put(keyspace, b"%06d" % (number * 7919 % MANY), b"%d" % number)
    for number in range(0, MANY, 3):
        delete(keyspace, b"%06d" % number)
    return store, keyspace


LONG = {
    "all": {},
    "keys only": {"keys_only": True},
    "at an older revision": {"revision": MANY},
    "when most keys were not there yet": {"revision": 10},
    "by value": {"sort_target": "VALUE", "sort_order": "DESCEND"},
    "the smallest values, without an order": {"sort_target": "VALUE", "limit": 2},
    "the smallest value": {"sort_target": "VALUE", "sort_order": "ASCEND", "limit": 1},
    "backwards": {"sort_order": "DESCEND"},
    "with a filter that matches nothing": {"min_create_revision": 10**6},
}


@pytest.mark.parametrize("name", LONG)
def test_a_step_of_a_range_is_bounded_and_the_answer_the_same(large, name):
    store, keyspace = large
    request = rpc.RangeRequest(**EVERYTHING, **LONG[name])
    store.take_counts()
    worst = 0

    def between_steps():
        nonlocal worst
        worst = max(worst, store.take_counts()[0])

    pairs, result = finish(keyspace.range_in_steps(request), between_steps)
    assert worst <= STEP_KEYS
    plain = keyspace.range(request)
    assert (pairs, result.count, result.more) == (list(plain.kvs), plain.count, plain.more)


def test_the_keys_of_a_lease_are_deleted_in_bounded_steps(steps_of_two):
    store, counts = CountingStore(), []
    keyspace, names = Keyspace(store), [b"%d" % number for number in range(10)]
    for name in names:
        put(keyspace, name)
    store.take_counts()
    finish(keyspace.delete_keys_in_steps(names), lambda: counts.append(store.take_counts()[0]))
    assert counts == [2] * 5
    assert read(keyspace).count == 0


def test_large_values_make_shorter_steps():
    store = CountingStore()
    keyspace = Keyspace(store)
    for number in range(40):
        put(keyspace, b"%02d" % number, b"x" * (STEP_BYTES // 4))
    store.take_counts()
    sizes = []
    finish(
        keyspace.range_in_steps(rpc.RangeRequest(**EVERYTHING)), lambda: sizes.append(store.take_counts()[1])
    )
    assert max(sizes) < 2 * STEP_BYTES
    assert len(sizes) >= 10


@pytest.mark.parametrize("request_", [rpc.DeleteRangeRequest(**EVERYTHING, prev_kv=keep) for keep in (0, 1)])
def test_a_step_of_a_delete_is_bounded(request_):
    store = CountingStore()
    keyspace = Keyspace(store)
    for number in range(MANY):
        put(keyspace, b"%06d" % number)
    store.take_counts()
    worst = []
    result = finish(keyspace.delete_range_in_steps(request_), lambda: worst.append(store.take_counts()[0]))[1]
    assert (result.revision, result.deleted, len(result.previous)) == (
        MANY + 2,
        MANY,
        MANY * request_.prev_kv,
    )
    assert max(worst) <= STEP_KEYS
    assert keyspace.key_count == 0


def test_revoking_a_lease_with_many_keys_takes_steps():
    keyspace = new_keyspace()
    names = {b"%06d" % number for number in range(MANY)}
    for name in names:
        put(keyspace, name)
    left = []
    result = finish(keyspace.delete_keys_in_steps(names), lambda: left.append(keyspace.key_count))[1]
    assert (result.deleted, left) == (MANY, list(reversed(range(0, MANY, STEP_KEYS))))


@pytest.mark.parametrize(("value_bytes", "gets"), [(1, MANY), (STEP_BYTES // 2, 10)])
def test_a_transaction_of_many_or_large_gets_takes_steps(value_bytes, gets):
    keyspace = new_keyspace()
    put(keyspace, b"k", bytes(value_bytes))
    nested = {"request_txn": {"success": [range_operation(b"k")] * (gets // 10)}}
    assert len(list(keyspace.txn_in_steps(rpc.TxnRequest(success=[nested] * 10)))) == 5


def test_comparisons_of_large_values_take_steps():
    keyspace = new_keyspace()
    put(keyspace, b"k", bytes(STEP_BYTES // 2))
    for target, pauses in (("VALUE", 5), ("MOD", 0)):  # revisions are in the index
        request = rpc.TxnRequest(compare=[{"key": b"k", "target": target, "result": "NOT_EQUAL"}] * 10)
        assert len(list(keyspace.txn_in_steps(request))) == pauses


def test_a_batch_ends_by_its_keys_or_its_bytes():
    values = [b""] * (STEP_KEYS + 1) + [bytes(STEP_BYTES // 2)] * 5
    assert [len(batch) for batch in batches(values)] == [STEP_KEYS, 3, 2, 1]


# Concurrent writes ------------------------------------------------------------------------
KEYS = st.sampled_from([b"a", b"b", b"c", b"d", b"e", b"f"])
WRITES = st.lists(
    st.tuples(st.sampled_from(["put", "put", "delete", "compact"]), KEYS), min_size=8, max_size=16
)


def write(keyspace, action, key):
    if action == "put":
        put(keyspace, key, b"%d" % keyspace.revision)
    elif action == "delete":
        delete(keyspace, key)
    elif keyspace.revision > max(keyspace.compact_revision, 0):
        compact(keyspace, keyspace.revision, finish=False)


@pytest.mark.medium
@settings(max_examples=200, suppress_health_check=list(HealthCheck))
@given(
    before=WRITES,
    meanwhile=WRITES,
    ago=st.integers(0, 6),
    options=st.fixed_dictionaries(
        {},
        optional={
            "limit": st.integers(1, 5),
            "keys_only": st.just(True),
            "sort_target": st.integers(0, 4),
            "sort_order": st.integers(0, 2),
            "min_mod_revision": st.integers(1, 9),
            "count_only": st.just(True),
        },
    ),
)
def test_a_read_sees_one_revision_whatever_is_written(steps_of_two, before, meanwhile, ago, options):
    keyspace = Keyspace(DictStore())
    for earlier in before:
        write(keyspace, *earlier)
    revision = max(keyspace.revision - ago, keyspace.compact_revision, 1)
    request = rpc.RangeRequest(**EVERYTHING, revision=revision if ago else 0, **options)
    expected = keyspace.range(request)
    remaining = iter(meanwhile)

    def write_more():
        for following in (next(remaining, None), next(remaining, None)):
            if following is not None:
                write(keyspace, *following)
        keyspace.compact_step(2)

    pairs, result = finish(keyspace.range_in_steps(request), write_more)
    assert result._replace(kvs=pairs) == expected._replace(kvs=list(expected.kvs))


@pytest.mark.parametrize("target", ["KEY", "MOD", "VALUE"])
def test_keys_only_has_the_leases_of_its_revision(steps_of_two, target):
    keyspace, leases = new_keyspace(1, 2, 3), {b"k%d" % number: number % 3 for number in range(9)}
    for key, lease in leases.items():
        put(keyspace, key, lease=lease)
    request, unchanged = rpc.RangeRequest(**EVERYTHING, keys_only=True, sort_target=target), [*leases]
    steps = keyspace.range_in_steps(request)
    pairs = [*next(steps)]
    pairs += finish(steps, lambda: unchanged and put(keyspace, unchanged.pop(), lease=3))[0]
    assert len(unchanged) < 6
    assert {pair.key: pair.lease for pair in decoded(pairs)} == leases


def test_a_read_only_txn_sees_one_revision(steps_of_two):
    keyspace = new_keyspace()
    for name in (b"a", b"b", b"c", b"d"):
        put(keyspace, name, b"old")
    request = rpc.TxnRequest(
        compare=[rpc.Compare(target="VALUE", value=b"old", **EVERYTHING)],
        success=[range_operation(**EVERYTHING), range_operation(**EVERYTHING, revision=3)],
    )
    expected = keyspace.read_only_txn(request)
    assert expected.succeeded

    def change():
        put(keyspace, b"b", b"new")
        delete(keyspace, b"c")
        compact(keyspace, keyspace.revision, finish=False)
        keyspace.compact_step(100)

    assert finish(keyspace.read_only_txn_in_steps(request), change)[1] == expected


def test_a_compaction_drops_nothing_that_a_read_in_progress_needs(steps_of_two):
    keyspace = new_keyspace()
    for _ in range(2):
        for name in (b"a", b"b", b"c", b"d"):
            put(keyspace, name)
    reading = keyspace.range_in_steps(rpc.RangeRequest(**EVERYTHING, revision=5))
    next(reading)
    compact(keyspace, 9, finish=False)
    for _ in range(10):
        assert keyspace.compact_step(1000)
    reading.close()
    while keyspace.compact_step(1000):
        pass
    assert not keyspace.is_compacting


# Writes -----------------------------------------------------------------------------------
def test_a_write_becomes_visible_atomically(steps_of_two):
    keyspace = new_keyspace()
    names = [b"a", b"b", b"c", b"d", b"e"]
    for name in names:
        put(keyspace, name, b"old")
    request = rpc.TxnRequest(
        success=[
            put_operation(b"new", b"1"),
            rpc.RequestOp(request_delete_range=rpc.DeleteRangeRequest(key=b"a", range_end=b"f")),
            range_operation(**EVERYTHING),
        ]
    )
    seen = []

    def between_steps():
        seen.append((keyspace.revision, read(keyspace).count, keys(read(keyspace))))
        assert get(keyspace, b"a").value == b"old"
        assert get(keyspace, b"new") is None

    result = finish(keyspace.txn_in_steps(request), between_steps)[1]
    assert len(seen) >= 3
    assert set(map(str, seen)) == {str((6, 5, names))}
    assert keys(result.responses[2]) == keys(read(keyspace)) == [b"new"]
    assert keyspace.revision == result.revision == 7


@given(before=WRITES)
@settings(max_examples=50, suppress_health_check=list(HealthCheck))
def test_a_compaction_goes_on_during_a_write_and_does_not_change_it(steps_of_two, before):
    delete_all = rpc.RequestOp(request_delete_range=rpc.DeleteRangeRequest(**EVERYTHING, prev_kv=True))
    keyspace, undisturbed = Keyspace(DictStore()), Keyspace(DictStore())
    for target in keyspace, undisturbed:
        for name in (b"a", b"b", b"c", b"d", b"e"):
            put(target, b"first/" + name)
        for change in before:
            write(target, *change)
        for name in (b"a", b"b", b"c", b"d", b"e") * 2:
            put(target, b"last/" + name)
        compact(target, target.revision - 3, finish=False)
    oldest = range_operation(**EVERYTHING, revision=keyspace.compact_revision)
    request = rpc.TxnRequest(success=[delete_all, oldest])
    result = finish(keyspace.txn_in_steps(request), lambda: keyspace.compact_step(1000))[1]
    assert not keyspace.is_compacting
    assert result == run(undisturbed.txn_in_steps(request))
    assert keyspace.hash_kv(0) == undisturbed.hash_kv(0)


@pytest.mark.parametrize("is_awaited", [True, False])
def test_nothing_else_is_written_or_committed_during_a_write(steps_of_two, is_awaited):
    store = MemoryStore()
    keyspace = Keyspace(store)
    for name in (b"a", b"b", b"c", b"d"):
        put(keyspace, name)
    writing = keyspace.delete_range_in_steps(rpc.DeleteRangeRequest(**EVERYTHING), is_awaited)
    next(writing)
    assert store.begin_commit() is None
    with pytest.raises(RuntimeError, match="another write is in progress"):
        put(keyspace, b"x")
    with pytest.raises(RuntimeError, match="another write is in progress"):
        delete(keyspace, b"x")
    run(writing)
    assert store.pending_operations() == 8
    assert store.begin_commit() is not None
    assert put(keyspace, b"x").revision == 7


def test_a_refused_write_does_not_block_later_writes():
    store = MemoryStore()
    keyspace = Keyspace(store)
    with pytest.raises(EtcdError, match="lease not found"):
        txn(keyspace, success=[put_operation(b"a", lease=9)])
    put(keyspace, b"a")
    assert store.begin_commit() is not None
    assert store.get(Bucket.KEY, b"x") is None


# Small and large requests -----------------------------------------------------------------
def test_which_requests_need_no_steps():
    keyspace = new_keyspace()
    for number in range(STEP_KEYS + 1):
        put(keyspace, b"%06d" % number)
    all_keys, few = EVERYTHING, {"key": b"00001", "range_end": b"00002"}
    for small in (
        rpc.RangeRequest(key=b"a"),
        rpc.RangeRequest(**few),
        rpc.RangeRequest(**all_keys, count_only=True),
        rpc.DeleteRangeRequest(**few),
        rpc.TxnRequest(compare=[rpc.Compare(key=b"a")], success=[put_operation(b"a")] * 100),
    ):
        assert keyspace.is_small(small)
    for long in (
        rpc.RangeRequest(**all_keys),
        rpc.RangeRequest(**few, revision=5),
        rpc.DeleteRangeRequest(**all_keys),
        rpc.TxnRequest(compare=[rpc.Compare(**all_keys)]),
        rpc.TxnRequest(
            failure=[rpc.RequestOp(request_txn=rpc.TxnRequest(success=[range_operation(**all_keys)]))]
        ),
    ):
        assert not keyspace.is_small(long)
    put(keyspace, b"large", b"x" * STEP_BYTES)
    assert not keyspace.is_small(rpc.RangeRequest(**few))
    assert keyspace.is_small(rpc.RangeRequest(key=b"a"))


@pytest.mark.parametrize("options", [{}, {"sort_order": "DESCEND"}, {"min_mod_revision": 1}])
def test_a_list_ends_although_keys_are_created_faster_than_a_step_reads(steps_of_two, options):
    keyspace = new_keyspace()
    for key in (b"%s/%d" % (folder, number) for folder in (b"a", b"c", b"e") for number in range(5)):
        put(keyspace, key)
    delete(keyspace, b"c/0")
    request = rpc.RangeRequest(**EVERYTHING, **options)
    expected, steps = keyspace.range(request).kvs, []

    def write():
        steps.append(len(steps))
        assert len(steps) < 30
        delete(keyspace, b"c/3")
        for folder in (b"b", b"d", b"f"):
            for number in range(10):
                put(keyspace, b"%s/%02d/%d" % (folder, len(steps), number))

    assert finish(keyspace.range_in_steps(request), write)[0] == expected
