"""The checkers find a half-broken member that stalls the cluster, and leases that end too early or never."""

from dataclasses import replace

import pytest

from miniraft.member.backpressure import Backpressure
from miniraft.member.leases import questions
from miniraft.member.leases.deadlines import LeaseDeadlines
from miniraft.raft import liveness
from miniraft.sim.options import CALM, USERS
from tests.sim.planted import expect_violation
from tests.support.short_steps import shorten_steps

pytestmark = pytest.mark.slow

HALF_BROKEN = replace(CALM, safety_ms=1_000, half_broken_rounds=5, max_unstored_bytes=200)


def test_a_leader_that_keeps_leading_without_its_bulk_connections(monkeypatch):
    monkeypatch.setattr(liveness, "better_leader", lambda raft: None)
    expect_violation("do not resume", HALF_BROKEN)


def test_acknowledgements_that_wait_for_a_hung_keyspace_disk_for_ever(monkeypatch):
    monkeypatch.setattr(Backpressure, "tick", lambda self: None)
    expect_violation("do not resume", HALF_BROKEN)


def test_a_revocation_that_is_not_retried(monkeypatch):
    monkeypatch.setattr(LeaseDeadlines, "try_again", lambda self, timed, at_ms: None)
    expect_violation(["does not expire", "of disuse"], HALF_BROKEN)


def test_a_report_of_renewals_that_queues_behind_them(monkeypatch):
    monkeypatch.setattr(questions, "MAX_CALLS", 1000)
    shorten_steps(monkeypatch, 1)
    crowded = replace(CALM, lease_holders=100, users=USERS, apply_step_us=200_000, safety_ms=9_000)
    expect_violation("while its renewal waits", crowded)
