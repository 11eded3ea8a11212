"""Defragmentation frees a store's unused pages while writes continue."""

import errno
import shutil
from contextlib import closing
from unittest.mock import patch

import pytest

from miniraft.datadir.directory import DataDirectory
from miniraft.datadir.keyspace.lmdb_store import LmdbStore
from miniraft.datadir.space import OutOfSpaceError
from miniraft.storage.store import Bucket
from tests.support.store_commits import commit_all
from tests.support.values import incompressible

BIG = incompressible(4000)


@pytest.fixture
def directory(tmp_path):
    directory = DataDirectory(tmp_path, unsafe_no_fsync=True)
    directory.keep()
    yield directory
    directory.release()


@pytest.fixture
def path(directory):
    return directory.store_file


@pytest.fixture
def store(path):
    """A store whose file is mostly unused pages."""
    store = LmdbStore(path, unsafe_no_fsync=True)
    for number in range(500):
        store.put(Bucket.KEY, b"%04d" % number, BIG)
    commit_all(store)
    for number in range(490):
        store.delete(Bucket.KEY, b"%04d" % number)
    commit_all(store)
    store.put(Bucket.META, b"after", b"1")
    commit_all(store)
    yield store
    store.close()


def keys(store):
    return [key for key, _ in store.scan(Bucket.KEY)]


def test_the_file_shrinks_and_nothing_else_changes(directory, store, path):
    before, file_before = store.size_bytes(), path.stat().st_size
    found = keys(store)
    directory.write_defragmented(store)
    store.use_defragmented().close()
    assert store.size_bytes() < before / 5
    assert path.stat().st_size < file_before / 5
    assert keys(store) == found == [b"%04d" % number for number in range(490, 500)]
    store.put(Bucket.KEY, b"new", b"value")
    commit_all(store)
    store.close()
    reopened = LmdbStore(path)
    assert reopened.get(Bucket.KEY, b"new") == b"value"
    reopened.close()
    assert [file.name for file in path.parent.iterdir()] == ["db"]


def test_writes_in_between_are_kept_and_commits_wait(directory, store, path):
    store.put(Bucket.KEY, b"before", b"1")
    directory.write_defragmented(store)
    store.put(Bucket.KEY, b"between", b"2")
    assert store.begin_commit() is None, "a commit would go to the replaced file"
    assert store.get(Bucket.KEY, b"before") == b"1"
    old = store.use_defragmented()
    assert store.get(Bucket.KEY, b"between") == b"2"
    commit_all(store)
    old.close()
    store.close()
    reopened = LmdbStore(path)
    assert reopened.get(Bucket.KEY, b"before") == b"1"
    assert reopened.get(Bucket.KEY, b"between") == b"2"
    reopened.close()


def test_a_crash_between_the_two_steps_leaves_what_was_committed(directory, store, path):
    directory.write_defragmented(store)
    store.put(Bucket.KEY, b"lost", b"the log has it")
    reopened = LmdbStore(shutil.copy(path, path.with_name("after the crash")))
    assert keys(reopened) == [b"%04d" % number for number in range(490, 500)]
    assert reopened.get(Bucket.KEY, b"lost") is None
    reopened.close()


def test_a_temporary_file_left_by_a_crash_is_replaced(directory, store, path):
    leftover = path.with_name("db.defragmented.tmp")
    leftover.write_bytes(b"half a copy")
    directory.write_defragmented(store)
    store.use_defragmented().close()
    assert not leftover.exists()


def test_defragmentation_is_refused_while_a_commit_runs(directory, store):
    store.put(Bucket.KEY, b"k", b"v")
    running = store.begin_commit()
    with pytest.raises(ValueError, match="while a commit is running"):
        directory.write_defragmented(store)
    running.write()
    running.finish()
    assert store.get(Bucket.KEY, b"k") == b"v"


def test_the_hash_covers_the_contents_but_not_the_applied_index(directory, store):
    first = store.committed_state().hash()
    directory.write_defragmented(store)
    store.use_defragmented().close()
    assert store.committed_state().hash() == first
    store.put(Bucket.META, b"consistent_index", b"12345678")
    commit_all(store)
    assert store.committed_state().hash() == first
    store.put(Bucket.LEASE, b"k", b"v")
    commit_all(store)
    assert store.committed_state().hash() != first


def test_a_state_outlasts_a_defragmentation_until_the_store_is_closed(directory, store):
    read, unread = store.committed_state(), store.committed_state()
    directory.defragment(store)
    assert read.hash() == store.committed_state().hash()
    store.close()
    assert unread.is_over


def test_the_start_defragments_only_if_that_frees_enough(directory, store):
    before_bytes = store.size_bytes()
    for threshold_megabytes in (0, 100):
        directory.defragment_at_start(store, threshold_megabytes)
        assert store.size_bytes() == before_bytes
    directory.defragment_at_start(store, 1)
    assert store.size_bytes() < before_bytes


def test_the_start_counts_the_gaps_in_pages_that_are_still_in_use(directory, path):
    with closing(LmdbStore(path, unsafe_no_fsync=True)) as store:
        for number in range(10_000):
            store.put(Bucket.KEY, b"%017d" % number, BIG[:300])
        commit_all(store)
        for first in range(0, 10_000, 200):  # in small commits, which reuse the pages that they free
            for number in range(first, first + 200, 2):
                store.delete(Bucket.KEY, b"%017d" % number)
            store.commit_now()
    with closing(LmdbStore(path, unsafe_no_fsync=True)) as store:
        before_bytes = store.size_bytes()
        directory.defragment_at_start(store, 1)
        assert store.size_bytes() < before_bytes - (1 << 20)


def test_a_full_disk_after_the_file_was_replaced_fails_the_start(directory, store):
    no_space = OutOfSpaceError(errno.ENOSPC, "No space left on device", "db")
    with (
        patch("miniraft.datadir.directory.sync_directory", side_effect=no_space),
        pytest.raises(OutOfSpaceError),
    ):
        directory.defragment_at_start(store, 1)


def test_a_defragmentation_that_cannot_fit_is_not_begun_and_does_not_prevent_the_start(directory, store):
    with patch("miniraft.datadir.space.free_disk_bytes", return_value=0):
        with pytest.raises(OutOfSpaceError, match="the defragmented copy of the keyspace needs"):
            directory.defragment(store)
        directory.defragment_at_start(store, 1)
    assert len(keys(store)) == 10


def test_a_copy_that_cannot_be_opened_is_removed(directory, store, path):
    with (
        patch("miniraft.datadir.keyspace.lmdb_store.OpenFile", side_effect=OSError(errno.EIO, "it failed")),
        pytest.raises(OSError, match="it failed"),
    ):
        directory.defragment(store)
    assert list(path.parent.iterdir()) == [path]
