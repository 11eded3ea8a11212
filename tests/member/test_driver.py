"""A driver passes each event to its member, and carries out each effect."""

import pytest

from miniraft.common.version import CLUSTER_VERSION
from miniraft.member.commands import RequestKind
from miniraft.member.effects import MembersChanged, Persist, VersionAgreed, merge
from miniraft.raft.entry import Entry
from miniraft.raft.message import AppendEntries
from miniraft.raft.state import HardState
from miniraft.storage.thresholds import Thresholds
from tests.member.driven import MAX_UNSTORED_BYTES, DrivenCluster
from tests.member.harness import put


def write(cluster, value=b"v"):
    return cluster.run(cluster.nodes[0].service.propose(RequestKind.PUT, put(b"k", value)))


def test_requests_do_not_wait_for_a_tick():
    cluster = DrivenCluster()
    service = cluster.nodes[1].service
    assert write(cluster).result().revision == 2
    assert cluster.run(service.read_index()).result() is None
    assert cluster.run(service.grant_lease(7, 60)).result() == (7, 60)


def test_a_backlog_is_applied_to_its_end_without_a_further_event():
    cluster = DrivenCluster(1, thresholds=Thresholds(step_entries=1))
    writes = [cluster.nodes[0].service.propose(RequestKind.PUT, put(b"k")) for _ in range(10)]
    cluster.settle()
    assert writes[-1].result().revision == 11


def test_a_commit_of_the_keyspace_lets_the_log_be_purged():
    cluster = DrivenCluster(1, snapshot_count=1, catchup_entries=0)
    driver = cluster.nodes[0].driver
    stored = driver.member.applied_snapshot
    write(cluster)
    driver.store_committed(stored.index)
    cluster.settle()
    assert driver.log_start == stored


def test_changes_of_the_members_are_reported_and_reach_the_connections():
    cluster = DrivenCluster(1)
    (node,) = cluster.nodes
    assert [peer.client_urls for peer in node.driver.peers] == [node.config.client_urls]
    assert node.driver.notes == [VersionAgreed(CLUSTER_VERSION)]
    added_id = node.member.member_id + 1
    node.change_members("add", kind="ADD_LEARNER", member_id=added_id, peer_urls=["http://n2:2380"])
    cluster.pump()
    assert node.driver.peers == node.answers.result("add")
    assert [note.member.id for note in node.driver.notes if isinstance(note, MembersChanged)] == [added_id]


def test_a_large_message_that_keeps_arriving_causes_no_election():
    cluster = DrivenCluster()
    leader, follower, _ = cluster.nodes
    follower.driver.receiving_from = [leader.member.member_id]
    cluster.tick(25, nodes=[follower])
    assert follower.member.raft.leader == leader.member.member_id


def held_up_by_a_commit():
    """Returns a cluster of two, its follower, and a write that waits for the follower's keyspace."""
    cluster = DrivenCluster(2)
    follower = cluster.nodes[1]
    write(cluster, bytes(MAX_UNSTORED_BYTES))
    cluster.tick()
    follower.driver.committer.is_committing = True
    return cluster, follower, write(cluster)


def test_the_end_of_a_commit_releases_the_acknowledgement():
    cluster, follower, written = held_up_by_a_commit()
    assert not written.is_done
    follower.driver.committer.committed = follower.member.applied_snapshot
    follower.driver.store_committed(follower.member.raft.applied)
    cluster.settle()
    assert written.result().revision == 3


def test_a_tick_releases_the_acknowledgement_once_no_commit_can_run():
    cluster, follower, written = held_up_by_a_commit()
    follower.driver.committer.is_committing = False  # as on a full disk
    cluster.tick(nodes=[follower])
    assert written.result().revision == 3


def test_the_reply_to_a_probe_is_held_back_like_any_other_acknowledgement():
    cluster, follower, written = held_up_by_a_commit()
    raft = follower.member.raft
    follower.member.receive(
        [AppendEntries(raft.leader, raft.member_id, raft.term, raft.last_index, raft.term, 0)]
    )
    cluster.pump()
    assert not written.is_done


def test_a_hung_commit_delays_a_write_for_one_election_timeout_and_is_logged_after_two():
    cluster, follower, written = held_up_by_a_commit()
    cluster.tick(9, nodes=[follower])
    assert not written.is_done
    cluster.tick(nodes=[follower])
    assert written.result().revision == 3
    cluster.tick(10)
    assert follower.driver.warnings == []
    cluster.tick()
    assert follower.driver.warnings == ["keyspace-commit-stalled"]


def entries(term, indexes):
    return [Entry(term, index, 0, b"") for index in indexes]


@pytest.mark.parametrize(("first_index", "kept"), [(4, []), (5, []), (6, [5]), (8, [5, 6, 7])])
def test_merged_log_records_keep_the_last_vote_and_drop_overwritten_entries(first_index, kept):
    vote = HardState(3, 2, 1)
    records = [
        Persist(1, HardState(2, 1, 1), entries(2, [5, 6, 7])),
        Persist(2, vote, entries(3, [first_index])),
        Persist(3, None, ()),
    ]
    assert merge(records) == Persist(3, vote, entries(2, kept) + entries(3, [first_index]))
