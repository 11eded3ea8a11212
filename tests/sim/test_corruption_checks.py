"""Simulated members run the corruption checks, and a false alarm fails the run."""

from dataclasses import replace

import pytest

from miniraft.member.maintenance import hash_questions
from miniraft.pb.rpc_pb2 import RangeRequest
from miniraft.sim.options import CALM, Overrides, generate_options
from miniraft.sim.simulation import Simulation
from miniraft.sim.world import Violation
from miniraft.storage.store import Bucket
from tests.sim.scripted import run_for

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


@pytest.mark.parametrize("becomes_wrong", [False, True])
def test_calls_that_wait_out_a_pause_do_not_reach_a_member_whose_data_has_become_wrong(becomes_wrong):
    simulation = Simulation(1, replace(OPTIONS, wrong_data=True))
    simulation.wrong_data.start = lambda: None
    simulation.start()
    run_for(simulation, seconds=3)
    server, answers = simulation.world.servers[0], []

    async def read():
        request = RangeRequest(key=b"k", serializable=True)
        answers.append(await simulation.clients.ask(request, server, timeout_us=60_000_000))

    server.pause()
    simulation.clients.start(read())
    stream = simulation.clients.open("/etcdserverpb.Watch/Watch", server)
    if becomes_wrong:
        server.persistence.mark_as_wrong()
    server.resume()
    run_for(simulation, seconds=0.1)
    (answer,) = answers
    assert (answer.response is None, stream.is_closed) == (becomes_wrong, becomes_wrong)
    simulation.end()
