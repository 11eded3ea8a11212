"""Snapshots: when they are sent, what happens during the transfer, and how replication resumes."""

from __future__ import annotations

import pytest

from miniraft.raft.message import (
    AppendEntries,
    AppendEntriesRejection,
    AppendEntriesReply,
    Heartbeat,
    HeartbeatReply,
    InstallSnapshot,
)
from miniraft.raft.state import ConfigChangeKind, SnapshotMetadata
from tests.raft.harness import entries_of
from tests.raft.single import CONFIG, ack, drain, lead, member, of_type, receive, step


# Snapshots for followers ---------------------------------------------------------------------
def leader_with_compacted_log(**settings):
    raft = lead(member(**settings))
    ack(raft, 2, 1)
    raft.propose([b"a", b"b", b"c"])
    drain(raft)
    ack(raft, 2, 4)
    raft.compact(4)
    return raft


def reject_with_empty_log(raft):
    """Member 3 rejects an append because its log is empty."""
    return step(raft, AppendEntriesRejection, 3, term=1)


def test_a_snapshot_is_sent_only_if_it_covers_the_compacted_entries():
    raft = leader_with_compacted_log()
    assert not of_type(InstallSnapshot, reject_with_empty_log(raft))
    raft.snapshot_available(SnapshotMetadata(2, 1, CONFIG))
    raft.tick()
    assert not of_type(InstallSnapshot, step(raft, HeartbeatReply, 3, term=1))
    raft.snapshot_available(SnapshotMetadata(4, 1, CONFIG))
    raft.tick()
    [sent] = of_type(InstallSnapshot, step(raft, HeartbeatReply, 3, term=1))
    assert sent.snapshot.index == 4
    assert raft.replication.followers[3].state == "snapshot"


def test_a_follower_gets_no_entries_until_it_has_installed_its_snapshot():
    raft = leader_with_compacted_log()
    raft.snapshot_available(SnapshotMetadata(4, 1, CONFIG))
    reject_with_empty_log(raft)
    raft.propose([b"d"])
    assert {m.receiver for m in of_type(AppendEntries, drain(raft))} == {2}
    sent = ack(raft, 3, 4)
    assert [[entry.data for entry in m.entries] for m in of_type(AppendEntries, sent) if m.receiver == 3] == [
        [b"d"]
    ]
    assert raft.replication.followers[3].state == "replicate"


@pytest.mark.parametrize(("succeeded", "next_index"), [(True, 5), (False, 1)])
def test_the_follower_is_probed_after_a_snapshot_transfer(succeeded, next_index):
    raft = leader_with_compacted_log()
    raft.snapshot_available(SnapshotMetadata(4, 1, CONFIG))
    reject_with_empty_log(raft)
    raft.report_snapshot_sent(3, succeeded)
    assert (raft.replication.followers[3].state, raft.replication.followers[3].next) == ("probe", next_index)
    raft.report_snapshot_sent(3, succeeded)
    raft.report_snapshot_sent(99, True)


def test_a_dead_follower_gets_no_snapshot():
    raft = lead(member(max_inflight_appends=1))
    ack(raft, 2, 1)
    raft.propose([b"a"])
    drain(raft)
    ack(raft, 2, 2)
    raft.compact(2)
    raft.snapshot_available(SnapshotMetadata(2, 1, CONFIG))
    raft.report_unreachable(3)
    for _ in range(5):
        raft.tick()
        assert not of_type(InstallSnapshot, drain(raft))


def test_the_log_does_not_change_while_a_snapshot_is_being_installed():
    raft = member(entries_of(1), term=1)
    receive(raft, InstallSnapshot, term=2, snapshot=SnapshotMetadata(5, 2, CONFIG))
    ready = raft.ready()
    raft.persisted(ready.sequence)
    receive(
        raft,
        AppendEntries,
        term=2,
        previous_index=1,
        previous_term=1,
        entries=entries_of(2, first=2),
        commit=2,
    )
    assert raft.last_index == 1
    assert not drain(raft)
    assert step(raft, Heartbeat, term=2) == [HeartbeatReply(1, 2, 2)]
    raft.campaign()
    assert raft.role == "follower"
    receive(raft, Heartbeat, term=2)
    raft.snapshot_installed(ready.snapshot)
    assert of_type(AppendEntriesReply, drain(raft)) == [AppendEntriesReply(1, 2, 2, 5)]


def test_a_snapshot_discards_entries_that_are_not_written_yet():
    raft = member(term=1)
    receive(raft, AppendEntries, term=1, entries=entries_of(1, 1))
    receive(raft, InstallSnapshot, 3, term=2, snapshot=SnapshotMetadata(9, 2, CONFIG))
    ready = raft.ready()
    assert (ready.snapshot.index, [*ready.entries], [*ready.messages_after_persist]) == (9, [], [])
    raft.snapshot_installed(ready.snapshot)
    raft.persisted(ready.sequence)
    assert (raft.durable, raft.last_index) == (9, 9)
    assert [message.match_index for message in drain(raft)] == [9]


