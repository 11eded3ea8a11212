"""The simulated network with limited bandwidth."""

from dataclasses import replace

import pytest

from miniraft.sim.cluster import network
from miniraft.sim.cluster.send_queue import SendQueue
from miniraft.sim.options import CALM
from miniraft.sim.simulation import Simulation

SATURATED = replace(
    CALM, link_bytes_per_second=1_000, clients=60, keys=200, safety_ms=6_000, max_inflight_appends=256
)


def elections_under_load():
    lines = []
    simulation = Simulation(1, SATURATED, lines.append)
    simulation.start()
    simulation.scheduler.run_until(SATURATED.safety_ms * 1000)
    simulation.end()
    return sum("elected leader of term" in line or "quorum lost" in line for line in lines) - 1


def test_a_queue_delays_by_size_keeps_the_order_and_fills_up():
    queue = SendQueue(bytes_per_second=1000)
    assert queue.add(1000, now_us=0, latency_us=50_000) == 1_050_000
    assert queue.add(1, now_us=0, latency_us=0) > 1_050_000
    assert not queue.is_full(now_us=0)
    queue.add(2000, now_us=0, latency_us=0)
    assert queue.is_full(now_us=0)
    assert not queue.is_full(now_us=1_000_000)


@pytest.mark.medium
def test_a_saturated_link_deposes_the_leader_only_if_heartbeats_queue_behind_entries(monkeypatch):
    assert elections_under_load() == 0
    monkeypatch.setattr(network, "BULK_MESSAGES", frozenset())
    assert elections_under_load() > 0
