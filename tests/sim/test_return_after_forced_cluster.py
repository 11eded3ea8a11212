"""With --self-heal, a member returns with its data after another was forced into a new cluster."""

from dataclasses import replace

import pytest

from miniraft.member.healing import decisions
from miniraft.sim.faults import pod_operator
from miniraft.sim.options import CALM
from miniraft.sim.simulation import Simulation
from miniraft.sim.world import Violation
from tests.sim.scripted import is_voter, wait_until


@pytest.fixture
def simulation(monkeypatch):
    """Of three pods, one is forced, one is emptied, and one keeps its old data."""
    monkeypatch.setattr(pod_operator, "_KEPT_SHARE", 1)
    simulation = Simulation(1, replace(CALM, nodes=3, self_heal=True))
    simulation.start()
    simulation.pods._converge()
    simulation.scheduler.run_until(simulation.scheduler.now_us + 1_000_000)  # for the keyspaces' commits
    assert simulation.pods.operator.force_new_cluster()
    yield simulation
    simulation.end()


def pod_with_data(simulation, *, is_left_behind):
    pods = simulation.pods.desired_pods
    (pod,) = (pod for pod in pods if pod.server and pod.server.is_left_behind == is_left_behind)
    return pod


def test_it_waits_with_its_data_and_joins_once_its_advice_is_followed(simulation):
    old = pod_with_data(simulation, is_left_behind=True)
    server = old.server
    simulation.faults.heal()
    simulation.scheduler.run_until(simulation.scheduler.now_us + 60_000_000)
    assert (old.server, old.restarts, server.process) == (server, 1, None)
    assert "must be empty" in old.advice
    simulation.pods.operator.attend()
    wait_until(simulation, lambda: is_voter(simulation, old))


def test_it_says_so_too_if_it_knows_none_of_the_new_members(simulation):
    old = pod_with_data(simulation, is_left_behind=True)
    forced = pod_with_data(simulation, is_left_behind=False)
    (emptied,) = set(simulation.pods.desired_pods) - {old, forced}
    simulation.network.cut([(old.server.member_id, forced.server.member_id)])
    wait_until(simulation, lambda: is_voter(simulation, emptied))
    wait_until(simulation, lambda: "must be empty" in old.advice)
    assert old.server.process is not None
    assert not old.server.is_serving


@pytest.mark.slow
def test_the_simulator_notices_if_it_keeps_restarting(simulation, monkeypatch):
    monkeypatch.setattr(decisions, "_wait_if_refused", lambda *_: None)
    with pytest.raises(Violation, match="has restarted itself"):
        simulation.settle()


@pytest.mark.slow
def test_the_simulator_notices_if_it_asks_for_no_command(simulation, monkeypatch):
    monkeypatch.setattr(decisions, "REPLACE_THIS", "no command is needed")
    with pytest.raises(Violation, match="is no voter that serves"):
        simulation.settle()


@pytest.mark.slow
def test_the_simulator_notices_if_it_gives_up_its_data(simulation, monkeypatch):
    monkeypatch.setattr(decisions.Holding, "may_give_way", lambda *_: True)
    with pytest.raises(Violation, match="a forced cluster has left behind"):
        simulation.settle()
