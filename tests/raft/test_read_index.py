"""Read index: shared rounds, the single-voter shortcut, and failed reads."""

from __future__ import annotations

import pytest

from miniraft.raft.message import Heartbeat, HeartbeatReply, ReadIndex, ReadIndexReply
from miniraft.raft.read_index import FAILED, ReadState
from miniraft.raft.state import ConfigChangeKind
from tests.raft.harness import entries_of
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


def test_a_new_leader_answers_a_followers_read_only_after_its_first_commit():
    raft = lead(member(entries_of(1), term=1))  # its predecessor may have committed that entry
    assert not of_type(ReadIndexReply, step(raft, ReadIndex, term=2, context=7))
    ack(raft, 2, 2)
    [reply] = of_type(ReadIndexReply, step(raft, HeartbeatReply, term=2, read_round=1))
    assert reply.index == 2


def test_a_follower_refuses_a_forwarded_read():
    [reply] = step(member(), ReadIndex, context=7)
    assert (reply.context, reply.index) == (7, FAILED)


def test_a_read_that_has_failed_is_not_answered_in_the_leaders_next_term():
    raft = lead(member())
    ack(raft, 2, 1)
    step(raft, ReadIndex, term=0, context=7)
    step(raft, Heartbeat, term=2)
    ack(lead(raft), 2, 2)
    assert not of_type(ReadIndexReply, step(raft, HeartbeatReply, term=3, read_round=2))


def test_a_forwarded_read_expires_once():
    raft, answers = member(), []
    step(raft, Heartbeat, term=1)
    raft.read_index(7)
    for _ in range(25):
        raft.tick()
        receive(raft, Heartbeat, term=1)
        answers += raft.ready().read_states
    assert answers == [(7, FAILED)]


def test_a_read_does_not_wait_for_a_removed_voter():
    raft = lead(member(voters=(1, 2)))
    ack(raft, 2, 1)
    raft.read_index(7)
    drain(raft)
    raft.apply_config_change(ConfigChangeKind.REMOVE, 2)
    assert raft.ready().read_states == [(7, 1)]


def test_another_voter_confirms_reads_after_a_removal():
    raft = lead(member())
    ack(raft, 2, 1)
    raft.read_index(7)
    drain(raft)
    step(raft, HeartbeatReply, term=1, read_round=1)
    raft.apply_config_change(ConfigChangeKind.REMOVE, 2)
    raft.read_index(8)
    assert [heartbeat.receiver for heartbeat in of_type(Heartbeat, drain(raft))] == [3]
