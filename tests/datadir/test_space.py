"""Too little disk or address space, simulated. test_disk_full.py fills a real disk."""

import errno
import os
import resource
import sys
import tempfile
from contextlib import closing
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import Mock, patch

import lmdb
import pytest

from miniraft.datadir import space
from miniraft.datadir.directory import DataDirectory
from miniraft.datadir.disk import RealDisk
from miniraft.datadir.keyspace import lmdb_file, lmdb_store
from miniraft.datadir.keyspace.lmdb_store import LmdbStore
from miniraft.datadir.space import OutOfSpaceError
from miniraft.storage.store import Bucket

BLOCK_BYTES = 4096
NO_SPACE = OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))


def disk_with(free_blocks, reserved_blocks=0, total_blocks=1000):
    status = SimpleNamespace(
        f_frsize=BLOCK_BYTES,
        f_blocks=total_blocks,
        f_bavail=free_blocks,
        f_bfree=free_blocks + reserved_blocks,
    )
    return patch.object(os, "statvfs", return_value=status)


def lmdb_error(number):
    return lmdb.Error(f"mdb_txn_commit: {os.strerror(number)}")


def fail_for_lack_of_space(store, commit):
    with (
        patch.object(store, "begin_write", side_effect=lmdb_error(errno.ENOSPC)),
        pytest.raises(OutOfSpaceError),
    ):
        commit.write()
    store.retract_commit()


@pytest.fixture
def store(tmp_path):
    with closing(LmdbStore(tmp_path / "db", unsafe_no_fsync=True, map_bytes=1 << 20)) as store:
        yield store


# The disk -------------------------------------------------------------------------------------
@pytest.mark.parametrize(("user_id", "usable_blocks"), [(0, 5), (1000, 2)])
def test_only_root_may_use_the_reserved_blocks(tmp_path, monkeypatch, user_id, usable_blocks):
    monkeypatch.setattr(os, "geteuid", lambda: user_id)
    with disk_with(free_blocks=2, reserved_blocks=3):
        space.require_disk(tmp_path, usable_blocks * BLOCK_BYTES, "a copy")
        with pytest.raises(OutOfSpaceError, match="a copy needs"):
            space.require_disk(tmp_path, usable_blocks * BLOCK_BYTES + 1, "a copy")


def test_a_disk_of_unknown_size_refuses_nothing(tmp_path):
    assert space.free_disk_bytes(tmp_path / "missing") == sys.maxsize
    assert not space.is_disk_full(tmp_path / "missing")
    with disk_with(free_blocks=0, total_blocks=0):
        assert space.free_disk_bytes(tmp_path) == sys.maxsize


@pytest.mark.parametrize(
    ("number", "free_blocks", "reported", "survives"),
    [
        (errno.ENOSPC, 100, errno.ENOSPC, True),
        (errno.EDQUOT, 100, errno.EDQUOT, True),
        (errno.EIO, 1, errno.ENOSPC, True),  # LMDB's report of a short write
        (errno.EIO, 100, errno.EIO, False),
        (errno.EROFS, 1, errno.EROFS, False),
        (errno.EBADF, 1, errno.EIO, False),
    ],
)
def test_a_store_survives_a_full_disk_but_not_a_failing_one(store, number, free_blocks, reported, survives):
    store.put(Bucket.META, b"k", b"v")
    with (
        disk_with(free_blocks),
        patch.object(store, "begin_write", side_effect=lmdb_error(number)),
        pytest.raises(OSError, match=f"Errno {reported}]") as raised,
    ):
        store.commit_now()
    assert isinstance(raised.value, OutOfSpaceError) is survives
    assert (store.failure is None) is survives


@pytest.mark.parametrize("layer_operations", [1, 100])
def test_the_changes_of_a_failed_commit_stay_pending_before_later_ones(store, monkeypatch, layer_operations):
    monkeypatch.setattr(lmdb_store, "MAX_LAYER_OPERATIONS", layer_operations)
    store.append(Bucket.META, [b"deleted", b"kept", b"replaced"], [b"old"] * 3)
    pending_bytes = store.pending_bytes()
    commit = store.begin_commit()
    store.delete(Bucket.META, b"deleted")
    store.put(Bucket.META, b"replaced", b"new")
    pending_bytes += store.pending_bytes()
    fail_for_lack_of_space(store, commit)
    assert (store.pending_operations(), store.pending_bytes()) == (5, pending_bytes)
    assert store.get(Bucket.META, b"replaced") == b"new"
    store.put(Bucket.META, b"replaced", b"newest")
    assert store.get(Bucket.META, b"replaced") == b"newest"
    store.commit_now()
    assert store.uncommitted() == []
    assert dict(store.scan(Bucket.META)) == {b"kept": b"old", b"replaced": b"newest"}


def test_a_commit_that_fails_halfway_releases_its_transaction(store):
    def make_changes(*_):
        yield
        raise lmdb_error(errno.ENOSPC)

    store.put(Bucket.META, b"k", b"v")
    commit = store.begin_commit()
    with patch.object(lmdb_store, "make_changes", make_changes), pytest.raises(OutOfSpaceError):
        commit.write()
    store.retract_commit()
    store.commit_now()
    assert store.uncommitted() == []


