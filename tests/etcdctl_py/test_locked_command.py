"""The command of `lock` does not run on without the lock, and gets the signals of its wrapper."""

import contextlib
import os
import signal
import sys
import time

import pytest

from etcdctl_py.process_tree import exists, with_descendants
from miniraft.client import prefix
from miniraft.testing import Etcd, EtcdCluster
from tests.support.etcdctl import running
from tests.support.patience import PATIENCE_SECONDS
from tests.support.requirements import needs_linux
from tests.support.terminal import Terminal
from tests.support.waiting import until

pytestmark = pytest.mark.real_time


# A shell with a child that does the work. Both print their ids.
WORK = "sh -c '{trap} echo $PPID $$ working; for n in $(seq 1200); do sleep 0.1; done'; echo after"
LOOP = "for n in $(seq 1200); do sleep 0.1; done"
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


@needs_linux("only Linux lets a process adopt orphans")
@pytest.mark.parametrize("ending", ["Ctrl-C", "the shell is killed"])
def test_the_lock_is_held_until_the_orphans_of_an_interrupted_command_have_ended(etcd, ending):
    # The subshell ends at once, so the worker is an orphan before any signal. It ignores SIGINT.
    worker = f"sh -c '{REPORTING} echo $0 $$ working; for n in $(seq 1200); do sleep 0.1; done' $$"
    script = f"({worker} &); {LOOP}"
    words = ("--endpoints", etcd.endpoint, "lock", ending, "--", "sh", "-c", script)
    with Terminal(sys.executable, "-m", "etcdctl_py", *words) as terminal:
        shell, orphan = map(int, terminal.expect("working").split()[-2:])
        if ending == "Ctrl-C":
            terminal.press(b"\x03")
        else:
            os.kill(shell, signal.SIGKILL)
        terminal.expect("asked to end")
        assert etcd.client.get_range(prefix(ending))
        os.kill(orphan, signal.SIGKILL)
        assert terminal.finish() == 255
    assert not etcd.client.get_range(prefix(ending))


@needs_linux("only Linux lets a process adopt orphans")
def test_an_orphan_is_reaped_and_a_daemon_outlives_a_command_that_ends_by_itself(etcd, tmp_path):
    script = (
        f"trap 'exit 0' ALRM; echo $$; (sleep 120 & echo $!); (sleep 120 & echo $!); echo working; {LOOP}"
    )
    with working(tmp_path, etcd.endpoint, script) as (run, _):
        shell, orphan, daemon = map(int, run.out.split()[:3])
        assert orphan in with_descendants({run.process.pid})
        os.kill(orphan, signal.SIGKILL)
        until(lambda: not exists(orphan), "the end of the zombie")
        os.kill(shell, signal.SIGALRM)
        assert run.process.wait(PATIENCE_SECONDS) == 0
        assert with_descendants({daemon})
        os.kill(daemon, signal.SIGKILL)


# Counts each SIGINT, even if two come before Python runs a handler, and exits with the count at SIGUSR1.
COUNTING = """
import os, signal, sys
if sys.argv[1] == "own":
    os.setpgid(0, 0)
numbers, count = {signal.SIGINT, signal.SIGUSR1}, 0
signal.pthread_sigmask(signal.SIG_BLOCK, numbers)
print(os.getppid(), "ready", flush=True)
while signal.sigwait(numbers) == signal.SIGINT:
    count += 1
    print("interrupted", flush=True)
sys.exit(count)
"""


@pytest.mark.parametrize(("sender", "group"), [("terminal", "same"), ("terminal", "own"), ("kill", "same")])
def test_in_a_terminal_the_command_gets_an_interrupt_exactly_once(etcd, sender, group):
    words = ("--endpoints", etcd.endpoint, "lock", "once", "--", sys.executable, "-c", COUNTING, group)
    with Terminal(sys.executable, "-m", "etcdctl_py", *words) as terminal:
        wrapper = int(terminal.expect("ready").split()[-1])
        if sender == "terminal":
            terminal.press(b"\x03")
        else:
            os.kill(wrapper, signal.SIGINT)
        terminal.expect("interrupted")
        os.kill(wrapper, signal.SIGUSR1)
        assert terminal.finish() == 1