def test_appends_before_a_snapshot_in_the_same_batch_are_not_acknowledged():
    raft = member(term=1)
    receive(raft, AppendEntries, term=1, entries=entries_of(1, 1))
    receive(raft, InstallSnapshot, term=1, snapshot=SnapshotMetadata(9, 1, CONFIG))
    assert not raft.ready().messages_after_persist


def test_a_second_snapshot_is_ignored_while_the_first_is_being_installed():
    raft = member(term=1)
    receive(raft, InstallSnapshot, term=1, snapshot=SnapshotMetadata(5, 1, CONFIG))
    first = raft.ready().snapshot
    receive(raft, InstallSnapshot, term=1, snapshot=SnapshotMetadata(9, 1, CONFIG))
    assert raft.ready() is None
    raft.snapshot_installed(first)
    assert raft.last_index == 5


# Compaction during a snapshot transfer -------------------------------------------------------
def leader_that_sends_a_snapshot(**settings):
    """Member 3 is being sent a snapshot at entry 4; meanwhile the log grows to entry 14."""
    raft = leader_with_compacted_log(**settings)
    raft.snapshot_available(SnapshotMetadata(4, 1, CONFIG))
    reject_with_empty_log(raft)
    assert raft.replication.followers[3].state == "snapshot"
    for _ in range(10):
        raft.propose([bytes(100)])
    drain(raft)
    ack(raft, 2, 14)
    return raft


def test_entries_after_a_snapshot_are_kept_until_the_follower_has_caught_up():
    """Otherwise the follower would need one snapshot after another for as long as clients write."""
    raft = leader_that_sends_a_snapshot()
    raft.compact(12)
    assert raft.first_index == 5
    raft.report_snapshot_sent(3, True)
    [sent] = [message for message in ack(raft, 3, 4) if message.receiver == 3]
    assert [entry.index for entry in sent.entries] == [*range(5, 15)]
    raft.compact(13)
    assert raft.first_index == 5
    ack(raft, 3, 14)
    raft.tick()
    assert raft.first_index == 14


@pytest.mark.parametrize(
    ("settings", "ticks"),
    [({"snapshot_catchup_bytes": 500}, 0), ({"snapshot_catchup_ticks": 20}, 20)],
    ids=["bytes", "time"],
)
def test_entries_kept_for_a_follower_are_bounded(settings, ticks):
    raft = leader_that_sends_a_snapshot(check_quorum=False, **settings)
    for _ in range(ticks):
        raft.compact(12)
        assert raft.first_index == 5
        raft.tick()
    raft.compact(12)
    assert raft.first_index == 13


@pytest.mark.parametrize("end", ["lost", "removed", "deposed"])
def test_nothing_is_kept_for_a_follower_that_will_not_need_it(end):
    raft = leader_that_sends_a_snapshot()
    raft.compact(12)
    if end == "lost":
        raft.report_snapshot_sent(3, False)
    elif end == "removed":
        raft.apply_config_change(ConfigChangeKind.REMOVE, 3)
    else:
        receive(raft, Heartbeat, term=9)
    raft.tick()
    assert raft.first_index == 13


def test_a_follower_installs_one_snapshot_after_another():
    raft = member()
    for index in (5, 9):
        snapshot = SnapshotMetadata(index, 1, CONFIG)
        receive(raft, InstallSnapshot, term=1, snapshot=snapshot)
        assert raft.ready().snapshot == snapshot
        raft.snapshot_installed(snapshot)
        assert [reply.match_index for reply in drain(raft)] == [index]


def test_a_snapshot_of_a_later_term_than_its_sender_is_ignored():
    raft = member(term=1)
    receive(raft, InstallSnapshot, term=1, snapshot=SnapshotMetadata(5, 2, CONFIG))
    assert raft.ready() is None


def test_lost_messages_do_not_restart_a_snapshot_transfer():
    raft = leader_with_compacted_log()
    raft.snapshot_available(SnapshotMetadata(4, 1, CONFIG))
    assert of_type(InstallSnapshot, reject_with_empty_log(raft))
    raft.report_unreachable(3)
    assert raft.replication.followers[3].state == "snapshot"


def test_a_failed_snapshot_is_sent_again_only_after_a_heartbeat_reply():
    raft = leader_with_compacted_log()
    raft.snapshot_available(SnapshotMetadata(4, 1, CONFIG))
    reject_with_empty_log(raft)
    raft.report_snapshot_sent(3, succeeded=False)
    raft.tick()
    assert not of_type(InstallSnapshot, drain(raft))
    assert of_type(InstallSnapshot, step(raft, HeartbeatReply, 3, term=1))


def test_entries_are_kept_for_a_snapshot_however_long_the_leader_has_run():
    raft = leader_with_compacted_log(snapshot_catchup_ticks=5)
    for _ in range(9):
        raft.tick()
    raft.snapshot_available(SnapshotMetadata(4, 1, CONFIG))
    reject_with_empty_log(raft)
    raft.propose([b"kept"])
    drain(raft)
    ack(raft, 2, 5)
    raft.compact(5)
    assert raft.first_index == 5
