"""Raft's contract with its owner: what is written, sent and applied, in which order; and restarts."""

from __future__ import annotations

import random

import pytest

from miniraft.raft import ready as ready_module
from miniraft.raft.entry import ENTRY_OVERHEAD_BYTES, Entry
from miniraft.raft.log import RestoredState
from miniraft.raft.message import (
    AppendEntries,
    AppendEntriesReply,
    Heartbeat,
    HeartbeatReply,
    InstallSnapshot,
    RequestVote,
)
from miniraft.raft.raft import Raft
from miniraft.raft.state import ConfigState, HardState, InvariantViolation, RaftConfig, SnapshotMetadata
from tests.raft.harness import entries_of
from tests.raft.single import CONFIG, ack, drain, lead, member, receive, step


# Persistence ---------------------------------------------------------------------------------
def test_an_empty_ready_is_not_offered():
    raft = member()
    assert raft.ready() is None


def test_several_readys_may_be_pending_and_become_durable_in_order():
    raft = lead(member())
    sequences = []
    for _ in range(3):
        raft.propose([b"x"])
        sequences.append(raft.ready().sequence)
    assert sequences == [sequences[0], sequences[0] + 1, sequences[0] + 2]
    assert raft.durable == 1
    raft.persisted(sequences[1])
    assert raft.durable == 3
    raft.persisted(sequences[0])
    assert raft.durable == 3
    raft.persisted(sequences[2])
    assert raft.durable == 4


def test_a_ready_that_writes_nothing_has_the_sequence_of_the_write_it_waits_for():
    raft = member(term=1)
    receive(raft, AppendEntries, term=1, entries=entries_of(1))
    written = raft.ready()
    receive(raft, AppendEntries, term=1, entries=entries_of(1))
    repeated = raft.ready()
    assert not repeated.persists
    assert repeated.messages_after_persist
    assert repeated.sequence == written.sequence


def test_a_write_that_was_never_handed_out_cannot_be_durable():
    with pytest.raises(InvariantViolation, match="write 1 reported durable, the newest is 0"):
        member().persisted(1)


def test_a_late_sync_does_not_make_replacement_entries_durable():
    """The ABA problem: a new leader's entries replace pending entries at the same indexes."""
    raft = member(term=1)
    receive(raft, AppendEntries, term=1, entries=entries_of(1, 1, 1))
    first = raft.ready()
    receive(
        raft,
        AppendEntries,
        3,
        term=2,
        previous_index=1,
        previous_term=1,
        entries=entries_of(2, 2, first=2),
        commit=3,
    )
    second = raft.ready()
    assert [(entry.index, entry.term) for entry in second.entries] == [(2, 2), (3, 2)]
    raft.persisted(first.sequence)
    assert raft.durable == 1
    assert [entry.index for entry in raft.ready().committed] == [1]
    raft.persisted(second.sequence)
    assert raft.durable == 3
    assert [(entry.index, entry.term) for entry in raft.ready().committed] == [(2, 2), (3, 2)]


def test_truncation_lowers_the_durable_index():
    raft = member(entries_of(1, 1, 1), term=1)
    assert raft.durable == 3
    receive(raft, AppendEntries, term=2, previous_index=1, previous_term=1, entries=entries_of(2, first=2))
    assert (raft.durable, raft.last_index) == (1, 2)


def test_nothing_is_applied_before_it_is_locally_durable():
    raft = lead(member())
    raft.propose([b"a"])
    writing = raft.ready()
    for follower in (2, 3):
        receive(raft, AppendEntriesReply, follower, term=1, match_index=2)
    assert raft.committed == 2
    assert [entry.index for entry in raft.ready().committed] == [1]
    raft.persisted(writing.sequence)
    assert [entry.index for entry in raft.ready().committed] == [2]


def test_a_leader_counts_itself_only_once_its_write_is_durable():
    raft = lead(member())
    raft.propose([b"a"])
    writing = raft.ready()
    receive(raft, AppendEntriesReply, term=1, match_index=2)
    assert raft.committed == 1
    raft.persisted(writing.sequence)
    assert raft.committed == 2


