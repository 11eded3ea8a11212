"""`check perf` and `check datascale` delete their keys however they end."""

import shlex
import signal
import sys

import pytest

from miniraft.client import prefix
from miniraft.testing import Etcd
from tests.support.etcdctl import run_ours, running
from tests.support.patience import PATIENCE_SECONDS
from tests.support.terminal import Terminal
from tests.support.waiting import until

pytestmark = pytest.mark.real_time


def has_test_keys(etcd):
    return bool(etcd.client.get_range(prefix("/etcdctl-check-"), limit=1))


@pytest.mark.parametrize(
    ("command", "number", "code"),
    [("perf", signal.SIGINT, -signal.SIGINT), ("datascale --load=m", signal.SIGTERM, -signal.SIGTERM)],
)
def test_after_a_signal(command, number, code, etcd, tmp_path):
    with running(tmp_path, "--endpoints", etcd.endpoint, "check", *command.split()) as run:
        until(lambda: has_test_keys(etcd), "the first key")
        run.process.send_signal(number)
        assert run.process.wait(PATIENCE_SECONDS) == code, run.err
    assert not has_test_keys(etcd)


def test_at_the_quota_and_on_a_terminal():
    with Etcd(f"--quota-backend-bytes={512 * 1024}") as etcd:
        words = ("--endpoints", etcd.endpoint, "check", "datascale")
        with Terminal(sys.executable, "-m", "etcdctl_py", *words) as terminal:
            assert terminal.finish() == 1
        assert "database space exceeded" in terminal.text
        assert "applied despite this error" in terminal.text
        assert not has_test_keys(etcd)


def test_it_prints_the_command_for_keys_that_it_could_not_delete(etcd, tmp_path):
    at = ("--endpoints", etcd.endpoint)
    with running(tmp_path, *at, "--command-timeout=500ms", "check", "perf") as run:
        until(lambda: has_test_keys(etcd), "the first key")
        etcd.stop()
        run.interrupt()
    etcd.start()
    assert has_test_keys(etcd)
    _program, *words = shlex.split(run.err.decode().splitlines()[-1])
    assert run_ours(*at, *words).code == 0
    assert not has_test_keys(etcd)
