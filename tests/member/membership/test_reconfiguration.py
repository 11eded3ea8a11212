"""Strict checks of membership changes, URLs, and changes that get lost."""

import pytest

from miniraft import errors
from miniraft.errors import EtcdError
from miniraft.member.identity.ids import parse_peer_urls
from miniraft.member.membership.changes import (
    Links,
    check_addition,
    check_learner_ready,
    check_promotion,
    check_removal,
)
from miniraft.member.membership.confirmation import needs_confirmation
from miniraft.member.membership.member_list import MemberInfo
from miniraft.pb.log_pb2 import ConfigChange
from miniraft.raft.message import AppendEntries, CommitNotice, ForwardProposals
from miniraft.raft.progress import ProgressView
from tests.member.harness import MemoryCluster

STABLE_MS = 5000  # a peer that has been connected this long counts as healthy

CARRY_COMMIT_INDEX = (AppendEntries, CommitNotice)


def members(*, started, unstarted=0, learners=0):
    """Returns started voters, then unstarted ones, with ids from 1; and learners, with ids from 50."""
    voters = [MemberInfo(n, f"n{n}", (), (), False) for n in range(1, started + 1)]
    voters += [MemberInfo(n, "", (), (), False) for n in range(started + 1, started + unstarted + 1)]
    return voters + [MemberInfo(n, f"l{n}", (), (), True) for n in range(50, 50 + learners)]


def links(**connected_ms):
    """Returns the links of member 1. `n2=5000`: member 2 has been connected for 5000 ms."""
    known = {int(name[1:]): ms for name, ms in connected_ms.items()}
    return Links(1, known.get)


def verdict(check, *arguments):
    try:
        check(*arguments)
    except EtcdError as error:
        return error.message.removeprefix("etcdserver: ")
    return "accepted"


NOT_STARTED = errors.NotEnoughStarted.message.removeprefix("etcdserver: ")
UNHEALTHY = errors.UnhealthyCluster.message.removeprefix("etcdserver: ")


@pytest.mark.parametrize(
    ("listed", "is_learner", "connected", "expected"),
    [
        (members(started=1), False, links(), "accepted"),  # growing from one to two
        (members(started=1), True, links(), "accepted"),
        (members(started=1, unstarted=1), False, links(), NOT_STARTED),
        (members(started=1, unstarted=1), True, links(), UNHEALTHY),  # learners skip the first check
        (members(started=2), False, links(n2=STABLE_MS - 1), UNHEALTHY),  # not for long enough
        (members(started=2), False, links(n2=STABLE_MS), "accepted"),
        (members(started=3), False, links(n2=STABLE_MS, n3=STABLE_MS), "accepted"),
        (members(started=3), False, links(n2=STABLE_MS), UNHEALTHY),  # two of four: no majority
        (members(started=3), True, links(n2=STABLE_MS), "accepted"),  # it does not vote
        (members(started=3, unstarted=1), False, links(n2=STABLE_MS, n3=STABLE_MS), "accepted"),
        (members(started=2, unstarted=2), False, links(n2=STABLE_MS), NOT_STARTED),
        (members(started=3, learners=1), False, links(n2=STABLE_MS, n3=STABLE_MS, n50=STABLE_MS), "accepted"),
        (members(started=2, learners=1), False, links(n50=STABLE_MS), UNHEALTHY),  # only voters count
    ],
)
def test_addition(listed, is_learner, connected, expected):
    assert verdict(check_addition, listed, is_learner, connected) == expected


def test_two_dead_members_of_five_can_be_replaced_one_at_a_time_16798():
    """etcd requires all members to be connected, so both must be removed before one can be added."""
    connected = links(n2=STABLE_MS, n3=STABLE_MS)
    assert verdict(check_removal, members(started=5), 5, connected) == "accepted"
    assert verdict(check_addition, members(started=4), False, connected) == "accepted"
    assert verdict(check_addition, members(started=5), False, links(n2=STABLE_MS)) == UNHEALTHY  # no quorum


