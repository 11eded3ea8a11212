"""With --self-heal, a learner restarts before it has applied anything, and one peer does not list it yet."""

from dataclasses import replace

import pytest

from miniraft.sim.cluster.connection_faults import ConnectionFault, Direction
from miniraft.sim.options import CALM
from miniraft.sim.simulation import Simulation
from tests.sim.scripted import is_voter, wait_until


def lose_entries(simulation, sender, receiver):
    direction = Direction(sender.server.member_id, receiver.server.member_id, is_bulk=True)
    simulation.network.break_connection(direction, ConnectionFault())


@pytest.fixture
def simulation():
    """Pod 0 leads, and has added pod 3. Neither that nor pod 1 receives entries."""
    simulation = Simulation(1, replace(CALM, nodes=3, self_heal=True, statefulset=True))
    leader, lagging, current, joining, _ = simulation.pods.pods.values()
    simulation.start()
    wait_until(simulation, lambda: is_voter(simulation, lagging) and is_voter(simulation, current))
    lose_entries(simulation, leader, lagging)
    simulation.pods.scale(4)
    wait_until(simulation, lambda: joining.server)
    lose_entries(simulation, leader, joining)
    yield simulation
    simulation.end()


@pytest.mark.parametrize("restarts", [True, False], ids=["after a restart", "without a leader"])
def test_it_keeps_its_directory_if_a_newer_peer_lists_it(simulation, restarts):
    leader, lagging, _, joining, _ = simulation.pods.pods.values()
    server = joining.server
    if restarts:
        joining.end_process()
        wait_until(simulation, lambda: server.process)
    else:
        simulation.network.cut([(leader.server.member_id, server.member_id)])
    process = server.process
    simulation.scheduler.run_until(simulation.scheduler.now_us + 5_000_000)
    assert lagging.describe().has_leader
    assert not lagging.lists(joining)
    assert not joining.has_former_data
    assert server.process is process
    simulation.network.heal()
    wait_until(simulation, lambda: is_voter(simulation, joining))
    assert not simulation.membership.removed


@pytest.mark.parametrize("restarts", [True, False], ids=["after a restart", "without a leader"])
def test_it_keeps_its_directory_and_term_if_only_the_lagging_peer_answers(simulation, restarts):
    leader, lagging, current, joining, _ = simulation.pods.pods.values()
    server = joining.server
    wait_until(simulation, lambda: server.member.raft.leader)
    simulation.scheduler.run_until(simulation.scheduler.now_us + 100_000)  # for the sync of its term
    term, identity = server.member.raft.term, server.persistence.identity
    simulation.network.cut([(pod.server.member_id, server.member_id) for pod in (leader, current)])
    if restarts:
        joining.end_process()
    simulation.scheduler.run_until(simulation.scheduler.now_us + 5_000_000)
    assert lagging.describe().has_leader
    assert not lagging.lists(joining)
    assert not joining.has_former_data
    # After a restart its list, which is the lagging peer's, does not tell it that it is only a learner.
    expected = identity._replace(is_catching_up=restarts)
    assert (server.member.raft.term, server.persistence.identity) == (term, expected)
    simulation.network.heal()
    wait_until(simulation, lambda: is_voter(simulation, joining))
    assert not simulation.membership.removed


def test_it_sets_its_directory_aside_if_it_was_removed_meanwhile(simulation):
    _, _, _, joining, _ = simulation.pods.pods.values()
    server = joining.server
    joining.end_process()
    simulation.pods.scale(3)
    wait_until(simulation, lambda: server.member_id in simulation.membership.removed)
    simulation.network.heal()
    simulation.pods.scale(4)
    wait_until(simulation, lambda: is_voter(simulation, joining))
    assert joining.has_former_data
