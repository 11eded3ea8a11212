"""What the process does when its member stops: hand over, start again or exit. The member is a mock."""

import asyncio
import time
from unittest.mock import AsyncMock, Mock

import pytest

from miniraft.server import server as server_module
from miniraft.server.config.settings import ServerConfig
from miniraft.server.node import StopCause
from miniraft.server.server import run_server
from miniraft.server.start.by_flags import ByFlags
from miniraft.server.start.run import Rejoin, ReplaceKeyspace, SetAside, StartError
from miniraft.storage.store import StoreDamaged
from tests.support.waiting import run_with_timeout

pytestmark = pytest.mark.real_time


class Run:
    """Stands in for a `RunningServer`. Once it serves, it stops for `cause`, or else gets a signal."""

    def __init__(self, cause=None, damage=None, *, rejoins=False):
        self.node = Mock(stop_cause=cause, damage=damage)
        self.placement = Mock(goes_on_after=lambda _: rejoins)
        self.prepare = AsyncMock(return_value=None)
        self.serving_since = None
        self.how_to_add = str
        self.fail = Mock()
        self.hand_overs = []

    async def serve(self):
        if self.node.stop_cause:
            self.node.stopped.set_result("a reason")
        else:
            asyncio.get_running_loop().call_soon(self.signal.set)
        return True

    async def stop(self, *, hand_over=True):
        self.hand_overs.append(hand_over)


@pytest.fixture
def exit_code_of(monkeypatch, logged):
    for_memory = ("use_one_malloc_arena", "keep_heap_trimmed", "tune_collection", "gc")
    for name in ("StopSignals", "notify_systemd", *for_memory):
        monkeypatch.setattr(server_module, name, Mock())

    def exit_code_of(*runs, **flags):
        remaining = iter(runs)
        signal = server_module.StopSignals().requested = asyncio.Event()

        def next_run(config, task, _placement):
            run = next(remaining)
            run.config, run.task, run.signal = config, task, signal
            run.node.stopped = asyncio.Future()
            return run

        monkeypatch.setattr(server_module, "RunningServer", next_run)
        return run_with_timeout(run_server(ServerConfig(**flags)))

    return exit_code_of


def test_after_a_signal_a_member_hands_over_and_does_not_start_again(exit_code_of):
    run = Run(rejoins=True)
    assert (exit_code_of(run), run.hand_overs) == (0, [True])
    assert [call.args for call in server_module.notify_systemd.mock_calls] == [("READY=1",), ("STOPPING=1",)]


def test_an_error_in_a_callback_stops_the_current_run(exit_code_of):
    async def prepare():
        asyncio.get_running_loop().call_soon(Mock(side_effect=KeyError("a bug")))

    first, second = Run(StopCause.REMOVED, rejoins=True), Run()
    second.prepare = prepare
    exit_code_of(first, second)
    assert not first.fail.called
    second.fail.assert_called_once_with("a callback of the event loop has failed: KeyError: 'a bug'")


@pytest.mark.parametrize("step", ["prepare", "serve"])
def test_a_signal_ends_a_start_that_waits(exit_code_of, step):
    async def wait_for_ever():
        run.signal.set()
        await asyncio.Future()

    run = Run()
    setattr(run, step, wait_for_ever)
    assert exit_code_of(run) == 0


@pytest.mark.parametrize("cause", StopCause)
def test_a_removal_is_no_failure(exit_code_of, cause):
    run = Run(cause)
    assert (exit_code_of(run), run.hand_overs) == (int(cause is StopCause.FAILURE), [False])


def test_a_member_that_stops_before_it_serves_is_not_reported_as_ready(exit_code_of):
    async def refused():
        run.node.stopped.set_result("refused")
        return False

    run = Run(StopCause.FAILURE)
    run.serve = refused
    assert exit_code_of(run) == 1
    server_module.notify_systemd.assert_called_once_with("STOPPING=1")


def test_a_failed_start_exits_with_1(exit_code_of):
    run = Run()
    run.prepare.side_effect = StartError
    assert exit_code_of(run) == 1


def test_damage_is_passed_to_the_next_run_only(exit_code_of):
    damage = StoreDamaged("db", "a wrong checksum")
    runs = [Run(StopCause.FAILURE, damage), Run(StopCause.REMOVED, rejoins=True), Run()]
    assert exit_code_of(*runs) == 0
    assert [type(run.task) for run in runs] == [type(None), ReplaceKeyspace, Rejoin]
    assert runs[1].task.damage is damage
    assert all(len(run.hand_overs) == 1 for run in runs)


def damaged_runs(count):
    return [Run(StopCause.FAILURE, StoreDamaged("db", "a wrong checksum")) for _ in range(count)]


def test_a_process_gives_up_if_its_keyspace_is_damaged_soon_after_each_replacement(exit_code_of, logged):
    assert exit_code_of(*damaged_runs(3), Run()) == 0
    assert exit_code_of(*damaged_runs(4), Run()) == 1
    assert "replaced 3 times, and is damaged again: a wrong checksum" in logged[-1][2]["error"]


def test_replacements_are_forgotten_after_a_long_time_of_service(exit_code_of):
    runs = damaged_runs(6)
    runs[3].serving_since = time.monotonic() - 601
    assert exit_code_of(*runs, Run()) == 0


def test_a_directory_is_not_set_aside_twice_in_a_row(exit_code_of):
    disowned = [Run(), Run()]
    for run in disowned:
        run.prepare.return_value = SetAside(has_data=True)
    assert exit_code_of(disowned[0], Run(StopCause.REMOVED, rejoins=True), disowned[1], Run()) == 0
    assert exit_code_of(*disowned, Run()) == 1


@pytest.mark.parametrize("statefulset", ["", "etcd"])
def test_only_a_pod_of_a_statefulset_may_leave_its_cluster_at_a_signal(
    exit_code_of, monkeypatch, statefulset
):
    placement = Mock(words=ByFlags.words)
    monkeypatch.setattr(server_module, "placement_for", lambda _: placement)
    exit_code_of(Run(), statefulset=statefulset)
    server_module.StopSignals.assert_called_with(placement.leave if statefulset else None)
