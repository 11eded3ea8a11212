"""What happens to background work after an unexpected error."""

import asyncio
import threading
from contextlib import closing
from itertools import count
from types import SimpleNamespace
from unittest.mock import AsyncMock, Mock

import pytest
import uvloop

from miniraft.common import background
from miniraft.common.background import (
    Failures,
    keep_running,
    restarting_thread,
    run_once,
    stop_after_callback_errors,
)
from miniraft.sim.programs.virtual_time import VirtualLoop
from miniraft.sim.world import Scheduler
from tests.support.waiting import eventually, run_with_timeout


@pytest.fixture
def clock(monkeypatch):
    clock = SimpleNamespace(now=1000.0)
    monkeypatch.setattr(background, "time", SimpleNamespace(monotonic=lambda: clock.now))
    return clock


@pytest.fixture
def pauses(monkeypatch):
    sleep = AsyncMock()
    monkeypatch.setattr(background, "sleep", sleep)
    return lambda: [call.args[0] for call in sleep.mock_calls]


def finish(start):
    async def scenario():
        await start()

    with closing(VirtualLoop(Scheduler())) as loop:
        loop.run_until_complete(scenario())


def test_work_starts_again_after_growing_pauses_until_it_returns(pauses, caplog):
    work = AsyncMock(side_effect=[*(KeyError(number) for number in range(8)), None])
    finish(lambda: keep_running("the work", work))
    assert pauses() == [0.1, 0.2, 0.4, 0.8, 1.6, 3.2, 5, 5]
    (record,) = caplog.records
    assert record.getMessage() == "the work has failed unexpectedly, and starts again"
    assert "Traceback" in caplog.text


def test_a_lasting_error_is_logged_every_five_minutes_and_another_one_at_once(clock, caplog):
    failures, numbers, until = Failures("the work"), count(), clock.now + 3600
    while clock.now < until:
        clock.now += failures.note(KeyError(next(numbers)))
    assert len(caplog.records) == 12
    failures.note(ValueError())
    assert len(caplog.records) == 13


def test_the_pause_is_short_again_once_the_work_has_recovered(clock):
    failures = Failures("the work")
    assert [failures.note(KeyError()) for _ in range(3)] == [0.1, 0.2, 0.4]
    clock.now += 61
    assert failures.note(KeyError()) == 0.1


def test_awaiting_something_that_was_cancelled_is_an_error_like_any_other(pauses):
    work = AsyncMock(side_effect=[asyncio.CancelledError, None])
    finish(lambda: keep_running("the work", work))
    assert work.call_count == 2


@pytest.mark.real_time
@pytest.mark.parametrize("fails_to_clean_up", [False, True])
@pytest.mark.parametrize("start", [keep_running, run_once])
def test_cancelled_work_ends(start, fails_to_clean_up, caplog):
    async def work():
        runs.put_nowait(None)
        try:
            await asyncio.Future()
        finally:
            if fails_to_clean_up:
                raise KeyError

    async def scenario():
        task = start("the work", work)
        await runs.get()
        task.cancel()
        await asyncio.wait([task])
        assert task.cancelled()

    runs = asyncio.Queue()
    run_with_timeout(scenario())
    assert runs.empty()
    assert len(caplog.records) == fails_to_clean_up


def test_work_that_must_not_start_again_stops_its_member(caplog):
    work, reasons = AsyncMock(side_effect=ValueError("a bug")), []
    finish(lambda: run_once("the work", work, reasons.append))
    assert (work.call_count, reasons) == (1, ["the work has failed: ValueError: a bug"])
    assert "Traceback" in caplog.text


@pytest.mark.real_time
def test_a_thread_starts_its_work_again(caplog):
    work, pauses = Mock(side_effect=[KeyError, KeyError, None]), []
    thread = restarting_thread("worker", work, pauses.append)
    thread.start()
    thread.join()
    assert (work.call_count, pauses) == (3, [0.1, 0.2])
    assert 'the thread "worker" has failed unexpectedly' in caplog.text


@pytest.mark.real_time
def test_a_thread_that_keeps_failing_can_be_ended():
    work, leaving = Mock(side_effect=KeyError), threading.Event()
    thread = restarting_thread("worker", work, leaving.wait)
    leaving.set()
    thread.start()
    thread.join()
    assert work.call_count == 1


@pytest.mark.real_time
@pytest.mark.parametrize("run", [asyncio.run, uvloop.run], ids=["asyncio", "uvloop"])
def test_only_an_error_that_interrupts_one_of_our_callbacks_stops_the_member(run, caplog):
    def broken(*_):
        raise KeyError("a bug")

    async def scenario():
        loop, reasons = asyncio.get_running_loop(), []
        stop_after_callback_errors(reasons.append)
        done = loop.create_future()
        done.set_result(None)
        loop.call_soon(done.set_result, None)  # fails without entering our code
        await run_once("a task", AsyncMock(side_effect=ValueError("its owner decides")))
        assert reasons == []
        loop.call_soon(broken)
        loop.call_later(0.001, broken)
        done.add_done_callback(broken)
        await eventually(lambda: len(reasons) == 3)
        return set(reasons)

    assert run(scenario()) == {"a callback of the event loop has failed: KeyError: 'a bug'"}
    logged = [type(record.exc_info[1]) for record in caplog.records if record.exc_info]
    assert logged == [asyncio.InvalidStateError, ValueError, KeyError, KeyError, KeyError]
