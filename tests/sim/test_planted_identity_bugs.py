"""The simulator finds each part of `member/identity/recognition.py` when it is left out, or is too strict."""

from dataclasses import replace

import pytest

from miniraft.member.identity import introduction, recognition, rules
from miniraft.member.identity.rules import Action
from miniraft.raft import election, replication
from miniraft.raft.message import VoteResult
from miniraft.raft.quorum import majority_index
from miniraft.sim.cluster import server
from miniraft.sim.options import CALM
from miniraft.sim.simulation import Simulation
from tests.sim.planted import expect_violation
from tests.support.seeds import any_seed

pytestmark = pytest.mark.slow

MIX_UPS = replace(CALM, clients=1, think_us=(50_000, 200_000), mix_up_rate=1.0, fault_ms=(500, 1500))
ROLLBACKS = replace(MIX_UPS, nodes=3, mix_up_rate=0, rollback_rate=0.8, after_rollback_share=1)


def test_a_wiped_member_that_is_accepted(monkeypatch):
    for module in (introduction, recognition):
        monkeypatch.setattr(module, "is_replaced", lambda *_: False)
    expect_violation(["has a wrong directory", "goes on with a wrong directory"], MIX_UPS)


def test_stale_directories_catch_up():
    def catches_up(seed):
        simulation = Simulation(seed, ROLLBACKS)
        simulation.run()
        return any("has caught up, and votes again" in line for line in simulation.world.trace.lines)

    assert any_seed(catches_up, range(1, 40))


def test_a_stale_directory_that_is_not_recognised(monkeypatch):
    for module in (introduction, recognition):
        monkeypatch.setattr(module, "is_stale", lambda *_: False)
    expect_violation("stale data directories", ROLLBACKS)


def test_a_lost_keyspace_that_hides_a_stale_directory(monkeypatch):
    monkeypatch.setattr(server, "commit_despite_damage", lambda recovered, _: recovered.last_index)
    expect_violation("stale data directories", ROLLBACKS)


def test_a_stale_directory_that_votes_at_once(monkeypatch):
    monkeypatch.setattr(election, "_granted_vote", lambda _: VoteResult.GRANTED)
    expect_violation("by the vote of", ROLLBACKS)


@pytest.mark.slow
def test_a_stale_directory_that_counts_at_once(monkeypatch):
    monkeypatch.setattr(replication, "_quorum_index", lambda _, matches: majority_index(matches))
    expect_violation("counts [", ROLLBACKS)


def test_a_lineage_that_is_not_compared(monkeypatch):
    introduce = recognition.Recognition.introduce

    def without_lineage(self, receiver_id):
        own = introduce(self, receiver_id)
        return own._replace(directory=own.directory._replace(lineage=0))

    monkeypatch.setattr(recognition.Recognition, "introduce", without_lineage)
    expect_violation("has a wrong directory", MIX_UPS)


def test_a_majority_that_stops_for_the_member_that_differs(monkeypatch):
    name = "a peer of another history is gone"
    rule = rules.RULES[name]._replace(action=Action.STOP_LEFT_OUT, when=rules.Fact.LISTED)
    monkeypatch.setitem(rules.RULES, name, rule)
    expect_violation("is turned away", MIX_UPS)