@pytest.mark.parametrize(
    ("listed", "member_id", "connected", "expected"),
    [
        (members(started=1), 1, links(), NOT_STARTED),  # no voter would be left
        (members(started=1), 99, links(), "accepted"),  # refused at apply: not found
        (members(started=1, unstarted=1), 99, links(), NOT_STARTED),  # etcd's order: this comes first
        (members(started=1, unstarted=1), 2, links(), "accepted"),  # it never started
        (members(started=2), 1, links(n2=STABLE_MS), "accepted"),
        (members(started=2), 2, links(), "accepted"),  # down: it is not part of the working majority
        (members(started=3), 2, links(n2=STABLE_MS), UNHEALTHY),  # n3 is down: two of three work
        (members(started=3), 3, links(n2=STABLE_MS), "accepted"),
        (members(started=3), 3, links(n2=10), "accepted"),  # n1 and n2 are the quorum
        (members(started=3), 3, links(), UNHEALTHY),  # n1 is isolated and cannot know who is down
        (members(started=4), 4, links(n2=STABLE_MS), "accepted"),
        (members(started=5), 5, links(n2=STABLE_MS), UNHEALTHY),
        (members(started=3), 2, links(n2=10, n3=STABLE_MS), UNHEALTHY),  # n2 connected too recently
        (members(started=2, unstarted=1), 2, links(n2=STABLE_MS), NOT_STARTED),
        (members(started=1, learners=1), 50, links(), "accepted"),
        (members(started=1, learners=1), 50, links(n50=STABLE_MS), "accepted"),
        (members(started=3, learners=1), 2, links(n2=STABLE_MS, n50=STABLE_MS), UNHEALTHY),
    ],
)
def test_removal(listed, member_id, connected, expected):
    assert verdict(check_removal, listed, member_id, connected) == expected


@pytest.mark.parametrize(
    ("listed", "connected", "expected"),
    [
        (members(started=1, learners=1), links(n50=1), "accepted"),
        (members(started=1, learners=1), links(), UNHEALTHY),  # one of two would be left
        (members(started=2, unstarted=2, learners=1), links(n2=1, n50=1), "accepted"),
        (members(started=1, unstarted=2, learners=1), links(n50=1), NOT_STARTED),
        (members(started=3, learners=1), links(n2=1, n50=1), "accepted"),  # only n3 is down
        (members(started=3, learners=1), links(n2=1), UNHEALTHY),  # n3 and the learner are down
        (members(started=3, learners=1), links(n2=1, n3=1), "accepted"),  # three of four, as in etcd
    ],
)
def test_promotion(listed, connected, expected):
    assert verdict(check_promotion, listed, 50, connected) == expected


def test_a_promotion_may_be_requested_through_the_learner_itself():
    listed = [MemberInfo(2, "n2", (), (), False), MemberInfo(1, "n1", (), (), True)]
    assert verdict(check_promotion, listed, 1, links(n2=1)) == "accepted"
    assert verdict(check_promotion, listed, 1, links()) == UNHEALTHY


class RaftWithProgress:
    member_id = 1

    def __init__(self, **match):
        self._match = match

    def progress(self):
        return [ProgressView(int(name[1:]), match, is_learner=False) for name, match in self._match.items()]


@pytest.mark.parametrize(
    ("raft", "expected"),
    [
        (RaftWithProgress(), "not leader"),
        (RaftWithProgress(n1=100), "member not found"),
        (RaftWithProgress(n1=100, n7=89), "can only promote a learner member which is in sync with leader"),
        (RaftWithProgress(n1=100, n7=90), "accepted"),
    ],
)
def test_a_learner_is_ready_at_nine_tenths(raft, expected):
    assert verdict(check_learner_ready, raft, 7) == expected


@pytest.mark.parametrize(
    "urls",
    [
        [],
        [""],
        ["127.0.0.1:2380"],
        ["ftp://127.0.0.1:2380"],
        ["http://127.0.0.1"],
        ["http://127.0.0.1:port"],
        ["http://127.0.0.1:2380/"],
        ["http://127.0.0.1:2380/path"],
        ["http://127.0.0.1:99999"],
        ["http://:2380"],
        ["unix:///a/socket"],
        ["http://127.0.0.1:2380", "nonsense"],
        ["http://[::1:2380"],
    ],
)
def test_invalid_peer_urls_are_refused(urls):
    with pytest.raises(EtcdError, match="given member URLs are invalid"):
        parse_peer_urls(urls)


