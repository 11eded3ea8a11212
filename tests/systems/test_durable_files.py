"""A file that users rely on survives a power loss: its contents are synced, and then its name."""

import errno
import io
import os
import stat
from contextlib import closing

import pytest

from miniraft.certs.directory import CertificateDirectory, CertificateError
from miniraft.common import system
from miniraft.common.whole_file import synced_file
from miniraft.datadir.disk import replace_file
from miniraft.embed.directory import EmbedSettings, MemberDirectory
from miniraft.etcd_files.snapshot.contents import BoltContents
from miniraft.etcd_files.snapshot.export import write_snapshot
from miniraft.local import layout
from miniraft.server.start.compose_volume import choose_directory
from miniraft.tools.backup.targets import DirectoryTarget
from tests.support.etcdctl import run_ours
from tests.support.narrow_faults import patch_in_this_thread
from tests.support.server_under_test import MINIRAFT, running_server
from tests.support.sync_order import sync_order
from tests.support.waiting import run_with_timeout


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


@pytest.mark.real_time
def test_a_saved_snapshot_and_its_export(tmp_path, tmp_path_factory):
    saved, exported = tmp_path / "a.db", tmp_path / "b.db"
    with running_server(tmp_path_factory.mktemp("member"), program=MINIRAFT) as address, sync_order(tmp_path):
        assert run_ours("--endpoints", address, "snapshot", "save", str(saved)).code == 0
    with closing(BoltContents(saved)) as contents, sync_order(tmp_path):
        was_visible = set()
        write_snapshot(contents, exported, lambda *_: was_visible.add(exported.exists()))
    assert was_visible == {False}
    assert sorted(tmp_path.iterdir()) == [saved, exported]


def test_a_backup_in_a_new_directory(tmp_path):
    with sync_order(tmp_path):
        target = DirectoryTarget(tmp_path / "backups")
        with synced_file(target.scratch / "partial") as file:
            file.write(b"data")
        target.store(target.scratch / "partial", "a.db")
    assert target.names() == ["a.db"]


def test_the_layout_of_a_local_cluster(tmp_path, synced):
    layout.save(layout.ClusterLayout(tmp_path, (), tls=False, has_changed=False))
    assert synced == [(tmp_path / "cluster.json").stat().st_ino, ["cluster.json"]]


@pytest.mark.parametrize("replace", [False, True])
def test_a_private_key(tmp_path, replace):
    with sync_order(tmp_path):
        CertificateDirectory(tmp_path).write("ca.key", b"key", 0o600, replace=replace)


def test_the_settings_of_an_embedded_member(tmp_path, monkeypatch):
    monkeypatch.setattr(MemberDirectory, "link_socket", lambda _: None)  # it would write to /tmp
    directory = MemberDirectory(tmp_path / "new" / "data")
    good = EmbedSettings("good", {}, "", "1.0.0")
    with sync_order(tmp_path):
        directory.make()
        directory.write_settings(good._replace(name="on trial", last_good=good._asdict()))
    with sync_order(tmp_path):
        assert directory.undo_trial()


@pytest.mark.real_time
def test_the_choice_between_the_clusters_of_a_compose_volume(tmp_path, synced):
    volume, shared = tmp_path / "n1", tmp_path / "shared"
    for directory in (volume / "data", volume / "five/member/wal", shared):
        directory.mkdir(parents=True)
    (volume / "five/member/wal/log").touch()
    run_with_timeout(choose_directory(volume / "data", shared, may_decide=True))
    assert synced == [["continued"], ["five", "three"], ["data", "three"]]


def test_only_a_file_system_that_cannot_sync_directories_is_excused(tmp_path, monkeypatch):
    def fail(_):
        raise OSError(number, os.strerror(number))

    patch_in_this_thread(monkeypatch, system, "sync", fail)
    number = errno.EINVAL
    system.sync_name(tmp_path / "file")
    number = errno.EIO
    with pytest.raises(OSError, match="Input/output error"):
        system.sync_name(tmp_path / "file")


@pytest.fixture
def _restricted_volume(monkeypatch):
    """Refuses chmod and hard links, as SMB shares do, and opening a file again to write, as buckets do."""

    def refuse(*_, **__):
        raise PermissionError(errno.EPERM, os.strerror(errno.EPERM))

    def open_once(file, mode="r", *arguments, **named):
        if ("+" in mode or "a" in mode) and not isinstance(file, int) and os.path.isfile(file):  # noqa: PTH113
            refuse()
        return open(file, mode, *arguments, **named)  # noqa: PTH123

    for name in ("chmod", "fchmod", "link"):
        monkeypatch.setattr(os, name, refuse)
    monkeypatch.setattr(io, "open", open_once)


@pytest.mark.real_time
@pytest.mark.usefixtures("_restricted_volume")
def test_private_files_on_a_restricted_volume(tmp_path, tmp_path_factory):
    with running_server(tmp_path_factory.mktemp("member"), program=MINIRAFT) as address:
        assert run_ours("--endpoints", address, "snapshot", "save", str(tmp_path / "a.db")).code == 0
    (tmp_path / "format.tmp").write_text("left by a crash, readable for all")
    replace_file(tmp_path / "format", "6")
    CertificateDirectory(tmp_path).write("a.key", b"first", 0o600)
    with pytest.raises(CertificateError, match="exists"):
        CertificateDirectory(tmp_path).write("a.key", b"second", 0o600)
    assert (tmp_path / "a.key").read_bytes() == b"first"
    modes = {file.name: stat.S_IMODE(file.stat().st_mode) for file in tmp_path.iterdir()}
    assert modes == {"a.db": 0o600, "format": 0o600, "a.key": 0o600}


def test_a_pipe_is_read_once_and_a_file_each_time(tmp_path):
    reading_end, writing_end = os.pipe()
    with os.fdopen(writing_end, "wb") as pipe:
        pipe.write(b"key")
    with os.fdopen(reading_end):
        assert [system.read_named_file(f"/dev/fd/{reading_end}", size) for size in (2, 9)] == [b"ke", b"key"]
    for content in (b"old", b"new"):
        (tmp_path / "key").write_bytes(content)
        assert system.read_named_file(tmp_path / "key") == content


def test_a_named_file_that_is_too_large_is_refused(tmp_path):
    file = tmp_path / "backup.db"
    file.touch()
    os.truncate(file, system.MAX_NAMED_FILE_BYTES)
    assert len(system.read_named_file(file)) == system.MAX_NAMED_FILE_BYTES
    os.truncate(file, system.MAX_NAMED_FILE_BYTES + 1)
    with pytest.raises(OSError, match="larger than 16777216 bytes"):
        system.read_named_file(file)
