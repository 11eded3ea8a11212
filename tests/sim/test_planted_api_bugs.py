"""The checkers find bugs planted in the API's operations within a few seeds."""

from contextlib import aclosing
from dataclasses import replace

import pytest

from miniraft.api.services.key_queue import KeyQueue
from miniraft.errors import TooManyRequests
from miniraft.member.commands import RequestKind
from miniraft.member.reads import ReadRequests, _ConfirmedRound
from miniraft.member.writes import WriteRequests
from miniraft.sim.options import CALM, Options
from miniraft.storage.keyspace.keyspace import Keyspace
from tests.sim.planted import expect_violation, plant_command

pytestmark = pytest.mark.slow

ISOLATED_LEADERS = Options(
    isolated_leader_rate=1, check_quorum=False, safety_ms=6_000, crash_rate=0, lease_clients=0
)
LOCKS = Options(lock_clients=3, lease_clients=0, clients=0, safety_ms=5_000)


def test_a_leader_that_answers_reads_without_confirming_that_it_leads(monkeypatch):
    ask = ReadRequests.ask

    def skip_confirmation(self, raft, now_ms):
        if raft.leader == raft.member_id and self._waiting:
            self._confirmed.append(_ConfirmedRound(raft.committed, self._waiting))
            self._waiting = []
        else:
            ask(self, raft, now_ms)

    monkeypatch.setattr(ReadRequests, "ask", skip_confirmation)
    expect_violation("stale read", ISOLATED_LEADERS)


def test_a_transaction_that_evaluates_only_its_first_comparison(monkeypatch):
    def txn(state, request):
        del request.compare[1:]
        return state.keyspace.txn_in_steps(request)

    plant_command(monkeypatch, RequestKind.TXN, apply=txn)
    expect_violation(["is at revision", "which matches none of"])


def test_a_range_delete_that_skips_a_key(monkeypatch):
    def delete_range(state, request):
        if request.range_end > request.key + b"1":
            request.key += b"1"
        return state.keyspace.delete_range_in_steps(request)

    plant_command(monkeypatch, RequestKind.DELETE_RANGE, apply=delete_range)
    expect_violation(["is at revision", "which matches none of"])


def test_no_authorization_when_a_write_is_applied(monkeypatch):
    plant_command(monkeypatch, RequestKind.PUT, authorize=None)
    users = Options(users=("root", "alice", "bob"), lease_clients=0)
    expect_violation("is at revision", users)


def propose_refused_writes(monkeypatch, refused):
    add = WriteRequests.add

    def refuse_some(self, future, kind, request, *more):
        if kind == refused and self.next_id() % 3 == 0:
            self.add_own(kind, request)
            self._replies.fail(future, TooManyRequests())
        else:
            add(self, future, kind, request, *more)

    monkeypatch.setattr(WriteRequests, "add", refuse_some)
    expect_violation(
        "yet it took effect", replace(CALM, nodes=1, clients=1, lease_clients=3, safety_ms=1_000)
    )


def test_a_refused_put_that_is_proposed_anyway(monkeypatch):
    propose_refused_writes(monkeypatch, RequestKind.PUT)


def test_a_refused_grant_that_is_proposed_anyway(monkeypatch):
    propose_refused_writes(monkeypatch, RequestKind.LEASE_GRANT)


def test_reads_of_old_revisions_that_see_the_newest(monkeypatch):
    read = Keyspace.range_if_small

    def newest(self, request):
        request.revision = min(request.revision, 0)
        return read(self, request)

    monkeypatch.setattr(Keyspace, "range_if_small", newest)
    expect_violation("but the model has")


def test_a_lock_with_two_holders(monkeypatch):
    async def wait_for_turn(self, place):
        return self._service.revision

    monkeypatch.setattr(KeyQueue, "wait_for_turn", wait_for_turn)
    expect_violation("is acquired by", LOCKS)


def test_an_election_that_is_observed_out_of_order(monkeypatch):
    events = KeyQueue.events

    async def swapped(self, start_revision, *ranges):
        kept = None
        async with aclosing(events(self, start_revision, *ranges)) as in_order:
            async for event in in_order:
                if kept is None and not event.is_delete:
                    kept = event
                    continue
                yield event
                if kept is not None:
                    yield kept
                kept = None

    monkeypatch.setattr(KeyQueue, "events", swapped)
    expect_violation(["is observed at revision", "an observer of", "the leader of"], LOCKS)
