"""miniraft and etcdctl-py as drop-in replacements in a test suite like etcd's own integration suites.

Such a suite starts `etcd` with flags, waits for its log line, and drives it with `etcdctl` in a terminal.
"""

import contextlib
import os
import shlex
import signal
import sys
from pathlib import Path

import pytest

from tests.support.free_ports import free_ports
from tests.support.real_etcd import real_binary
from tests.support.terminal import Terminal
from tests.support.venvs import plain_environment

pytestmark = pytest.mark.slow

ROOT = Path(__file__).resolve().parents[2]
READY = "ready to serve client requests"


@pytest.fixture(scope="module")
def environment(tmp_path_factory):
    """An environment whose PATH finds our programs under etcd's names first."""
    directory = tmp_path_factory.mktemp("bin")
    for name, module in (("etcd", "miniraft"), ("etcdctl", "etcdctl_py")):
        wrapper = directory / name
        wrapper.write_text(f'#!/bin/sh\nexec {shlex.quote(sys.executable)} -m {module} "$@"\n')
        wrapper.chmod(0o755)
    own = plain_environment()
    return own | {"PATH": f"{directory}:{own['PATH']}", "PYTHONPATH": str(ROOT), "ETCDCTL_API": "3"}


class Harness:
    """The part of such a suite that starts members and runs commands."""

    def __init__(self, directory, environment, size):
        self.directory = directory
        self.environment = environment
        base = free_ports(2 * size)[0]
        self.clients = [f"http://localhost:{base + 2 * n}" for n in range(size)]
        self.peers = [f"http://localhost:{base + 2 * n + 1}" for n in range(size)]

    def start(self, number):
        """Starts one member in a terminal; it is not ready yet."""
        cluster = ",".join(f"test-{n}={url}" for n, url in enumerate(self.peers))
        return self.spawn(
            "etcd",
            f"--name=test-{number}",
            f"--listen-client-urls={self.clients[number]}",
            f"--advertise-client-urls={self.clients[number]}",
            f"--listen-peer-urls={self.peers[number]}",
            f"--initial-advertise-peer-urls={self.peers[number]}",
            "--initial-cluster-token=new",
            f"--data-dir={self.directory / str(number)}",
            "--snapshot-count=100000",
            f"--initial-cluster={cluster}",
            "--initial-cluster-state=new",
            "--logger=zap",
            "--log-outputs=stderr",
        )

    def spawn(self, *command):
        return Terminal(*command, environment=self.environment, directory=self.directory)

    def etcdctl(self, *words):
        """Spawns an etcdctl command with all members as endpoints."""
        return self.spawn("etcdctl", f"--endpoints={','.join(self.clients)}", "--dial-timeout=7s", *words)

    def expect(self, words, *lines, code=0):
        """Runs one command and expects lines in this order."""
        with self.etcdctl(*words) as command:
            for line in lines:
                command.expect(line)
            assert command.finish() == code, command.text


@pytest.fixture
def harness(tmp_path, environment):
    return Harness(tmp_path, environment, 1)


def test_the_programs_say_they_are_etcd(harness):
    for program in (("etcd", "--version"), ("etcdctl", "version")):
        with harness.spawn(*program) as command:
            command.expect("ersion: 3.")
            assert command.finish() == 0


def test_a_member_starts_serves_stops_and_restarts(harness):
    with harness.start(0) as member:
        member.expect(READY)
        harness.expect(("put", "foo", "bar"), "OK")
        harness.expect(("get", "foo"), "foo", "bar")
        harness.expect(("get", "foo", "--write-out=json"), '"kvs":[{"key":"Zm9v"')
        harness.expect(("del", "foo"), "1")
        harness.expect(("put", "kept", "over the restart"), "OK")
        harness.expect(("endpoint", "health"), "is healthy: successfully committed proposal")
        harness.expect(("nonsense",), 'unknown command "nonsense"', code=1)
        member.process.send_signal(signal.SIGTERM)
        assert member.finish() == 0
    with harness.start(0) as member:
        member.expect(READY)
        harness.expect(("get", "kept"), "kept", "over the restart")
        member.press(b"\x03")  # Control-C
        assert member.finish() == 0


def test_killed_and_started_again(harness):
    with harness.start(0) as member:
        member.expect(READY)
        harness.expect(("put", "kept", "over the crash"), "OK")
        member.process.kill()
        assert member.finish() == -signal.SIGKILL
    with harness.start(0) as member:
        member.expect(READY)
        harness.expect(("get", "kept", "--print-value-only"), "over the crash")


