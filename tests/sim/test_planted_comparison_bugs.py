"""The simulator changes a member's data, and finds it if the corruption checks make things worse."""

from dataclasses import replace

import pytest

from miniraft.member.maintenance import rounds, table_hashes
from miniraft.member.maintenance.comparison import Comparison
from miniraft.member.maintenance.findings import Findings
from miniraft.member.maintenance.witnesses import Provenance, Standing
from miniraft.sim.options import CALM, USERS
from tests.sim.planted import expect_violation

pytestmark = pytest.mark.slow

QUIET = replace(CALM, wrong_data=True, safety_ms=3000, clients=1, think_us=(20_000, 100_000))
SNAPSHOTS = replace(
    QUIET, safety_ms=8000, snapshot_count=5, catchup_entries=1, crash_rate=0.6, fault_ms=(500, 1500)
)


def test_a_copy_that_counts_as_a_witness(monkeypatch):
    monkeypatch.setattr(Provenance, "copy_sent", lambda _self, _receiver: None)
    expect_violation("gives up an intact keyspace", SNAPSHOTS)


def test_a_restart_that_makes_a_copy_a_witness(monkeypatch):
    start = Provenance.__init__
    monkeypatch.setattr(
        Provenance, "__init__", lambda self, start_id, **_: start(self, start_id, is_new=True)
    )
    expect_violation("gives up an intact keyspace", SNAPSHOTS)


def test_a_finding_that_only_its_finder_knows(monkeypatch):
    monkeypatch.setattr(Findings, "send", lambda _self, _receiver, _notice: None)
    expect_violation("serves wrong data", QUIET)


def test_a_member_that_raises_the_alarm_without_its_peers(monkeypatch):
    async def raise_alone(self, testimonies):
        undecided = {peer: said._replace(standing=Standing.UNDECIDED) for peer, said in testimonies.items()}
        await face_no_majority(self, undecided)

    face_no_majority = Comparison._face_no_majority
    monkeypatch.setattr(Comparison, "_face_no_majority", raise_alone)
    monkeypatch.setattr(Comparison, "_ask_to_check", lambda _self, _members: None)
    expect_violation("stops a majority that agrees", QUIET)


def test_a_member_that_gives_up_on_a_finding_that_all_share(monkeypatch):
    async def skewed(service, revision):
        return (await hash_keyspace(service, revision))._replace(hash=0)

    def concede(self, _testimonies, verdict):
        self._findings.concede(verdict.agreeing, 0, is_proven=True)

    hash_keyspace = rounds.hash_keyspace
    monkeypatch.setattr(rounds, "hash_keyspace", skewed)
    monkeypatch.setattr(Comparison, "_face_majority", concede)
    expect_violation("gives up an intact keyspace", QUIET)


def test_passwords_that_are_not_compared(monkeypatch):
    monkeypatch.setattr(table_hashes, "_hash_users", lambda _member, **_: 0)
    expect_violation("serves wrong data", replace(QUIET, users=USERS))
