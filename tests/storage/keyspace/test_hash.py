"""Checks HashKV against its definition. tests/conformance compares it with etcd."""

import pytest
from google_crc32c import value as crc32c

from miniraft.errors import EtcdError
from miniraft.storage.keyspace.keyspace import Keyspace
from miniraft.storage.steps import run
from miniraft.storage.store import Bucket
from tests.storage.keyspace.helpers import compact, delete, new_keyspace, put
from tests.support.dict_store import DictStore


def test_covers_every_row_in_order():
    store = DictStore()
    keyspace = Keyspace(store)
    assert keyspace.hash_kv(0) == (crc32c(b"key"), -1, 1)
    put(keyspace, b"a", b"1")
    rows = b"".join(stored_key + pair for stored_key, pair in store.scan(Bucket.KEY))
    delete(keyspace, b"a")
    assert keyspace.hash_kv(2) == (crc32c(b"key" + rows), -1, 2)
    rows = b"".join(stored_key + pair for stored_key, pair in store.scan(Bucket.KEY))
    assert keyspace.hash_kv(0) == keyspace.hash_kv(3) == (crc32c(b"key" + rows), -1, 3)


def test_does_not_depend_on_the_progress_of_a_compaction():
    keyspace = new_keyspace()
    for number in range(30):
        put(keyspace, b"k%d" % (number % 5))
        if number % 7 == 0:
            delete(keyspace, b"k1", b"k3")
    compact(keyspace, 20, finish=False)
    expected = [keyspace.hash_kv(revision) for revision in (21, 25, 0)]
    assert [result[1] for result in expected] == [20, 20, 20]
    while keyspace.compact_step(1):
        assert [keyspace.hash_kv(revision) for revision in (21, 25, 0)] == expected
    assert [keyspace.hash_kv(revision) for revision in (21, 25, 0)] == expected


# Hashes of compactions ------------------------------------------------------------------------
def busy_keyspace(writes=40):
    keyspace = new_keyspace()
    for number in range(writes):
        put(keyspace, b"k%d" % (number % 5), b"%d" % number)
        if number % 7 == 0:
            delete(keyspace, b"k1", b"k3")
    return keyspace


def test_a_compaction_hashes_the_revisions_before_it_removes_them():
    keyspace = busy_keyspace()
    compact(keyspace, 10)
    expected = keyspace.hash_kv(20)
    compact(keyspace, 20, finish=False)
    while keyspace.compact_step(3):
        put(keyspace, b"meanwhile")
        put(keyspace, b"k1")
    assert keyspace.hash_kv(20) == expected
    assert expected[1:] == (10, 20), "the hash starts at the previous compaction"
    assert [*keyspace.compaction_hashes] == [10, 20]
    assert keyspace.counters.compacted_revisions > 0
    compact(keyspace, 25)
    assert keyspace.hash_kv(20) == expected, "still cached after the compaction at 25"
    with pytest.raises(EtcdError, match="has been compacted"):
        keyspace.hash_kv(21)


def test_the_last_ten_hashes_are_kept():
    keyspace = busy_keyspace()
    for revision in range(5, 17):
        compact(keyspace, revision)
    known = keyspace.compaction_hashes
    assert [hashed.revision for hashed in known.values()] == [*known] == [*range(7, 17)]
    assert [hashed.compact_revision for hashed in known.values()] == [*range(6, 16)]


@pytest.mark.parametrize("steps", [0, 1, 3, 9])
def test_a_compaction_that_overlaps_the_previous_one_has_no_hash(steps):
    """Some revisions that it would hash may be gone. The running compaction still gets its hash."""
    keyspace = busy_keyspace()
    expected = keyspace.hash_kv(20)
    compact(keyspace, 20, finish=False)
    for _ in range(steps):
        keyspace.compact_step(4)
    compact(keyspace, 30)
    assert [*keyspace.compaction_hashes] == [20]
    assert keyspace.hash_kv(20) == expected
    assert keyspace.hash_kv(30)[1] == 30


def test_a_restart_finishes_a_compaction_without_a_hash():
    keyspace = busy_keyspace()
    compact(keyspace, 20, finish=False)
    keyspace.compact_step(5)
    restarted = Keyspace(keyspace._store)
    assert not restarted.compaction_hashes
    assert not restarted.compact_step(1000)
    assert restarted.hash_kv(25) == keyspace.hash_kv(25)


def test_revisions_that_cannot_be_hashed():
    keyspace = new_keyspace()
    put(keyspace, b"k")
    put(keyspace, b"k")
    with pytest.raises(EtcdError, match="future revision"):
        keyspace.hash_kv(4)
    compact(keyspace, 3)
    with pytest.raises(EtcdError, match="has been compacted"):
        keyspace.hash_kv(2)
    assert keyspace.hash_kv(3)[2] == 3


def test_hashes_that_overlap_hold_up_only_the_compactions_after_their_start():
    keyspace, earlier = busy_keyspace(), None
    for revision in range(10, 40, 5):
        expected, steps = keyspace.hash_kv(0), keyspace.hash_in_steps(0, 1)
        next(steps)
        if earlier is not None:
            assert run(earlier[1]) == earlier[0]
        earlier = expected, steps
        compact(keyspace, revision, finish=False)
        for _ in range(20):
            keyspace.compact_step(1000)
        assert keyspace.finished_compaction == expected.compact_revision


def test_a_later_put_of_a_compacted_key_does_not_change_a_hash():
    keyspace = new_keyspace()
    put(keyspace, b"a")
    put(keyspace, b"b")
    compact(keyspace, 2)
    before = keyspace.hash_kv(3)
    put(keyspace, b"a")
    assert keyspace.hash_kv(3) == before


def test_a_step_of_a_hash_ends_after_its_limit():
    keyspace = new_keyspace()
    for _ in range(100):
        put(keyspace, b"a")
    assert len(list(keyspace.hash_in_steps(0, 10))) >= 10


def test_zero_means_the_current_revision_also_after_a_compaction_at_zero():
    keyspace = new_keyspace()
    put(keyspace, b"a")
    compact(keyspace, 0)
    assert keyspace.hash_kv(0) == keyspace.hash_kv(2)
