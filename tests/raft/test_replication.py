"""Replication to followers: batching, limits, rejections, proposals and invalid messages."""

from __future__ import annotations

import pytest

from miniraft.raft.entry import ENTRY_OVERHEAD_BYTES, Entry
from miniraft.raft.message import (
    AppendEntries,
    AppendEntriesRejection,
    AppendEntriesReply,
    CommitNotice,
    ForwardProposals,
    Heartbeat,
    HeartbeatReply,
    Message,
    ReadIndex,
    RequestVote,
)
from miniraft.raft.state import ProposalDropped
from tests.raft.harness import RaftCluster, entries_of
from tests.raft.single import (
    LEADER_MESSAGES,
    MESSAGE_TYPES,
    ack,
    drain,
    lead,
    make_message,
    member,
    of_type,
    receive,
    step,
)


# Batching and bounds -------------------------------------------------------------------------
def test_many_proposals_make_one_append_for_each_follower():
    raft = lead(member())
    for follower in (2, 3):
        ack(raft, follower, 1)
    for _ in range(50):
        raft.propose([b"a", b"b"])
    sent = of_type(AppendEntries, raft.ready().messages)
    assert [(message.receiver, len(message.entries)) for message in sent] == [(2, 100), (3, 100)]
    assert sent[0].entries is sent[1].entries


def test_many_replies_make_one_commit_notice_that_needs_no_reply():
    raft = lead(member())
    for follower in (2, 3):
        ack(raft, follower, 1)
    for _ in range(5):
        raft.propose([b"a"])
        raft.persisted(raft.ready().sequence)
    for index in range(2, 7):
        for follower in (2, 3):
            receive(raft, AppendEntriesReply, follower, term=1, match_index=index)
    sent = raft.ready().messages
    assert sent == [CommitNotice(1, 2, 1, 6, 1), CommitNotice(1, 3, 1, 6, 1)]
    cluster = RaftCluster()
    cluster.elect(1)
    cluster.hosts[2].raft.step(CommitNotice(1, 2, 1, 1, 1))
    cluster.run()
    assert not cluster.queue


def test_many_appends_get_one_reply():
    raft = member(term=1)
    for index in range(1, 6):
        receive(
            raft,
            AppendEntries,
            term=1,
            previous_index=index - 1,
            previous_term=min(1, index - 1),
            entries=entries_of(1, first=index),
        )
    assert [message.match_index for message in raft.ready().messages_after_persist] == [5]


def test_uncommitted_proposals_are_bounded():
    raft = lead(member(max_uncommitted_bytes=1000))
    ack(raft, 2, 1)
    raft.propose([bytes(900)])
    with pytest.raises(ProposalDropped, match="are uncommitted"):
        raft.propose([bytes(100)])
    assert raft.last_index == 2
    drain(raft)
    ack(raft, 2, 2)
    raft.propose([bytes(5000)])
    assert raft.last_index == 3


def test_appends_in_flight_are_bounded_in_number():
    raft = lead(member(max_inflight_appends=3))
    ack(raft, 2, 1)
    sent = []
    for _ in range(10):
        raft.propose([b"a"])
        sent += of_type(AppendEntries, drain(raft))
    assert [message.previous_index for message in sent if message.receiver == 2] == [1, 2, 3]
    sent = of_type(AppendEntries, ack(raft, 2, 2))
    assert [[entry.index for entry in message.entries] for message in sent if message.entries] == [
        [5, 6, 7, 8, 9, 10, 11]
    ]


def test_appends_in_flight_are_bounded_in_bytes():
    size = 1000
    raft = lead(member(max_append_bytes=size))
    raft.propose([bytes(size)] * 20)
    drain(raft)
    sent = of_type(AppendEntries, ack(raft, 2, 1))
    assert [len(message.entries) for message in sent] == [1] * 8
    assert all(len(m.entries[0].data) + ENTRY_OVERHEAD_BYTES > size for m in sent)


def test_appends_are_split_at_max_append_bytes():
    each = 100 + ENTRY_OVERHEAD_BYTES
    raft = lead(member(max_append_bytes=3 * each))
    ack(raft, 2, 1)
    raft.propose([bytes(100)] * 7)
    sent = [message for message in of_type(AppendEntries, drain(raft)) if message.receiver == 2]
    assert [len(message.entries) for message in sent] == [3, 3, 1]
    assert [message.previous_index for message in sent] == [1, 4, 7]


