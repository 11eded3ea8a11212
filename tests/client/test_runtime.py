"""The flags and workers behind the client's waits lose no wake-up, and keep nothing after a wait."""

import asyncio
import weakref

import pytest

from miniraft.client import ClosedError
from miniraft.client.runtime.waiting import Flag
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
