"""A member returns the memory of a burst to the system."""

import asyncio
import ctypes
import platform
import subprocess
import sys
import threading

import pytest

from miniraft.common import system
from miniraft.server.server import start_server
from tests.support.servers import single_config
from tests.support.waiting import eventually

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


@pytest.mark.skipif(platform.libc_ver()[0] != "glibc", reason="needs glibc")
def test_freed_memory_in_the_middle_of_the_heap_is_returned():
    assert float(subprocess.check_output([sys.executable, "-c", BURST])) < 0.5


def test_a_c_library_without_malloc_trim_is_no_error(monkeypatch):
    monkeypatch.setattr(ctypes, "CDLL", lambda _: object())
    monkeypatch.setattr(system, "_glibc_function", system._glibc_function.__wrapped__)  # without the cache
    assert system.trim_heap() is None


def test_an_idle_member_keeps_trimming_outside_the_event_loop(tmp_path, monkeypatch):
    threads = []
    monkeypatch.setattr("miniraft.server.node.trim_heap", lambda: threads.append(threading.current_thread()))

    async def scenario():
        server = await start_server(single_config(tmp_path))
        try:
            await eventually(lambda: len(threads) >= 2)
        finally:
            await server.stop(hand_over=False)

    asyncio.run(scenario())
    assert threading.current_thread() not in threads
