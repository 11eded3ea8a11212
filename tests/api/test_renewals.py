"""Renewals share questions; whatever needs more than that is left to its own stream."""

import pytest

from miniraft.api.context import Context
from miniraft.api.direct import DirectStreamCall
from miniraft.api.operations import OPERATIONS
from miniraft.errors import Code, LeaderReplaced
from miniraft.member.lease_deadlines import LeaseTimes
from miniraft.member.primary_lessor import AWAITS_ENTRY
from miniraft.pb.rpc_pb2 import LeaseKeepAliveRequest, LeaseKeepAliveResponse
from miniraft.tasks import Future
from tests.support.memory_service import MemoryService, VirtualHost

TTL = 60
RENEWED = LeaseTimes(TTL, TTL, ())


class Lessor(MemoryService):
    """Keeps the questions that it is asked until the test answers them."""

    def __init__(self):
        super().__init__(host=VirtualHost())
        self.shared = []  # (lease ids, future)
        self.own = []  # those of streams that wait for what the shared ones do not

    async def renew_leases_at_once(self, lease_ids):
        self.shared.append((lease_ids, Future()))
        return await self.shared[-1][1]

    def renew_leases(self, lease_ids):
        self.own.append((lease_ids, Future()))
        return self.own[-1][1]

    def take(self, questions):
        """Returns the only question that is open, and its future."""
        self.host.pass_time(0)
        (question,) = questions
        questions.clear()
        return question

    def renew(self, *lease_ids):
        """Answers the shared question, which has to be about these leases."""
        asked, future = self.take(self.shared)
        assert asked == list(lease_ids)
        future.resolve([RENEWED] * len(asked))


class Client:
    """A stream, and what it was answered."""

    def __init__(self, context, *lease_ids, max_unread=16):
        self.ttls = []  # (lease, its TTL)
        self.ends = []
        self.call = DirectStreamCall(
            context,
            "/etcdserverpb.Lease/LeaseKeepAlive",
            self._responded,
            self.ends.append,
            max_unread=max_unread,
        )
        self.ask(*lease_ids)

    def _responded(self, response):
        answer = LeaseKeepAliveResponse.FromString(response)
        self.ttls.append((answer.ID, answer.TTL))

    def ask(self, *lease_ids):
        for lease_id in lease_ids:
            self.call.add_request(LeaseKeepAliveRequest(ID=lease_id).SerializeToString())


@pytest.fixture
def lessor():
    return Lessor()


@pytest.fixture
def context(lessor):
    return Context(lessor, OPERATIONS, progress_interval_ms=600_000)


def test_what_comes_in_together_is_one_question_and_what_comes_meanwhile_the_next(lessor, context):
    first, second = Client(context, 1, 2), Client(context, 3)
    asked, future = lessor.take(lessor.shared)
    assert asked == [1, 2, 3]
    second.ask(4)
    first.ask(5)
    lessor.host.pass_time(1000)
    assert (lessor.shared, first.ttls) == ([], [])
    future.resolve([RENEWED, None, RENEWED])
    assert (first.ttls, second.ttls) == ([(1, TTL), (2, 0)], [(3, TTL)])
    lessor.renew(4, 5)
    assert (first.ttls[2:], second.ttls[1:]) == ([(5, TTL)], [(4, TTL)])
    endpoint = context.endpoints["/etcdserverpb.Lease/LeaseKeepAlive"]
    assert (endpoint.messages_received, endpoint.messages_sent) == (5, 5)


def test_a_lease_that_has_to_wait_holds_up_its_own_stream_alone(lessor, context):
    """It may have ended, and is answered once it is revoked."""
    waits, other = Client(context, 1, 2), Client(context, 3)
    lessor.take(lessor.shared)[1].resolve([RENEWED, AWAITS_ENTRY, RENEWED])
    assert (waits.ttls, other.ttls) == ([], [(3, TTL)])
    asked, future = lessor.take(lessor.own)
    assert asked == [1, 2]
    waits.ask(4)
    other.ask(5)
    lessor.renew(5)
    future.resolve([RENEWED, None])
    assert waits.ttls == [(1, TTL), (2, 0)]
    lessor.renew(4)
    assert (waits.ttls[2:], other.ttls[1:]) == ([(4, TTL)], [(5, TTL)])
    assert context.endpoints["/etcdserverpb.Lease/LeaseKeepAlive"].messages_sent == 5


