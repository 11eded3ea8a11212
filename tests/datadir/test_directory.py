"""The data directory is checked before anything in it is changed."""

import os
import struct
import threading
from contextlib import closing

import pytest

from miniraft.datadir import layout
from miniraft.datadir.directory import DataDirectory, DataDirectoryError, new_directory
from miniraft.datadir.disk import DirectoryLock
from miniraft.datadir.keyspace import lmdb_store
from miniraft.datadir.keyspace.open_file import OpenFile
from miniraft.datadir.staging import NotEmptyError
from miniraft.etcd_files.directory import member_directory
from miniraft.raft.state import ConfigState, SnapshotMetadata
from tests.storage.log.log_building import BOOTSTRAP, METADATA


def test_a_fresh_directory_gets_etcds_layout_for_this_user_only(tmp_path):
    directory = DataDirectory(tmp_path / "data")
    assert directory.wal == tmp_path / "data" / "member" / "wal"
    assert directory.store_file == tmp_path / "data" / "member" / "snap" / "db"
    for path in (directory.root, directory.wal, directory.snapshots):
        assert path.stat().st_mode & 0o777 == 0o700
    directory.release()
    DataDirectory(tmp_path / "data").release()


def test_the_log_may_live_elsewhere(tmp_path):
    directory = DataDirectory(tmp_path / "data", tmp_path / "log")
    assert directory.wal == tmp_path / "log"
    assert directory.wal.is_dir()
    directory.release()


@pytest.mark.real_time
def test_a_signal_while_a_thread_creates_the_keyspace_leaves_none(tmp_path, monkeypatch):
    """Opened after its removal, it would come back without tables, and the next start would fail."""
    directory = DataDirectory(tmp_path)
    releasing = threading.Thread(target=directory.release)

    def open_after_signal(*arguments, **options):
        releasing.start()
        releasing.join(0.1)  # it must wait
        return OpenFile(*arguments, **options)

    monkeypatch.setattr(lmdb_store, "OpenFile", open_after_signal)
    directory.open_keyspace().close()
    releasing.join()
    with pytest.raises(OSError, match="was released"):
        directory.open_keyspace()
    assert not (tmp_path / "member").exists()


def test_an_aborted_start_removes_only_what_it_created(tmp_path):
    log_elsewhere = DataDirectory(tmp_path / "before", tmp_path / "log")
    (log_elsewhere.wal / "0000000000000000-0000000000000002.wal").touch()
    log_elsewhere.store_file.write_text("the keyspace")
    log_elsewhere.release()
    for root, existed in ((tmp_path / "data", False), (log_elsewhere.root, True)):
        for has_log in (True, False):
            directory = DataDirectory(root)
            if has_log:
                (directory.wal / "0000000000000000-0000000000000002.wal").touch()
                directory.discard()
            directory.release()
            assert not list(root.rglob("*.wal"))
            assert directory.store_file.exists() is existed
            assert (root / "member").exists() is existed
    DataDirectory(log_elsewhere.root, log_elsewhere.wal).release()
    assert log_elsewhere.store_file.exists()


def test_a_member_whose_log_was_lost_keeps_its_keyspace(tmp_path):
    directory = DataDirectory(tmp_path)
    directory.keep()
    directory.store_file.write_text("the keyspace")
    directory.release()
    assert directory.store_file.exists()


def test_an_aborted_start_removes_the_certificates_it_created(tmp_path):
    for certificates_existed in (False, True):
        directory = DataDirectory(tmp_path)
        (tmp_path / "fixtures" / "peer").mkdir(parents=True, exist_ok=True)
        directory.release()
        assert (tmp_path / "fixtures").exists() is certificates_existed
        (tmp_path / "fixtures").mkdir(exist_ok=True)


def test_a_directory_in_use_is_refused_with_the_pid_of_its_owner(tmp_path):
    directory = DataDirectory(tmp_path)
    with pytest.raises(DataDirectoryError, match=r"another process \(pid \d+\).*--data-dir"):
        DataDirectory(tmp_path)
    directory.release()