def test_urls_are_trimmed_and_sorted():
    assert parse_peer_urls(["unix://b:1"]) == ("unix://b:1",)
    assert parse_peer_urls([" http://b:2380 ", "https://a:1", "http://[::1]:2380"]) == (
        "http://[::1]:2380",
        "http://b:2380",
        "https://a:1",
    )


def test_a_change_that_the_leader_dropped_is_proposed_again():
    cluster = MemoryCluster(3)
    cluster.elect()
    follower = cluster.nodes[1]
    cluster.lose = lambda message: type(message) is ForwardProposals
    add = ConfigChange(kind=ConfigChange.ADD_VOTER, member_id=77, peer_urls=["http://n4:2380"])
    follower.member.requests.propose_config_change("add", add.SerializeToString(), cluster.now_ms)
    cluster.pump()
    assert "add" not in follower.answers.replies
    cluster.lose = lambda message: False
    cluster.tick(6)
    assert len(follower.answers.result("add")) == 4
    assert len(follower.member.cluster.members()) == 4


def test_a_delayed_change_is_answered_and_applied_once():
    cluster = MemoryCluster(3)
    leader = cluster.elect()
    follower = cluster.nodes[1]
    # The leader appends the change, but cannot replicate it for a while.
    cluster.lose = lambda message: type(message) in CARRY_COMMIT_INDEX
    add = ConfigChange(kind=ConfigChange.ADD_VOTER, member_id=77, peer_urls=["http://n4:2380"])
    follower.member.requests.propose_config_change("add", add.SerializeToString(), cluster.now_ms)
    cluster.tick(7)
    cluster.lose = lambda message: False
    cluster.tick(20)
    assert follower.answers.error("add") is None
    assert len(leader.member.cluster.members()) == 4


def test_the_last_voter_cannot_be_removed():
    cluster = MemoryCluster(1)
    only = cluster.elect()
    remove = ConfigChange(kind=ConfigChange.REMOVE, member_id=only.member.member_id)
    only.member.requests.propose_config_change("remove", remove.SerializeToString(), cluster.now_ms)
    cluster.pump()
    assert only.answers.error("remove").message == errors.NotEnoughStarted.message
    assert len(only.member.cluster.members()) == 1


def test_the_remaining_member_of_two_is_elected_although_it_missed_the_removal():
    """The removed leader must stay to vote, because the other member has not learned of the commit."""
    cluster = MemoryCluster(2)
    leader = cluster.elect()
    other = cluster.nodes[1]
    remove = ConfigChange(kind=ConfigChange.REMOVE, member_id=leader.member.member_id)
    leader.member.requests.propose_config_change("remove", remove.SerializeToString(), cluster.now_ms)
    index = leader.member.raft.committed + 1
    cluster.lose = lambda message: type(message) in CARRY_COMMIT_INDEX and message.commit >= index
    cluster.pump()
    assert leader.answers.error("remove") is None
    assert len(other.member.cluster.members()) == 2
    cluster.lose = lambda message: False
    cluster.tick(60)
    assert other.member.raft.role == "leader"
    assert [member.id for member in other.member.cluster.members()] == [other.member.member_id]
    assert leader.stopped


@pytest.mark.parametrize(
    ("before", "after", "own_id", "expected"),
    [
        (members(started=2), members(started=2, unstarted=1), 1, True),
        (members(started=4), members(started=3), 1, True),
        (members(started=4), members(started=3), 4, False),  # it has removed itself
        (members(started=1), members(started=1, unstarted=1), 1, False),  # that would wait for the new one
        (members(started=3), members(started=3, learners=1), 1, False),
    ],
)
def test_which_changes_wait_for_the_new_voters(before, after, own_id, expected):
    assert needs_confirmation(before, after, own_id) == expected
