"""An upgrade loses nothing when it is killed, runs out of space, or is given the wrong directory."""

import json
import os
import subprocess
import sys

import pytest

from miniraft.datadir import upgrade_from_1
from miniraft.datadir.directory import DataDirectory, DataDirectoryError
from miniraft.datadir.identity import read_identity
from miniraft.datadir.keyspace.lmdb_file import create_file
from miniraft.datadir.layout import FORMAT
from miniraft.datadir.upgrade import STEPS
from miniraft.storage.store import Bucket
from miniraft.testing import Etcd
from tests.promises.stored import files_in, opened, unpack, write_files
from tests.support.requirements import require
from tests.support.sync_order import sync_order

# The functions of Python and LMDB that change files
_WRITING = {"open", "write", "pwrite", "flush", "ftruncate", "mkdir", "rmdir", "unlink", "replace", "rename"}
_WRITING |= {"putmulti", "commit", "__exit__", "fsync", "fdatasync"}


def with_log_elsewhere(number, name, directory):
    """Returns a directory with a data directory `data` and its --wal-dir `wal`."""
    (directory / "member").mkdir()
    root = (unpack(number, directory / "unpacked") / name).rename(directory / "member" / "data")
    (root / "member" / "wal").rename(directory / "member" / "wal")
    return directory / "member"


def states_of_upgrade(directory):
    """Upgrades a directory, and returns what a kill before or after each change would have left."""
    states = [files_in(directory)]

    def note(_frame, event, function):
        is_write = event in ("c_call", "c_return") and function.__name__ in _WRITING
        if is_write and (files := files_in(directory)) != states[-1]:
            states.append(files)

    sys.setprofile(note)
    try:
        upgraded = DataDirectory(directory / "data", directory / "wal")
    finally:
        sys.setprofile(None)
    upgraded.release()
    return states


@pytest.mark.slow
@pytest.mark.parametrize("name", ["killed", "joined"])
def test_an_upgrade_is_finished_after_a_kill_at_any_point(name, tmp_path):
    directory = with_log_elsewhere(1, name, tmp_path)
    states = states_of_upgrade(directory)
    assert {state["data/member/format"].decode() for state in states} == {*STEPS, FORMAT}
    whole, names = opened(directory / "data", directory / "wal"), files_in(directory).keys()
    assert not [name for name in names if ".tmp" in name]
    for number, state in enumerate(states):
        killed = tmp_path / str(number)
        write_files(state, killed)
        if state["data/member/format"].startswith(b"miniraft 1") and "wal/upgrading.tmp" in state:
            forget_wal_dir(killed / "data")
        assert opened(killed / "data", killed / "wal") == whole, sorted(state)
        assert files_in(killed).keys() - {"data/member/wal"} == names, sorted(state)
        for segment in (killed / "wal").iterdir():
            segment.unlink()  # each has reserved 64 MiB


@pytest.mark.parametrize("name", ["killed", "joined"])
def test_an_upgrade_syncs_each_step_before_the_next(name, tmp_path):
    directory = with_log_elsewhere(1, name, tmp_path)
    with sync_order(directory):
        DataDirectory(directory / "data", directory / "wal").release()
    assert (directory / "data" / "member" / "format").read_text() == FORMAT


def forget_wal_dir(root):
    """A start without --wal-dir is refused for as long as the upgrade needs the log."""
    if (root / "member" / "snap" / "upgrading.tmp").exists():
        with pytest.raises(DataDirectoryError, match="--wal-dir"):
            DataDirectory(root)


def test_the_test_data_has_a_log_beyond_its_keyspace_and_members_keep_their_incarnation(tmp_path):
    recovered, buckets = opened(unpack(1, tmp_path) / "killed")
    assert recovered.entries[-1].index > int.from_bytes(buckets[Bucket.META][b"consistent_index"]) + 30
    (member,) = map(json.loads, buckets[Bucket.MEMBERS].values())
    assert member["incarnation"]
    assert "life" not in member


