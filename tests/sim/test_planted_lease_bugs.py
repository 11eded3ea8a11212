"""The checkers find bugs planted in leases within a few seeds."""

from dataclasses import replace

import pytest

from miniraft.errors import LeaseNotFound
from miniraft.member.apply import StateMachine
from miniraft.member.commands import RequestKind
from miniraft.member.leases.clock import LeaseClock
from miniraft.member.leases.deadlines import LeaseDeadlines
from miniraft.member.leases.primary_lessor import PrimaryLessor
from miniraft.pb.log_pb2 import ProposalHeader
from miniraft.sim.options import CALM, Options
from tests.sim.planted import expect_violation, plant_command
from tests.storage.keyspace.helpers import delete_keys

pytestmark = pytest.mark.slow


def test_a_new_leader_that_does_not_extend_leases(monkeypatch):
    init = LeaseDeadlines.__init__
    monkeypatch.setattr(
        LeaseDeadlines,
        "__init__",
        lambda self, leases, now_ms, extension_ms, **options: init(self, leases, now_ms, -1500, **options),
    )
    expect_violation("ends early", Options(transfer_rate=2, lease_clients=8, clients=0))


def test_a_renewal_that_leaves_an_old_checkpoint_in_force(monkeypatch):
    renew = PrimaryLessor._renew

    def forget(self, lease_ids, *others):
        for timed in filter(None, map(self._deadlines.find, lease_ids)):
            timed.checkpoint_in_log = 0
        return renew(self, lease_ids, *others)

    monkeypatch.setattr(PrimaryLessor, "_renew", forget)
    calm = Options(
        crash_rate=0, partition_rate=0, clock_drift=0, lease_clients=10, clients=1, transfer_rate=1
    )
    expect_violation("ends early", calm)


def test_renewing_without_confirming_leadership(monkeypatch):
    def answer(self, applied, now_ms):
        """Treats every request as confirmed on arrival."""
        if self._term:
            for question in self._take_unconfirmed():
                self._answer(question, self._clock.read(now_ms))
            self._log_renewals()

    monkeypatch.setattr(PrimaryLessor, "answer", answer)
    cut_off = Options(check_quorum=False, after_append_rate=1, crash_rate=0, clients=1)
    expect_violation("as a deposed leader", cut_off)


def test_applying_lease_proposals_of_a_deposed_leader(monkeypatch):
    read_header = StateMachine._read_header

    def in_its_term(self, header, term):
        leader_term = ProposalHeader.FromString(header).leader_term
        return read_header(self, header, leader_term or term)

    monkeypatch.setattr(StateMachine, "_read_header", in_its_term)
    deposed = Options(
        after_append_rate=1,
        transfer_rate=1,
        check_quorum=False,
        sync_us=(100, 40_000),
        lease_clients=10,
        clients=1,
    )
    expect_violation(["gives lease", "is at revision"], deposed)


def test_leases_that_never_expire(monkeypatch):
    monkeypatch.setattr(LeaseDeadlines, "take_ended", lambda self, now_ms, limit: [])
    expect_violation("of disuse")


def test_deleting_the_keys_of_a_lease_in_separate_revisions(monkeypatch):
    def revoke(state, request):
        lease = state.keyspace.leases.find(request.ID)
        if lease is None:
            raise LeaseNotFound
        result = delete_keys(state.keyspace, ())
        for key in sorted(lease.keys):
            result = delete_keys(state.keyspace, [key])
        state.keyspace.leases.remove(lease)
        state.lease_changes.append(lease)
        return result

    plant_command(monkeypatch, RequestKind.LEASE_REVOKE, apply=revoke)
    expect_violation("is at revision")


def test_renewals_that_do_not_keep_a_lease_alive_while_they_wait(monkeypatch):
    monkeypatch.setattr(PrimaryLessor, "extend", lambda self, lease_ids, now_ms: None)
    expect_violation(
        "while its renewal waits", replace(CALM, lease_clients=10, disk_hang_rate=0.5, drop_share=0.04)
    )


def test_a_lease_clock_that_runs_without_a_quorum(monkeypatch):
    init = LeaseClock.__init__
    monkeypatch.setattr(LeaseClock, "__init__", lambda self, max_silence_ms: init(self, 60_000))
    partitioned = replace(CALM, nodes=2, lease_clients=10, check_quorum=False, isolated_leader_rate=0.5)
    expect_violation("while its renewal waits", partitioned)
