"""The disk under the log, and the lock on a data directory."""

import errno
import os
import resource
import shutil
import subprocess
import sys
from contextlib import closing
from pathlib import Path
from unittest.mock import patch

import pytest

from miniraft.common import system
from miniraft.datadir import disk as disk_module
from miniraft.datadir.disk import DirectoryLock, RealDisk
from miniraft.storage.log.recovery import read_log
from miniraft.storage.log.write_ahead_log import create_log, open_log
from tests.storage.log.log_building import BOOTSTRAP, METADATA, entries
from tests.support.patience import PATIENCE_SECONDS
from tests.support.requirements import require

ROOT = Path(__file__).parents[2]


@pytest.fixture
def disk(tmp_path):
    return RealDisk(tmp_path / "member" / "wal")


def test_directories_and_files_are_for_their_owner_only(disk, tmp_path):
    disk.create("a").close()
    assert (tmp_path / "member").stat().st_mode & 0o777 == 0o700
    assert (tmp_path / "member" / "wal").stat().st_mode & 0o777 == 0o700
    assert (tmp_path / "member" / "wal" / "a").stat().st_mode & 0o777 == 0o600


def test_files_are_listed_read_renamed_and_removed(disk):
    file = disk.create("b")
    file.append(b"hello ")
    file.append(b"world")
    file.sync()
    file.close()
    disk.create("a").close()
    assert disk.list() == ["a", "b"]
    assert disk.read("b") == b"hello world"
    disk.rename("b", "a")
    disk.sync_directory()
    assert disk.list() == ["a"]
    assert disk.read("a") == b"hello world"
    with pytest.raises(FileExistsError):
        disk.create("a")
    disk.remove("a")
    assert disk.list() == []
    with pytest.raises(FileNotFoundError):
        disk.read("a")


def test_appending_continues_at_the_end_or_at_the_truncation_point(disk):
    file = disk.create("a")
    file.append(b"0123456789")
    file.close()
    file = disk.open_append("a")
    file.append(b"ab")
    file.truncate(4)
    file.append(b"cd")
    file.sync()
    file.close()
    assert disk.read("a").rstrip(b"\0") == b"0123cd"


def test_space_is_preallocated_and_need_not_be_read(disk, tmp_path):
    file = disk.create("a", 1 << 20)
    path = tmp_path / "member" / "wal" / "a"
    assert path.stat().st_blocks * 512 >= 1 << 20
    file.append(b"begin")
    data = disk.read("a")
    assert data == b"begin".ljust(len(data), b"\0")
    assert len(data) <= 1 << 20
    file.truncate(2)
    file.append(b"x")
    assert disk.read("a").rstrip(b"\0") == b"bex"
    assert path.stat().st_blocks * 512 >= 1 << 20
    file.close()


def test_no_record_is_lost_if_the_file_system_misreports_holes(disk, monkeypatch):
    monkeypatch.setattr(disk_module, "_end_of_data", lambda _descriptor: 10)
    file = disk.create("a", 1 << 20)
    written = b"record" * 50_000
    file.append(written)
    assert disk.read("a").rstrip(b"\0") == written


def test_a_write_that_cannot_be_completed_is_an_error(disk):
    file = disk.create("a")
    limits = resource.getrlimit(resource.RLIMIT_FSIZE)
    resource.setrlimit(resource.RLIMIT_FSIZE, (10_000, limits[1]))
    try:
        with pytest.raises(OSError, match="File too large"):
            file.append(bytes(20_000))
    finally:
        resource.setrlimit(resource.RLIMIT_FSIZE, limits)
    file.close()
    assert len(disk.read("a")) == 10_000


def test_short_writes_are_completed(disk, monkeypatch):
    pwrite = os.pwrite
    monkeypatch.setattr(os, "pwrite", lambda descriptor, data, offset: pwrite(descriptor, data[:7], offset))
    file = disk.create("a")
    file.append(bytes(range(100)))
    file.append(b"end")
    file.close()
    assert disk.read("a") == bytes(range(100)) + b"end"


SYNCING = """
import sys
from pathlib import Path
from miniraft.datadir.disk import RealDisk
from miniraft.storage.log.recovery import Case, read_log
from miniraft.storage.log.write_ahead_log import create_log, open_log
from tests.storage.log.log_building import BOOTSTRAP, METADATA, entries

disk = RealDisk(Path(sys.argv[1]), unsafe_no_fsync=sys.argv[2] == "unsafe")
log = create_log(disk, METADATA, BOOTSTRAP)
for index in (1, 2):
    log.append(None, entries(index, 1))
    log.sync()
log.close()
log, _ = open_log(disk)
log.append(None, entries(3, 1))
log.sync()
"""


