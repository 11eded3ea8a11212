"""Forwarded proposals are appended at most once, even if messages are lost, duplicated or reordered."""

import pytest

from miniraft.raft.entry import Entry, EntryKind
from miniraft.raft.message import ForwardProposals, ForwardQuery, ForwardRefusal, Heartbeat
from miniraft.raft.proposals import Refused
from tests.raft.single import ack, drain, lead, member, step


def forward(leader, previous, number, *payloads, term=1):
    """Delivers ForwardProposals from member 2. Returns (number, accepted) of each refusal."""
    entries = [Entry(0, 0, 0, payload) for payload in payloads]
    replies = step(leader, ForwardProposals, 2, term=term, previous=previous, number=number, entries=entries)
    return [(message.number, message.accepted) for message in replies if type(message) is ForwardRefusal]


def log_of(raft):
    return [entry.data for entry in raft.log.slice(2, raft.last_index)] if raft.last_index > 1 else []


@pytest.fixture
def leader():
    return lead(member())


@pytest.fixture
def follower():
    raft = member()
    step(raft, Heartbeat, 2, term=1)
    return raft


# The leader ----------------------------------------------------------------------------------
def test_messages_are_accepted_in_order(leader):
    assert forward(leader, 0, 5, b"a") == []
    assert forward(leader, 5, 6, b"b") == []
    assert log_of(leader) == [b"a", b"b"]


def test_a_repeated_message_counts_once(leader):
    forward(leader, 0, 5, b"a")
    assert forward(leader, 0, 5, b"a") == []
    assert log_of(leader) == [b"a"]


def test_after_a_loss_messages_are_refused_until_the_follower_resends(leader):
    forward(leader, 0, 5, b"a")
    assert forward(leader, 6, 7, b"c") == [(7, 5)]
    assert forward(leader, 5, 6, b"b") == [(6, 5)], "an overtaken message counts as lost"
    assert forward(leader, 7, 8, b"d") == [(8, 5)]
    assert forward(leader, 5, 9, b"b", b"c", b"d") == []
    assert log_of(leader) == [b"a", b"b", b"c", b"d"]


def test_an_empty_message_detects_the_loss_of_the_last_one(leader):
    forward(leader, 0, 5, b"a")
    assert forward(leader, 5, 5) == []
    assert forward(leader, 6, 6) == [(6, 5)]
    assert forward(leader, 5, 6, b"b") == [(6, 5)]
    assert log_of(leader) == [b"a"]


def test_messages_of_a_restarted_follower_are_accepted(leader):
    forward(leader, 0, 5, b"a")
    assert forward(leader, 0, 1000, b"b") == []
    assert log_of(leader) == [b"a", b"b"]


def test_messages_are_refused_during_a_leadership_transfer(leader):
    leader.transfer_leadership(3)
    assert forward(leader, 0, 5, b"a") == [(5, 0)]
    assert log_of(leader) == []


def test_a_membership_change_is_accepted_only_if_the_sender_has_applied_the_previous_one(leader):
    def change(previous, number, applied):
        fields = {"previous": previous, "number": number, "applied": applied}
        entries = [Entry(0, 0, EntryKind.CONFIG_CHANGE, b"2 3")]
        replies = step(leader, ForwardProposals, 2, term=1, entries=entries, **fields)
        return [message.accepted for message in replies if type(message) is ForwardRefusal]

    ack(leader, 2, 1)
    assert change(0, 5, applied=1) == []
    ack(leader, 2, 2)
    assert leader.log.applied == 2
    assert change(5, 6, applied=1) == [5]
    assert log_of(leader) == [b"2 3"]
    assert change(5, 7, applied=2) == []
    assert log_of(leader) == [b"2 3", b"2 3"]


@pytest.mark.parametrize("term", [1, 3])
def test_proposals_of_another_term_are_dropped(term):
    leader = lead(member(term=1))
    assert leader.term == 2
    assert forward(leader, 0, 5, b"a", term=term) == []
    assert b"a" not in log_of(leader)


# The follower --------------------------------------------------------------------------------
def test_each_message_names_the_previous_one(follower):
    numbers = [follower.propose([b"a"]), follower.propose([b"b"])]
    sent = drain(follower)
    assert [message.number for message in sent] == numbers
    assert [message.previous for message in sent] == [0, numbers[0]]


def test_a_refusal_covers_all_later_messages_and_is_reported_once(follower):
    first, _, third = [follower.propose([b"x"]) for _ in range(3)]
    drain(follower)
    refusal = {"term": 1, "number": third, "accepted": first}
    follower.step(ForwardRefusal(2, 1, **refusal, start_id=follower.start_id))
    assert follower.ready().refused == [Refused(first, third)]
    again = follower.propose([b"y"])
    assert [message.previous for message in drain(follower)] == [first]
    follower.step(ForwardRefusal(2, 1, **refusal, start_id=follower.start_id))
    assert follower.ready() is None, "a duplicate refusal would resend a proposal that is in flight"
    assert again > third


def test_a_refusal_does_not_cover_proposals_of_earlier_terms(follower):
    follower.propose([b"a"])
    step(follower, Heartbeat, 3, term=2)
    number = follower.propose([b"b"])
    assert [message.previous for message in drain(follower)] == [0]
    follower.step(ForwardRefusal(3, 1, 2, number, 0, start_id=follower.start_id))
    assert follower.ready().refused == [Refused(number - 1, number)]


def test_a_follower_checks_whether_its_last_message_was_accepted(follower):
    follower.check_forwarded()
    assert drain(follower) == []
    number = follower.propose([b"a"])
    drain(follower)
    follower.check_forwarded()
    assert drain(follower) == [
        ForwardProposals(1, 2, 1, number, number, start_id=follower.start_id),
        ForwardQuery(1, 2, 1),
    ]
    step(follower, Heartbeat, 3, term=2)
    follower.check_forwarded()
    assert drain(follower) == [], "the next leader never got it"


def test_each_process_of_a_follower_numbers_its_own_messages(leader):
    for start_id, number, payload in ((7, 500, b"a"), (8, 1, b"b"), (7, 500, b"a")):
        entries = [Entry(0, 0, 0, payload)]
        step(
            leader, ForwardProposals, 2, term=1, previous=0, number=number, entries=entries, start_id=start_id
        )
    assert log_of(leader) == [b"a", b"b"]


def test_a_refusal_for_an_earlier_process_returns_no_proposal(follower):
    follower.start_id = 8
    number = follower.propose([b"a"])
    for start_id, refused in ((7, []), (8, [Refused(0, number)])):
        follower.step(ForwardRefusal(2, 1, 1, number, 0, start_id=start_id))
        assert follower.outbox.refused == refused


def test_a_refusal_names_the_process_that_it_is_for(leader):
    [refusal] = step(leader, ForwardProposals, 2, term=1, previous=1, number=2, start_id=7)
    assert refusal.start_id == 7
