"""The simulator runs the real --self-heal, and finds each of its rules when it is left out."""

from dataclasses import replace
from random import Random

import pytest

from miniraft.member.healing import decisions, healer
from miniraft.sim.options import CALM, Overrides
from miniraft.sim.simulation import Simulation, replay_command, run_one
from miniraft.storage.store import Bucket
from tests.sim.planted import expect_violation

pytestmark = pytest.mark.slow

PODS = replace(CALM, self_heal=True, statefulset=True, clients=1, think_us=(100_000, 600_000))
LOSSES = replace(PODS, lost_volume_rate=1.0, pod_restart_rate=2.0)
GROWN = replace(LOSSES, statefulset=False, outdated_flags=True, pod_restart_rate=0.0)
SLOW_LOOKS = replace(
    PODS, statefulset=False, nodes=5, slow_look_share=0.5, probe_interval_us=(500_000, 2_000_000)
)
SCALING = replace(PODS, scale_rate=0.4)


@pytest.mark.parametrize("seed", range(1, 4))
def test_pods_heal_among_other_faults(seed):
    passed, summary = run_one(seed, Overrides(self_heal=True))
    assert passed, summary
    assert "--self-heal" in replay_command(seed, Overrides(self_heal=True))


def test_a_learner_that_is_slow_to_catch_up_keeps_its_turn():
    simulation = Simulation(1, replace(PODS, nodes=5, statefulset=False, commit_us=(1_500_000, 2_000_000)))
    simulation.run()
    assert not simulation.membership.removed


@pytest.mark.parametrize(
    ("rates", "fault"),
    [
        ({"bit_flip_rate": 0.5}, "corrupt logs"),
        ({"lost_volume_rate": 0.5, "found_volume_rate": 1.0}, "found volumes"),
        ({"restored_volume_rate": 0.5}, "restored volumes"),
        ({"addition_rate": 0.5}, "members added by hand"),
        ({"force_rate": 0.3}, "forced clusters"),
    ],
)
def test_pods_heal_after_each_kind_of_fault(rates, fault):
    def has_healed(seed):
        simulation = Simulation(seed, replace(PODS, **rates))
        simulation.run()
        return simulation.pods.counts[fault] and not simulation.pods.is_stuck

    assert any(map(has_healed, range(1, 20)))


@pytest.mark.parametrize(("size", "is_stuck"), [(1, True), (2, False)])
def test_a_corrupt_keyspace_is_replaced_unless_scaling_has_removed_all_intact_copies(size, is_stuck):
    simulation = Simulation(1, replace(PODS, nodes=3))
    simulation.start()
    pods = simulation.pods
    pods._converge()
    server = pods.pods["db-0"].server
    server.persistence.store.damage_value(Random(1), [Bucket.CLUSTER])  # read only at a start
    pods.scale(size)
    pods._converge()
    assert server.persistence.store.holds_damage
    simulation.settle()
    assert pods.is_stuck == is_stuck
    assert server.is_serving != is_stuck
    simulation.end()


def test_a_run_with_pods_repeats_exactly():
    runs = [Simulation(1, replace(LOSSES, scale_rate=0.3)) for _ in range(2)]
    for run in runs:
        run.run()
    assert runs[0].trace.lines == runs[1].trace.lines


def test_a_cluster_that_is_bootstrapped_without_all_answers(monkeypatch):
    monkeypatch.setattr(decisions, "_why_not_bootstrap", lambda *_: "")
    expect_violation("second cluster", replace(LOSSES, pod_restart_rate=0.0, safety_ms=25_000))


def test_a_bootstrap_member_that_does_not_listen_first(monkeypatch):
    monkeypatch.setattr(healer, "LISTEN_MS", 0)
    expect_violation("have it as a member", GROWN)


def test_a_bootstrap_member_that_knows_only_its_flags(monkeypatch):
    monkeypatch.setattr(healer.Healer, "note_caller", lambda *_: None)
    expect_violation("have it as a member", GROWN)


def test_a_leader_that_knows_only_its_flags(monkeypatch):
    monkeypatch.setattr(decisions, "addresses_to_keep", lambda _: {})
    expect_violation("healing: ", GROWN)


def test_a_leader_that_acts_on_answers_from_before_a_change(monkeypatch):
    next_step, newest = decisions.next_step, []

    def is_outdated(_members, service):
        newest[:] = service.member.cluster.members()
        return not service.leads

    monkeypatch.setattr(healer, "_is_outdated", is_outdated)
    monkeypatch.setattr(
        decisions, "next_step", lambda desired, now: next_step(desired, now._replace(members=newest))
    )
    expect_violation("though it has its volume and is desired", SLOW_LOOKS)


def test_a_restart_that_is_taken_for_a_lost_volume(monkeypatch):
    def is_empty(name, now):
        return name not in now.sightings or now.sightings[name].is_empty

    monkeypatch.setattr(decisions, "_is_empty", is_empty)
    expect_violation("though it has its volume and is desired", LOSSES)


def test_a_pod_that_leaves_before_it_is_removed(monkeypatch):
    monkeypatch.setattr(healer, "MAX_LEAVE_MS", 0)
    expect_violation("healing: ", PODS)


def test_an_old_volume_that_is_never_set_aside(monkeypatch):
    monkeypatch.setattr(decisions, "is_disowned", lambda *_: False)
    expect_violation("healing: ", SCALING)
