"""A killed leader is replaced, whatever is wrong with the member whose turn is first."""

from dataclasses import replace

import pytest

from miniraft.sim.options import CALM
from miniraft.sim.simulation import Simulation

OPTIONS = replace(CALM, nodes=5, clients=1, lease_clients=0, quick_start=True)
WITHOUT_TIMEOUT_US = 700_000
WITH_TIMEOUTS_US = 4_500_000


@pytest.mark.medium
@pytest.mark.parametrize("problem", ["none", "dead", "behind", "paused", "hung disk", "cannot receive"])
@pytest.mark.parametrize("seed", [1, 2])
def test_the_first_in_line_blocks_nobody(seed, problem):
    simulation = Simulation(seed, OPTIONS)
    scheduler, network, servers = simulation.scheduler, simulation.network, simulation.world.servers
    simulation.start()
    scheduler.run_until(2_500_000)
    (leader,) = (server for server in servers if server.leads)
    first, *others = sorted(set(servers) - {leader}, key=lambda server: server.member_id)
    if problem == "behind":
        network.cut([(leader.member_id, first.member_id)])
    scheduler.run_until(scheduler.now_us + 300_000)
    term = leader.member.raft.term
    leader.pause()  # its last messages arrive before its connections close, as with TCP
    scheduler.run_until(scheduler.now_us + 50_000)
    network.heal()
    if problem == "dead":
        first.crash(power_loss=False, reason="test")
        first.is_lost = True
    elif problem == "paused":
        first.pause()
    elif problem == "hung disk":
        first.persistence.hang(is_wal=True)
    elif problem == "cannot receive":
        network.cut((server.member_id, first.member_id) for server in others)
    leader.crash(power_loss=False, reason="test")
    leader.is_lost = True  # so that it is not restarted
    needs_timeout = problem in ("hung disk", "cannot receive")
    scheduler.run_until(scheduler.now_us + (WITH_TIMEOUTS_US if needs_timeout else WITHOUT_TIMEOUT_US))
    (winner,) = (server for server in (first, *others) if server.leads)
    simulation.end()
    assert (winner is first) == (problem == "none")
    assert needs_timeout or winner.member.raft.term == term + 1
