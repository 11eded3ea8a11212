"""A follower forwards questions about leases to the leader."""

import weakref

import pytest

from miniraft.api.operations import COMMANDS
from miniraft.common.tasks import InlineFuture, InlineTask
from miniraft.errors import EtcdError, LeaderReplaced, NoLeader, TimedOut
from miniraft.member.commands import RequestKind
from miniraft.member.host import PeerUnreachableError
from miniraft.member.leases.deadlines import LeaseTimes
from miniraft.member.leases.primary_lessor import AWAITS_ENTRY
from miniraft.member.leases.questions import MAX_CALLS, MAX_LATE_CALLS
from miniraft.member.maintenance.alarms import CORRUPT, alarm_request
from miniraft.member.service import Service
from miniraft.pb.rpc_pb2 import LeaseRevokeRequest
from miniraft.raft.message import HeartbeatReply
from tests.member.driven import DrivenCluster, error_of
from tests.member.harness import TICKS_TO_TIMEOUT, MemoryCluster
from tests.member.leases.helpers import grant, replace_leader, ticks
from tests.support.memory_service import MemoryMember, VirtualHost

LEADER, FOLLOWER = 1, 2


class Network(VirtualHost):
    """Delivers each question to the leader, whose answers are scripted by the test."""

    def __init__(self):
        super().__init__()
        self.answers = {}  # by lease: the leader's answers, in order
        self.flags = []  # the flags that were set in each question
        self.leader, self.follower = self._service(LEADER), self._service(FOLLOWER)
        self.leader.member.requests.ask_about_leases = self._answer

    def _service(self, member_id):
        member = MemoryMember(None, COMMANDS)
        member.member_id, member.raft.leader, member.requests.timeout_ms = member_id, LEADER, 7000
        return Service(member, self)

    def call_peer(self, member_id, method, question, timeout_ms):
        assert member_id == LEADER
        answer = InlineFuture()
        InlineTask(self.leader.answer_peer(method, question), lambda encoded, _error: answer.resolve(encoded))
        return answer

    def _answer(self, future, lease_ids, now_ms, **what):
        self.flags.append({name for name, is_set in what.items() if is_set})
        answers = [self.answers[lease_id].pop(0) for lease_id in lease_ids]
        if isinstance(answers[0], EtcdError):
            future.fail(answers[0])
        else:
            future.resolve(answers)

    def ask(self, question):
        """Returns the answer to a question of the follower, or the error message."""
        outcomes = []
        InlineTask(
            question, lambda result, error: outcomes.append(result if error is None else error.message)
        )
        self.pass_time(1000)
        (outcome,) = outcomes
        return outcome


def test_a_renewal_does_not_wait_for_a_silent_leader_that_was_replaced(monkeypatch):
    network, outcomes = Network(), []
    network.answers[7] = [LeaseTimes(30, 30)]
    network.follower.member.raft.leader = 3
    with monkeypatch.context() as silent:
        silent.setattr(network, "call_peer", lambda *_call: InlineFuture())
        InlineTask(network.follower.renew_leases([7]), lambda result, _error: outcomes.append(result))
    network.follower.member.raft.leader = LEADER
    network.follower.tick(10)
    network.pass_time(100)
    assert outcomes == [[LeaseTimes(30, 30)]]


def test_flags_and_answers_are_forwarded():
    network = Network()
    ask, service = network.ask, network.follower
    times = LeaseTimes(30, 12)
    network.answers = {7: [times, times, AWAITS_ENTRY], 8: [None, None, None]}
    assert ask(service.lease_time_to_live(7)) == times
    assert ask(service.lease_time_to_live(8)) is None
    assert ask(service.renew_leases([7, 8])) == [times, None]
    assert ask(service.renew_leases_at_once([7, 8])) == [AWAITS_ENTRY, None]
    assert network.flags == [set(), set(), {"renew", "skip_expired"}, {"renew", "at_once"}]


@pytest.mark.parametrize("fails", [False, True])
def test_requests_for_the_time_to_live_share_a_question(fails):
    network, outcomes = Network(), []
    times = LeaseTimes(30, 12)
    network.answers = {7: [TimedOut() if fails else times] * 2, 8: [None]}
    for lease_id in 7, 8, 7:
        InlineTask(
            network.follower.lease_time_to_live(lease_id),
            lambda result, error: outcomes.append(result if error is None else error.message),
        )
    network.pass_time(1000)
    assert outcomes == ([TimedOut().message] * 3 if fails else [times, None, times])
    assert len(network.flags) == 1


def test_the_leader_drafts_at_once_but_answers_only_when_it_is_confirmed():
    cluster, host = MemoryCluster(), VirtualHost()
    cluster.elect()
    host.now_ms, host.wake = lambda: cluster.now_ms, lambda: None
    leader = cluster.nodes[0]
    leader.member.requests.grant_lease("grant", 7, 30, b"", cluster.now_ms)
    cluster.pump()
    leader.answers.take = lambda replies: [reply.deliver() for reply in replies]
    drafts, outcomes = [], []
    renewing = Service(leader.member, host).renew_leases_at_once([7], drafts.append)
    InlineTask(renewing, lambda *outcome: outcomes.append(outcome))
    host.pass_time(0)
    assert (drafts, outcomes) == ([[LeaseTimes(30, 30)]], [])
    cluster.pump()
    assert outcomes == [([LeaseTimes(30, 30)], None)]