@pytest.mark.medium
@pytest.mark.parametrize("is_verified", [True, False])
def test_a_kill_does_not_change_whether_a_member_was_verified(is_verified, tmp_path):
    directory = with_log_elsewhere(2, "killed", tmp_path)
    if not is_verified:
        (directory / "data" / "member" / "unverified").touch()
    for number, state in enumerate(states_of_upgrade(directory)):
        root = tmp_path / str(number) / "data"
        write_files(state, root.parent)
        DataDirectory(root, root.parent / "wal").release()
        assert read_identity(root).is_established == is_verified
        assert sorted(path.name for path in (root / "member").iterdir()) == ["format", "identity", "snap"]


@pytest.mark.real_time
def test_a_directory_without_a_log_or_data_is_upgraded(tmp_path):
    """A first start that failed left such a directory."""
    (tmp_path / "member" / "snap").mkdir(parents=True)
    (tmp_path / "member" / "format").write_text("miniraft 1\n")
    create_file(tmp_path / "member" / "snap" / "db")
    with Etcd(f"--data-dir={tmp_path}", folder=tmp_path) as etcd:
        assert etcd.client.put("key", "value").revision == 2


def test_a_forgotten_wal_dir_changes_nothing(tmp_path):
    directory = with_log_elsewhere(1, "killed", tmp_path)
    before = files_in(directory)
    with pytest.raises(DataDirectoryError, match=r"there is no log in .* the member's --wal-dir"):
        DataDirectory(directory / "data")
    assert files_in(directory) == before


@pytest.mark.parametrize(
    ("pattern", "offset", "words"), [("snap/db", 0, "db is damaged"), ("wal/*.wal", 512, "damaged record")]
)
def test_a_damaged_directory_is_refused_and_left_as_it_is(pattern, offset, words, tmp_path):
    root = unpack(1, tmp_path) / "killed"
    with next(root.glob(f"member/{pattern}")).open("r+b") as file:
        file.seek(offset)
        file.write(b"\xff" * 8192)
    before = files_in(root)
    with pytest.raises(DataDirectoryError, match=f"{words}.*Nothing was changed.*replace this member"):
        DataDirectory(root)
    assert files_in(root) == before


def test_an_upgrade_shows_its_progress(tmp_path, monkeypatch):
    monkeypatch.setattr(upgrade_from_1, "_PROGRESS_SECONDS", 0)
    logged = []
    DataDirectory(unpack(1, tmp_path) / "killed", log=lambda *_, **fields: logged.append(fields)).release()
    percents = [fields["percent"] for fields in logged if "percent" in fields]
    assert percents == sorted(percents)
    assert percents[0] < percents[-1] == 100


@pytest.fixture
def small_disk(tmp_path, other_programs):
    """A file system with space for one preallocated segment of the log, and a little more."""
    require(os.geteuid() == 0, "mounting", "run the tests as root in a machine that allows it")
    directory = tmp_path / "small"
    directory.mkdir()
    command = ["mount", "-t", "tmpfs", "-o", "size=68m", "tmpfs", directory]
    mounted = subprocess.run(command, capture_output=True, text=True)
    require(mounted.returncode == 0, f"mounting a tmpfs ({mounted.stderr.strip()})", "allow it here")
    yield directory
    subprocess.run(["umount", "-l", directory], check=True)


@pytest.mark.parametrize("free_kib", [0, 1024, 65536, 65536 + 16, 65536 + 32, 65536 + 64])
def test_a_full_disk_changes_nothing_and_the_advice_works(free_kib, small_disk, tmp_path):
    root = unpack(1, small_disk) / "joined"
    before, space = files_in(root), os.statvfs(small_disk)
    with (small_disk / "filler").open("wb") as filler:
        os.posix_fallocate(filler.fileno(), 0, space.f_bavail * space.f_frsize - (free_kib << 10))
    with pytest.raises(DataDirectoryError, match=r"the disk is full.* about 64 MiB.*free some space"):
        DataDirectory(root)
    assert files_in(root) == before
    (small_disk / "filler").unlink()
    assert opened(root) == opened(unpack(1, tmp_path / "roomy") / "joined")
