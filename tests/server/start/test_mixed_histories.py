"""Restored files that are mixed with those of an old data directory prevent the start."""

import shutil
from contextlib import closing
from random import Random

import pytest

from miniraft.datadir.directory import DataDirectory
from miniraft.datadir.identity import read_identity, restored_lineage, write_identity
from miniraft.datadir.keyspace.lmdb_store import LmdbStore
from miniraft.datadir.layout import default_log_directory, keyspace_file
from miniraft.member.config import MemberConfig
from miniraft.member.start.bootstrap import RESTORED_INDEX
from miniraft.member.start.restore import restore_member
from miniraft.member.start.revision_bump import mark_for_bump
from miniraft.raft.state import RaftConfig, SnapshotMetadata
from miniraft.server.server import StartError, start_server
from miniraft.storage.keyspace.keyspace import Keyspace
from miniraft.tools.migrate.restore import RestoreRequest, restore_snapshot
from tests.promises.stored import unpack
from tests.support.servers import single_config
from tests.support.waiting import run_with_timeout

pytestmark = pytest.mark.real_time


PEER_URL = "http://127.0.0.1:1"  # only the ids come from it: a sole member is never called


def run_once(root, **changes):
    """Starts a member on a data directory, and stops it as soon as it serves."""

    async def scenario():
        own = {"data_dir": str(root), "initial_advertise_peer_urls": (PEER_URL,)}
        config = single_config(root.parent, unsafe_no_fsync=True, **own, **changes)
        await (await start_server(config)).stop()

    run_with_timeout(scenario())
    return root


def refusal(root, **changes):
    """Returns the evidence with which a start is refused, after checking that it has applied nothing."""
    before = keyspace_file(root).read_bytes()
    with pytest.raises(StartError, match="the keyspace and the write-ahead log do not belong") as caught:
        run_once(root, **changes)
    assert keyspace_file(root).read_bytes() == before
    assert "recovery.md#restore-a-backup" in str(caught.value)
    return str(caught.value)


@pytest.fixture
def restore(tmp_path):
    """Returns a function that restores one of two backups, "5" or "6", with the ids of `run_once`."""

    def restore(name, backup="6", others="", **options):
        snapshot = unpack(backup, tmp_path / "backups" / backup) / "snapshot.db"
        own = {"initial_cluster": f"m1={PEER_URL}{others}", "initial_advertise_peer_urls": PEER_URL}
        restore_snapshot(RestoreRequest(snapshot, tmp_path / name, name="m1", **own, **options))
        return tmp_path / name

    return restore


def copy_keyspace(source, target):
    shutil.copy(keyspace_file(source), keyspace_file(target))


def cut_log(root):
    """Drops all entries, as a member does once it has enough of them."""
    directory = DataDirectory(root)
    wal, recovered = directory.open_log()
    last = recovered.entries[-1]
    wal.append(None, (), SnapshotMetadata(last.index, last.term, recovered.snapshot.config))
    wal.sync()
    wal.close()
    directory.release()


@pytest.mark.parametrize("is_forced", [False, True])
def test_a_restored_keyspace_in_an_old_directory(tmp_path, restore, is_forced):
    old = run_once(tmp_path / "old")
    copy_keyspace(restore("restored"), old)
    assert "different terms for entry 2" in refusal(old, force_new_cluster=is_forced)


def test_a_restored_keyspace_beside_a_log_that_was_cut_is_not_taken_for_damaged(tmp_path, restore):
    old = run_once(tmp_path / "old")
    cut_log(old)
    copy_keyspace(restore("restored"), old)
    assert "has just been restored, but the log begins after" in refusal(old)


@pytest.mark.parametrize("bump_revision", [None, 0, 1000])
def test_a_restored_keyspace_in_a_directory_that_was_restored_from_another_backup(restore, bump_revision):
    old = run_once(restore("old", backup="5"))
    copy_keyspace(restore("restored", bump_revision=bump_revision), old)
    assert "from another backup" in refusal(old)


