"""A leader has its quorum only for moments, and each of them lets its leases age by half a second."""

from dataclasses import replace

import pytest

from miniraft.sim.options import CALM
from miniraft.sim.simulation import Simulation
from miniraft.sim.world import Violation
from tests.sim.scripted import run_for, wait_until


@pytest.fixture
def simulation():
    """Three members with a leader, and one lease of three seconds."""
    simulation = Simulation(1, replace(CALM, nodes=3, check_quorum=False))
    simulation.start()
    simulation.leases.times.start()
    run_for(simulation, seconds=5)
    simulation.clients.start(simulation.lease_clients.grant(3))
    run_for(simulation, seconds=0.1)
    yield simulation
    simulation.end()


def links_between(one, other):
    return [(one.member_id, other.member_id), (other.member_id, one.member_id)]


def lose_renewal(simulation, *, is_at_the_cut_off_member):
    """Tells the checker of a renewal that never arrives, and runs until its lease has expired."""
    network, scheduler = simulation.network, simulation.scheduler
    flapping, cut_off, leader = sorted(simulation.members, key=lambda server: server.leads)
    network.cut([*links_between(cut_off, leader), *links_between(cut_off, flapping)])
    network.cut(links_between(flapping, leader))
    # The checker samples at each multiple of 100 ms, so no sample sees the quorum.
    for start_us in range(600_000, 10_000_000, 600_000):
        scheduler.after(start_us + 1_000, lambda: network.restore(links_between(flapping, leader)))
        scheduler.after(start_us + 99_000, lambda: network.cut(links_between(flapping, leader)))

    (lease_id,) = simulation.leases.alive
    server = cut_off if is_at_the_cut_off_member else flapping
    with simulation.leases.times.renewing(lease_id, server, simulation.leases.promised_until_us(lease_id)):
        wait_until(simulation, lambda: not simulation.leases.alive)


def test_the_lease_may_expire_if_its_renewal_waits_outside_those_quorums(simulation):
    lose_renewal(simulation, is_at_the_cut_off_member=True)
    assert simulation.leases.expired_count == 1


def test_the_lease_must_not_expire_if_its_renewal_waits_inside_them(simulation):
    with pytest.raises(Violation, match="expires while its renewal waits"):
        lose_renewal(simulation, is_at_the_cut_off_member=False)


@pytest.mark.parametrize("leader_crashes", [False, True])
def test_that_half_second_does_not_count_once_the_leader_has_crashed(simulation, leader_crashes):
    other, cut_off, leader = sorted(simulation.members, key=lambda server: server.leads)
    (lease_id,) = simulation.leases.alive
    deadline_us = simulation.leases.promised_until_us(lease_id)
    with simulation.leases.times.renewing(lease_id, cut_off, deadline_us) as renewal:
        simulation.network.cut(links_between(cut_off, leader))
        run_for(simulation, seconds=0.199)  # until just before the second sample
        simulation.network.cut(links_between(other, leader))
        if leader_crashes:
            leader.crash(power_loss=False, reason="for the test")
        run_for(simulation, seconds=0.2)
    assert renewal.is_guaranteed == leader_crashes
