"""A real file system that fills up: writes raise OSError, and nothing acknowledged is lost."""

import errno
import os

import pytest

from miniraft.datadir.disk import RealDisk
from miniraft.datadir.keyspace.lmdb_store import LmdbStore
from miniraft.datadir.space import OutOfSpaceError
from miniraft.storage.log.records import WalError
from miniraft.storage.log.write_ahead_log import create_log, log_exists, open_log
from miniraft.storage.store import Bucket
from tests.storage.log.log_building import BOOTSTRAP, METADATA, entries
from tests.support.small_disks import fill, mounted_disk
from tests.support.store_commits import commit_all
from tests.support.values import incompressible

DISK_BYTES = 4 << 20


@pytest.fixture
def small_disk(tmp_path, other_programs):
    """A file system of 4 MiB."""
    with mounted_disk(tmp_path / "small", DISK_BYTES) as directory:
        yield directory


def test_no_space_for_a_new_log(small_disk):
    disk = RealDisk(small_disk / "wal")
    with pytest.raises(OSError, match=r"cannot reserve 8388608 bytes.*Free some space") as raised:
        create_log(disk, METADATA, BOOTSTRAP, segment_bytes=8 << 20)
    assert raised.value.errno == errno.ENOSPC
    assert not log_exists(disk)
    create_log(disk, METADATA, BOOTSTRAP, segment_bytes=1 << 20)


def test_no_space_for_the_next_segment(small_disk):
    disk = RealDisk(small_disk / "wal")
    log = create_log(disk, METADATA, BOOTSTRAP, segment_bytes=1 << 20)
    fill(small_disk, 100_000)
    acknowledged = 0
    with pytest.raises(OSError, match="No space left") as raised:  # noqa: PT012
        for index in range(1, 1000):
            log.append(None, entries(index, 1, data=b"x" * 10_000))
            log.sync()
            acknowledged = index
    assert raised.value.errno == errno.ENOSPC
    assert acknowledged >= 100  # the first segment was preallocated
    with pytest.raises(WalError, match="no more writes"):
        log.append(None, entries(acknowledged + 1, 1))
    log.close()
    assert len(open_log(disk)[1].entries) == acknowledged  # reading back needs no space
    (small_disk / "filler").unlink()
    log, recovered = open_log(disk, METADATA, segment_bytes=1 << 20)
    assert len(recovered.entries) == acknowledged
    log.append(None, entries(acknowledged + 1, 1))
    log.sync()


def test_no_space_in_the_middle_of_a_write(small_disk, monkeypatch):
    """Without preallocation, the write itself can hit the full disk."""
    monkeypatch.delattr(os, "posix_fallocate")
    disk = RealDisk(small_disk / "wal")
    log = create_log(disk, METADATA, BOOTSTRAP, segment_bytes=64 << 20)
    log.append(None, entries(1, 10, data=b"x" * 10_000))
    log.sync()
    fill(small_disk, 50_000)
    with pytest.raises(OSError, match="No space left"):
        log.append(None, entries(11, 10, data=b"y" * 10_000))
    log.close()
    (small_disk / "filler").unlink()
    log, recovered = open_log(disk)
    assert recovered.entries == entries(1, 10, data=b"x" * 10_000)
    assert len(recovered.repairs) == 1
    log.append(None, entries(11, 1))
    log.sync()
    assert len(open_log(disk)[1].entries) == 11


def test_no_space_for_a_commit_or_a_copy(small_disk):
    path = small_disk / "db"
    store = LmdbStore(path)
    for number in range(100):
        store.put(Bucket.KEY, number.to_bytes(8, "big"), incompressible(5000))
    commit_all(store)
    before = list(store.scan(Bucket.KEY))
    fill(small_disk, 300_000)
    with pytest.raises(OutOfSpaceError, match="No space left") as raised:
        store.committed_state().copy_to(small_disk / "copy")
    assert raised.value.errno == errno.ENOSPC
    assert list(store.scan(Bucket.KEY)) == before  # the store is still usable after a failed copy
    for number in range(100, 300):
        store.put(Bucket.KEY, number.to_bytes(8, "big"), incompressible(5000))
    commit = store.begin_commit()
    with pytest.raises(OutOfSpaceError, match="No space left") as raised:
        commit.write()
    assert raised.value.errno == errno.ENOSPC
    store.close()
    (small_disk / "filler").unlink()
    store = LmdbStore(path)
    assert list(store.scan(Bucket.KEY)) == before
    store.put(Bucket.KEY, b"again", b"1")
    commit_all(store)
    store.close()


def test_a_commit_without_space_can_be_repeated(small_disk):
    store = LmdbStore(small_disk / "db")
    fill(small_disk, 0)
    expected = {}
    for attempt in range(20):
        store.put(Bucket.KEY, b"%02d" % attempt, incompressible(20_000))
        commit = store.begin_commit()
        store.put(Bucket.KEY, b"%02d" % attempt, b"meanwhile")
        store.delete(Bucket.KEY, b"%02d" % (attempt - 2))
        expected = {b"%02d" % number: b"meanwhile" for number in (attempt - 1, attempt) if number >= 0}
        with pytest.raises(OutOfSpaceError):
            commit.write()
        store.retract_commit()
        assert dict(store.scan(Bucket.KEY)) == expected
    assert len(store.uncommitted()) == 1
    (small_disk / "filler").unlink()
    commit_all(store)
    store.close()
    fill(small_disk, 0)
    store = LmdbStore(small_disk / "db")  # opening needs no space
    assert dict(store.scan(Bucket.KEY)) == expected
    store.close()
    assert sorted(path.name for path in small_disk.iterdir()) == ["db", "filler"]
