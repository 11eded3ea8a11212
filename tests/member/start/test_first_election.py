"""A new cluster elects its leader and gets ready by events alone: no test here needs a tick for that."""

from itertools import combinations
from random import Random

import pytest

from miniraft.member.identity.ids import new_identity
from miniraft.raft.observation import ElectionStarted
from tests.member.harness import MemoryCluster


def by_id(cluster):
    return [cluster.by_id[member_id] for member_id in sorted(cluster.by_id)]


def connect(cluster, nodes):
    """Tells each of these members that it is connected to the others; the rest is down."""
    cluster.down = set(cluster.nodes) - set(nodes)
    for node in nodes:
        node.member.campaign_if_new([other.member.member_id for other in nodes if other is not node])
    cluster.pump()


def elections(node):
    seen = (observation for effects in node.effects for observation in effects.observations)
    return [
        (event.term, event.reason) for event in seen if isinstance(event, ElectionStarted) and event.pre_vote
    ]


def advance(cluster):
    """One round to publish, one to act on that."""
    for _ in range(2):
        for node in cluster.nodes:
            node.member.advance_start(0)
        cluster.pump()


@pytest.mark.parametrize("count", [1, 2, 3, 4, 5])
def test_the_lowest_id_of_any_connected_majority_is_the_only_candidate(count):
    for size in range(1, count + 1):
        for chosen in combinations(range(count), size):
            cluster = MemoryCluster(count)
            nodes = [by_id(cluster)[number] for number in chosen]
            connect(cluster, nodes)
            reasons = {node: [reason for _, reason in elections(node)] for node in cluster.nodes}
            candidates = [node for node in cluster.nodes if "first" in reasons[node]]
            assert candidates == (nodes[:1] if size > max(1, count // 2) else [])
            assert all(node.member.raft.role == "leader" for node in candidates)


def test_if_that_election_fails_the_timeouts_take_over():
    cluster = MemoryCluster(3)
    cluster.lose = lambda message: True
    connect(cluster, cluster.nodes)
    lowest = by_id(cluster)[0]
    cluster.tick(20)
    assert elections(lowest)[:2] == [(2, "first"), (2, "timeout")]
    cluster.lose = lambda message: False
    cluster.tick(40)
    assert all(node.member.raft.leader for node in cluster.nodes)


def test_a_member_that_has_seen_an_election_waits_for_its_timeout():
    cluster = MemoryCluster(3)
    lowest, leader, _ = by_id(cluster)
    cluster.elect(leader)
    lowest.member.raft.leader = 0  # as after a restart
    connect(cluster, cluster.nodes)
    assert not elections(lowest)


def test_a_late_member_does_not_campaign_if_a_peer_has_a_leader():
    cluster = MemoryCluster(3)
    late, *others = by_id(cluster)
    connect(cluster, others)
    introduction = others[1].member.recognition.introduce(late.member.member_id)
    assert late.member.recognition.meet(introduction, is_listed=True) is None
    connect(cluster, cluster.nodes)
    assert not elections(late)


def test_the_leader_does_not_keep_a_member_that_connects_waiting():
    cluster = MemoryCluster(3)
    leader, follower, late = by_id(cluster)
    connect(cluster, [leader, follower])
    cluster.down = set()
    cluster.pump()
    assert not late.member.raft.leader
    leader.member.report_connected(late.member.member_id)
    cluster.pump()
    assert late.member.is_caught_up


def test_members_publish_themselves_once_each_and_only_when_caught_up():
    cluster = MemoryCluster(3, directory=new_identity(Random(1)))
    assert not cluster.nodes[0].member.advance_start(0)
    connect(cluster, cluster.nodes)
    advance(cluster)
    member = cluster.nodes[0].member
    assert all(listed.client_urls for listed in member.cluster.members())
    assert member.cluster.version
    end = member.raft.log.last_index
    assert end == 6  # the first state, the leader's empty entry, the version and three members
    cluster.tick(3)
    assert member.raft.log.last_index == end


def test_a_directory_is_established_early_only_if_it_is_recorded_and_every_peer_has_been_heard():
    cluster = MemoryCluster(3, directory=new_identity(Random(1)))
    first, second, third = (node.member for node in cluster.nodes)

    def meet(member, peer):
        assert member.recognition.meet(peer.recognition.introduce(member.member_id), is_listed=True) is None

    meet(first, second)
    meet(second, first)
    meet(second, third)
    connect(cluster, cluster.nodes)
    second.advance_start(0)
    assert not second.recognition.directory.is_established
    cluster.pump()
    advance(cluster)
    assert second.recognition.directory.is_established
    assert not first.recognition.directory.is_established
    meet(first, third)
    advance(cluster)
    assert first.recognition.directory.is_established
