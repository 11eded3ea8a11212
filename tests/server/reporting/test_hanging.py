"""A member that hangs says where: in its log during the start, and at any time on SIGQUIT."""

import os
import re
import signal
import sys
import threading
from contextlib import contextmanager

import pytest

from miniraft.client import Client
from miniraft.server.reporting import slow_start
from miniraft.testing.flags import member_flags
from tests.support.free_ports import free_port
from tests.support.patience import PATIENCE_SECONDS
from tests.support.processes import MINIRAFT, launch
from tests.support.requirements import needs_linux
from tests.support.waiting import until

pytestmark = pytest.mark.real_time


IMPATIENT = (
    "import sys; from miniraft.server.reporting import slow_start; slow_start._FIRST_LOG_SECONDS = 0.05; "
    "from miniraft.__main__ import main; sys.exit(main())"
)
# Holds the interpreter's lock, so that no Python code can run in any thread.
BLOCKED_IN_C = """
import ctypes, os, sys
from miniraft.server import server

def block_for_ever():
    mutex, lock = ctypes.create_string_buffer(256), ctypes.PyDLL(None).pthread_mutex_lock
    lock(mutex)
    os.write(2, b"blocking")
    lock(mutex)

server.tune_collection = block_for_ever
from miniraft.__main__ import main
sys.exit(main())
"""


@contextmanager
def member(directory, *flags, program=MINIRAFT):
    """Yields the process, and a function that returns its output."""
    client, peer = (f"http://127.0.0.1:{free_port()}" for _ in range(2))
    own = member_flags("m1", directory / "data", client, peer, cluster={"m1": peer})
    output = directory / "output"
    output.touch()
    process = launch([*program, *own, "--unsafe-no-fsync", *flags], output)
    try:
        yield process, output.read_text
    finally:
        process.kill()
        process.wait()


def test_sigquit_prints_threads_and_tasks_and_exits_with_2(tmp_path):
    with member(tmp_path) as (process, output):
        serving = until(lambda: re.search(r'serving client traffic.*"address":"(.*?)"', output()), output)
        # Just after that line, the main task is still running, so its stack would be under its thread.
        with Client(serving[1], timeout=PATIENCE_SECONDS) as client:
            client.put("the main task", "waits")
        process.send_signal(signal.SIGQUIT)
        assert process.wait(PATIENCE_SECONDS) == 2
        threads, _, tasks = output().partition("\nTask ")
    assert "Current thread" in threads
    assert "syncs.py" in threads
    assert " in _repeat\n" in tasks


def test_a_start_that_is_blocked_names_its_step_and_ends_on_sigquit(tmp_path):
    os.mkfifo(tmp_path / "unread")  # opening it waits for a reader
    program = (sys.executable, "-c", IMPATIENT)
    with member(tmp_path, f"--log-outputs={tmp_path / 'unread'}", program=program) as (process, output):
        until(lambda: "the start is still opening the files in --log-outputs" in output(), output)
        process.send_signal(signal.SIGQUIT)
        assert process.wait(PATIENCE_SECONDS) == 2
        assert " in configure\n" in output()


@needs_linux("zeroed memory is a mutex only there")
def test_threads_are_printed_even_if_no_python_code_can_run(tmp_path):
    with member(tmp_path, program=(sys.executable, "-c", BLOCKED_IN_C)) as (process, output):
        until(lambda: "blocking" in output(), output)
        process.send_signal(signal.SIGQUIT)
        until(lambda: " in block_for_ever\n" in output(), output)


def test_a_step_that_has_ended_is_not_reported_and_leaves_no_thread(logged):
    with slow_start.start_step("doing nothing"):
        pass
    until(lambda: "slow start" not in [thread.name for thread in threading.enumerate()])
    assert logged == []


def test_a_member_inside_another_program_leaves_sigquit_alone(start_member):
    before = signal.getsignal(signal.SIGQUIT)
    start_member()
    assert signal.getsignal(signal.SIGQUIT) is before
