"""Once a promotion to three voters is answered, the other two go on without the leader."""

from dataclasses import replace

import pytest

from miniraft.pb.rpc_pb2 import MemberAddRequest, MemberPromoteRequest
from miniraft.sim.cluster.server import peer_url
from miniraft.sim.options import CALM
from miniraft.sim.simulation import Simulation

TIMEOUT_US = 60_000_000


@pytest.mark.parametrize("seed", range(1, 5))
def test_the_other_two_elect_a_leader(seed):
    simulation = Simulation(seed, replace(CALM, nodes=2, delay_us=(5_000, 10_000)))
    clients, servers, lost = simulation.clients, simulation.world.servers, []

    async def operate():
        leader = next(server for server in servers if server.leads)
        addition = MemberAddRequest(peerURLs=[peer_url("new")], isLearner=True)
        new_id = (await clients.ask(addition, leader, timeout_us=TIMEOUT_US)).response.member.ID
        while (await clients.ask(MemberPromoteRequest(ID=new_id), leader, timeout_us=TIMEOUT_US)).error:
            await clients.pause(200_000, 200_000)
        lost.append(leader)
        leader.destroy("its machine is lost")
        for server in servers:  # they forget a commit index that has only just arrived
            server.crash(power_loss=True, reason="a power cut")

    simulation.start()
    simulation.scheduler.run_until(8_000_000)
    clients.start(operate())
    while not (lost and any(server.leads for server in servers)) and simulation.scheduler.now_us < TIMEOUT_US:
        simulation.scheduler.run_next()
    assert (len(lost), sum(server.leads for server in servers)) == (1, 1)
    simulation.end()
