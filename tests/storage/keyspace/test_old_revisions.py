"""Ranges at old revisions, whose numbers the index derives, against the naive model."""

import random

import pytest

from miniraft.pb import rpc_pb2 as rpc
from miniraft.storage.keyspace.keyspace import Keyspace
from miniraft.storage.keyspace.ranges import with_pairs
from miniraft.storage.steps import STEP_BYTES, run
from tests.storage.keyspace.counting_stores import ReadCountingStore
from tests.storage.keyspace.helpers import (
    compact,
    decoded,
    delete,
    delete_operation,
    new_keyspace,
    put,
    put_operation,
    read,
)
from tests.storage.keyspace.naive_keyspace import NaiveKeyspace
from tests.support.short_steps import shorten_steps

KEYS = [b"k%d" % number for number in range(8)]
LEASE = 7
EVERYTHING = {"key": b"\0", "range_end": b"\0"}
BOUNDS = [f"{end}_{kind}_revision" for end in ("min", "max") for kind in ("mod", "create")]


def write_at_random(chance, keyspace, model):
    """Puts or deletes up to three keys in one revision."""
    operations = [
        delete_operation(key)
        if chance.random() < 0.2
        else put_operation(key, chance.randbytes(chance.randrange(200)), lease=chance.choice((0, LEASE)))
        for key in chance.sample(KEYS, chance.randint(1, 3))
    ]
    request = rpc.TxnRequest(success=operations)
    run(keyspace.txn_in_steps(request))
    model.call(request)


def compact_at_random(chance, keyspace, model):
    """Begins a compaction, and may leave it unfinished."""
    oldest = max(1, model.compact_revision + 1)
    if oldest <= model.revision:
        request = rpc.CompactionRequest(revision=chance.randint(oldest, (oldest + model.revision) // 2))
        keyspace.compact(request)
        model.call(request)
    for _ in range(chance.randrange(30)):
        keyspace.compact_step(3)


def random_range(chance, model):
    return rpc.RangeRequest(
        **EVERYTHING,
        revision=chance.randint(max(1, model.compact_revision), model.revision),
        sort_target=chance.choice(rpc.RangeRequest.SortTarget.keys()),
        sort_order=chance.choice(rpc.RangeRequest.SortOrder.keys()),
        limit=chance.choice((0, 0, 1, 3)),
        keys_only=chance.random() < 0.2,
        **{bound: chance.randint(1, model.revision) for bound in BOUNDS if chance.random() < 0.2},
    )


def assert_same(result, expected, request):
    found = decoded(result.kvs), result.more, result.count
    assert found == (list(expected.kvs), expected.more, expected.count), request


@pytest.mark.medium
@pytest.mark.parametrize("seed", range(20))
def test_same_answers_as_the_model(seed):
    chance = random.Random(seed)
    keyspace, model = new_keyspace(LEASE), NaiveKeyspace([LEASE])
    for _ in range(60):
        write_at_random(chance, keyspace, model)
        if chance.random() < 0.1:
            compact_at_random(chance, keyspace, model)
        if chance.random() < 0.05:
            keyspace = Keyspace(keyspace._store.copy())
        for _ in range(4):
            request = random_range(chance, model)
            result = keyspace.range(request)
            assert_same(result, model.call(request), request)
            estimated_bytes, _ = run(Keyspace(keyspace._store.copy()).preview_in_steps([request]))
            assert estimated_bytes >= sum(map(len, result.kvs)), request


@pytest.mark.medium
@pytest.mark.parametrize("seed", range(20))
def test_writes_and_compactions_between_the_steps_change_no_answer(seed, monkeypatch):
    shorten_steps(monkeypatch, 2)
    chance = random.Random(seed)
    keyspace, model = new_keyspace(LEASE), NaiveKeyspace([LEASE])
    for _ in range(30):
        write_at_random(chance, keyspace, model)
        request = random_range(chance, model)
        expected = model.call(request)
        steps = with_pairs(keyspace.range_in_steps(request))
        try:
            while True:
                next(steps)
                chance.choice((write_at_random,) * 9 + (compact_at_random,))(chance, keyspace, model)
        except StopIteration as end:
            assert_same(end.value, expected, request)


@pytest.mark.parametrize(
    "options",
    [{"sort_target": "MOD"}, {"sort_target": "CREATE"}, {"sort_target": "VERSION"}, {"min_mod_revision": 5}],
)
def test_only_the_result_and_the_keys_that_were_deleted_since_are_read(options):
    store = ReadCountingStore()
    keyspace = Keyspace(store)
    for key in KEYS * 3:
        put(keyspace, key)
    compact(keyspace, 5)
    delete(keyspace, KEYS[-1])
    store.take_counts()
    assert len(read(keyspace, revision=len(KEYS) + 1, limit=1, **options).kvs) == 1
    assert store.take_counts()[0] == 2


def test_a_short_read_does_not_begin_if_the_known_sizes_exceed_a_step():
    store = ReadCountingStore()
    keyspace = Keyspace(store)
    for key in [*KEYS, KEYS[0]]:
        put(keyspace, key, bytes(STEP_BYTES // 4))
    store.take_counts()
    assert keyspace.range_if_small(rpc.RangeRequest(**EVERYTHING, revision=len(KEYS) + 1)) is None
    assert store.take_counts()[0] == 0


def test_huge_old_values_take_steps_although_the_newest_are_small():
    keyspace = Keyspace(ReadCountingStore())
    for value in bytes(STEP_BYTES), b"small":
        for key in KEYS:
            put(keyspace, key, value)
    request = rpc.RangeRequest(**EVERYTHING, revision=len(KEYS) + 1, sort_target="MOD")
    assert keyspace.range_if_small(request) is None
