"""The checkers find members whose replicated state differs."""

from dataclasses import replace

import pytest

from miniraft.member import committed
from miniraft.sim.options import CALM
from miniraft.storage.leases import Lessor
from tests.sim.planted import expect_violation

pytestmark = pytest.mark.slow


def test_applying_the_members_own_limit_on_learners(monkeypatch):
    change_of = committed.change_of

    def with_own_limit(entry, max_learners):
        change = change_of(entry, max_learners)
        change.max_learners = max_learners
        return change

    monkeypatch.setattr(committed, "change_of", with_own_limit)
    growing = replace(
        CALM, varies_members=True, operators=3, learner_share=1, operator_think_us=(20_000, 200_000)
    )
    expect_violation(["membership: ", "replicas: "], growing)


def test_leases_that_are_not_stored(monkeypatch):
    monkeypatch.setattr(Lessor, "_write", lambda self, lease: None)
    expect_violation("but its store has", replace(CALM, lease_clients=3))
