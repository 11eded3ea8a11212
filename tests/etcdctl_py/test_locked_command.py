"""The command of `lock` does not run on without the lock, and gets the signals of its wrapper."""

import contextlib
import os
import signal
import sys

import pytest

from etcdctl_py.process_tree import with_descendants
from miniraft.client import prefix
from miniraft.testing import Etcd, EtcdCluster
from tests.support.etcdctl import running
from tests.support.patience import PATIENCE_SECONDS
from tests.support.terminal import Terminal
from tests.support.waiting import until

pytestmark = pytest.mark.real_time


# A shell with a child that does the work. Both print their ids.
WORK = "sh -c '{trap} echo $PPID $$ working; for n in $(seq 1200); do sleep 0.1; done'; echo after"
REPORTING = 'trap "echo asked to end" TERM;'


@pytest.fixture(scope="module")
def etcd():
    with Etcd() as etcd:
        yield etcd


@contextlib.contextmanager
def working(directory, endpoint, script, *flags):
    """Yields the wrapper, and the ids of the command's processes."""
    words = ("--endpoints", endpoint, "lock", directory.name, *flags, "--", "sh", "-c", script)
    with running(directory, *words) as run:
        run.wait_for(b"working")
        yield run, set(map(int, run.out.partition(b"working")[0].split()))


def test_the_command_is_killed_when_the_key_of_the_lock_is_deleted(etcd, tmp_path):
    with working(tmp_path, etcd.endpoint, WORK.format(trap=REPORTING)) as (run, processes):
        etcd.client.delete(prefix(tmp_path.name))
        assert run.process.wait(PATIENCE_SECONDS) == 1
    assert not with_descendants(processes)
    assert run.err.startswith(b"Error: session expired\n")
    assert b"the command was stopped" in run.err


@pytest.mark.slow
def test_without_renewals_the_command_is_asked_to_end_and_then_killed(tmp_path):
    script = WORK.format(trap=REPORTING)
    with EtcdCluster(1) as cluster, working(tmp_path, cluster.endpoint("n1"), script) as (run, processes):
        cluster.kill("n1")
        assert run.process.wait(PATIENCE_SECONDS) == 1
    assert b"asked to end" in run.out
    assert not with_descendants(processes)


def test_the_command_and_its_children_end_with_a_killed_wrapper(etcd, tmp_path):
    with working(tmp_path, etcd.endpoint, WORK.format(trap=REPORTING)) as (run, processes):
        assert with_descendants(processes) >= processes
        run.process.kill()
        until(lambda: not with_descendants(processes), "the end of the command")


@pytest.mark.parametrize("name", ["TERM", "USR1"])
def test_a_signal_is_passed_on(etcd, tmp_path, name):
    script = f"trap 'exit 7' {name}; echo working; for n in $(seq 1200); do sleep 0.1; done"
    with working(tmp_path, etcd.endpoint, script) as (run, _):
        run.process.send_signal(signal.Signals[f"SIG{name}"])
        assert run.process.wait(PATIENCE_SECONDS) == 7


def test_the_lock_is_held_until_the_children_of_a_terminated_shell_have_ended(etcd, tmp_path):
    with working(tmp_path, etcd.endpoint, WORK.format(trap=REPORTING)) as (run, processes):
        run.process.terminate()
        run.wait_for(b"asked to end")
        assert etcd.client.get_range(prefix(tmp_path.name))
        (child,) = with_descendants(processes) & processes
        os.kill(child, signal.SIGKILL)
        assert run.process.wait(PATIENCE_SECONDS) == 255
    assert not etcd.client.get_range(prefix(tmp_path.name))


def test_the_command_can_use_the_terminal(etcd):
    # It waits in a loop, because a shell can miss a signal that arrives just before `read` blocks.
    script = "trap 'exit 7' INT; echo ready; read word </dev/tty; echo got $word; "
    script += "for n in $(seq 1200); do sleep 0.1; done"
    words = ("--endpoints", etcd.endpoint, "lock", "terminal", "--", "sh", "-c", script)
    with Terminal(sys.executable, "-m", "etcdctl_py", *words) as terminal:
        terminal.expect("ready")
        terminal.type("hello")
        terminal.expect("got hello")
        terminal.press(b"\x03")
        assert terminal.finish() == 7
