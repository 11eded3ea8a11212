"""The checkers find members whose replicated state differs."""

from dataclasses import replace
from types import SimpleNamespace

import pytest

from miniraft.member import committed
from miniraft.sim.options import CALM
from miniraft.storage.leases import Lessor
from miniraft.storage.memory_store import MemoryStore
from tests.sim.planted import expect_violation
from tests.support.short_steps import shorten_steps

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


LONG_WRITES = replace(CALM, clients=6, keys=10, varies_members=True, apply_step_us=50_000)


def test_a_commit_in_the_middle_of_a_write(monkeypatch):
    begin_commit = MemoryStore.begin_commit

    def at_any_time(self):
        was_changing, self.is_changing = self.is_changing, False
        commit = begin_commit(self)
        self.is_changing = was_changing
        return commit

    monkeypatch.setattr(MemoryStore, "begin_commit", at_any_time)
    expect_violation("half a write", LONG_WRITES)


def test_a_snapshot_from_the_middle_of_a_write(monkeypatch):
    copy = MemoryStore.copy

    def with_uncommitted_changes(self, before_write=None):
        return copy(SimpleNamespace(_durable=self._buckets, _in_use_bytes=self._in_use_bytes), before_write)

    monkeypatch.setattr(MemoryStore, "copy", with_uncommitted_changes)
    shorten_steps(monkeypatch, 1)
    lagging = replace(
        LONG_WRITES,
        varies_members=False,
        snapshot_count=1,
        catchup_entries=0,
        drop_share=0.2,
        safety_ms=6_000,
    )
    expect_violation("half a write", lagging)