def test_large_entries_are_sent_once_however_often_the_probe_is_repeated():
    raft = lead(member())
    raft.propose([bytes(100_000)])
    for _ in range(3):
        raft.tick()
        (probe,) = of_type(AppendEntries, step(raft, HeartbeatReply, term=raft.term))
        assert not probe.entries
    sent = of_type(AppendEntries, ack(raft, 2, 0) + ack(raft, 2, 0))
    assert [entry.index for message in sent for entry in message.entries] == [1, 2]


def leader_with_large_entries_in_flight():
    raft = lead(member())
    ack(raft, 2, 1)
    ack(raft, 3, 1)
    raft.propose([bytes(1_000_000)] * 2)
    drain(raft)
    return raft


def test_a_read_is_not_left_to_one_congested_link():
    raft = leader_with_large_entries_in_flight()
    raft.read_index(1)
    assert [message.receiver for message in of_type(Heartbeat, drain(raft))] == [2, 3]


def test_a_reading_follower_learns_of_the_commit_ahead_of_large_entries():
    raft = leader_with_large_entries_in_flight()
    ack(raft, 3, 2)
    assert not of_type(Heartbeat, step(raft, ReadIndex, 2, term=raft.term, context=1))
    (heartbeat,) = of_type(Heartbeat, ack(raft, 2, 2))
    assert (heartbeat.receiver, heartbeat.commit) == (2, 2)


def test_a_silent_follower_is_probed_again_only_after_a_heartbeat_reply():
    raft = lead(member())
    ack(raft, 2, 1)
    for _ in range(5):
        raft.propose([b"a"])
        assert not [m for m in of_type(AppendEntries, drain(raft)) if m.receiver == 3]
    raft.tick()
    drain(raft)
    for _ in range(3):
        receive(raft, HeartbeatReply, 3, term=1)
    sent = [message for message in of_type(AppendEntries, drain(raft)) if message.receiver == 3]
    assert [message.previous_index for message in sent] == [0]


def test_a_late_rejection_does_not_stop_pipelining():
    raft = lead(member())
    raft.propose([b"a"])
    drain(raft)
    ack(raft, 2, 2)
    follower = raft.replication.followers[2]
    step(raft, AppendEntriesRejection, 2, term=1, previous_index=1)
    assert (follower.match, follower.next, follower.state) == (2, 3, "replicate")
    raft.propose([b"b"])
    drain(raft)
    step(raft, AppendEntriesRejection, 2, term=1, previous_index=3)
    assert (follower.match, follower.next, follower.state) == (2, 3, "probe")


def test_a_late_rejection_does_not_move_a_probe():
    raft = lead(member(entries_of(1, 1, 1), term=1))
    step(raft, AppendEntriesRejection, 2, term=2, previous_index=3, hint_index=2, hint_term=1)
    assert raft.replication.followers[2].next == 3
    step(raft, AppendEntriesRejection, 2, term=2, previous_index=3, hint_index=0, hint_term=1)
    assert raft.replication.followers[2].next == 3


# Invalid messages ----------------------------------------------------------------------------
GAP = [Entry(1, 2, 0, b""), Entry(1, 4, 0, b"")]
BAD_APPENDS = {
    "gap": {"previous_index": 1, "previous_term": 1, "entries": GAP},
    "not after the previous": {"previous_index": 1, "previous_term": 1, "entries": entries_of(1, first=3)},
    "decreasing terms": {
        "previous_index": 1,
        "previous_term": 1,
        "entries": [*entries_of(2, first=2), *entries_of(1, first=3)],
    },
    "term before the previous": {"previous_index": 1, "previous_term": 2, "entries": entries_of(1, first=2)},
    "term above the leader's": {"previous_index": 1, "previous_term": 1, "entries": entries_of(9, first=2)},
}


@pytest.mark.parametrize("bad", BAD_APPENDS.values(), ids=BAD_APPENDS.keys())
def test_entries_out_of_order_are_detected(bad):
    with pytest.raises(ValueError, match="cannot follow entry"):
        make_message(AppendEntries, term=2, **bad).check_order()


def test_messages_for_another_member_or_from_itself_are_ignored():
    raft = member()
    raft.step(make_message(RequestVote, 2, 3, term=9))
    receive(raft, RequestVote, 1, term=9)
    receive(raft, RequestVote, 0, term=9)
    assert raft.term == 0
    assert raft.ready() is None


