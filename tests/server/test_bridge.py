"""Cancellation between asyncio and the member's own tasks."""

import asyncio

import pytest

from miniraft.common.tasks import InlineFuture
from miniraft.errors import ServerStopped
from miniraft.server.bridge import Background, run
from tests.support.patience import PATIENCE_SECONDS
from tests.support.waiting import run_with_timeout

pytestmark = pytest.mark.real_time


def test_closing_cancels_background_work_but_waits_for_work_that_must_finish():
    async def scenario():
        background, may_finish = Background(), asyncio.Event()
        optional = run(background.run(asyncio.Event().wait()))
        required = run(background.run(may_finish.wait(), finish_on_close=True))
        closing = asyncio.create_task(background.close())
        with pytest.raises(ServerStopped):
            await optional
        assert not closing.done()
        may_finish.set()
        await closing
        assert await required

    run_with_timeout(scenario(), PATIENCE_SECONDS)


def test_cancelling_the_future_ends_the_members_coroutine():
    never, ended = InlineFuture(), asyncio.Event()

    async def work():
        try:
            await never
        finally:
            ended.set()

    async def scenario():
        run(work()).cancel()
        await ended.wait()

    run_with_timeout(scenario(), PATIENCE_SECONDS)
