"""After the leader's crash, a write may time out because of split votes, but not because nobody campaigns."""

from dataclasses import replace

import pytest

from miniraft.raft import election
from miniraft.sim.options import CALM
from miniraft.sim.settling import LeaderLoss, Settling
from miniraft.sim.simulation import Simulation
from miniraft.sim.world import Violation


@pytest.fixture
def simulation(monkeypatch):
    """Three members with a leader. From now on, they campaign only when told to."""
    simulation = Simulation(1, replace(CALM, nodes=3, pre_vote=False))
    simulation.start()
    simulation.scheduler.run_until(5_000_000)
    monkeypatch.setattr(election, "tick", lambda _: None)
    monkeypatch.setattr(election, "leader_disconnected", lambda _: None)
    yield simulation
    simulation.end()


def split_votes(simulation, count):
    def campaign_together():
        for server in simulation.members:
            if server.process is not None:
                server.process.handle(server.member.raft.campaign)

    for number in range(1, count + 1):
        simulation.scheduler.after(number * 1_900_000, campaign_together)


def test_writes_may_time_out_during_three_split_votes(simulation, monkeypatch):
    split_votes(simulation, 3)
    LeaderLoss(simulation).run()
    assert any("request timed out" in line for line in simulation.trace.lines)
    assert not any(server.leads for server in simulation.members)
    monkeypatch.undo()
    Settling(simulation).run()
    assert any(server.leads for server in simulation.members)


@pytest.mark.parametrize("count", [0, 2])
def test_writes_must_not_time_out_while_the_members_fail_to_campaign(simulation, count):
    split_votes(simulation, count)
    with pytest.raises(Violation, match="fails because the leader crashed"):
        LeaderLoss(simulation).run()
