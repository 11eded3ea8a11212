"""A process's states, its stop and its restart policy, with shell scripts and a clock that the test turns."""

import asyncio
import signal
from types import SimpleNamespace

import pytest

from miniraft.local import process as processes
from miniraft.local.process import STOP_TIMEOUT_SECONDS, Process, RestartPolicy
from miniraft.local.state import ClusterError, ProcessState
from tests.support.processes import fork_server
from tests.support.waiting import until

pytestmark = pytest.mark.real_time


SLEEPS = "echo ready; exec sleep 600"


@pytest.fixture
def clock(monkeypatch):
    clock = SimpleNamespace(now=1000.0)
    clock.time = clock.monotonic = lambda: clock.now
    monkeypatch.setattr(processes, "time", clock)
    return clock


@pytest.fixture
def shell(tmp_path):
    made = []

    def make(script, **options):
        made.append(
            Process("p", lambda: ["/bin/sh", "-c", script], tmp_path / "p.log", fork_server(), **options)
        )
        return made[-1]

    yield make
    for process in made:
        if process.state.is_alive:
            process.kill()
            process.wait()


def start(process):
    process.start()
    until(lambda: "ready" in process.log_file.read_text(), "the script to run")


def test_a_process_that_does_not_stop_is_killed_after_its_time(shell, clock):
    process = shell(f"trap '' TERM; {SLEEPS}")
    start(process)
    process.stop()
    clock.now += STOP_TIMEOUT_SECONDS - 1
    process.stop()  # gives it no more time
    process.poll()
    assert (process.state, process.is_ending) == (ProcessState.RUNNING, True)
    clock.now += 2
    process.wait()
    assert (process.state, process.exit_code, process.pid) == (ProcessState.KILLED, -signal.SIGKILL, None)

    process.start()
    clock.now += 10 * STOP_TIMEOUT_SECONDS
    process.poll()
    assert (process.state, process.is_ending) == (ProcessState.RUNNING, False)


def test_a_paused_process_is_stopped_and_not_killed(shell, clock):
    process, seen = shell(SLEEPS), []
    process.on_change = lambda changed: seen.append(changed.state)
    start(process)
    process.pause()
    asyncio.run(process.carry_out("restart"))
    assert process.exit_code == -signal.SIGTERM
    assert seen == [ProcessState.RUNNING, ProcessState.PAUSED, ProcessState.STOPPED, ProcessState.RUNNING]
    with pytest.raises(ClusterError, match="p is already running"):
        process.start()


def test_without_a_policy_an_exit_is_final(shell, clock):
    process = shell("exit 3")
    process.start()
    process.wait()
    clock.now += 3600
    assert process.poll() is None
    assert (process.state, process.exit_code, process.state_text) == (ProcessState.EXITED, 3, "exited 3")
    with pytest.raises(ClusterError, match=r"p is not running \(exited 3\); restart p"):
        process.pause()


def test_the_delay_doubles_up_to_its_limit_and_begins_anew_after_a_long_run(shell, clock):
    process, delays = shell("exit 3", policy=RestartPolicy(1, 4, stable_seconds=60)), []
    process.schedule()
    for run_seconds in (0, 0, 59, 0, 61, 0):
        process.poll()
        assert process.state is ProcessState.RUNNING
        clock.now += run_seconds
        failure = until(process.poll, "the exit")
        assert failure.exit_code == 3
        delays.append(failure.delay_seconds)
        clock.now += failure.delay_seconds - 0.5
        process.poll()
        assert process.state is ProcessState.RESTARTING
        clock.now += 0.5
    assert (delays, process.restarts) == ([1, 2, 4, 4, 1, 2], 5)

    process.kill()  # calls the next start off
    clock.now += 3600
    process.poll()
    assert process.state is ProcessState.KILLED


def test_a_start_that_fails_is_repeated(shell, clock):
    process = shell(SLEEPS, policy=RestartPolicy(1, 4))
    process.log_file.mkdir()
    process.schedule()
    assert "Is a directory" in process.poll().error
    process.log_file.rmdir()
    clock.now += 1
    assert (process.poll(), process.state) == (None, ProcessState.RUNNING)


def test_a_program_gets_exactly_its_environment_and_a_missing_one_is_named(tmp_path):
    for command, code, output in (
        (["/usr/bin/env"], 0, "ONLY=this\n"),
        (["/no/such"], 126, "cannot run /no/such: No such file or directory\n"),
    ):
        log = tmp_path / f"{code}.log"
        process = Process("p", command.copy, log, fork_server(), environment={"ONLY": "this"})
        process.start()
        process.wait()
        assert (process.exit_code, log.read_text()) == (code, output)


def test_a_large_log_is_set_aside_at_a_start(shell, monkeypatch):
    monkeypatch.setattr(processes, "MAX_LOG_BYTES", 5)
    process = shell("echo four")
    for _ in range(3):
        process.start()
        process.wait()
    assert process.log_file.read_text() == "four\n"
    assert process.log_file.with_suffix(".log.old").read_text() == "four\nfour\n"
