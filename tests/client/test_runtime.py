"""The flags and workers behind the client's waits lose no wake-up, and keep nothing after a wait."""

import asyncio
import weakref

import pytest

from miniraft.client import ClosedError
from miniraft.client.runtime import threads
from miniraft.client.runtime.asynchronous import EventLoop
from miniraft.client.runtime.waiting import CleanUps, Flag
from miniraft.client.runtime.workers import Worker
from tests.client import virtual


def test_a_wait_ends_at_once_if_the_flag_was_set_or_the_client_closed_before():
    async def main(runtime):
        closed = Flag(runtime)
        closed.set()
        assert await closed.wait(5)
        with pytest.raises(ClosedError):
            await Flag(runtime, closed).wait(5)
        assert runtime.now() == 0

    virtual.run(main, 1)


def test_a_client_keeps_nothing_of_a_wait_that_is_over():
    async def main(runtime):
        closed, events = Flag(runtime), [runtime.event()]
        event = weakref.ref(events[0])
        runtime.event = events.pop
        assert not await Flag(runtime, closed).wait(1)
        assert event() is None

    virtual.run(main, 1)


def test_a_thread_keeps_nothing_of_a_wait_that_is_over(monkeypatch):
    gates = []
    block = threads._block

    def record(gate, timeout):
        if timeout == 0:  # not the waits of other threads
            gates.append(weakref.ref(gate))
        block(gate, timeout)

    monkeypatch.setattr(threads, "_block", record)
    event = threads.ThreadEvent()
    assert not threads.Threads().run(event.wait(0))
    assert [gate() for gate in gates] == [None]


def test_a_task_keeps_no_timer_of_a_wait_that_ends_early():
    async def main(_):
        event = EventLoop().event()
        waiting = asyncio.ensure_future(event.wait(3600))
        await asyncio.sleep(1)
        future = weakref.ref(event._waiting[0])
        event.set()
        assert await waiting
        await asyncio.sleep(1)
        assert future() is None

    virtual.run(main, 1)


def test_a_client_keeps_nothing_of_a_finished_clean_up():
    tasks = []

    async def work():
        tasks.append(weakref.ref(asyncio.current_task()))

    async def main(_):
        clean_ups = CleanUps(EventLoop())
        clean_ups.start(work())
        await asyncio.sleep(1)
        assert [task() for task in tasks] == [None]
        assert not clean_ups._running

    virtual.run(main, 1)


def test_one_task_serves_all_items_and_misses_none_that_comes_while_it_works():
    rounds = []

    class Slow(Worker):
        name = "slow"

        async def _serve(self):
            while items := self._look():
                rounds.append(items)
                await asyncio.sleep(1)
                await self._sleep(self._connection.runtime.now() + 9)

    async def main(runtime):
        worker = Slow(virtual.client(virtual.VirtualCluster(1), runtime)._connection)
        worker.add("a")
        worker.add("b")
        await asyncio.sleep(10.5)
        worker.add("c", due_at=12)
        await asyncio.sleep(1.5)

    virtual.run(main, 1)
    assert rounds == [["a", "b"], ["a", "b"], ["a", "b", "c"]]