def test_failed_commits_do_not_pile_up_old_values(store):
    for value in (b"1", b"2", b"3"):
        store.put(Bucket.META, b"k", value)
        fail_for_lack_of_space(store, store.begin_commit())
    assert store.uncommitted() == [(b"meta", {b"k": b"3"})]


@pytest.mark.parametrize("has_changes", [False, True])
def test_after_a_failed_commit_the_changes_go_first_and_then_the_compaction(store, has_changes):
    place = bytes(17)
    store.put(Bucket.KEY, place, b"compacted")
    store.commit_now()
    store.drop([place], is_last=True)
    if has_changes:
        store.put(Bucket.META, b"k", b"v")
    fail_for_lack_of_space(store, store.begin_commit())
    if has_changes:
        store.commit_now()
        assert store.get(Bucket.KEY, place) == b"compacted"
        store.put(Bucket.META, b"k", b"later")
    store.commit_now()
    assert store.get(Bucket.KEY, place) is None
    store.commit_now()  # a compaction ends with a count of the gaps
    assert store.pending_drops() == 0


def test_a_keyspace_opens_on_a_disk_without_space_for_its_lock_file(store, tmp_path, monkeypatch):
    write_bytes, make_directory = Path.write_bytes, tempfile.TemporaryDirectory
    are_all_full = False

    def write_unless_full(path, data):
        if path.parent == tmp_path or are_all_full:
            raise NO_SPACE
        write_bytes(path, data)

    store.put(Bucket.META, b"k", b"v")
    store.commit_now()
    store.close()
    monkeypatch.setattr(Path, "write_bytes", write_unless_full)
    monkeypatch.setattr(tempfile, "TemporaryDirectory", lambda **_: make_directory(dir=tmp_path))
    with closing(LmdbStore(tmp_path / "db")) as reopened:
        assert reopened.get(Bucket.META, b"k") == b"v"
    are_all_full = True
    with pytest.raises(OSError, match="free some disk space"):
        LmdbStore(tmp_path / "db")
    assert list(tmp_path.iterdir()) == [tmp_path / "db"]


def test_a_system_error_at_opening_is_not_called_corruption(tmp_path):
    with patch.object(lmdb, "open", side_effect=lmdb_error(errno.ENOSPC)), pytest.raises(OutOfSpaceError):
        LmdbStore(tmp_path / "db")


def test_a_directory_opens_on_a_full_disk(tmp_path):
    with (
        patch.object(os, "ftruncate", side_effect=NO_SPACE),
        patch.object(Path, "touch", side_effect=NO_SPACE),
    ):
        directory = DataDirectory(tmp_path)
        with directory.reading_store() as has_died:
            assert not has_died
    directory.release()


def test_a_segment_that_cannot_be_reserved_is_not_created(tmp_path, monkeypatch):
    reserve = Mock(side_effect=[NO_SPACE, OSError(errno.EOPNOTSUPP, "not supported")])
    monkeypatch.setattr(os, "posix_fallocate", reserve, raising=False)
    disk = RealDisk(tmp_path)
    with pytest.raises(OSError, match="No space left on device: cannot reserve 1000 bytes"):
        disk.create("segment", 1000)
    assert disk.list() == []
    disk.create("segment", 1000).close()


# The address space ------------------------------------------------------------------------------
def test_address_space_is_probed():
    assert space.has_address_space(1 << 20)
    assert not space.has_address_space(1 << 62)


def test_a_map_that_cannot_grow_loses_nothing(store):
    store.put(Bucket.META, b"k", b"v")
    with (
        patch.object(lmdb_store, "has_address_space", return_value=False),
        pytest.raises(OutOfSpaceError, match="ulimit -v"),
    ):
        store.commit_now()
    assert store.get(Bucket.META, b"k") == b"v"
    commit = store.begin_commit()
    assert store.get(Bucket.META, b"not in memory") is None
    commit.write()
    commit.finish()
    assert store.get(Bucket.META, b"k") == b"v"


@pytest.mark.parametrize(
    ("limit_bytes", "tried_bytes"), [(resource.RLIM_INFINITY, [64 << 30, 64 << 20]), (100 << 30, [64 << 20])]
)
def test_a_small_map_is_tried_if_address_space_is_short(tmp_path, limit_bytes, tried_bytes):
    with (
        patch.object(resource, "getrlimit", return_value=(limit_bytes, resource.RLIM_INFINITY)),
        patch.object(lmdb, "open", side_effect=lmdb.MemoryError) as opening,
        pytest.raises(OutOfSpaceError, match="ulimit -v"),
    ):
        lmdb_file.open_file(tmp_path / "db", lmdb_file.MAP_BYTES, unsafe_no_fsync=False)
    assert [call.kwargs["map_size"] for call in opening.call_args_list] == tried_bytes