@pytest.mark.parametrize("others", ["", ",m2=http://127.0.0.1:2"], ids=["alone", "with a lost member"])
def test_a_restored_keyspace_in_a_directory_that_was_restored_and_forced(restore, others):
    old = run_once(restore("old", backup="5", others=others), force_new_cluster=True)
    copy_keyspace(restore("restored"), old)
    assert ("of a forced cluster" if others else "from another backup") in refusal(old)


def test_a_restored_keyspace_that_was_tried_before_it_was_copied(tmp_path, restore):
    old = run_once(tmp_path / "old")
    write_identity(old, read_identity(old)._replace(is_established=True))  # as after its first seconds
    copy_keyspace(run_once(restore("restored")), old)
    assert "written in another data directory" in refusal(old)


def test_a_keyspace_that_was_restored_with_other_ids(tmp_path, restore):
    old = run_once(tmp_path / "old")
    copy_keyspace(run_once(restore("restored", initial_cluster_token="new")), old)
    assert "the log's member has never been" in refusal(old)


@pytest.mark.parametrize("was_tried", [False, True])
def test_a_restored_directory_that_is_copied_over_an_old_one(tmp_path, restore, was_tried):
    old, restored = run_once(tmp_path / "old"), restore("restored")
    shutil.copytree(run_once(restored) if was_tried else restored, old, dirs_exist_ok=True)
    assert "the files of two logs" in refusal(old)


@pytest.mark.parametrize("was_restored", [False, True])
def test_a_restored_directory_with_the_old_wal_dir(tmp_path, restore, was_restored):
    old = run_once(restore("old", backup="5") if was_restored else tmp_path / "old")
    assert "but --wal-dir is" in refusal(restore("restored"), wal_dir=str(default_log_directory(old)))


@pytest.mark.parametrize("bump_revision", [None, 0, 1000])
def test_a_restored_member_that_crashed_before_it_stored_its_first_entry_starts(restore, bump_revision):
    root = restore("restored", bump_revision=bump_revision)
    # What a member of 0.12.0 stores while it waits for a leader
    with closing(LmdbStore(keyspace_file(root))) as store:
        keyspace = Keyspace(store)
        store.commit_now()
        while keyspace.compact_step(1000):
            store.commit_now()
        store.commit_now()
    waiting = keyspace_file(root).read_bytes()
    run_once(root)
    keyspace_file(root).write_bytes(waiting)
    run_once(root)


@pytest.mark.parametrize("others", ["", ",m2=http://127.0.0.1:2"], ids=["alone", "with a lost member"])
def test_a_forced_member_that_crashed_before_it_stored_its_first_entry_starts(restore, others):
    root = restore("restored", others=others)
    if others:
        with closing(LmdbStore(keyspace_file(root))) as store:
            mark_for_bump(store, RESTORED_INDEX)  # the forced start commits this before it changes the log
            store.commit_now()
    waiting = keyspace_file(root).read_bytes()
    run_once(root, force_new_cluster=True)
    keyspace_file(root).write_bytes(waiting)
    run_once(root)


def test_a_restored_member_compacts_nothing_while_it_waits_for_a_leader(restore):
    """If it crashed with half of that done, its keyspace would look like that of another backup."""
    root = restore("restored", others=",m2=http://127.0.0.1:2", bump_revision=1000)
    directory = DataDirectory(root)
    wal, recovered = directory.open_log()
    with closing(wal), closing(directory.open_keyspace(recovered)) as store:
        config = MemberConfig(recovered.metadata.cluster_id, RaftConfig(recovered.metadata.member_id))
        member = restore_member(config, recovered, store, Random(1), first_request_id=1, now_ms=0)
        for _ in range(10):
            member.continue_compaction(1000)
            store.commit_now()
        assert member.keyspace.is_compacting
        assert restored_lineage(store) == read_identity(root).lineage
    directory.release()