def syncs(directory, mode):
    require(shutil.which("strace") is not None, "strace", "install the package strace")
    calls = "trace=fsync,fdatasync,pwrite64,rename,ftruncate"
    finished = subprocess.run(
        ["strace", "-y", "-s", "0", "-e", calls, sys.executable, "-Bc", SYNCING, str(directory), mode],
        capture_output=True,
        text=True,
        timeout=PATIENCE_SECONDS,
        cwd=ROOT,
    )
    require("ptrace" not in finished.stderr, "tracing", "allow ptrace here")
    assert finished.returncode == 0, finished.stderr[-2000:]
    found = []
    for line in finished.stderr.splitlines():
        call = line.split("(")[0]
        if f"<{directory}>" in line:
            found.append("folder sync")
        elif call == "rename" or f"<{directory}/" in line:
            found.append(call)
    return found


@pytest.mark.programs
def test_every_sync_of_the_log_makes_a_system_call(tmp_path):
    created = ["pwrite64", "fsync", "rename", "folder sync"]
    appended = ["pwrite64", "fdatasync"]
    opened = ["ftruncate", "pwrite64", "fsync", "folder sync"]
    assert syncs(tmp_path / "wal", "safe") == [*created, *appended, *appended, *opened, *appended]
    assert set(syncs(tmp_path / "unsafe", "unsafe")) == {"pwrite64", "rename"}


def test_a_log_on_a_real_disk_can_be_reopened_and_appended_to(disk):
    log = create_log(disk, METADATA, BOOTSTRAP, segment_bytes=20_000)
    for index in range(1, 200):
        log.append(None, entries(index, 1, data=b"x" * 300))
        if index % 10 == 0:
            log.sync()
    log.close()
    for round_ in range(3):
        assert read_log(disk).end_offset < len(disk.read(disk.list()[-1]))  # reserved space follows
        log, recovered = open_log(disk, METADATA, segment_bytes=20_000)
        assert len(recovered.entries) == 199 + round_
        log.append(None, entries(200 + round_, 1))
        log.sync()
        log.close()


# The lock ---------------------------------------------------------------------------------
def test_a_directory_has_one_owner_at_a_time(tmp_path):
    lock = DirectoryLock(tmp_path / "data")
    with pytest.raises(BlockingIOError, match=rf"\(pid {os.getpid()}\).*stop it, or .* --data-dir") as raised:
        DirectoryLock(tmp_path / "data")
    assert raised.value.filename == str(tmp_path / "data")
    lock.release()
    DirectoryLock(tmp_path / "data").release()


@pytest.mark.real_time
def test_the_lock_is_released_when_its_process_dies(tmp_path):
    script = (
        "import sys, time; from pathlib import Path\n"
        "from miniraft.datadir.disk import DirectoryLock\n"
        "lock = DirectoryLock(Path(sys.argv[1])); print('locked', flush=True); time.sleep(60)\n"
    )
    holder = subprocess.Popen(
        [sys.executable, "-c", script, str(tmp_path)], stdout=subprocess.PIPE, text=True, cwd=ROOT
    )
    try:
        assert holder.stdout.readline() == "locked\n"
        with pytest.raises(BlockingIOError, match=f"pid {holder.pid}"):
            DirectoryLock(tmp_path)
    finally:
        holder.kill()
        holder.wait()
        holder.stdout.close()
    DirectoryLock(tmp_path).release()


def test_a_rewrite_changes_bytes_in_place(disk):
    with closing(disk.create("file")) as file:
        file.append(b"abc")
        file.rewrite(1, b"B")
        file.append(b"d")
    assert disk.read("file") == b"aBcd"


def test_a_truncation_is_synced_with_the_metadata(disk):
    with closing(disk.create("file")) as file:
        file.append(b"abc")
        file.sync()
        file.truncate(1)
        with patch.object(system, "sync") as sync:
            file.sync()
    sync.assert_called_once()


def test_a_write_that_makes_no_progress_is_a_full_disk(disk):
    with (
        closing(disk.create("file")) as file,
        patch.object(os, "pwrite", side_effect=[1, 0]),
        pytest.raises(OSError, match="No space left"),
    ):
        file.append(b"abc")


def test_a_read_error_is_not_taken_for_the_end_of_the_data(disk):
    disk.create("file").close()
    with (
        patch.object(os, "lseek", side_effect=[OSError(errno.EIO, "it failed"), 0]),
        pytest.raises(OSError, match="it failed"),
    ):
        disk.read("file")
