"""Runs the programs on Linux without the calls that macOS or Windows lack. Neither system itself is run."""

import errno
import fcntl
import os
import resource
import subprocess
import sys
from pathlib import Path

import pytest

from miniraft import system
from miniraft.datadir.disk import RealDisk
from tests.support.certificates import Authority
from tests.support.patience import PATIENCE_SECONDS
from tests.support.server_under_test import MINIRAFT, Tls, running_server

pytestmark = pytest.mark.skipif(not system.IS_LINUX, reason="imitates the other systems on Linux")


def run_on(name, folder, *words, **variables):
    environment = {key: value for key, value in os.environ.items() if not key.startswith("ETCD")}
    environment |= {"PYTHONPATH": str(Path(__file__).parent / name), **variables}
    return subprocess.run(
        [sys.executable, *words],
        cwd=folder,
        env=environment,
        capture_output=True,
        text=True,
        timeout=PATIENCE_SECONDS * 3,
    )


# --- macOS ---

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
run("miniraft.migrate.etcdutl", "snapshot", "restore", "backup.db", "--data-dir", "restored")
"""


def test_on_macos_everything_is_synced_through_the_drives_cache(tmp_path):
    done = run_on("macos", tmp_path, "-c", LIFE_OF_A_CLUSTER, SYNCS=str(tmp_path / "syncs"))
    assert done.returncode == 0, done.stderr
    syncs = (tmp_path / "syncs").read_text().splitlines()
    assert [line for line in syncs if not line.startswith("full ")] == []
    assert sum(line.endswith(".wal") for line in syncs) >= 100
    assert f"full {tmp_path}/backup.db.part" in syncs
    assert f"full {tmp_path}/restored" in syncs


EMBEDDING = """
from miniraft.embed import EmbeddedEtcd, new_secret

new_secret()
with EmbeddedEtcd("data") as etcd:
    etcd.client.within(60).put("k", "v")
"""


@pytest.mark.slow
def test_on_macos_a_program_embeds_a_member(tmp_path):
    done = run_on("macos", tmp_path, "-c", EMBEDDING, SYNCS=str(tmp_path / "syncs"))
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
    monkeypatch.setattr(fcntl, "fcntl", fail)
    monkeypatch.setattr(os, "fsync", synced.append)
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
    root = Path(system.__file__).parents[1]
    words = ("sys.platform", "os.fsync", "os.fdatasync", "ru_maxrss")
    sources = [path for package in ("miniraft", "etcdctl_py") for path in (root / package).rglob("*.py")]
    assert [path.name for path in sources if any(map(path.read_text().__contains__, words))] == ["system.py"]


# --- Windows ---

CLIENTS = """
import asyncio, io, os, sys
from etcdctl_py.cli import ROOT, run
from etcdctl_py.console import Console
from miniraft.client import AsyncClient, Client

url, cacert = sys.argv[1:]
with Client(url, cacert=cacert, timeout=600) as client, client.lock("name"), client.watch("k") as watch:
    client.put("k", b"x" * 1_000_000)
    assert len(watch.next(600).value) == 1_000_000

async def main():
    async with AsyncClient(url, cacert=cacert, timeout=600) as client:
        await client.put("k", "v")
asyncio.run(main())

def etcdctl(*words):
    variables = {**os.environ, "ETCDCTL_ENDPOINTS": url, "ETCDCTL_CACERT": cacert}
    console = Console(io.BytesIO(), sys.stdout.buffer, sys.stderr.buffer, variables)
    return run(["--command-timeout=10m", *words], console)

assert all(map(ROOT.get_command, ROOT.list_commands()))
sys.stderr.buffer.isatty = lambda: True  # for the notice about a slow response
assert etcdctl("get", "k") == 0
assert etcdctl("lock", "name", "printenv", "ETCD_LOCK_KEY") == 0
assert etcdctl("snapshot", "save", "backup.db") == 0
assert etcdctl("snapshot", "status", "backup.db") == 1
"""


def test_on_windows_the_clients_work(tmp_path):
    authority = Authority(tmp_path)
    issued = authority.issue("server")
    with running_server(tmp_path, program=MINIRAFT, tls=Tls(issued.cert_file, issued.key_file)) as address:
        done = run_on("windows", tmp_path, "-c", CLIENTS, f"https://{address}", authority.cert_file)
    assert done.returncode == 0, done.stderr
    assert done.stdout.startswith("k\nv\nname/")
    assert "etcdutl-py does not run on Windows" in done.stderr


@pytest.mark.slow
def test_the_tests_that_the_workflow_runs_on_windows_can_be_imported_there():
    words = ("-m", "pytest", "-p", "timeout", "--collect-only", "@tests/client/on-windows.txt")
    done = run_on("windows", Path(__file__).parents[2], *words, PYTEST_DISABLE_PLUGIN_AUTOLOAD="1")
    assert done.returncode == 0, done.stdout + done.stderr


def test_on_windows_the_tools_for_a_running_etcd_work(tmp_path):
    with running_server(tmp_path, program=MINIRAFT) as address:
        done = run_on("windows", tmp_path, "-m", "miniraft", "du", f"--endpoints={address}", "-w=json")
    assert (done.returncode, '"file_bytes"' in done.stdout) == (0, True), done.stderr
    assert "doctor" in run_on("windows", tmp_path, "-m", "miniraft", "--help").stdout
    assert "did you mean 'miniraft doctor'" in run_on("windows", tmp_path, "-m", "miniraft", "docter").stderr


@pytest.mark.parametrize("words", ["miniraft --version", "miniraft cluster --help", "miniraft.certs --help"])
def test_on_windows_the_servers_programs_say_where_they_run(tmp_path, words):
    done = run_on("windows", tmp_path, "-m", *words.split())
    (line,) = done.stderr.splitlines()
    assert done.returncode == 1
    assert "WSL" in line
    assert "docker compose up" in line


def test_on_windows_embedding_says_where_it_runs(tmp_path):
    done = run_on("windows", tmp_path, "-c", EMBEDDING)
    assert "EmbedError: EmbeddedEtcd does not run on Windows. Run it in WSL" in done.stderr
    assert list(tmp_path.iterdir()) == []


def test_on_windows_pytest_and_the_simulator_work_and_the_fixtures_explain(tmp_path):
    (tmp_path / "test_users.py").write_text(
        "def test_simulator():\n    from miniraft.testing import simulate\n\ndef test_fixture(etcd): ...\n"
    )
    words = ("-m", "pytest", "-p", "miniraft.testing.plugin", "--tb=line")
    done = run_on("windows", tmp_path, *words, PYTEST_DISABLE_PLUGIN_AUTOLOAD="1")
    assert "1 passed, 1 error" in done.stdout, done.stdout + done.stderr
    assert "miniraft.testing.Etcd does not run on Windows" in done.stdout