def test_a_question_that_fails_is_asked_again_for_each_stream(lessor, context):
    """The new leader is asked then."""
    clients = [Client(context, 1), Client(context, 2)]
    _, future = lessor.take(lessor.shared)
    lessor.member.raft.leader = 4711
    future.fail(LeaderReplaced())
    assert [asked for asked, _ in lessor.own] == [[1], [2]]
    for _, answer in lessor.own:
        answer.resolve([RENEWED])
    assert [client.ttls for client in clients] == [[(1, TTL)], [(2, TTL)]]
    clients[0].ask(3)
    lessor.renew(3)


def test_each_stream_waits_for_a_leader_by_itself(lessor, context):
    client = Client(context, 1)
    lessor.renew(1)
    lessor.member.raft.leader = 0
    client.ask(2)
    assert lessor.take(lessor.own)[0] == [2]
    assert not lessor.shared


def test_garbage_ends_its_own_stream_alone(lessor, context):
    bad, good = Client(context), Client(context)
    bad.call.add_request(b"\x08")
    good.ask(1)
    asked, future = lessor.take(lessor.own)
    assert asked == [1]
    future.resolve([RENEWED])
    good.ask(2)
    lessor.renew(2)
    assert good.ttls == [(1, TTL), (2, TTL)]
    assert [error.code for error in bad.ends] == [Code.INTERNAL]


def test_a_stream_ends_once_all_is_answered(lessor, context):
    client, other = Client(context, 1), Client(context, 2)
    _, future = lessor.take(lessor.shared)
    client.ask(3)
    client.call.end_requests()
    future.resolve([RENEWED, RENEWED])
    assert lessor.take(lessor.own)[0] == [3]
    other.call.end_requests()
    lessor.host.pass_time(0)
    assert (client.ends, other.ends) == ([], [None])


def test_clients_that_leave_take_nobody_with_them(lessor, context):
    leaves, stays = Client(context, 1), Client(context, 2)
    leaves.call.cancel()
    _, future = lessor.take(lessor.shared)
    other = Client(context, 3)
    other.call.cancel()
    stays.call.cancel()
    future.resolve([RENEWED])
    assert leaves.ttls == stays.ttls == []
    assert not context.waiting
    lessor.host.pass_time(0)
    Client(context, 4)
    lessor.renew(4)


def test_a_client_that_does_not_read_is_not_served_until_it_does(lessor, context):
    client = Client(context, 1, max_unread=1)
    lessor.renew(1)
    client.ask(2)
    lessor.host.pass_time(1000)
    assert not lessor.shared + lessor.own
    client.call.read()
    assert lessor.take(lessor.own)[0] == [2]


def test_a_question_has_a_bound(lessor, context):
    clients = [Client(context, number) for number in range(1500)]
    asked, future = lessor.take(lessor.shared)
    future.resolve([RENEWED] * len(asked))
    lessor.renew(*range(1000, 1500))
    assert [client.ttls for client in clients] == [[(number, TTL)] for number in range(1500)]


def test_a_stream_that_asks_for_much_lets_others_have_their_turn(lessor, context):
    much = Client(context, *range(2500), max_unread=10_000)
    little = Client(context, 4711)
    lessor.renew(*range(1000))
    lessor.renew(4711, *range(1000, 2000))
    assert (len(much.ttls), little.ttls) == (2000, [(4711, TTL)])
    lessor.member.raft.leader = 0
    much.ask(*range(2500, 4000))
    assert lessor.take(lessor.own)[0] == list(range(2000, 3000))


def test_users_need_their_permission_once_authentication_is_on(lessor, context):
    client = Client(context, 1)
    lessor.renew(1)
    lessor.authorization.enabled = True
    client.ask(2)
    lessor.host.pass_time(0)
    assert not lessor.shared + lessor.own
    assert [error.message for error in client.ends] == ["etcdserver: user name is empty"]
