"""lease, defrag and snapshot, against the real etcdctl."""

import contextlib
import hashlib
import itertools
import re
import shlex
import stat
import subprocess
import sys
from threading import Timer

import pytest

from etcdctl_py.commands import check
from tests.support.etcdctl import assert_equal, post, run_ours, run_process, run_real
from tests.support.waiting import until

pytestmark = pytest.mark.real_time


FORMATS = ("simple", "json", "fields", "protobuf")
_IDS = itertools.count(0x7000_0000_0000_0001)


def grant(*addresses, ttl_seconds=600):
    """Grants a lease with the same id on each server; returns the id in hexadecimal."""
    lease_id = next(_IDS)
    for address in addresses:
        post(address, "/v3/lease/grant", {"TTL": str(ttl_seconds), "ID": str(lease_id)})
    return f"{lease_id:x}"


def compare_seconds(servers, *words):
    """Compares output that may show a remaining TTL; retries in case a second passed between the runs."""
    for _ in range(9):
        with contextlib.suppress(AssertionError):
            return servers.compare(*words)
    return servers.compare(*words)


@pytest.mark.parametrize("output", FORMATS)
def test_inspecting_a_lease(servers, output):
    lease = grant(servers.reference, servers.etcd, servers.miniraft)
    servers.compare("put", "leased", "v", f"--lease={lease}")
    for words in (
        ("lease", "timetolive", lease),
        ("lease", "timetolive", lease, "--keys"),
        ("lease", "timetolive", lease, "--keys", "--hex"),
        ("lease", "timetolive", "123"),
        ("lease", "timetolive", "123", "--keys"),
        ("lease", "keep-alive", "--once", lease),
        ("lease", "keep-alive", "--once", "123"),
        ("lease", "list"),
        ("get", "leased"),
    ):
        compare_seconds(servers, *words, "-w", output)


@pytest.mark.programs
@pytest.mark.parametrize("output", ["simple", "json", "fields"])
def test_granting_and_revoking(server, output):
    def grant_and_revoke(run):
        granted = run("--endpoints", server, "lease", "grant", "500", "-w", output)
        number = re.search(rb"lease ([0-9a-f]{16})|\"ID\"(?::| : )(\d+)", granted.out)
        lease = number[1].decode() if number[1] else f"{int(number[2]):x}"
        revoked = run("--endpoints", server, "lease", "revoke", lease, "-w", output)
        outs = [each.out.replace(number[1] or number[2], b"LEASE") for each in (granted, revoked)]
        return outs, granted.code, revoked.code

    assert grant_and_revoke(run_ours) == grant_and_revoke(run_real)


@pytest.mark.parametrize(
    "words",
    [
        "lease grant",
        "lease grant x",
        "lease grant 1 2",
        "lease grant 99999999999",
        "lease grant 1 -w table",
        "lease revoke",
        "lease revoke zz",
        "lease revoke 12",
        "lease timetolive",
        "lease timetolive zz",
        "lease keep-alive",
        "lease keep-alive zz",
        "lease list -w table",
        "put k v --lease 12",
        "snapshot save",
        "snapshot save a b",
        "snapshot save /nowhere/file",
        "snapshot save file --endpoints 127.0.0.1:1",
        "defrag -w xml",
        "auth enable x",
        "auth disable x",
        "auth status x",
        "auth enable",
        "lock",
        "elect",
        "elect e",
        "elect -l e p",
        "elect -l",
        "elect e p q",
        "make-mirror",
        "check perf --load x",
        "watch",
        "watch -- echo",
        "watch a --",
        "watch a b --prefix",
    ],
)
def test_errors_are_equal(servers, words):
    assert servers.compare(*words.split()).code != 0


def test_a_watch_with_an_unsupported_format_is_refused_immediately(server):
    ours = run_ours("--endpoints", server, "watch", "a", "-w", "table")
    assert (ours.code, ours.last_error) == (4, "Error: table not supported as output format")


@pytest.mark.parametrize("output", FORMATS)
def test_keep_alive_fails_without_its_lease(server, output):
    """etcdctl exits with 0."""
    ours = run_ours("--endpoints", server, "lease", "keep-alive", "123", "-w", output)
    assert (ours.code, ours.last_error) == (2, "Error: lease 0000000000000123 is no longer kept alive")
    assert ours.out == (b"lease 0000000000000123 expired or revoked.\n" if output == "simple" else b"")


