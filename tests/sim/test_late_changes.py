"""The liveness phase knows that a membership change may still matter after its request has timed out."""

from dataclasses import replace

import pytest

from miniraft.pb.rpc_pb2 import MemberAddRequest, MemberRemoveRequest
from miniraft.sim.cluster.connection_faults import ConnectionFault, Direction
from miniraft.sim.faults.quorums import is_blocked, unapplied_changes
from miniraft.sim.options import CALM
from miniraft.sim.settling import Settling
from miniraft.sim.simulation import Simulation
from tests.sim.scripted import TIMEOUT_US, is_voter, run_for, wait_until


@pytest.fixture
def start():
    started = []

    def start(**options):
        started.append(Simulation(1, replace(CALM, nodes=3, **options)))
        started[0].start()
        run_for(started[0], seconds=10)
        return started[0]

    yield start
    started[0].end()


def send(simulation, request, server):
    simulation.clients.start(simulation.clients.ask(request, server, timeout_us=TIMEOUT_US))


@pytest.mark.parametrize("is_remaining_voter_lost", [True, False])
def test_an_uncommitted_removal_blocks_only_if_a_voter_that_it_leaves_is_lost(start, is_remaining_voter_lost):
    simulation = start()
    leader, remaining, removed = sorted(simulation.world.servers, key=lambda server: not server.leads)
    send(simulation, MemberRemoveRequest(ID=removed.member_id), leader)
    wait_until(simulation, lambda: unapplied_changes(leader))
    for follower in (remaining, removed):
        for is_bulk in (False, True):
            replies = Direction(follower.member_id, leader.member_id, is_bulk)
            simulation.network.break_connection(replies, ConnectionFault())
    run_for(simulation, seconds=0.1)  # until all have stored it
    leader.crash(power_loss=False, reason="before it commits")
    (remaining if is_remaining_voter_lost else removed).destroy("its disk fails")
    assert is_blocked(simulation.world, simulation.membership) == is_remaining_voter_lost
    simulation.settle()
    assert simulation.has_lost_quorum == is_remaining_voter_lost


def test_the_operator_removes_a_member_whose_addition_arrives_after_the_pods_have_settled(start):
    simulation = start(self_heal=True, statefulset=True)
    *desired, surplus, _ = simulation.pods.pods.values()
    for size in (4, 3):  # the pod has existed for a moment
        simulation.pods.scale(size)
    wait_until(simulation, lambda: all(is_voter(simulation, pod) for pod in desired))
    simulation.clients.is_stopping = True
    send(simulation, MemberAddRequest(peerURLs=[surplus.url], isLearner=True), desired[0].server)
    wait_until(simulation, lambda: simulation.membership.newest.config.learners)
    Settling(simulation).run()
    assert {server.pod for server in simulation.members} == set(desired)
    assert len(simulation.membership.removed) == 1
