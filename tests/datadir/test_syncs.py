"""Syncs by the kernel and by a thread, and the choice between them."""

import asyncio
import errno
import os
import threading

import pytest

from miniraft.datadir import syncs
from miniraft.datadir.syncs import KernelSync, Syncs, Worker
from tests.support.patience import PATIENCE_SECONDS
from tests.support.requirements import require


@pytest.fixture
def file(tmp_path):
    descriptor = os.open(tmp_path / "file", os.O_RDWR | os.O_CREAT)
    os.write(descriptor, b"data")
    yield descriptor
    os.close(descriptor)


def kernel_sync():
    try:
        return KernelSync(asyncio.get_running_loop())
    except OSError as error:
        require(False, f"asynchronous syncs by the kernel ({error})", "use Linux, and allow io_setup")


async def sync(syncer, descriptor):
    done = asyncio.get_running_loop().create_future()
    syncer.start(descriptor, done.set_result)
    async with asyncio.timeout(PATIENCE_SECONDS):
        return await done


@pytest.mark.programs
def test_the_kernel_reports_each_completed_sync(file):
    async def scenario():
        kernel = kernel_sync()
        assert [await sync(kernel, file) for _ in range(20)] == [None] * 20
        kernel.close()

    asyncio.run(scenario())


@pytest.mark.programs
def test_the_kernel_refuses_descriptors_that_are_not_files():
    async def scenario():
        kernel = kernel_sync()
        reading, writing = os.pipe()
        done = asyncio.get_running_loop().create_future()
        assert not kernel.start(writing, done.set_result)
        assert not kernel.start(999, done.set_result)
        kernel.close()
        os.close(reading)
        os.close(writing)
        assert not done.done()

    asyncio.run(scenario())


@pytest.mark.parametrize("has_kernel", [True, False])
def test_an_error_is_reported(monkeypatch, has_kernel):
    async def scenario():
        if not has_kernel:
            monkeypatch.setattr(syncs, "KernelSync", refuse)
        worker = Worker(asyncio.get_running_loop())
        both = Syncs(asyncio.get_running_loop(), worker)
        for _ in range(5):
            assert (await sync(both, 999)).errno == errno.EBADF  # falls back to the thread
        both.close()
        worker.stop()

    asyncio.run(scenario())


def refuse(loop):
    raise OSError(errno.EPERM, "Operation not permitted")


@pytest.mark.parametrize("slow", ["kernel", "thread"])
def test_the_faster_method_is_used_and_the_other_is_probed_occasionally(monkeypatch, file, slow):
    class Clock:
        now = 0.0

    used = []

    class FakeKernel:
        def __init__(self, loop):
            self.loop = loop

        def start(self, descriptor, done):
            used.append("kernel")
            Clock.now += 0.003 if slow == "kernel" else 0.001
            self.loop.call_soon(done, None)
            return True

        def close(self):
            pass

    def fdatasync(descriptor):
        used.append("thread")
        Clock.now += 0.003 if slow == "thread" else 0.001

    monkeypatch.setattr(syncs, "KernelSync", FakeKernel)
    monkeypatch.setattr(syncs, "perf_counter", lambda: Clock.now)
    monkeypatch.setattr(os, "fdatasync", fdatasync)

    async def scenario():
        worker = Worker(asyncio.get_running_loop())
        both = Syncs(asyncio.get_running_loop(), worker)
        for _ in range(1000):
            await sync(both, file)
        both.close()
        worker.stop()

    asyncio.run(scenario())
    assert 10 <= used.count(slow) <= 100


def test_the_worker_runs_jobs_in_order_and_reports_on_the_loop():
    async def scenario():
        worker = Worker(asyncio.get_running_loop())
        reports, loop_thread = [], threading.current_thread()
        ended = asyncio.Event()

        def report(result, error):
            reports.append((result, error, threading.current_thread() is loop_thread))
            if len(reports) == 3:
                ended.set()

        worker.do(lambda: 1, report)
        worker.do(lambda: int("no number"), report)
        worker.do(lambda: threading.current_thread() is loop_thread, report)
        async with asyncio.timeout(PATIENCE_SECONDS):
            await ended.wait()
        worker.stop()
        assert [result for result, _, _ in reports] == [1, None, False]
        assert isinstance(reports[1][1], ValueError)
        assert all(is_on_loop for _, _, is_on_loop in reports)

    asyncio.run(scenario())