@pytest.mark.parametrize("role", ["follower", "candidate", "leader"])
def test_every_message_type_is_handled_in_every_role(role):
    for kind in MESSAGE_TYPES:
        for sender in (2, 9):
            raft = member(entries_of(1), term=1)
            if role != "follower":
                raft.campaign()
                drain(raft)
            if role == "leader":
                lead(raft)
            if role == "leader" and kind in LEADER_MESSAGES:
                continue
            before = raft.log.slice(1, 1)
            step(raft, kind, sender, term=raft.term)
            assert raft.log.slice(1, 1) == before


def test_a_reply_beyond_the_leaders_log_is_ignored():
    raft = lead(member())
    ack(raft, 2, 99)
    assert (raft.replication.followers[2].match, raft.committed) == (0, 0)


def test_an_unknown_kind_is_ignored():
    raft = member(term=1)
    raft.step(Message(2, 1, 1))
    assert raft.ready() is None


# Proposals -----------------------------------------------------------------------------------
def test_a_proposal_without_a_leader_is_refused():
    with pytest.raises(ProposalDropped, match="no leader"):
        member().propose([b"a"])


def test_a_follower_forwards_all_payloads_in_one_message():
    raft = member()
    step(raft, Heartbeat, 2, term=1)
    raft.propose([b"a", b"b"])
    [sent] = raft.ready().messages
    assert type(sent) is ForwardProposals
    assert (sent.receiver, [entry.data for entry in sent.entries]) == (2, [b"a", b"b"])
    leader = lead(member())
    step(leader, ForwardProposals, 3, term=1, number=sent.number, entries=sent.entries)
    assert leader.last_index == 3


def test_a_follower_forwards_a_membership_change():
    cluster = RaftCluster()
    cluster.elect(1)
    cluster[2].propose_config_change(b"1 9")
    cluster.settle()
    assert cluster[3].config.learners == (9,)


def test_proposing_nothing_does_nothing():
    raft = lead(member())
    raft.propose([])
    assert raft.last_index == 1


def test_a_rejection_beyond_the_leaders_log_is_ignored():
    raft = lead(member())
    ack(raft, 2, 1)
    raft.propose([b"in flight"])
    drain(raft)
    assert step(raft, AppendEntriesRejection, term=1, previous_index=3) == []


def test_followers_learn_of_a_commit_that_had_waited_for_the_leaders_disk():
    raft = lead(member())
    ack(raft, 2, 1)
    raft.propose([b"put"])
    write = raft.ready()
    ack(raft, 2, 2)
    raft.persisted(write.sequence)
    assert [notice.commit for notice in of_type(CommitNotice, drain(raft))] == [2]


@pytest.mark.parametrize("commit", [0, 2])
def test_a_conflict_in_the_middle_of_a_message_replaces_only_the_rest(commit):
    raft = member(entries_of(1, 1, 1, 1), term=1, commit=commit)
    entries = entries_of(1, 1, 2, first=2)
    receive(raft, AppendEntries, term=2, previous_index=1, previous_term=1, entries=entries)
    assert raft.durable == 3
    assert raft.ready().entries == entries_of(2, first=4)


def test_a_follower_with_a_full_window_is_asked_without_more_entries():
    raft = lead(member(max_inflight_appends=1))
    ack(raft, 2, 1)
    for payload in (b"in flight", b"held back"):
        raft.propose([payload])
        drain(raft)
    raft.tick()
    raft.tick()
    [question] = of_type(AppendEntries, drain(raft))
    assert not question.entries


def test_a_late_heartbeat_does_not_lower_the_commit_index():
    raft = member(entries_of(1, 1), term=1, commit=2)
    step(raft, Heartbeat, term=1, commit=1)
    assert raft.committed == 2


def test_a_late_acknowledgement_does_not_lower_the_match_index():
    raft = lead(member(entries_of(1), term=1))
    for index in (2, 1):
        ack(raft, 2, index)
    assert [progress.match for progress in raft.progress()] == [2, 2, 0]


def test_lost_entries_do_not_keep_filling_the_window():
    raft = lead(member(max_append_bytes=10))
    ack(raft, 2, 1)
    raft.propose([bytes(100)])
    drain(raft)
    raft.report_unreachable(2)
    [repeated] = of_type(AppendEntries, ack(raft, 2, 1))
    assert [entry.index for entry in repeated.entries] == [2]


def test_an_acknowledgement_frees_only_its_own_place_in_the_window():
    raft = lead(member(max_append_bytes=10, max_inflight_appends=2))
    ack(raft, 2, 1)
    raft.propose([b"put"] * 4)
    drain(raft)
    assert [append.previous_index for append in of_type(AppendEntries, ack(raft, 2, 2))] == [3]
