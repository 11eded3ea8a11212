"""A member repeats its own proposals until they are applied."""

from random import Random
from types import SimpleNamespace

import pytest

from miniraft.member.commands import RequestKind
from miniraft.member.effects import AlarmChanged
from miniraft.member.identity.ids import new_identity
from miniraft.member.maintenance.alarms import NOSPACE, Alarm
from miniraft.member.maintenance.own_proposals import OwnProposals
from miniraft.raft.message import ForwardProposals
from tests.member.harness import MemoryCluster


class Proposer:
    """Makes the proposals for a member's current state. All of them get lost."""

    def __init__(self, member, start_index=0):
        self._member = member
        self._kinds = []
        writes = SimpleNamespace(add_own=lambda kind, _request: self._kinds.append(kind))
        self.proposals = OwnProposals(member.config, writes, start_index)

    def kinds_at(self, now_ms):
        self._kinds = []
        self.proposals.tick(self._member.raft, self._member.cluster, 1, now_ms)
        return set(self._kinds)


@pytest.mark.parametrize("number", [0, 1], ids=["leader", "follower"])
def test_they_wait_for_a_leader_and_are_repeated_after_a_timeout(number):
    cluster = MemoryCluster(2)
    proposer = Proposer(cluster.nodes[number].member)
    proposer.proposals.raise_alarm(NOSPACE)
    assert not proposer.kinds_at(0)
    cluster.nodes[0].member.raft.campaign()
    cluster.pump()
    due = {RequestKind.PUBLISH_MEMBER, RequestKind.ALARM}
    if number == 0:
        due.add(RequestKind.SET_CLUSTER_VERSION)
    assert proposer.kinds_at(0) == due
    assert proposer.kinds_at(6999) == {RequestKind.PUBLISH_MEMBER}
    assert proposer.kinds_at(7000) == due - {RequestKind.PUBLISH_MEMBER}


def test_the_wait_before_another_registration_doubles_up_to_the_request_timeout():
    cluster = MemoryCluster(2)
    cluster.nodes[0].member.raft.campaign()
    cluster.pump()
    proposer = Proposer(cluster.nodes[1].member)
    times_ms = [now_ms for now_ms in range(0, 22_000, 100) if proposer.kinds_at(now_ms)]
    assert times_ms == [0, 500, 1500, 3500, 7500, 14_500, 21_500]


@pytest.mark.parametrize(("raises_term", "ticks"), [(True, 5), (False, 15)])
def test_a_follower_whose_registration_is_lost_is_registered_soon(raises_term, ticks):
    """In the same term, the leader also refuses the next attempt, because it has noticed the gap."""
    cluster = MemoryCluster(2)
    leader, follower = (node.member for node in cluster.nodes)
    leader.raft.campaign()
    cluster.pump()
    cluster.lose = lambda message: type(message) is ForwardProposals
    cluster.tick()
    assert not follower.cluster.member(follower.member_id).client_urls
    cluster.lose = lambda _message: False
    if raises_term:  # as the first leader of a restored cluster does
        leader.raft.campaign_in(1000, "restore")
    cluster.tick(ticks)
    assert follower.cluster.member(follower.member_id).client_urls == follower.config.client_urls


def test_an_alarm_is_proposed_until_it_is_raised_for_this_member():
    member = MemoryCluster(1).elect().member
    proposer, own = Proposer(member), Alarm(member.member_id, NOSPACE)
    proposer.proposals.raise_alarm(NOSPACE)
    proposer.proposals.applied([AlarmChanged(Alarm(77, NOSPACE), True), AlarmChanged(own, False)])
    assert proposer.kinds_at(0) == {RequestKind.ALARM}
    proposer.proposals.applied([AlarmChanged(own, True)])
    assert not proposer.kinds_at(7000)


def test_after_a_start_the_position_is_published_once_it_has_passed_that_of_any_earlier_copy():
    cluster = MemoryCluster(2, directory=new_identity(Random(1), is_established=True))
    node = cluster.elect()
    node.commit_store()
    cluster.tick()
    held_index = node.member.cluster.member(node.member.member_id).held_index
    restarted = Proposer(node.member, start_index=held_index)
    restarted.proposals.stored_index = held_index
    assert not restarted.kinds_at(0)
    restarted.proposals.stored_index += 1
    assert restarted.kinds_at(0) == {RequestKind.PUBLISH_MEMBER}
    assert not restarted.kinds_at(6999)
    assert restarted.kinds_at(7000) == {RequestKind.PUBLISH_MEMBER}