def test_the_data_of_a_real_etcd_is_refused_and_left_alone(tmp_path):
    snap = tmp_path / "member" / "snap"
    snap.mkdir(parents=True)
    page = b"\0" * 16 + struct.pack("<I", 0xED0CDAED) + b"\0" * 4076
    (snap / "db").write_bytes(page)
    (snap / "incoming-1.snapshot.tmp").write_bytes(b"not ours to remove")
    with pytest.raises(DataDirectoryError, match=r"data of an etcd member.*migrates it in place"):
        DataDirectory(tmp_path)
    assert (snap / "db").read_bytes() == page
    assert (snap / "incoming-1.snapshot.tmp").exists()
    assert not (tmp_path / "member" / "wal").exists()


def test_files_of_unknown_origin_are_refused(tmp_path):
    wal = tmp_path / "member" / "wal"
    wal.mkdir(parents=True)
    (wal / f"{0:016x}-{0:016x}.wal").write_bytes(b"?")
    with pytest.raises(DataDirectoryError, match="this program did not write"):
        DataDirectory(tmp_path)


def test_an_incomplete_copy_is_refused(tmp_path):
    (tmp_path / "member").mkdir()
    (tmp_path / "member" / "format").touch()
    with pytest.raises(DataDirectoryError, match="is incomplete"):
        DataDirectory(tmp_path)


@pytest.mark.parametrize("content", [bytes(11), b"minirafu 6\n", b"miniraft \xb6\n", b"miniraft 6\x0b"])
def test_a_garbled_format_file_is_not_taken_for_another_version(tmp_path, content):
    (tmp_path / "member").mkdir()
    (tmp_path / "member" / "format").write_bytes(content)
    with pytest.raises(DataDirectoryError, match="member/format is damaged"):
        DataDirectory(tmp_path)
    (tmp_path / "member" / "wal").mkdir()
    (tmp_path / "member" / "snap").mkdir()
    assert member_directory(tmp_path) == tmp_path / "member"  # `rescue` reads it


def test_a_newer_layout_is_refused(tmp_path):
    (tmp_path / "member").mkdir()
    (tmp_path / "member" / "format").write_text("miniraft 99\n")
    with pytest.raises(DataDirectoryError, match="layout 'miniraft 99'"):
        DataDirectory(tmp_path)
    DirectoryLock(tmp_path).release()  # the refusal has unlocked it


def test_temporary_files_left_by_a_crash_are_removed(tmp_path):
    before = DataDirectory(tmp_path)
    (before.wal / "0000000000000000-0000000000000002.wal").touch()
    before.release()
    snap = before.snapshots
    for name in ("incoming-01-1.snapshot.tmp", "outgoing-1.snapshot.tmp"):
        (snap / name).write_bytes(b"half")
    received = snap / "received-0000000000000005-0000000000000001.db"
    received.write_bytes(b"whole")
    directory = DataDirectory(tmp_path)
    assert [path.name for path in snap.iterdir()] == [received.name]
    directory.remove_received()
    assert list(snap.iterdir()) == []
    directory.release()


def test_a_received_snapshot_replaces_the_store(tmp_path):
    directory = DataDirectory(tmp_path)
    metadata = SnapshotMetadata(5, 1, ConfigState((1,)))
    incoming = directory.snapshots / "incoming-01-1.snapshot.tmp"
    incoming.write_bytes(b"new")
    directory.store_file.write_bytes(b"old")
    kept = directory.keep_received(incoming, metadata)
    assert kept == directory.received_file(metadata)
    assert not incoming.exists()
    directory.put_in_place(kept)
    assert directory.store_file.read_bytes() == b"new"
    assert not kept.exists()
    directory.release()


def test_a_directory_that_cannot_be_made_names_the_flag(tmp_path):
    (tmp_path / "file").write_text("")
    with pytest.raises(DataDirectoryError, match="--data-dir"):
        DataDirectory(tmp_path / "file" / "data")


