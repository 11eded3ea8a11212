"""Leadership moves to a member as soon as its promotion is acknowledged, whoever has yet to apply that."""

from dataclasses import replace

import pytest

from miniraft.errors import LearnerNotReady
from miniraft.pb.rpc_pb2 import MemberAddRequest, MemberPromoteRequest, MoveLeaderRequest
from miniraft.sim.cluster.server import peer_url
from miniraft.sim.options import CALM
from miniraft.sim.simulation import Simulation

TIMEOUT_US = 60_000_000


@pytest.mark.medium
@pytest.mark.parametrize("promoted_at", ["leader", "follower"])
@pytest.mark.parametrize("seed", range(1, 9))
def test_a_transfer_to_a_member_that_has_just_been_promoted(seed, promoted_at):
    simulation = Simulation(seed, replace(CALM, sync_us=(100, 40_000)))
    clients, servers, moves = simulation.clients, simulation.world.servers, []

    async def operate():
        leader = next(server for server in servers if server.leads)
        asked = next(server for server in servers if server.leads == (promoted_at == "leader"))
        addition = MemberAddRequest(peerURLs=[peer_url("new")], isLearner=True)
        new_id = (await clients.ask(addition, leader, timeout_us=TIMEOUT_US)).response.member.ID
        promotion = MemberPromoteRequest(ID=new_id)
        while error := (await clients.ask(promotion, asked, timeout_us=TIMEOUT_US)).error:
            assert error.message == LearnerNotReady.message
            await clients.pause(200_000, 200_000)
        move = await clients.ask(MoveLeaderRequest(targetID=new_id), leader, timeout_us=TIMEOUT_US)
        moves.append((move.error, simulation.world.all_servers[new_id].leads))

    simulation.start()
    simulation.scheduler.run_until(4_000_000)
    clients.start(operate())
    while not moves and simulation.scheduler.now_us < TIMEOUT_US:
        simulation.scheduler.run_next()
    simulation.end()
    assert moves == [(None, True)]
