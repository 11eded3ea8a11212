"""Read index: shared rounds, the single-voter shortcut, and failed reads."""

from __future__ import annotations

import pytest

from miniraft.raft.message import Heartbeat, HeartbeatReply, ReadIndex, ReadIndexReply
from miniraft.raft.read_index import FAILED, ReadState
from tests.raft.single import ack, drain, lead, member, of_type, receive, step


def test_many_reads_share_a_round():
    raft = lead(member())
    for follower in (2, 3):
        ack(raft, follower, 1)
    for context in range(1, 50):
        raft.read_index(context)
    assert len(raft.ready().messages) == 1  # as many followers as a majority needs
    receive(raft, HeartbeatReply, term=1, read_round=1)
    assert raft.ready().read_states == [(context, 1) for context in range(1, 50)]


def test_a_single_voter_reads_at_once():
    raft = member(voters=(1,))
    raft.campaign()
    drain(raft)
    raft.read_index(3)
    ready = raft.ready()
    assert ready.read_states == [(3, 1)]
    assert not ready.messages


def test_forwarded_reads_fail_when_the_leader_is_gone_and_never_wait_forever():
    raft = member(check_quorum=True)
    raft.read_index(1)
    assert raft.ready().read_states == [ReadState(1, -1)]
    step(raft, Heartbeat, 2, term=1)
    raft.read_index(2)
    assert drain(raft) == [ReadIndex(1, 2, 1, 2)]
    receive(raft, Heartbeat, 3, term=2)
    assert raft.ready().read_states == [ReadState(2, -1)]
    raft.read_index(3)
    raft.report_unreachable(3)
    assert raft.ready().read_states == [ReadState(3, -1)]
    raft.read_index(4)
    states = []
    for _ in range(20):
        raft.tick()
        receive(raft, Heartbeat, 3, term=2)
        states += raft.ready().read_states
    assert states == [ReadState(4, -1)]


def test_a_deposed_leader_fails_its_own_and_its_followers_reads():
    raft = lead(member(voters=(1, 2, 3, 4, 5)))
    ack(raft, 2, 1)
    ack(raft, 3, 1)
    raft.read_index(7)
    receive(raft, ReadIndex, 3, term=1, context=8)
    raft.ready()
    receive(raft, Heartbeat, term=2)
    ready = raft.ready()
    assert ready.read_states == [ReadState(7, -1)]
    refused = of_type(ReadIndexReply, ready.messages_after_persist)
    assert [(m.receiver, m.context, m.index) for m in refused] == [(3, 8, FAILED)]


def test_a_read_that_was_forwarded_in_an_earlier_term_needs_a_round():
    raft = lead(member(term=3))
    ack(raft, 2, raft.last_index)
    assert of_type(ReadIndexReply, step(raft, ReadIndex, 3, term=raft.term, context=1))
    assert not of_type(ReadIndexReply, step(raft, ReadIndex, 3, term=raft.term - 1, context=2))


@pytest.mark.parametrize(
    "change",
    [lambda raft: raft.campaign(), lambda raft: receive(raft, Heartbeat, term=2)],
    ids=["no leader", "the same leader in a later term"],
)
def test_a_forwarded_read_fails_as_soon_as_its_term_ends(change):
    raft = member()
    step(raft, Heartbeat, term=1)
    raft.read_index(7)
    change(raft)
    assert raft.ready().read_states == [(7, FAILED)]