def test_a_keyspace_of_unknown_origin_is_refused(tmp_path):
    layout.keyspace_file(tmp_path).parent.mkdir(parents=True)
    layout.keyspace_file(tmp_path).write_bytes(b"?" * 100)
    with pytest.raises(DataDirectoryError, match="this program did not write"):
        DataDirectory(tmp_path)


def test_a_directory_that_cannot_be_prepared_is_unlocked(tmp_path):
    (tmp_path / "member").touch()
    with pytest.raises(DataDirectoryError, match="cannot prepare"):
        DataDirectory(tmp_path)
    DirectoryLock(tmp_path).release()


def test_an_aborted_start_forgets_its_peers(tmp_path):
    directory = DataDirectory(tmp_path / "data", tmp_path / "log")
    layout.peers_file(directory.root).touch()
    directory.release()
    assert not (directory.root / "member").exists()


def test_a_second_release_leaves_the_next_owner_alone(tmp_path):
    former = DataDirectory(tmp_path)
    former.release()
    current = DataDirectory(tmp_path)
    former.release()
    assert current.wal.exists()
    with pytest.raises(DataDirectoryError, match="another process"):
        DataDirectory(tmp_path)
    current.release()


def test_concurrent_copies_get_different_files(tmp_path):
    directory = DataDirectory(tmp_path)
    assert directory.next_outgoing_file() != directory.next_outgoing_file()
    directory.release()


def test_no_file_stays_open(tmp_path, monkeypatch):
    unclosed, open_file, close_file = [], os.open, os.close

    def recording_open(path, *arguments, **options):
        descriptor = open_file(path, *arguments, **options)
        if str(path).startswith(str(tmp_path)):
            unclosed.append(descriptor)
        return descriptor

    def recording_close(descriptor):
        if descriptor in unclosed:
            unclosed.remove(descriptor)
        close_file(descriptor)

    directory = DataDirectory(tmp_path, unsafe_no_fsync=True)
    directory.create_log(METADATA, BOOTSTRAP).close()
    monkeypatch.setattr(os, "open", recording_open)
    monkeypatch.setattr(os, "close", recording_close)
    with pytest.raises(DataDirectoryError, match="another process"):
        DataDirectory(tmp_path)
    log, _ = directory.open_log()
    with closing(log), closing(directory.open_keyspace()) as store:
        directory.defragment(store)
    log.close()  # must not close the descriptor again
    directory.release()
    assert unclosed == []


@pytest.mark.parametrize(
    ("existing", "set_aside", "flag"),
    [
        ("data/log", "", "data-dir"),
        ("log/file", "", "wal-dir"),
        ("data/old", "old", "data-dir"),
        ("log/old", "old", "wal-dir"),
    ],
)
def test_a_new_directory_overwrites_nothing(tmp_path, existing, set_aside, flag):
    (tmp_path / existing).mkdir(parents=True)
    with (
        pytest.raises(NotEmptyError, match=flag),
        new_directory(tmp_path / "data", tmp_path / "log", set_aside=set_aside),
    ):
        pytest.fail("the build began")


def test_a_new_directory_is_refused_if_another_process_finishes_first(tmp_path, monkeypatch):
    def lock_late(root):
        (tmp_path / "member").mkdir(exist_ok=True)
        return DirectoryLock(root)

    monkeypatch.setattr("miniraft.datadir.directory.DirectoryLock", lock_late)
    with pytest.raises(NotEmptyError), new_directory(tmp_path):
        pytest.fail("the build began")


def test_a_failed_build_keeps_what_was_there(tmp_path):
    (tmp_path / "lock").touch()
    (tmp_path / "log").mkdir()
    with pytest.raises(KeyboardInterrupt), new_directory(tmp_path, tmp_path / "log"):
        raise KeyboardInterrupt
    assert sorted(path.name for path in tmp_path.iterdir()) == ["lock", "log", "restoring.tmp"]
