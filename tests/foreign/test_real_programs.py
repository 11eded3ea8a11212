"""The real etcdctl (3.5 and 3.4) and etcdutl against miniraft: one test for each streaming command."""

import json
import re
import signal
import subprocess
import time

import pytest

from tests.support.patience import PATIENCE_SECONDS
from tests.support.real_etcd import real_binary
from tests.support.terminal import Terminal
from tests.support.venvs import plain_environment

pytestmark = [pytest.mark.parametrize("old", [False, True], ids=["3.5", "3.4"]), pytest.mark.programs]


class Etcdctl:
    """One etcdctl on one member."""

    def __init__(self, address, old):
        self.command = [str(real_binary("etcdctl", old)), f"--endpoints={address}"]
        self.environment = plain_environment() | {"ETCDCTL_API": "3"}

    def __call__(self, *words):
        done = subprocess.run(
            [*self.command, *words],
            capture_output=True,
            text=True,
            timeout=PATIENCE_SECONDS,
            env=self.environment,
        )
        assert done.returncode == 0, f"{words}: {done.stdout}{done.stderr}"
        return done.stdout

    def spawn(self, *words):
        return Terminal(*self.command, *words, environment=self.environment)


@pytest.fixture
def etcdctl(single, old):
    return Etcdctl(single, old)


def revision(etcdctl):
    return json.loads(etcdctl("get", "any", "-w", "json"))["header"]["revision"]


def test_watch(etcdctl, old):
    prefix = f"real/{old}/"
    # An explicit revision, because the watch may be created after the first put.
    next_revision = str(revision(etcdctl) + 1)
    with etcdctl.spawn("watch", prefix, "--prefix", "--prev-kv", "--rev", next_revision) as watch:
        etcdctl("put", f"{prefix}a", "1")
        watch.expect(f"PUT\n{prefix}a\n1\n")
        etcdctl("put", f"{prefix}a", "2")
        watch.expect(f"PUT\n{prefix}a\n1\n{prefix}a\n2\n")
        etcdctl("del", f"{prefix}a")
        watch.expect(f"DELETE\n{prefix}a\n2\n{prefix}a\n\n")


def test_lease(etcdctl):
    started = time.monotonic()
    lease = etcdctl("lease", "grant", "60").split()[1]
    etcdctl("put", "leased", "value", f"--lease={lease}")
    output = etcdctl("lease", "timetolive", lease, "--keys")
    found = re.search(r"granted with TTL\(60s\), remaining\((\d+)s\), attached keys\(\[leased\]\)", output)
    assert int(60 - (time.monotonic() - started)) <= int(found[1]) <= 60
    assert lease in etcdctl("lease", "list").splitlines()
    assert etcdctl("lease", "keep-alive", "--once", lease) == f"lease {lease} keepalived with TTL(60)\n"
    with etcdctl.spawn("lease", "keep-alive", lease) as keeping:
        keeping.expect("keepalived with TTL(60)")
        assert etcdctl("lease", "revoke", lease) == f"lease {lease} revoked\n"
    assert etcdctl("get", "leased") == ""


def test_lock(etcdctl):
    assert etcdctl("lock", "real-lock", "echo", "held") == "held\n"
    with etcdctl.spawn("lock", "real-lock") as holder:
        holder.expect("real-lock/")
        with etcdctl.spawn("lock", "real-lock", "echo", "then", "held") as waiter:
            holder.process.send_signal(signal.SIGINT)
            holder.finish()
            waiter.expect("then held")
            assert waiter.finish() == 0


def test_elect(etcdctl, old):
    election = f"election-{old}"  # a killed candidate's key stays until its lease expires
    with etcdctl.spawn("elect", election, "first") as leader:
        leader.expect(f"{election}/")
        leader.expect("first")
        with etcdctl.spawn("elect", "-l", election) as listener:
            listener.expect("first")
            with etcdctl.spawn("elect", election, "second") as follower:
                leader.process.send_signal(signal.SIGINT)
                leader.finish()
                follower.expect("second")
                listener.expect("second")


def test_a_snapshot_is_read_by_the_real_program(etcdctl, old, tmp_path):
    etcdctl("put", "in-snapshot", "value")
    saved_revision = revision(etcdctl)
    file = str(tmp_path / "saved.db")
    assert f"Snapshot saved at {file}" in etcdctl("snapshot", "save", file)
    reader = str(real_binary("etcdctl", old) if old else real_binary("etcdutl"))
    done = subprocess.run(
        [reader, "snapshot", "status", file, "-w", "json"],
        capture_output=True,
        text=True,
        timeout=PATIENCE_SECONDS,
        env=etcdctl.environment,
    )
    assert done.returncode == 0, done.stderr
    assert json.loads(done.stdout)["revision"] >= saved_revision


def test_check_datascale(etcdctl):
    assert "PASS" in etcdctl("check", "datascale", "--load=s")
