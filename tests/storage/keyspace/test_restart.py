import pytest

from miniraft.storage.keyspace.encoding import FINISHED_COMPACTION_KEY, SCHEDULED_COMPACTION_KEY, revision_key
from miniraft.storage.keyspace.keyspace import Keyspace
from miniraft.storage.memory_store import MemoryStore
from miniraft.storage.store import Bucket, StoreDamaged
from tests.storage.keyspace.helpers import compact, delete, get, keys_by_lease, new_keyspace, put, read
from tests.support.dict_store import DictStore


def test_a_restart_restores_keys_and_history():
    store = DictStore()
    keyspace = Keyspace(store)
    put(keyspace, b"a", b"1")
    put(keyspace, b"b", b"2")
    put(keyspace, b"a", b"3")
    delete(keyspace, b"b")
    restarted = Keyspace(store.copy())
    assert (restarted.revision, restarted.compact_revision, restarted.key_count) == (5, -1, 1)
    for revision in range(2, 6):
        assert read(restarted, revision=revision) == read(keyspace, revision=revision)
    put(restarted, b"a", b"4")
    pair = get(restarted, b"a")
    assert (pair.create_revision, pair.mod_revision, pair.version) == (2, 6, 3)
    put(restarted, b"b")
    assert get(restarted, b"b").version == 1


def test_the_version_is_right_after_history_was_compacted():
    store = DictStore()
    keyspace = Keyspace(store)
    for _ in range(5):
        put(keyspace, b"k")
    compact(keyspace, 5)
    restarted = Keyspace(store)
    put(restarted, b"k")
    assert (get(restarted, b"k").version, get(restarted, b"k").create_revision) == (6, 2)


def test_keys_are_reattached_to_their_leases():
    long, longest = (1 << 63) - 1, -1
    keyspace = new_keyspace(7, 9, long, longest)
    for key, lease in ((b"a", 7), (b"b", 7), (b"c", 7), (b"d", 9), (b"b", long), (b"c", 0), (b"e", longest)):
        put(keyspace, key, lease=lease)
    delete(keyspace, b"a")
    keyspace.leases.remove(keyspace.leases.find(9))
    restarted = Keyspace(keyspace._store)
    assert keys_by_lease(restarted) == {7: set(), long: {b"b"}, longest: {b"e"}}
    for key in (b"b", b"d", b"e"):
        delete(restarted, key)
    assert keys_by_lease(restarted) == {7: set(), long: set(), longest: set()}


@pytest.mark.parametrize("steps", range(8))
def test_revision_does_not_go_back_after_a_crash_in_a_compaction_17780(steps):
    # etcd#17780: the newest revisions are tombstones, which the compaction removed.
    store = DictStore()
    keyspace = Keyspace(store)
    for key in (b"a", b"b", b"c"):
        put(keyspace, key)
    delete(keyspace, b"\0", b"\0")
    compact(keyspace, 5)
    put(keyspace, b"a")
    delete(keyspace, b"a")  # 7
    compact(keyspace, 7, finish=False)
    for _ in range(steps):
        keyspace.compact_step(1)
    restarted = Keyspace(store.copy())
    assert (restarted.revision, restarted.compact_revision) == (7, 7)
    assert restarted.compact_step(1) is False
    assert put(restarted, b"a").revision == 8


def test_the_revision_is_restored_from_the_compaction_revision_if_there_are_no_keys():
    store = DictStore()
    store.put(Bucket.META, SCHEDULED_COMPACTION_KEY, revision_key(9))
    keyspace = Keyspace(store)
    assert (keyspace.revision, keyspace.compact_revision) == (9, 9)
    assert store.get(Bucket.META, FINISHED_COMPACTION_KEY) == revision_key(9)
    assert Keyspace(store).revision == 9


def test_a_revision_missing_in_the_store_is_reported_as_damage():
    store = DictStore()
    keyspace = Keyspace(store)
    put(keyspace, b"k")
    store.delete(Bucket.KEY, revision_key(2))
    with pytest.raises(StoreDamaged, match="dict: revision 2 is missing"):
        get(keyspace, b"k")


def test_a_crash_loses_all_uncommitted_changes():
    store = MemoryStore()
    keyspace = Keyspace(store)
    for value in (b"1", b"2", b"3"):
        put(keyspace, b"k", value)
    compact(keyspace, 3, finish=False)
    commit = store.begin_commit()
    commit.write()
    commit.finish()
    put(keyspace, b"k", b"lost")
    while keyspace.compact_step(1):
        pass
    restarted = Keyspace(store.crash())
    assert (restarted.revision, restarted.compact_revision) == (4, 3)
    assert [get(restarted, b"k", revision).value for revision in (3, 4)] == [b"2", b"3"]


def test_a_leased_pair_that_has_lost_its_key_counts_as_damage():
    store = DictStore()
    keyspace = Keyspace(store)
    keyspace.leases.grant(7, 60)
    put(keyspace, b"k", lease=7)
    pair = store.get(Bucket.KEY, revision_key(2))
    store.put(Bucket.KEY, revision_key(2), b"\x4a" + pair[1:])  # one bit: the key becomes an unknown field
    with pytest.raises(StoreDamaged, match="revision 2 has no key"):
        Keyspace(store)
