"""A member returns the memory of a burst to the system, but leaves a user's process alone."""

import ctypes
import platform
import subprocess
import sys
from pathlib import Path

import pytest

from miniraft.common import system
from tests.support.patience import PATIENCE_SECONDS

BURST = """
from miniraft.common.system import trim_heap
def resident_pages():
    return int(open("/proc/self/statm").read().split()[1])
requests = [b"x" * (50_000 + number) for number in range(2000)]
del requests[:-1]  # the last one keeps the heap from shrinking
before = resident_pages()
trim_heap()
print(resident_pages() / before)
"""


@pytest.mark.real_time
@pytest.mark.skipif(platform.libc_ver()[0] != "glibc", reason="needs glibc")
def test_freed_memory_in_the_middle_of_the_heap_is_returned():
    assert float(subprocess.check_output([sys.executable, "-c", BURST])) < 0.5


def test_a_c_library_without_malloc_trim_is_no_error(monkeypatch):
    monkeypatch.setattr(ctypes, "CDLL", lambda _: object())
    monkeypatch.setattr(system, "_glibc_function", system._glibc_function.__wrapped__)  # without the cache
    assert system.trim_heap() is None


# Records the calls of glibc and of the collector, and makes them due early.
RECORDING = """
import gc, http.client, logging, os, resource, signal, sys, threading
from miniraft.client import Client
from miniraft.common import system
from miniraft.server.network import garbage
calls = []
system._glibc_function = lambda name: lambda *_: calls.append((name, threading.current_thread()))
gc.collect = lambda: calls.append(("collect", threading.current_thread()))
garbage._TRIM_SECONDS = 0.001
garbage._allowed_bytes = lambda: 0
garbage.ARRIVALS.__init__()
"""
OWN_PROCESS = """
import asyncio, pathlib
from miniraft.server.server import run_server
from tests.support.servers import single_config
from tests.support.waiting import eventually
def threads_of(function):
    return [thread for name, thread in calls if name == function]
async def main():
    running = asyncio.create_task(run_server(single_config(pathlib.Path(sys.argv[1]), unsafe_no_fsync=True)))
    await eventually(lambda: threads_of("collect"), "the end of the start")
    calls.clear()
    await eventually(lambda: len(threads_of("malloc_trim")) >= 2, "two trims")
    assert threading.current_thread() not in threads_of("malloc_trim")
    garbage.ARRIVALS.count(1)
    assert threads_of("collect")
    signal.raise_signal(signal.SIGTERM)
    return await running
sys.exit(asyncio.run(main()))
"""
USERS_PROCESS = """
def settings():
    return (
        (gc.isenabled(), gc.get_threshold(), gc.get_freeze_count()),
        [signal.getsignal(number) for number in signal.valid_signals()],
        (signal.pthread_sigmask(signal.SIG_BLOCK, []), signal.set_wakeup_fd(-1)),
        (resource.getrlimit(resource.RLIMIT_NOFILE), os.umask(0o022), os.getcwd(), dict(os.environ)),
        (logging.root.level, logging.root.handlers[:], sys.getswitchinterval()),
    )
resource.setrlimit(resource.RLIMIT_NOFILE, (256, resource.getrlimit(resource.RLIMIT_NOFILE)[1]))
os.umask(0o022)
before = settings()
from miniraft.server.reporting.delays import Delays
from miniraft.testing import Etcd
ticks = threading.Semaphore(0)
Delays.ticked = lambda _: ticks.release()
with Etcd(folder=sys.argv[1]) as etcd, Client(etcd.url, timeout=60) as client:
    client.put("k", "v")
    connection = http.client.HTTPConnection(etcd.endpoint)
    connection.request("PUT", "/config/local/log", '{"Level":"ERROR"}')
    assert connection.getresponse().status == 204
    for _ in range(25):
        ticks.acquire()
    assert settings() == before
assert not calls, calls
"""


def run_recorded(program, directory):
    command = [sys.executable, "-c", RECORDING + program, directory]
    subprocess.run(command, cwd=Path(__file__).parents[2], check=True, timeout=2 * PATIENCE_SECONDS)


@pytest.mark.real_time
def test_in_its_own_process_a_member_collects_garbage_and_keeps_trimming_outside_the_event_loop(tmp_path):
    run_recorded(OWN_PROCESS, tmp_path)


@pytest.mark.real_time
def test_in_a_users_process_a_member_changes_nothing_that_is_process_wide(tmp_path):
    run_recorded(USERS_PROCESS, tmp_path)
