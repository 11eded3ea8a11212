"""Runs whole clusters under seeded random faults, and shows that each checker catches a planted bug."""

from __future__ import annotations

import re

import pytest

from miniraft.raft import election, following, proposals, raft, read_index, replication
from miniraft.raft import ready as ready_module
from miniraft.raft.log import Durability, RaftLog
from miniraft.raft.message import (
    AppendEntriesReply,
    ForwardProposals,
    RejectReason,
    RequestVote,
    RequestVoteReply,
)
from miniraft.raft.quorum import majority_index
from miniraft.raft.raft import Raft
from miniraft.raft.state import ConfigState, InvariantViolation
from tests.raft.chaos import ACTIONS, ChaosRun, Proposer
from tests.raft.checkers import Violation
from tests.support.seeds import any_seed

SEEDS = 60


@pytest.mark.parametrize("first", range(0, SEEDS, 10))
def test_every_property_holds_under_random_faults(first):
    for seed in range(first, first + 10):
        try:
            ChaosRun(seed).run()
        except (Violation, InvariantViolation) as error:
            raise AssertionError(f"seed {seed}: {error}") from error


# Planted bugs --------------------------------------------------------------------------------
def grant_every_vote(monkeypatch):
    monkeypatch.setattr(election, "_refusal_of_candidate", lambda raft, message: None)


def vote_for_any_log(monkeypatch):
    monkeypatch.setattr(RaftLog, "is_up_to_date", lambda self, index, term: True)


def vote_before_it_is_durable(monkeypatch):
    send_before_durable(monkeypatch, RequestVote, RequestVoteReply)


def acknowledge_before_it_is_durable(monkeypatch):
    send_before_durable(monkeypatch, AppendEntriesReply)


def send_before_durable(monkeypatch, *types):
    take_messages = ready_module._take_messages

    def take_too_early(raft, ready):
        take_messages(raft, ready)
        held = ready.messages_after_persist
        ready.messages = [*ready.messages, *(message for message in held if type(message) in types)]
        ready.messages_after_persist = [message for message in held if type(message) not in types]

    monkeypatch.setattr(ready_module, "_take_messages", take_too_early)


def skip_the_consistency_check(monkeypatch):
    monkeypatch.setattr(following, "_reject_mismatch", accept_blindly)


def accept_blindly(raft, message):
    if message.previous_index > raft.log.last_index:
        following.reject(raft, message, RejectReason.LOG_MISMATCH, raft.log.last_index, message.previous_term)
        return
    last = message.previous_index + len(message.entries)
    if message.entries:
        following._store(raft, message.previous_index, message.entries)
    raft.log.commit_to(min(message.commit, last))
    following.acknowledge(raft, last)


def commit_without_a_quorum(monkeypatch):
    monkeypatch.setattr(replication, "majority_index", max)


def read_without_a_quorum(monkeypatch):
    start_round = read_index.start_round

    def answer_at_once(raft):
        start_round(raft)
        read_index.confirm(raft)

    monkeypatch.setattr(read_index, "_is_confirmed", lambda raft, number: True)
    monkeypatch.setattr(read_index, "start_round", answer_at_once)
    weights = {"deliver": 1000, "read": 60, "partition": 4, "heal": 1, "crash": 1, "disconnect": 10}
    for action, weight in weights.items():  # elections that end before a partitioned leader steps down
        monkeypatch.setitem(ACTIONS, action, weight)


def read_before_the_term_has_a_commit(monkeypatch):
    monkeypatch.setattr(Raft, "has_committed_in_term", lambda self: True)


def trust_a_stale_sync(monkeypatch):
    """The ABA problem: truncation does not update the pending writes."""

    def truncate(self, last_index):
        self.index = min(self.index, last_index)
        self.written = min(self.written, last_index)

    monkeypatch.setattr(Durability, "truncate", truncate)


def accept_proposals_of_earlier_terms(monkeypatch):
    valid = raft._VALID_IN_A_LATER_TERM | {ForwardProposals}
    monkeypatch.setattr(raft, "_VALID_IN_A_LATER_TERM", valid)
    for action, weight in (("propose", 60), ("transfer", 20), ("campaign", 5)):  # frequent leader changes
        monkeypatch.setitem(ACTIONS, action, weight)


def accept_late_proposals(monkeypatch):
    """The leader accepts a forwarded proposal that it has refused, or that a later one has overtaken."""
    monkeypatch.setattr(proposals.Received, "seen", property(lambda self: 0, lambda self, number: None))


def propose_again_when_a_term_begins(monkeypatch):
    """Proposes again without waiting until an entry of the new term is applied."""
    offer = Proposer.offer

    def offer_too_early(self):
        self.term_applied(self.host.raft.term)
        offer(self)

    monkeypatch.setattr(Proposer, "offer", offer_too_early)


def replace_all_members_at_once(monkeypatch):
    monkeypatch.setattr(
        ConfigState, "changed", lambda self, kind, member_id: self._replace(voters=(member_id,))
    )

    def commit_past_changes(raft):
        raft.log.commit_to(replication.committable_index(raft))
        raft.replication.append_due = True

    # The stop at a change would hide this bug, because the former voters commit nothing after it.
    monkeypatch.setattr(replication, "advance_commit", commit_past_changes)


def never_campaign(monkeypatch):
    monkeypatch.setattr(election, "may_campaign", lambda raft: False)


PLANTED = {
    grant_every_vote: "votes twice|lead term|two leaders",
    vote_for_any_log: "leader completeness|is committed with term|state machine safety",
    vote_before_it_is_durable: "votes twice|lead term|two leaders",
    acknowledge_before_it_is_durable: "acknowledges",
    skip_the_consistency_check: "log matching|state machine safety|is committed with term",
    commit_without_a_quorum: "leader completeness|state machine safety|is committed with term",
    read_without_a_quorum: "stale read",
    read_before_the_term_has_a_commit: "stale read",
    trust_a_stale_sync: "applies .* before it is on its disk",
    accept_proposals_of_earlier_terms: "is committed twice",
    accept_late_proposals: "is committed twice",
    propose_again_when_a_term_begins: "is committed twice",
    replace_all_members_at_once: "lead term|two leaders|leader completeness|state machine|is committed with",
    never_campaign: "liveness",
}


@pytest.mark.parametrize("plant", PLANTED, ids=lambda plant: plant.__name__)
def test_a_planted_bug_is_caught(plant, monkeypatch):
    plant(monkeypatch)
    found = []

    def is_caught(seed):
        try:
            ChaosRun(seed).run()
        except (Violation, InvariantViolation) as error:
            found.append(str(error))
            return re.search(PLANTED[plant], str(error))
        return False

    assert any_seed(is_caught, range(300)), f"no seed failed with {PLANTED[plant]!r}; other failures: {found}"


def test_majority_index_is_the_highest_index_that_a_majority_has():
    matches = ([], [5], [5, 3], [1, 9, 4], [1, 2, 3, 4])
    assert [majority_index(values) for values in matches] == [0, 5, 3, 4, 2]
