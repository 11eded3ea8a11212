"""Runs the programs on Linux without the calls that macOS lacks. macOS itself is not run."""

import errno
import fcntl
import os
import resource
import subprocess
import sys
from pathlib import Path

import pytest

from miniraft.common import system
from miniraft.datadir.disk import RealDisk
from tests.support.narrow_faults import patch_in_this_thread
from tests.support.patience import PATIENCE_SECONDS

pytestmark = pytest.mark.skipif(not system.IS_LINUX, reason="imitates macOS on Linux")


def run_on_macos(directory, *words, **variables):
    environment = {key: value for key, value in os.environ.items() if not key.startswith("ETCD")}
    environment |= {"PYTHONPATH": str(Path(__file__).parent / "macos"), **variables}
    return subprocess.run(
        [sys.executable, *words],
        cwd=directory,
        env=environment,
        capture_output=True,
        text=True,
        timeout=PATIENCE_SECONDS * 3,
    )


LIFE_OF_A_CLUSTER = """
import subprocess, sys, urllib.request
from miniraft.testing import EtcdCluster

def run(module, *words):
    subprocess.run([sys.executable, "-m", module, *words], check=True)

with EtcdCluster(1, "--unsafe-no-fsync=false") as cluster:
    with cluster.client.lease(60):
        for number in range(100):
            cluster.client.put("k", str(number))
    url = "http://" + cluster.endpoint("n1")
    assert b"process_cpu_seconds_total" in urllib.request.urlopen(url + "/metrics").read()
    run("etcdctl_py", "--endpoints", url, "--command-timeout=10m", "defrag")
    run("etcdctl_py", "--endpoints", url, "snapshot", "save", "backup.db")
    assert cluster.client.get("k").text == "99"
run("miniraft.tools.migrate.etcdutl", "snapshot", "restore", "backup.db", "--data-dir", "restored")
"""


@pytest.mark.real_time
def test_on_macos_everything_is_synced_through_the_drives_cache(tmp_path):
    done = run_on_macos(tmp_path, "-c", LIFE_OF_A_CLUSTER, SYNCS=str(tmp_path / "syncs"))
    assert done.returncode == 0, done.stderr
    syncs = (tmp_path / "syncs").read_text().splitlines()
    assert [line for line in syncs if not line.startswith("full ")] == []
    assert sum(line.endswith(".wal") for line in syncs) >= 100
    assert any(line.startswith(f"full {tmp_path}/backup.db.") for line in syncs)
    assert f"full {tmp_path}/restored" in syncs


EMBEDDING = """
from miniraft.embed import EmbeddedEtcd, new_secret

new_secret()
with EmbeddedEtcd("data") as etcd:
    etcd.client.within(60).put("k", "v")
"""


@pytest.mark.slow
def test_on_macos_a_program_embeds_a_member(tmp_path):
    done = run_on_macos(tmp_path, "-c", EMBEDDING, SYNCS=str(tmp_path / "syncs"))
    assert done.returncode == 0, done.stderr
    syncs = (tmp_path / "syncs").read_text().splitlines()
    assert any(line.startswith("full ") and line.endswith(".wal") for line in syncs)


@pytest.mark.parametrize(("number", "falls_back"), [(errno.ENOTSUP, True), (errno.EIO, False)])
def test_only_a_missing_full_sync_is_replaced_by_fsync(monkeypatch, number, falls_back):
    def fail(*_):
        raise OSError(number, os.strerror(number))

    synced = []
    monkeypatch.setattr(system, "IS_MACOS", True)
    monkeypatch.setattr(fcntl, "F_FULLFSYNC", 51, raising=False)
    patch_in_this_thread(monkeypatch, fcntl, "fcntl", fail)
    patch_in_this_thread(monkeypatch, os, "fsync", synced.append)
    if falls_back:
        system.sync_data(-7)
    else:
        with pytest.raises(OSError, match="Input/output error"):
            system.sync_data(-7)
    assert (-7 in synced) == falls_back


def test_a_log_is_read_on_a_file_system_that_cannot_find_holes(tmp_path, monkeypatch):
    def seek(descriptor, offset, how, seek=os.lseek):
        if how in (os.SEEK_DATA, os.SEEK_HOLE):
            raise OSError(errno.ENOTTY, os.strerror(errno.ENOTTY))
        return seek(descriptor, offset, how)

    (tmp_path / "0.wal").write_bytes(b"records")
    monkeypatch.setattr(os, "lseek", seek)
    assert RealDisk(tmp_path).read("0.wal") == b"records"


def test_macos_counts_memory_in_bytes(monkeypatch):
    usage = resource.getrusage(resource.RUSAGE_SELF)
    monkeypatch.setattr(resource, "getrusage", lambda _: usage)
    assert system.max_resident_bytes() == usage.ru_maxrss * 1024
    monkeypatch.setattr(system, "IS_MACOS", True)
    assert system.max_resident_bytes() == usage.ru_maxrss


def test_only_one_module_names_a_system_or_syncs():
    root = Path(system.__file__).parents[2]
    words = ("sys.platform", "os.fsync", "os.fdatasync", "ru_maxrss")
    sources = [path for package in ("miniraft", "etcdctl_py") for path in (root / package).rglob("*.py")]
    assert [path.name for path in sources if any(map(path.read_text().__contains__, words))] == ["system.py"]
