"""An estimate that is used again stays high enough, and is renewed before it is far too high."""

import random

import pytest

from miniraft.pb import rpc_pb2 as rpc
from miniraft.storage.steps import STEP_KEYS, run
from tests.storage.keyspace.helpers import delete, new_keyspace, put

FOLDER = {"key": b"a/", "range_end": b"a0"}
KEYS = 4 * STEP_KEYS


def filled():
    """The first half of the keys have small values."""
    keyspace = new_keyspace()
    put(keyspace, b"large", bytes(5000))
    for number in range(KEYS):
        put(keyspace, b"a/%05d" % number, bytes(10 if number < KEYS // 2 else 1000))
    return keyspace


def is_searched(keyspace, request):
    return bool(list(keyspace.preview_in_steps([request])))


@pytest.mark.medium
@pytest.mark.parametrize(
    "options",
    [
        {},
        {"keys_only": True},
        {"limit": KEYS // 2},
        {"limit": 300, "sort_target": "MOD", "sort_order": "DESCEND"},
        {"min_mod_revision": KEYS},
        {"revision": KEYS // 2},
    ],
)
def test_the_estimate_covers_the_response_whatever_was_written_since(options):
    keyspace, chance = filled(), random.Random(1)
    request = rpc.RangeRequest(**FOLDER, **options)
    for _ in range(80):
        key = b"a/%05d" % chance.randrange(KEYS + 200)
        if chance.random() < 0.5:
            delete(keyspace, key)
        else:
            put(keyspace, key, bytes(chance.choice((0, 100, 5000))))
        size_bytes, count = run(keyspace.preview_in_steps([request]))
        found = keyspace.range(request).kvs
        assert count >= len(found)
        assert size_bytes >= sum(map(len, found))


def test_one_large_value_does_not_make_other_keys_need_a_search():
    keyspace = filled()
    for key, is_known in ((b"a/00000", True), (b"missing", True), (b"large", False)):
        request = rpc.RangeRequest(key=key)
        size = keyspace.preview([request], 1000)
        assert (size is not None) == is_known
        assert size is None or size[0] >= sum(map(len, keyspace.range(request).kvs))


def test_large_pairs_that_move_up_to_the_limit_are_covered():
    keyspace, request = filled(), rpc.RangeRequest(**FOLDER, limit=KEYS // 2)
    run(keyspace.preview_in_steps([request]))
    delete(keyspace, b"a/00000", b"a/00100")
    assert run(keyspace.preview_in_steps([request]))[0] >= sum(map(len, keyspace.range(request).kvs))


def test_so_are_those_that_move_up_because_others_were_modified():
    keyspace = filled()
    request = rpc.RangeRequest(**FOLDER, limit=KEYS // 2, max_mod_revision=keyspace.revision)
    run(keyspace.preview_in_steps([request]))
    for number in range(100):
        put(keyspace, b"a/%05d" % number)
    assert run(keyspace.preview_in_steps([request]))[0] >= sum(map(len, keyspace.range(request).kvs))


@pytest.mark.parametrize("remove", [delete, put])
def test_a_huge_value_that_is_gone_no_longer_counts(remove):
    keyspace, request = filled(), rpc.RangeRequest(**FOLDER)
    put(keyspace, b"a/huge", bytes(1_000_000))
    with_it, _ = run(keyspace.preview_in_steps([request]))
    remove(keyspace, b"a/huge")
    assert run(keyspace.preview_in_steps([request]))[0] < with_it - 990_000


def test_a_range_is_searched_again_only_after_many_writes():
    keyspace, request = filled(), rpc.RangeRequest(**FOLDER)
    searches = 0
    for _ in range(1000):
        put(keyspace, b"elsewhere", bytes(64))
        searches += is_searched(keyspace, request)
    assert 2 <= searches <= 5


def test_an_emptied_range_is_not_thought_large():
    keyspace, request = filled(), rpc.RangeRequest(**FOLDER)
    run(keyspace.preview_in_steps([request]))
    delete(keyspace, **FOLDER)
    assert run(keyspace.preview_in_steps([request])) == (0, 0)


def test_only_the_last_searches_are_kept():
    keyspace = filled()
    first, *others = (rpc.RangeRequest(**FOLDER, min_create_revision=number) for number in range(100))
    assert [is_searched(keyspace, first), is_searched(keyspace, first)] == [True, False]
    for request in others:
        run(keyspace.preview_in_steps([request]))
    assert is_searched(keyspace, first)