def test_renewals_of_expired_leases_do_not_delay_a_live_one():
    cluster, network, outcomes = MemoryCluster(1), Network(), {}
    leader = cluster.elect()
    leader.answers.take = lambda replies: [reply.deliver() for reply in replies]
    network.leader = Service(leader.member, network)
    for lease_id in range(1, 41):
        network.leader.grant_lease(lease_id, 60 if lease_id == 40 else 2)
    cluster.pump()
    cluster.tick(21)  # they have expired, and are revoked in the next pass
    for lease_id in range(1, 41):
        renewing = network.follower.renew_leases([lease_id])
        InlineTask(renewing, lambda result, _error, lease_id=lease_id: outcomes.update({lease_id: result}))
        cluster.pump()
    assert outcomes == {40: [LeaseTimes(60, 60)]}
    cluster.tick(6)
    assert [outcomes[lease_id] for lease_id in range(1, 40)] == [[None]] * 39


def test_only_a_renewal_that_may_wait_is_retried():
    network = Network()
    ask, service = network.ask, network.follower
    network.answers = {7: [LeaderReplaced(), LeaderReplaced(), AWAITS_ENTRY, None, TimedOut()]}
    assert ask(service.renew_leases_at_once([7])) == LeaderReplaced.message
    assert ask(service.renew_leases([7])) == [None]
    assert ask(service.renew_leases([7])) == TimedOut.message


@pytest.mark.parametrize("has_leader", [True, False])
def test_a_renewal_is_retried_for_seven_seconds_and_then_names_the_cause(has_leader):
    cluster = DrivenCluster(2)
    follower = cluster.nodes[1]
    cluster.do_calls_fail = True
    if not has_leader:
        cluster.down = {follower}
    renewed = cluster.run(follower.service.renew_leases([7]))
    cluster.tick(TICKS_TO_TIMEOUT - 1)
    assert not renewed.is_done
    cluster.tick()
    assert error_of(renewed) is (TimedOut if has_leader else NoLeader)
    assert follower.driver.warnings == ["lease-requests-fail"] * has_leader
    assert len(follower.member.status().errors) == 1


@pytest.mark.parametrize("is_leader_reachable", [True, False])
def test_a_renewal_that_waits_for_the_end_of_an_alarm_blames_only_an_unreachable_leader(is_leader_reachable):
    cluster, calls = DrivenCluster(2), []
    leader, follower = cluster.nodes
    call_peer = follower.driver.call_peer

    def recorded_call(*arguments):
        calls.append(call_peer(*arguments))
        return calls[-1]

    grant(cluster, 7, 2)
    cluster.run(leader.service.propose(RequestKind.ALARM, alarm_request(77, CORRUPT)))
    cluster.tick(ticks(3000))
    follower.driver.call_peer = recorded_call
    renewed = cluster.run(follower.service.renew_leases([7]))
    cluster.do_calls_fail = not is_leader_reachable
    for _ in range(2):
        cluster.tick(ticks(5000))
        calls[-1].fail(PeerUnreachableError("no answer within 5000 ms"))
    cluster.tick()  # warnings are logged at a tick
    assert error_of(renewed) is TimedOut
    assert follower.driver.warnings == ([] if is_leader_reachable else ["lease-requests-fail"])


def test_a_renewal_outlasts_a_leader_that_stops():
    cluster = DrivenCluster()
    leader, follower, successor = cluster.nodes
    cluster.run(leader.service.grant_lease(7, 60))
    leader.member.stop()
    renewed = cluster.run(follower.service.renew_leases([7]))
    replace_leader(cluster, leader, successor)
    assert renewed.result() == [LeaseTimes(60, 60)]


def test_a_slow_answer_of_the_same_leader_is_awaited():
    cluster = DrivenCluster(2)
    cluster.lose = lambda message: type(message) is HeartbeatReply
    renewed = cluster.run(cluster.nodes[1].service.renew_leases_at_once([7]))
    cluster.tick(2)
    cluster.lose = lambda message: False
    cluster.tick()
    assert renewed.result() == [None]


@pytest.mark.parametrize("number", [0, 1], ids=["leader", "follower"])
def test_a_renewal_restores_the_ttl_and_a_query_does_not(number):
    cluster = DrivenCluster(2)
    service = cluster.nodes[number].service
    cluster.run(service.grant_lease(7, 60))
    cluster.tick(5)
    assert cluster.run(service.lease_time_to_live(7)).result() == LeaseTimes(60, 59)
    cluster.run(service.renew_leases([7]))
    assert cluster.run(service.lease_time_to_live(7)).result() == LeaseTimes(60, 60)


def test_a_lease_that_is_revoked_while_the_leader_is_being_confirmed_is_not_renewed():
    cluster = DrivenCluster(2)
    leader = cluster.nodes[0]
    cluster.run(leader.service.grant_lease(7, 60))
    cluster.lose = lambda message: type(message) is HeartbeatReply
    renewed = cluster.run(leader.service.renew_leases_at_once([7]))
    cluster.call(leader, "Lease/LeaseRevoke", LeaseRevokeRequest(ID=7)).result()
    cluster.lose = lambda message: False
    cluster.tick()
    assert renewed.result() == [None]


def test_renewals_and_queries_leave_calls_free_for_the_report_of_waiting_renewals():
    assert 2 * MAX_CALLS + MAX_LATE_CALLS < 64  # that a connection between members carries


def test_a_follower_keeps_no_answered_call(monkeypatch):
    class Call(InlineFuture):
        pass

    network, calls = Network(), weakref.WeakSet()

    def call_peer(*_question):
        call = Call()
        call.resolve(b"")
        calls.add(call)
        return call

    monkeypatch.setattr(network, "call_peer", call_peer)
    assert network.ask(network.follower.renew_leases_at_once([])) == []
    assert not calls