# Reports each request to stop. Its cleanup ignores further interrupts, and lasts until SIGUSR1.
CLEANING = """
import os, signal
numbers = {signal.SIGINT, signal.SIGTERM, signal.SIGHUP, signal.SIGUSR1}
signal.pthread_sigmask(signal.SIG_BLOCK, numbers)
print(os.getpid(), "ready", flush=True)
while (number := signal.sigwait(numbers)) != signal.SIGUSR1:
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    print("got", signal.Signals(number).name, flush=True)
"""
QUIET_SECONDS = 0.7  # time enough for `lock` to send a signal too many, or to look at its processes


def as_timeout_does(wrapper, number):
    os.kill(wrapper, number)
    time.sleep(0.02)  # on a busy machine
    os.killpg(wrapper, number)


@needs_linux("only Linux lets a process adopt orphans")
@pytest.mark.parametrize(
    ("launcher", "send", "name"),
    [
        ((), os.killpg, "SIGTERM"),
        ((), as_timeout_does, "SIGHUP"),
        (("sh", "-c", '"$@"; echo after', "sh"), os.kill, "SIGTERM"),
        (("sh", "-c", '"$@"; echo after', "sh"), as_timeout_does, "SIGTERM"),
        (("xargs",), os.killpg, "SIGINT"),
    ],
    ids=["program-group", "program-timeout", "shell-kill", "shell-timeout", "xargs-group"],
)
def test_a_cleanup_gets_one_signal_and_holds_the_lock(etcd, tmp_path, launcher, send, name):
    words = ("--endpoints", etcd.endpoint, "lock", tmp_path.name, "--", *launcher)
    with running(tmp_path, *words, sys.executable, "-c", CLEANING, process_group=0) as run:
        run.wait_for(b"ready")
        worker = int(run.out.split()[0])
        time.sleep(QUIET_SECONDS)
        send(run.process.pid, signal.Signals[name])
        run.wait_for(b"got")
        time.sleep(QUIET_SECONDS)
        is_held = bool(etcd.client.get_range(prefix(tmp_path.name)))
        os.kill(worker, signal.SIGUSR1)
        run.process.wait(PATIENCE_SECONDS)
    assert (run.out.decode().splitlines()[1:], is_held) == ([f"got {name}"], True)


@pytest.mark.slow
@needs_linux("only Linux lets a process adopt orphans")
@pytest.mark.parametrize("job", ["sleep 600", "timeout 600 sleep 600"])
def test_a_script_that_exits_with_0_in_its_trap_leaves_no_worker_and_no_lock(etcd, tmp_path, job):
    script = f"trap 'exit 0' TERM; {job} & sleep 0.5; echo $! working; {LOOP}"
    with working(tmp_path, etcd.endpoint, script) as (run, processes):
        run.process.terminate()
        assert run.process.wait(PATIENCE_SECONDS) == 0
        assert not with_descendants(processes)
    assert not etcd.client.get_range(prefix(tmp_path.name))


def test_a_daemon_outlives_a_command_that_has_handled_a_signal(etcd, tmp_path):
    script = f"trap 'echo reloaded' HUP; trap 'exit 0' ALRM; sleep 120 & echo $$ $! working; {LOOP}"
    with working(tmp_path, etcd.endpoint, script) as (run, _):
        shell, daemon = map(int, run.out.split()[:2])
        run.process.send_signal(signal.SIGHUP)
        run.wait_for(b"reloaded")
        os.kill(shell, signal.SIGALRM)
        assert run.process.wait(PATIENCE_SECONDS) == 0
        assert with_descendants({daemon})
        os.kill(daemon, signal.SIGKILL)
