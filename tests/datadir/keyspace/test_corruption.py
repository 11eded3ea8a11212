"""Every reader of a keyspace verifies the checksums, and a store that was found corrupt refuses all use."""

import errno
from contextlib import closing
from unittest.mock import Mock

import pytest

from miniraft.datadir.directory import DataDirectory
from miniraft.datadir.keyspace.lmdb_store import LmdbStore
from miniraft.datadir.keyspace.rewriting import rewrite
from miniraft.storage.store import Bucket, StoreDamaged
from tests.support.pages import PAGE_BYTES

READS = {
    "get": lambda store: store.get(Bucket.KEY, b"b"),
    "get_all": lambda store: store.get_all(Bucket.KEY, [b"a", b"b"]),
    "get_many": lambda store: store.get_many(Bucket.KEY, [b"a", b"b"], 1000),
    "scan": lambda store: list(store.scan(Bucket.KEY)),
    "scan of a range": lambda store: list(store.scan(Bucket.KEY, b"b", b"c")),
}
STATE_READS = {
    "hash": lambda state, _: state.hash(),
    "read": lambda state, _: state.read(list),
    "copy": lambda state, path: state.copy_to(path, check=True),
    "rewrite": rewrite,
}


def change_value(content):
    return content.replace(b"intact", b"broken")


def erase_page(content):
    offset = content.index(b"intact") // PAGE_BYTES * PAGE_BYTES
    return content[:offset] + bytes(PAGE_BYTES) + content[offset + PAGE_BYTES :]


def write_corrupt(path, corrupt=change_value, bucket=Bucket.KEY, other_pages=0):
    with closing(LmdbStore(path, unsafe_no_fsync=True)) as store:
        store.put(bucket, b"a", b"first")
        store.put(bucket, b"b", b"intact")
        store.put(Bucket.LEASE, b"other", bytes(other_pages * PAGE_BYTES))
        store.commit_now()
    path.write_bytes(corrupt(path.read_bytes()))
    return path


def assert_refuses_all_use(store):
    for use in (
        lambda: store.get(Bucket.LEASE, b"other"),
        lambda: store.get_all(Bucket.LEASE, [b"other"]),
        lambda: store.scan(Bucket.LEASE),
        lambda: store.put(Bucket.LEASE, b"k", b"v"),
        lambda: store.append(Bucket.LEASE, [b"k"], [b"v"]),
        store.begin_commit,
        store.committed_state,
    ):
        with pytest.raises(StoreDamaged):
            use()


@pytest.fixture
def directory(tmp_path):
    directory = DataDirectory(tmp_path, unsafe_no_fsync=True)
    yield directory
    directory.release()


@pytest.mark.parametrize("corrupt", [change_value, erase_page])
@pytest.mark.parametrize("read", READS)
def test_no_read_serves_a_corrupt_value(tmp_path, read, corrupt):
    with closing(LmdbStore(write_corrupt(tmp_path / "db", corrupt))) as store:
        with pytest.raises(StoreDamaged):
            READS[read](store)
        assert_refuses_all_use(store)


def test_a_missing_revision_is_corruption(tmp_path):
    with closing(LmdbStore(tmp_path / "db")) as store:
        with pytest.raises(StoreDamaged, match="is missing"):
            store.get_all(Bucket.KEY, [b"a"])
        assert_refuses_all_use(store)


@pytest.mark.parametrize(
    ("corrupt", "bucket"), [(erase_page, Bucket.KEY), *((change_value, bucket) for bucket in Bucket)]
)
def test_no_copy_or_hash_passes_corruption_on(tmp_path, corrupt, bucket):
    with closing(LmdbStore(write_corrupt(tmp_path / "db", corrupt, bucket))) as store:
        for name, read in STATE_READS.items():
            with pytest.raises(StoreDamaged):
                read(store.committed_state(), tmp_path / "copy")
            assert not (tmp_path / "copy").exists(), name
            assert not store.has_active_readers(), name


@pytest.mark.real_time
@pytest.mark.parametrize(
    ("other_pages", "is_limited"),
    [(0, False), (20, False), (20, True)],
    ids=["copied", "rewritten", "in a process"],
)
def test_a_defragmentation_finds_corruption_and_changes_nothing(
    directory, monkeypatch, other_pages, is_limited
):
    monkeypatch.setattr("miniraft.datadir.keyspace.lmdb_store.is_address_space_limited", lambda: is_limited)
    path = write_corrupt(directory.store_file, other_pages=other_pages)
    before = path.read_bytes()
    with closing(directory.open_keyspace()) as store:
        with pytest.raises(StoreDamaged):
            directory.defragment(store)
        assert_refuses_all_use(store)
    assert [file.read_bytes() for file in directory.snapshots.iterdir()] == [before]


def test_a_commit_into_a_corrupt_page_fails(tmp_path):
    with closing(LmdbStore(write_corrupt(tmp_path / "db", erase_page))) as store:
        store.put(Bucket.KEY, b"c", b"v")
        commit = store.begin_commit()
        commit.open()
        commit.fill(budget_seconds=60)
        with pytest.raises(StoreDamaged):
            commit.write()
        assert_refuses_all_use(store)


def test_the_whole_file_is_checked_after_a_start_that_died_while_reading_it(directory):
    write_corrupt(directory.store_file, erase_page)
    with directory.reading_store() as has_died:
        assert not has_died
        directory.open_keyspace().close()
        with directory.reading_store() as is_suspect:  # as the next start after a crash here
            assert is_suspect
            with pytest.raises(StoreDamaged):
                directory.open_keyspace()
    with directory.reading_store() as has_died:
        assert not has_died


def test_a_file_that_could_crash_lmdb_is_not_opened_to_read_what_is_left(directory):
    write_corrupt(directory.store_file, erase_page)
    with pytest.raises(StoreDamaged):
        directory.open_damaged_keyspace()


@pytest.mark.parametrize("number", [errno.EIO, errno.EACCES, errno.ENOSPC, errno.EMFILE])
def test_of_the_systems_errors_only_an_unreadable_block_is_damage(directory, monkeypatch, number):
    directory.open_keyspace().close()
    monkeypatch.setattr("lmdb.verify.verify", Mock(side_effect=OSError(number, "it fails")))
    with pytest.raises(OSError, match="it fails") as caught:
        directory.open_damaged_keyspace()
    assert isinstance(caught.value, StoreDamaged) == (number == errno.EIO)
