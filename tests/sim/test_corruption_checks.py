"""Simulated members run the corruption checks, and a false alarm fails the run."""

from dataclasses import replace

import pytest

from miniraft.member.maintenance import hash_questions
from miniraft.sim.options import CALM, Overrides, generate_options
from miniraft.sim.simulation import Simulation
from miniraft.sim.world import Violation
from miniraft.storage.store import Bucket

OPTIONS = replace(CALM, nodes=3, clients=1, operators=0, snapshot_count=1000)


def test_a_member_with_a_changed_value_is_lost_before_it_serves():
    simulation = Simulation(1, OPTIONS)
    simulation.start()
    simulation.scheduler.run_until(3_000_000)
    odd, *others = simulation.world.servers
    odd.crash(power_loss=False, reason="fault")
    persistence = odd.persistence
    for place, pair in list(persistence.store.scan(Bucket.KEY)):
        persistence.store.put(Bucket.KEY, place, pair + b"\x30\x00")  # the same pair in other bytes
    persistence._commit_now()
    odd.is_damaged = persistence.has_flipped_value = persistence.has_ever_flipped_value = True
    odd.start_if_needed()
    simulation.scheduler.run_until(8_000_000)
    assert odd.is_lost
    assert all(server.is_serving and not server.member.alarms.any for server in others)
    simulation.end()


def test_a_check_that_blames_an_intact_member_is_a_violation(monkeypatch):
    async def ask_hash(*arguments, **options):
        answer = await real_ask_hash(*arguments, **options)
        keys = answer.testimony.keys._replace(hash=0)
        return answer._replace(testimony=answer.testimony._replace(keys=keys))

    real_ask_hash = hash_questions.ask_hash
    monkeypatch.setattr(hash_questions, "ask_hash", ask_hash)
    simulation = Simulation(1, OPTIONS)
    simulation.start()
    with pytest.raises(Violation, match="each member finds that it differs"):
        simulation.scheduler.run_until(5_000_000)
    simulation.end()


def test_wrong_data_is_repaired_among_other_faults():
    simulation = Simulation(3, generate_options(3, Overrides(safety_ms=3000, wrong_data=True)))
    simulation.run()
    assert simulation.wrong_data.count >= 1
    assert simulation.verdicts.defeat_count >= 1