def test_a_leader_of_one_voter_sends_nothing_before_its_term_is_durable():
    """Otherwise it could lead the same term again after a crash, and send a learner different entries."""
    config = ConfigState((1,), (2,))
    restored = RestoredState(HardState(0, 0, 0), SnapshotMetadata(0, 0, config), (), 0, config)
    raft = Raft(RaftConfig(1), restored, random.Random(1))
    raft.campaign()
    assert raft.role == "leader"
    ready = raft.ready()
    assert not ready.messages
    assert [*map(type, ready.messages_after_persist)] == [AppendEntries]
    raft.persisted(ready.sequence)
    assert raft.committed == 1


def test_heartbeats_are_answered_while_entries_are_being_written():
    raft = member(term=1)
    receive(raft, AppendEntries, term=1, entries=entries_of(1))
    raft.ready()
    receive(raft, Heartbeat, term=1, read_round=5)
    assert raft.ready().messages == [HeartbeatReply(1, 2, 1, 5)]


def test_heartbeats_are_not_answered_before_their_term_is_durable():
    raft = member(term=1)
    receive(raft, Heartbeat, term=2)
    ready = raft.ready()
    assert not ready.messages
    assert [*map(type, ready.messages_after_persist)] == [HeartbeatReply]


def test_the_commit_index_is_written_only_together_with_other_changes():
    raft = lead(member())
    ack(raft, 2, 1)
    assert raft.committed == 1
    assert raft.ready() is None
    raft.propose([b"a"])
    assert raft.ready().hard_state == HardState(1, 1, 1)


def test_the_commit_index_on_disk_never_runs_ahead_of_the_entries_there():
    raft = member(term=1)
    receive(raft, AppendEntries, term=1, entries=entries_of(1, 1), commit=2)
    ready = raft.ready()
    assert (ready.hard_state, len(ready.entries)) == (None, 2)
    assert raft.committed == 2


def test_applied_may_not_pass_what_was_handed_out():
    raft = lead(member())
    with pytest.raises(InvariantViolation, match="applied 1, but only entries up to 0"):
        raft.advance_applied(1)


def test_compaction_stops_at_applied():
    raft = member(entries_of(1, 1), term=1, commit=2)
    raft.ready()
    raft.advance_applied(1)
    with pytest.raises(InvariantViolation, match="compacted at 2, applied is 1"):
        raft.compact(2)
    raft.compact(1)
    raft.compact(1)
    assert raft.first_index == 2


# Restarting ----------------------------------------------------------------------------------
@pytest.mark.parametrize(
    ("hard_state", "snapshot_index", "terms", "applied", "message"),
    [
        (HardState(1, 0, 3), 0, (1, 1), 0, "the log ends at 2, but 3 is committed"),
        (HardState(1, 0, 0), 0, (1, 1), 3, "the log ends at 2, but 0 is committed and 3 applied"),
        (HardState(1, 0, 0), 5, (), 3, "the state machine ends at 3, the log begins after 5"),
        (HardState(1, 0, 0), 0, (1, 2), 0, "the log ends in term 2, but the term on disk is 1"),
    ],
)
def test_inconsistent_restored_state_is_refused(hard_state, snapshot_index, terms, applied, message):
    snapshot = SnapshotMetadata(snapshot_index, min(snapshot_index, 1), CONFIG)
    restored = RestoredState(
        hard_state, snapshot, entries_of(*terms, first=snapshot_index + 1), applied, CONFIG
    )
    with pytest.raises(InvariantViolation, match=message):
        Raft(RaftConfig(1), restored, random.Random(1))


def test_a_gap_in_the_restored_entries_is_refused():
    entries = [Entry(1, 1, 0, b""), Entry(1, 3, 0, b"")]
    with pytest.raises(InvariantViolation, match="not consecutive"):
        member(entries, term=1)


def test_entries_that_a_snapshot_replaced_are_not_restored():
    """Uncommitted entries of an older leader may still follow the snapshot on disk."""
    snapshot = SnapshotMetadata(2, 3, CONFIG)
    restored = RestoredState(HardState(3, 0, 0), snapshot, entries_of(1, 1, first=3), 2, CONFIG)
    raft = Raft(RaftConfig(1), restored, random.Random(1))
    assert (raft.last_index, raft.first_index, raft.committed) == (2, 3, 2)