@pytest.mark.slow
def test_keep_alive_renews_until_the_lease_is_gone(server):
    lease = grant(server, ttl_seconds=2)
    timer = Timer(3.0, post, (server, "/v3/lease/revoke", {"ID": str(int(lease, 16))}))
    timer.start()
    ours = run_ours("--endpoints", server, "lease", "keep-alive", lease)
    timer.join()
    lines = ours.out.decode().splitlines()
    assert lines[:2] == [f"lease {lease:0>16} keepalived with TTL(2)"] * 2
    assert lines[-1] == f"lease {lease:0>16} expired or revoked."
    assert ours.code == 2


@pytest.mark.programs
def test_defrag(server):
    for words in (("defrag",), ("defrag", "--cluster")):
        real, ours = (run("--endpoints", server, *words) for run in (run_real, run_ours))
        assert_equal(real, ours, words)
    ours = run_ours("--endpoints", f"127.0.0.1:1,{server}", "defrag")
    assert ours.code == 1
    assert ours.out.decode() == f"Finished defragmenting etcd member[{server}]\n"
    assert "Failed to defragment etcd member[127.0.0.1:1] (connection refused" in ours.error_text


@pytest.mark.programs
def test_a_snapshot_is_complete_private_and_readable(server, tmp_path):
    for index in range(20):
        run_ours("--endpoints", server, "put", f"snapshot/{index}", stdin=b"x" * 50_000)
    target, theirs = tmp_path / "copy.db", tmp_path / "theirs.db"

    def saved_alike():
        """False if another test's lease expires between the two snapshots."""
        assert run_real("--endpoints", server, "snapshot", "save", str(theirs)).code == 0
        ours = run_ours("--endpoints", server, "snapshot", "save", str(target))
        assert ours.out.decode() == f"Snapshot saved at {target}\n"
        revision_and_keys = [
            run_real("snapshot", "status", str(path)).out.split(b", ")[1:3] for path in (target, theirs)
        ]
        return revision_and_keys[0] == revision_and_keys[1]

    until(saved_alike)
    content = target.read_bytes()
    assert hashlib.sha256(content[:-32]).digest() == content[-32:]
    assert stat.S_IMODE(target.stat().st_mode) == 0o600
    assert set(tmp_path.iterdir()) == {target, theirs}


def test_check_perf_reports_pass_or_fail(server, monkeypatch):
    monkeypatch.setattr(check, "_DURATION_SECONDS", 0.4)
    ours = run_ours("--endpoints", server, "check", "perf", "--auto-compact", "--auto-defrag")
    lines = ours.out.decode().splitlines()
    assert lines[-1] in {"PASS", "FAIL"}
    assert (lines[-1] == "PASS") == (ours.code == 0)
    assert sum(line.startswith(("PASS: ", "FAIL: ")) for line in lines) == 3
    assert run_ours("--endpoints", server, "get", "/etcdctl-check-perf/", "--prefix").out == b""


@pytest.mark.programs
def test_check_perf_refuses_a_prefix_in_use(server):
    run_ours("--endpoints", server, "put", "/used/1", "x")
    real, ours = (
        run("--endpoints", server, "check", "perf", "--prefix", "/used/") for run in (run_real, run_ours)
    )
    assert (ours.code, ours.last_error) == (real.code, real.last_error)


@pytest.mark.parametrize("endpoints", ["{0}", "{0},http://{0}"])
def test_check_datascale(server, monkeypatch, endpoints):
    monkeypatch.setitem(check._SCALE, "s", check.ScaleLoad(100, 1024, 10))
    ours = run_ours("--endpoints", endpoints.format(server), "check", "datascale")
    assert ours.out.decode().splitlines()[-1].startswith("PASS: Approximate")


def test_a_snapshot_replaces_no_device_or_directory(server, tmp_path):
    ours = run_ours("--endpoints", server, "snapshot", "save", str(tmp_path))
    assert ours.error_text.startswith(f"Error: {tmp_path} is not a regular file\n")
    assert list(tmp_path.iterdir()) == []


def test_a_snapshot_that_runs_out_of_space_leaves_no_file(server, tmp_path):
    # -B: the limit would also truncate the bytecode that Python caches, and break later imports.
    python = shlex.quote(sys.executable)
    save = f"{python} -B -m etcdctl_py --endpoints {server} snapshot save {tmp_path}/x.db"
    done = subprocess.run(["sh", "-c", f"ulimit -f 2; {save}"], capture_output=True, text=True)
    assert done.returncode == 5
    assert done.stderr.startswith(f"Error: could not write {tmp_path}/x.db.part: file too large\n")
    assert list(tmp_path.iterdir()) == []


def test_a_subprocess_saves_a_snapshot(server, tmp_path):
    done = run_process("--endpoints", server, "snapshot", "save", str(tmp_path / "x.db"))
    assert (done.code, done.err) == (0, b"")