@pytest.fixture(scope="module")
def running(tmp_path_factory, environment):
    harness = Harness(tmp_path_factory.mktemp("running"), environment, 1)
    with harness.start(0) as member:
        member.expect(READY)
        yield harness


def test_watching(running):
    with running.etcdctl("watch", "watched", "--prefix", "--rev=1") as watch:
        for value in ("1", "2"):
            running.expect(("put", "watched/a", value), "OK")
            watch.expect(f"PUT\nwatched/a\n{value}\n")
        running.expect(("del", "watched/a"), "1")
        watch.expect("DELETE\nwatched/a\n\n")


def test_watching_interactively(running):
    with running.etcdctl("watch", "-i") as watch:
        # From the first revision: etcdctl does not show when it has created the watch.
        watch.type("watch typed --rev=1")
        watch.type("watch typed/ --prefix --rev=1")
        running.expect(("put", "typed", "1"), "OK")
        watch.expect("PUT\ntyped\n1\n")
        running.expect(("put", "typed/b", "2"), "OK")
        watch.expect("PUT\ntyped/b\n2\n")
        # Progress goes to established watches, so an earlier request might have found none.
        watch.type("progress")
        watch.expect("progress notify: ")


def test_a_transaction_interactively(running):
    running.expect(("put", "txn", "old"), "OK")
    with running.etcdctl("txn", "-i") as txn:
        txn.expect("compares:")
        txn.type('value("txn") = "old"')
        txn.type("")
        txn.expect("success requests (get, put, del):")
        txn.type('put txn "new value"')
        txn.type("get txn")
        txn.type("")
        txn.expect("failure requests (get, put, del):")
        txn.type("del txn")
        txn.type("")
        txn.expect("SUCCESS\n\nOK\n\ntxn\nnew value\n")
        assert txn.finish() == 0


def test_a_password_is_asked_for_and_not_shown(running):
    with running.etcdctl("user", "add", "reader") as add:
        for prompt in ("Password of reader: ", "Type password of reader again for confirmation: "):
            add.expect(prompt)
            add.type("hidden-word")
        add.expect("User reader created")
        assert add.finish() == 0
        assert "hidden-word" not in add.text
    running.expect(("user", "delete", "reader"), "User reader deleted")


def test_a_lock_is_held_until_control_c(running):
    with running.etcdctl("lock", "mutex") as first, running.etcdctl("lock", "mutex") as second:
        holder, waiter = _holder_and_waiter(first, second)
        holder.press(b"\x03")
        assert holder.finish() in (0, 130)
        waiter.expect("mutex/")
        waiter.press(b"\x03")
        waiter.finish()
    running.expect(("lock", "mutex", "echo", "held by a command"), "held by a command")


def _holder_and_waiter(first, second):
    """Either may have come first."""
    for _ in range(100):
        for one, other in ((first, second), (second, first)):
            with contextlib.suppress(AssertionError):
                one.expect("mutex/", seconds=0.1)
                return one, other
    raise AssertionError(f"nobody got the lock: {first.text}{second.text}")


def test_three_members_configured_by_flags(tmp_path, environment):
    harness = Harness(tmp_path, environment, 3)
    with contextlib.ExitStack() as stack:
        members = [stack.enter_context(harness.start(number)) for number in range(3)]
        for member in members:
            member.expect(READY)
        harness.expect(("put", "three", "members"), "OK")
        harness.expect(("member", "list"), "started, test-", "started, test-", "started, test-")
        harness.expect(("endpoint", "health"), *["is healthy"] * 3)
        for member in members:
            os.kill(member.process.pid, signal.SIGTERM)
        assert [member.finish() for member in members] == [0, 0, 0]


@pytest.mark.programs
def test_the_real_etcdctl_in_the_same_harness(running, tmp_path):
    program = str(real_binary("etcdctl"))
    endpoints = f"--endpoints={running.clients[0]}"
    with running.spawn(program, endpoints, "watch", "-i") as watch:
        watch.type("watch real --rev=1")
        with running.spawn(program, endpoints, "put", "real", "etcdctl") as put:
            put.expect("OK")
            assert put.finish() == 0
        watch.expect("PUT\nreal\netcdctl\n")
        watch.type("progress")
        watch.expect("progress notify: ")
