"""The data directory is checked before anything in it is changed."""

import struct
import threading

import pytest

from miniraft.datadir.directory import DataDirectory, DataDirectoryError
from miniraft.datadir.keyspace import lmdb_store
from miniraft.datadir.keyspace.open_file import OpenFile
from miniraft.raft.state import ConfigState, SnapshotMetadata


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


def test_a_newer_layout_is_refused(tmp_path):
    (tmp_path / "member").mkdir()
    (tmp_path / "member" / "format").write_text("miniraft 99\n")
    with pytest.raises(DataDirectoryError, match="layout 'miniraft 99'"):
        DataDirectory(tmp_path)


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
