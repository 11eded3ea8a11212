"""A leader whose connections close is replaced in one term, and no member can hold that up for long."""

from itertools import permutations
from random import Random

import pytest

from miniraft.raft.message import RequestVote, VoteResult
from miniraft.raft.succession import TURN_TICKS
from tests.raft.harness import RaftCluster
from tests.raft.single import drain, step


def led_by_first(count, **settings):
    cluster = RaftCluster(range(1, count + 1), **settings)
    cluster.elect(1)
    return cluster


def kill(cluster, *members):
    for member_id in members:
        cluster.hosts[member_id].crash()
    for host in cluster.hosts.values():
        if host.alive:
            host.raft.report_disconnected(1)


def outcome(cluster):
    return cluster.leader(), max(host.raft.term for host in cluster.hosts.values())


@pytest.mark.parametrize("count", [3, 5])
def test_the_lowest_id_wins_without_a_tick_in_whichever_order_the_members_notice(count):
    for order in permutations(range(2, count + 1)):
        cluster = led_by_first(count)
        cluster.hosts[1].crash()
        for member_id in order:
            cluster[member_id].report_disconnected(1)
            cluster.settle()
        assert outcome(cluster) == (2, 2)


@pytest.mark.parametrize("problem", ["dead", "behind", "paused", "recovering"])
def test_the_second_wins_in_its_turn_if_the_first_cannot(problem):
    cluster = led_by_first(5)
    if problem in ("behind", "paused"):
        cluster.cut(2)
    if problem == "behind":
        cluster.propose(1, "missed")
        cluster.heal()
    if problem == "recovering":
        cluster[2].recover()
    kill(cluster, 1, *[2] * (problem == "dead"))
    cluster.tick(TURN_TICKS - 1)
    assert outcome(cluster) == (0, 1)
    cluster.tick()
    assert outcome(cluster) == (3, 2)


@pytest.mark.parametrize(("count", "killed"), [(3, [1]), (5, [1, 3])])
def test_members_that_all_campaign_on_a_slow_network_need_one_term(count, killed):
    for seed in range(50):
        cluster, random = led_by_first(count), Random(seed)
        cluster.cut(random.randint(2, count))
        cluster.propose(1, *["missed"] * random.randrange(2))
        cluster.heal()
        kill(cluster, *killed)
        for member_id in cluster.hosts.keys() - killed:
            while cluster[member_id].role == "follower":
                cluster[member_id].tick()
        cluster.run()
        while links := [(message.sender, message.receiver) for message in cluster.queue]:
            cluster.deliver_one(links.index(random.choice(links)))  # each link keeps its order
            cluster.run()
        leader, term = outcome(cluster)
        assert (leader != 0, term) == (True, 2), seed


def test_a_member_that_has_granted_a_pre_vote_waits_for_a_slow_disk():
    cluster = led_by_first(5)
    cluster.hosts[2].auto_sync = False
    kill(cluster, 1)
    cluster.tick(cluster[2].settings.election_ticks - 1)
    assert [cluster[member_id].term for member_id in (3, 4, 5)] == [1, 1, 1]
    cluster.hosts[2].sync()
    cluster.settle()
    assert outcome(cluster) == (2, 2)


def test_a_first_candidate_that_cannot_receive_costs_only_a_timeout():
    cluster = led_by_first(5)
    cluster.cuts = {(sender, 2) for sender in cluster.hosts}
    kill(cluster, 1)
    for _ in range(2 * cluster[2].settings.election_ticks):
        cluster[2].campaign()
        for member_id in (3, 4, 5):
            cluster.tick(members=[member_id])
    assert cluster.leader() in (3, 4, 5)


@pytest.mark.parametrize("pre_vote", [True, False])
@pytest.mark.parametrize("is_leader_reached", [True, False])
@pytest.mark.parametrize("member_id", [2, 3, 4], ids=["first", "second", "learner"])
def test_one_reset_link_changes_no_leader_or_term(member_id, is_leader_reached, pre_vote):
    cluster = led_by_first(3, learners=[4], pre_vote=pre_vote)
    cluster.cuts = set() if is_leader_reached else {(member_id, 1)}
    cluster[member_id].report_disconnected(1)
    ticks_until_heartbeat = cluster[1].settings.election_ticks - 1
    for tick in range(30):
        if tick == ticks_until_heartbeat:
            cluster.heal()
            cluster.tick(members=[1])
        cluster.tick(members=[2, 3, 4] if tick < ticks_until_heartbeat else [1, 2, 3, 4])
        assert {(host.raft.leader, host.raft.term) for host in cluster.hosts.values()} == {(1, 1)}
    assert not any(host.raft.candidacy.early_request for host in cluster.hosts.values())


@pytest.mark.parametrize("member_id", [2, 3, 4], ids=["first", "second", "learner"])
def test_the_last_survivor_forgets_its_leader_after_one_election_timeout(member_id):
    cluster = led_by_first(3, learners=[4])
    kill(cluster, *cluster.hosts.keys() - {member_id})
    cluster.tick(cluster[member_id].settings.election_ticks)
    assert cluster[member_id].leader == 0


def test_a_candidate_does_not_name_the_leader_of_the_previous_term():
    cluster = led_by_first(3)
    cluster.hosts[2].auto_sync = False
    kill(cluster, 1)
    cluster.settle()
    assert (cluster[2].role, cluster[2].leader) == ("candidate", 0)


def test_without_pre_vote_a_killed_leader_is_replaced_without_a_tick_too():
    cluster = led_by_first(3, pre_vote=False)
    kill(cluster, 1)
    cluster.settle()
    assert outcome(cluster) == (2, 2)


def test_without_pre_vote_a_timeout_after_a_disconnect_raises_the_term():
    cluster = led_by_first(3, pre_vote=False)
    kill(cluster, 1, 3)
    cluster.tick(2 * cluster[2].settings.election_ticks - 1)
    assert outcome(cluster) == (0, 2)


def test_the_leaders_next_message_ends_the_doubt():
    cluster = led_by_first(3)
    cluster[3].report_disconnected(1)
    cluster.tick(members=[1])
    [reply] = step(cluster[3], RequestVote, term=2, last_index=1, last_term=1, pre_vote=True)
    assert reply.result == VoteResult.LEADER_ALIVE


def test_each_early_request_waits_for_one_turn():
    voter = led_by_first(3)[3]
    for _ in range(2):
        sent = step(voter, RequestVote, term=2, last_index=1, last_term=1, pre_vote=True, saw_disconnect=True)
        for _ in range(TURN_TICKS):
            assert sent == []
            voter.tick()
            sent = drain(voter)
        assert [reply.result for reply in sent] == [VoteResult.LEADER_ALIVE]


def test_a_successor_defends_its_leadership():
    cluster = led_by_first(3)
    kill(cluster, 1)
    cluster.settle()
    [reply] = step(cluster[2], RequestVote, 3, term=3, last_index=2, last_term=2, pre_vote=True)
    assert reply.result == VoteResult.LEADER_ALIVE
