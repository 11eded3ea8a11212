"""A compaction frees space without using it up, and "in use" is about what a defragmentation leaves."""

import shutil
from contextlib import closing
from math import ceil
from random import Random

import pytest

from benchmarks import objects
from miniraft.datadir.keyspace import lmdb_store, reclaiming
from miniraft.datadir.keyspace.lmdb_file import verify_store
from miniraft.datadir.keyspace.lmdb_store import LmdbStore
from miniraft.pb.rpc_pb2 import CompactionRequest
from miniraft.storage.keyspace.encoding import revision_key
from miniraft.storage.keyspace.keyspace import Keyspace
from miniraft.storage.store import Bucket, StoreDamaged
from tests.storage.keyspace.helpers import compact, decoded, delete, put, read
from tests.support.pages import SCALE

FILE_BYTES = 4 << 20
ALLOWED_GROWTH_BYTES = 1 << 20  # docs/reference/limits.md


@pytest.fixture
def store(tmp_path):
    with closing(LmdbStore(tmp_path / "db", unsafe_no_fsync=True)) as opened:
        yield opened


def aged(store, sizes, compresses=False, seed=0, file_bytes=FILE_BYTES):
    """Returns a keyspace in which about half of the revisions, at random places, are history."""
    keyspace, random = Keyspace(store), Random(seed)
    count = file_bytes // (sum(sizes) // 2 + 60)
    for number in range(count):
        size_bytes = random.randint(*sizes)
        value = objects.value(number, sizes[1])[:size_bytes] if compresses else random.randbytes(size_bytes)
        key = b"key/%d" % random.randrange(count * 2 // 3)
        delete(keyspace, key) if number % 10 == 9 else put(keyspace, key, value)
        if store.pending_bytes() > 100_000:
            store.commit_now()
    store.commit_now()
    return keyspace


def commits(keyspace, store):
    """Works until nothing is left to do; yields after each commit."""
    while keyspace.is_compacting or store.can_reclaim() or store.pending_operations():
        for _ in range(100):
            keyspace.compact_step(1000)
        store.commit_now()
        yield


def finish(keyspace, store):
    for _ in commits(keyspace, store):
        pass


def defragment(store, tmp_path):
    store.prepare_defragmented(tmp_path / "copy")
    (tmp_path / "copy").replace(store.name)
    store.use_defragmented().close_when_unused()


@pytest.mark.medium
@pytest.mark.parametrize(
    ("sizes", "compresses"),
    [((100, 400), False), ((1350, 1400), False), ((3000, 6000), True), ((10, 12_000), False)],
    ids=["small", "a third of a page", "like pods", "all kinds"],
)
def test_a_compaction_frees_the_space_that_a_defragmentation_would(store, tmp_path, sizes, compresses):
    keyspace = aged(store, sizes, compresses, file_bytes=FILE_BYTES * SCALE)  # a few leaves are not refilled
    before_bytes, pairs = store.size_bytes(), read(keyspace).kvs
    compact(keyspace, keyspace.revision, finish=False)
    finish(keyspace, store)
    assert store.size_bytes() <= before_bytes + ALLOWED_GROWTH_BYTES
    assert read(keyspace).kvs == pairs
    assert {pair for place, pair in store.scan(Bucket.KEY) if len(place) == 17} == set(pairs)
    assert verify_store(tmp_path / "db") == []

    in_use_bytes, used_bytes = store.size_in_use_bytes(), store.copied_bytes()
    defragment(store, tmp_path)
    assert read(keyspace).kvs == pairs
    assert in_use_bytes == pytest.approx(store.size_bytes(), rel=0.05)
    assert used_bytes < 1.25 * store.size_bytes(), "new writes cannot use the gaps that are left"


@pytest.mark.medium
def test_a_crash_after_any_commit_brings_no_deleted_key_back(store, tmp_path):
    keyspace = aged(store, (800, 1200))
    pairs = read(keyspace).kvs
    compact(keyspace, keyspace.revision, finish=False)
    unfinished = 0
    for _ in commits(keyspace, store):
        shutil.copy(tmp_path / "db", tmp_path / "crashed")
        with closing(LmdbStore(tmp_path / "crashed", unsafe_no_fsync=True)) as crashed:
            before_bytes, restarted = crashed.size_bytes(), Keyspace(crashed)
            assert read(restarted).kvs == pairs
            unfinished += restarted.is_compacting
            if unfinished == 1:
                finish(restarted, crashed)
                assert crashed.size_bytes() <= before_bytes + ALLOWED_GROWTH_BYTES
                assert len([*crashed.scan(Bucket.KEY)]) <= len(pairs) + 1  # the last deletion may stay
    assert unfinished > 3


def test_revisions_that_are_not_in_the_file_yet_are_dropped_too(store):
    keyspace = Keyspace(store)
    put(keyspace, b"a", b"1")
    store.commit_now()
    put(keyspace, b"a", b"2")
    put(keyspace, b"a", b"3")
    compact(keyspace, keyspace.revision, finish=False)
    finish(keyspace, store)
    assert [pair.value for pair in decoded(pair for _, pair in store.scan(Bucket.KEY))] == [b"3"]


def test_a_compaction_waits_for_a_backup_that_keeps_the_old_pages(store):
    keyspace = aged(store, (800, 1200))
    before_bytes, backup = store.size_bytes(), store.committed_state()
    compact(keyspace, keyspace.revision, finish=False)
    for _ in zip(range(30), commits(keyspace, store), strict=False):
        pass
    assert keyspace.is_compacting
    assert store.size_bytes() <= before_bytes + ALLOWED_GROWTH_BYTES
    backup.abandon()
    for _ in commits(keyspace, store):  # a new reader for every commit must not stop it
        backup.abandon()
        backup = store.committed_state()
    assert not keyspace.is_compacting


def test_a_compaction_that_a_client_awaits_does_not_wait_for_a_backup(store):
    keyspace = aged(store, (800, 1200))
    hashed, backup = store.committed_state().hash(), store.committed_state()
    keyspace.compact(CompactionRequest(revision=keyspace.revision, physical=True))
    for _ in zip(range(100), commits(keyspace, store), strict=False):
        pass
    assert not keyspace.is_compacting
    assert not store.is_drop_awaited, "the next one waits again"
    assert backup.hash() == hashed


def test_a_tiny_file_has_no_unused_page_after_a_defragmentation(store, tmp_path):
    keyspace = Keyspace(store)
    for value in (b"1", b"2", b"3"):
        put(keyspace, b"k", value)
        store.commit_now()
    pairs = [*store.scan(Bucket.KEY)]
    defragment(store, tmp_path)
    assert store.size_bytes() == store.size_in_use_bytes()
    assert [*store.scan(Bucket.KEY)] == pairs


def test_a_file_that_an_earlier_release_has_thinned_out_recovers(store, tmp_path):
    for number in range(2, 12_000):
        store.put(Bucket.KEY, revision_key(number), Random(number).randbytes(300).replace(b"\xff", b"x"))
    store.commit_now()
    for number in range(2, 12_000):
        if number % 3:
            store.delete(Bucket.KEY, revision_key(number))  # as their compactions did
    store.commit_now()
    pairs, thinned_bytes = [*store.scan(Bucket.KEY)], store.copied_bytes()
    store.close()
    with closing(LmdbStore(tmp_path / "db", unsafe_no_fsync=True)) as reopened:
        reopened.count_gaps()
        assert reopened.size_in_use_bytes() < thinned_bytes / 2
        while reopened.can_reclaim():
            reopened.commit_now()
        assert reopened.copied_bytes() < thinned_bytes / 2
        assert [*reopened.scan(Bucket.KEY)] == pairs


@pytest.mark.real_time
def test_another_process_defragments_and_reports_damage(store, tmp_path, monkeypatch):
    monkeypatch.setattr(lmdb_store, "_REWRITTEN_APART_BYTES", 0)
    keyspace = aged(store, (10, 12_000))
    put(keyspace, b"last", b"a value to find")
    store.commit_now()
    hashed = store.committed_state().hash()
    defragment(store, tmp_path)
    assert store.committed_state().hash() == hashed

    with (tmp_path / "db").open("r+b") as file:
        file.seek(file.read().index(b"a value to find"))
        file.write(b"A")
    with pytest.raises(StoreDamaged, match="checksum"):
        defragment(store, tmp_path)
    assert [path.name for path in tmp_path.iterdir()] == ["db"]


def test_a_compaction_ends_although_more_is_written_than_a_commit_counts(store, monkeypatch):
    monkeypatch.setattr(reclaiming, "_COUNTED_PARTS", 2)  # 500 records
    keyspace = aged(store, (800, 1200))
    compact(keyspace, keyspace.revision, finish=False)
    steps = commits(keyspace, store)
    while store.pending_drops() != 1:  # only the count remains
        next(steps)
    records = len([*store.scan(Bucket.KEY)])
    for _ in range(ceil(records / 500) + 3):  # to see the end, to count the other table, and to finish
        for number in range(600):
            put(keyspace, b"new/%d" % number, b"x")
        next(steps)
    assert not keyspace.is_compacting


def test_gaps_are_refilled_although_one_compaction_follows_the_other(store):
    keyspace = aged(store, (800, 1200), file_bytes=FILE_BYTES * SCALE)
    for _ in range(30 * SCALE):
        put(keyspace, b"hot")
        compact(keyspace, keyspace.revision, finish=False)
        for _ in range(100):
            keyspace.compact_step(1000)
        store.commit_now()
    assert store.copied_bytes() < 1.15 * store.size_in_use_bytes()


def test_a_count_advances_with_the_writes(store, monkeypatch):
    monkeypatch.setattr(reclaiming, "_COUNTED_PARTS", 0)
    keyspace = aged(store, (800, 1200))
    compact(keyspace, keyspace.revision, finish=False)
    steps = commits(keyspace, store)
    while store.pending_drops() != 1:  # only the count remains
        next(steps)
    for number in range(len([*store.scan(Bucket.KEY)]) // 2):
        put(keyspace, b"new/%d" % number, b"x")
    next(steps)
    assert not store.pending_drops()


def test_after_a_commit_without_space_the_changes_go_alone(store):
    keyspace = aged(store, (800, 1200))
    compact(keyspace, keyspace.revision, finish=False)
    while not store.pending_drops():
        keyspace.compact_step(1000)
    drops = store.pending_drops()
    store.begin_commit().abandon()
    store.retract_commit()
    store.commit_now()
    assert (store.pending_operations(), store.pending_drops()) == (0, drops)
    store.commit_now()
    assert store.pending_drops() < drops
