"""Ticks follow their interval; missed ticks are skipped. Compactions advance with the writes."""

import asyncio
from types import SimpleNamespace

import pytest

from miniraft.server.timers import CompactionPacer, Ticker, WatchReplayer
from tests.storage.keyspace.helpers import compact, new_keyspace, put
from tests.support.waiting import eventually


class FakeLoop:
    """A loop whose clock the test advances."""

    def __init__(self):
        self.now = 100.0
        self.timers = []

    def time(self):
        return self.now

    def call_at(self, due, callback):
        timer = _Timer(due, callback)
        self.timers.append(timer)
        return timer

    def run_until(self, now):
        """Every timer fires when it is due, or late by as much as the clock has jumped."""
        self.now = max(now, self.now)
        while due := [timer for timer in self.timers if timer.due <= self.now and not timer.cancelled]:
            self.timers.remove(due[0])
            due[0].callback()


class _Timer:
    def __init__(self, due, callback):
        self.due, self.callback, self.cancelled = due, callback, False

    def cancel(self):
        self.cancelled = True


def ticking():
    loop, ticks, stalls = FakeLoop(), [], []
    ticker = Ticker(loop, 100, lambda: ticks.append(loop.now), lambda *stall: stalls.append(stall), 500)
    return loop, ticker, ticks, stalls


def test_ticks_do_not_drift_though_each_is_a_little_late():
    loop, ticker, ticks, stalls = ticking()
    for number in range(1, 101):
        loop.run_until(100.0 + 0.1 * number + 0.004)
    assert len(ticks) == 100
    assert stalls == []
    assert ticker.missed == 0


def test_a_stall_causes_one_tick_and_one_report():
    loop, ticker, ticks, stalls = ticking()
    loop.run_until(103.05)
    assert len(ticks) == 1
    ((late_ms, computed_ms),) = stalls
    assert late_ms == 2950
    assert computed_ms < 2950, "the clock jumped, and nothing was computed meanwhile"
    assert ticker.missed == 29
    loop.run_until(103.1)
    assert len(ticks) == 2  # back in step
    assert ticker.missed == 0


@pytest.mark.parametrize(("stall_seconds", "is_long"), [(2, False), (5, True)])
def test_a_long_stall_counts_from_before_its_tick_until_a_second_after_it(stall_seconds, is_long):
    loop, ticker, _, _ = ticking()
    resumed_at = loop.now = 100.0 + stall_seconds
    assert ticker.has_just_resumed is is_long
    for seconds in (0, 0.9):
        loop.run_until(resumed_at + seconds)
        assert ticker.has_just_resumed is is_long
    loop.run_until(resumed_at + 1.1)
    assert not ticker.has_just_resumed


def test_a_short_delay_is_not_reported():
    loop, _, ticks, stalls = ticking()
    loop.run_until(100.45)
    assert (len(ticks), stalls) == (1, [])


def test_no_tick_comes_after_the_stop():
    loop, ticker, ticks, _ = ticking()
    ticker.stop()
    loop.run_until(101.0)
    assert ticks == []


@pytest.mark.real_time
def test_on_a_real_loop():
    async def scenario():
        ticks = []
        loop = asyncio.get_running_loop()
        ticker = Ticker(loop, 5, lambda: ticks.append(loop.time()), lambda *_: None, 10_000)
        await eventually(lambda: len(ticks) >= 5)
        ticker.stop()

    asyncio.run(scenario())


def test_a_compaction_ends_in_one_round_with_as_many_writes_as_it_drops():
    keyspace, rounds = new_keyspace(), []
    member = SimpleNamespace(
        keyspace=keyspace, continue_compaction=keyspace.compact_step, compaction_unfinished=True
    )
    loop = SimpleNamespace(call_later=lambda _delay, step: rounds.append(step))
    config = SimpleNamespace(compaction_batch_limit=1, compaction_sleep_interval_seconds=0.01)
    for _ in range(4000):
        put(keyspace, b"k")
    compact(keyspace, keyspace.revision, finish=False)
    CompactionPacer(loop, member, config, lambda: None).resume()
    for _ in range(4000):
        put(keyspace, b"k")
    rounds.pop()()
    assert not keyspace.is_compacting


@pytest.mark.parametrize(("other_seconds", "pause_seconds"), [(0, 0), (0.001, 0.01), (5, 0.01)])
def test_a_replay_pauses_for_as_long_as_its_step_unless_the_member_is_idle(
    monkeypatch, other_seconds, pause_seconds
):
    spent, pauses = [1], []
    clock = SimpleNamespace(thread_time=lambda: sum(spent), perf_counter=lambda: sum(spent))
    monkeypatch.setattr("miniraft.server.timers.time", clock)
    loop = SimpleNamespace(call_soon=lambda step: step(), call_later=lambda *timer: pauses.append(timer))
    hub = SimpleNamespace(replay_step=lambda: spent.append(0.01) or True)
    WatchReplayer(loop, hub)
    hub.on_replay_due()
    spent.append(other_seconds)
    pauses[0][1]()
    assert pauses[1][0] == pytest.approx(pause_seconds)


def test_a_replay_runs_once_at_a_time_until_it_is_done_or_stopped():
    due, has_more = [], [True, False, True]
    loop = SimpleNamespace(call_soon=due.append, call_later=lambda _delay, step: due.append(step))
    hub = SimpleNamespace(replay_step=lambda: has_more.pop(0))
    replayer = WatchReplayer(loop, hub)
    for _ in range(2):
        hub.on_replay_due()
        hub.on_replay_due()
        due.pop()()
    assert due == []
    hub.on_replay_due()
    replayer.stop()
    due.pop()()
    assert has_more == [True]


def test_a_compaction_gets_one_batch_for_each_pause_and_more_only_after_writes():
    loop, keyspace, limits, wakes = FakeLoop(), new_keyspace(), [], []
    loop.call_later = lambda delay, step: loop.call_at(loop.now + delay, step)
    member = SimpleNamespace(keyspace=keyspace, continue_compaction=limits.append, compaction_unfinished=True)
    config = SimpleNamespace(compaction_batch_limit=10, compaction_sleep_interval_seconds=1)
    pacer = CompactionPacer(loop, member, config, lambda: wakes.append(loop.now))
    put(keyspace, b"before")
    pacer.resume()
    pacer.resume()
    put(keyspace, b"meanwhile")
    loop.run_until(101)
    member.compaction_unfinished = False
    loop.run_until(102)
    pacer.resume()
    loop.run_until(103)
    assert (limits, wakes) == ([10, 16, 10], [100, 101, 102])
    member.compaction_unfinished = True
    pacer.resume()
    pacer.stop()
    loop.run_until(104)
    assert wakes[3:] == [103]
