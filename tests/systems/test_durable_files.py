"""A file that users rely on survives a power loss: its contents are synced, and then its name."""

import errno
import os
import stat
from contextlib import closing

import pytest

from miniraft.common import system
from miniraft.etcd_files.snapshot.contents import BoltContents
from miniraft.etcd_files.snapshot.export import write_snapshot
from miniraft.local import layout
from tests.support.etcdctl import run_ours
from tests.support.server_under_test import MINIRAFT, running_server


@pytest.fixture
def synced(monkeypatch):
    """The syncs of this process: of a file its inode, of a folder the names in it."""
    found = []

    def sync(descriptor):
        status = os.fstat(descriptor)
        is_folder = stat.S_ISDIR(status.st_mode)
        found.append(sorted(os.listdir(descriptor)) if is_folder else status.st_ino)  # noqa: PTH208

    monkeypatch.setattr(system, "sync", sync)
    return found


def test_a_saved_snapshot_and_its_export(tmp_path, tmp_path_factory, synced):
    saved, exported = tmp_path / "a.db", tmp_path / "b.db"
    with running_server(tmp_path_factory.mktemp("member"), program=MINIRAFT) as address:
        assert run_ours("--endpoints", address, "snapshot", "save", str(saved)).code == 0
    with closing(BoltContents(saved)) as contents:
        write_snapshot(contents, exported)
    assert synced == [saved.stat().st_ino, ["a.db"], exported.stat().st_ino, ["a.db", "b.db"]]


def test_the_layout_of_a_local_cluster(tmp_path, synced):
    layout.save(layout.ClusterLayout(tmp_path, (), tls=False, has_changed=False))
    assert synced == [(tmp_path / "cluster.json").stat().st_ino, ["cluster.json"]]


def test_only_a_file_system_that_cannot_sync_folders_is_excused(tmp_path, monkeypatch):
    def fail(_):
        raise OSError(number, os.strerror(number))

    monkeypatch.setattr(system, "sync", fail)
    number = errno.EINVAL
    system.sync_name(tmp_path / "file")
    number = errno.EIO
    with pytest.raises(OSError, match="Input/output error"):
        system.sync_name(tmp_path / "file")