def test_a_snapshot_newer_than_the_hard_state_raises_the_term():
    snapshot = SnapshotMetadata(2, 3, CONFIG)
    raft = Raft(RaftConfig(1), RestoredState(HardState(1, 2, 0), snapshot, (), 2, CONFIG), random.Random(1))
    assert raft.term == 3
    assert raft.ready().hard_state == HardState(3, 0, 2)


def test_what_was_applied_is_not_applied_again():
    restored = RestoredState(
        HardState(1, 0, 1), SnapshotMetadata(0, 0, CONFIG), entries_of(1, 1, 1), 2, CONFIG
    )
    raft = Raft(RaftConfig(1), restored, random.Random(1))
    assert (raft.committed, raft.applied) == (2, 2)
    step(raft, Heartbeat, term=1, commit=2)
    receive(raft, Heartbeat, term=1, commit=3)
    assert [entry.index for entry in raft.ready().committed] == [3]


def test_committed_entries_are_handed_out_in_bounded_batches(monkeypatch):
    monkeypatch.setattr(ready_module, "MAX_COMMITTED_BYTES", 3 * (1 + ENTRY_OVERHEAD_BYTES))
    raft = member(voters=(1,))
    raft.campaign()
    drain(raft)
    raft.propose([b"x"] * 7)
    raft.persisted(raft.ready().sequence)
    parts = []
    while ready := raft.ready():
        parts.append([entry.index for entry in ready.committed])
    assert parts == [[2, 3, 4], [5, 6, 7], [8]]


def test_a_start_takes_the_second_last_change_as_committed():
    entries = [Entry(1, index, kind, b"") for index, kind in enumerate((0, 1, 0, 1), start=1)]
    restored = RestoredState(HardState(1, 0, 0), SnapshotMetadata(0, 0, CONFIG), entries, 0, CONFIG)
    assert Raft(RaftConfig(1), restored, random.Random(1)).committed == 2


def test_a_vote_in_the_term_of_the_snapshot_survives_a_restart():
    restored = RestoredState(
        HardState(term=2, vote=3, commit=5), SnapshotMetadata(5, 2, CONFIG), [], 5, CONFIG
    )
    assert Raft(RaftConfig(1), restored, random.Random(1)).vote == 3


def test_a_vote_in_a_known_term_is_written_before_it_is_sent():
    raft = member(term=3)
    receive(raft, RequestVote, term=3)
    ready = raft.ready()
    assert ready.hard_state == HardState(term=3, vote=2, commit=0)
    assert not ready.messages
    assert [reply.granted for reply in ready.messages_after_persist] == [True]


def test_a_truncation_does_not_extend_an_earlier_write():
    raft = member()
    receive(raft, AppendEntries, term=1, entries=entries_of(1))
    first = raft.ready()
    receive(raft, AppendEntries, term=1, entries=entries_of(1, 1, 1))
    receive(raft, AppendEntries, 3, term=2, entries=entries_of(1, 1, 2))
    assert raft.ready().entries == entries_of(1, 2, first=2)
    raft.persisted(first.sequence)
    assert raft.durable == 1


def test_a_late_sync_of_the_log_before_a_snapshot_makes_no_later_entry_durable():
    raft, snapshot = member(), SnapshotMetadata(2, 2, CONFIG)
    receive(raft, AppendEntries, term=1, entries=entries_of(1, 1, 1))
    replaced = raft.ready()
    receive(raft, InstallSnapshot, term=2, snapshot=snapshot)
    raft.ready()
    raft.snapshot_installed(snapshot)
    raft.persisted(replaced.sequence)
    assert raft.durable == 2


def test_a_snapshot_is_handed_out_once_and_without_entries_to_apply():
    raft = member(entries_of(1), term=1, commit=1)
    receive(raft, InstallSnapshot, term=1, snapshot=SnapshotMetadata(5, 1, CONFIG))
    assert not raft.ready().committed
    receive(raft, Heartbeat, term=2)
    assert raft.ready().snapshot is None
