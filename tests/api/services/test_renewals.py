"""Lease renewals of all streams are batched; a stream that needs more than that renews separately."""

import weakref

import pytest

from miniraft.api.context import Context
from miniraft.api.operations import OPERATIONS
from miniraft.api.services import delayed_renewals
from miniraft.common.tasks import InlineFuture
from miniraft.errors import Code, LeaderReplaced
from miniraft.member.leases.deadlines import LeaseTimes
from miniraft.member.leases.primary_lessor import AWAITS_ENTRY
from miniraft.pb.rpc_pb2 import PutRequest
from tests.api.services.keep_alive_client import Client
from tests.support.memory_service import MemoryService, VirtualHost

TTL = 60
RENEWED = LeaseTimes(TTL, TTL)


class Lessor(MemoryService):
    """Holds renewal batches until the test answers them."""

    def __init__(self):
        super().__init__(host=VirtualHost())
        self.shared = []  # (lease ids, future)
        self.separate = []  # the same, for streams that renew separately

    async def renew_leases_at_once(self, lease_ids, prepare):
        self.shared.append((lease_ids, InlineFuture()))
        prepare([LeaseTimes(1, 1)] * len(lease_ids))  # never the final answers, so no client may see them
        return await self.shared[-1][1]

    def renew_leases(self, lease_ids):
        self.separate.append((lease_ids, InlineFuture()))
        return self.separate[-1][1]

    def extended_at_a_tick(self):
        extended = []
        self.extend_leases = extended.extend
        self.tick(10)
        self.host.pass_time(100)
        return sorted(extended)

    def take(self, batches):
        """Removes and returns the only pending batch: (lease ids, future)."""
        self.host.pass_time(0)
        (batch,) = batches
        batches.clear()
        return batch

    def renew(self, *lease_ids):
        """Answers the shared batch, which must contain exactly these leases."""
        requested, future = self.take(self.shared)
        assert requested == list(lease_ids)
        future.resolve([RENEWED] * len(requested))


@pytest.fixture
def lessor():
    return Lessor()


@pytest.fixture
def context(lessor):
    return Context(lessor, OPERATIONS, progress_interval_ms=600_000)


def test_a_request_without_an_id_does_not_renew_the_lease_before_it(lessor, context):
    Client(context, 1, 0, 2)
    lessor.renew(1, 0, 2)


def test_renewals_that_arrive_during_a_batch_form_the_next_batch(lessor, context):
    first, second = Client(context, 1, 2), Client(context, 3)
    requested, future = lessor.take(lessor.shared)
    assert requested == [1, 2, 3]
    second.send(4)
    first.send(5)
    lessor.host.pass_time(1000)
    assert (lessor.shared, first.ttls) == ([], [])
    future.resolve([RENEWED, None, RENEWED])
    assert (first.ttls, second.ttls) == ([(1, TTL), (2, 0)], [(3, TTL)])
    lessor.renew(5, 4)  # the stream that has just been served comes last
    assert (first.ttls[2:], second.ttls[1:]) == ([(5, TTL)], [(4, TTL)])
    endpoint = context.endpoints["/etcdserverpb.Lease/LeaseKeepAlive"]
    assert (endpoint.messages_received, endpoint.messages_sent) == (5, 5)


def test_leases_are_extended_for_as_long_as_their_renewals_wait(lessor, context):
    first = Client(context, 1)
    _, batch = lessor.take(lessor.shared)
    Client(context, 2)  # behind that batch
    assert [lessor.extended_at_a_tick() for _ in range(3)] == [[], [1, 2], [1, 2]]
    batch.resolve([AWAITS_ENTRY])
    lessor.renew(2)
    first.send(3)  # behind a renewal of the same stream
    assert [lessor.extended_at_a_tick() for _ in range(2)] == [[1, 3], [1, 3]]
    first.call.cancel()
    assert [lessor.extended_at_a_tick() for _ in range(2)] == [[1, 3], []]


def test_an_idle_stream_does_not_extend_the_lease_that_it_has_renewed(lessor, context):
    client = Client(context, 1)
    lessor.take(lessor.shared)[1].resolve([AWAITS_ENTRY])
    lessor.take(lessor.separate)[1].resolve([RENEWED])
    assert client.ttls == [(1, TTL)]
    assert [lessor.extended_at_a_tick() for _ in range(3)] == [[], [], []]


def test_a_renewal_counts_even_if_its_client_gives_up_before_the_next_tick(lessor, context):
    Client(context, 1)
    lessor.take(lessor.shared)
    Client(context, 2).call.cancel()
    assert [lessor.extended_at_a_tick() for _ in range(2)] == [[2], [1]]


def test_while_responses_are_not_read_each_renewal_counts_once(lessor, context):
    client = Client(context, 1, max_unread=1)
    lessor.renew(1)
    for lease_id in (1, 2, 1):
        client.send(lease_id)
        assert [lessor.extended_at_a_tick() for _ in range(4)] == [[], [lease_id], [], []]


def test_the_renewals_of_many_streams_are_reported_in_one_message(lessor, context):
    for lease_id in range(1200):
        Client(context, lease_id)
    lessor.extended_at_a_tick()
    reports = []
    lessor.extend_leases = reports.append
    lessor.tick(10)
    lessor.host.pass_time(100)
    assert [sorted(report) for report in reports] == [list(range(1200))]


def test_a_waiting_renewal_extends_no_lease_without_permission(lessor, context):
    lessor.member.keyspace.leases.grant(3, TTL)
    lessor.member.keyspace.put(PutRequest(key=b"secret", lease=3))
    authorization = lessor.authorization
    for name in ("root", "ann"):
        authorization.users.add_user(name, b"", no_password=True)
    authorization.users.grant_role("root", "root")
    authorization.enable()
    token = authorization.tokens.create("letters", 1, "ann")
    Client(context, 1, metadata={b"token": token.encode()}).send(2, 3)
    assert [lessor.extended_at_a_tick() for _ in range(2)] == [[], [1, 2]]
    authorization.tokens.drop_user("ann")
    for metadata in ({}, {b"token": b"wrong.1"}):
        Client(context, 4, metadata=metadata)
    assert [lessor.extended_at_a_tick() for _ in range(2)] == [[1], [1]]  # only the one that was authorized


def test_waiting_renewals_are_refused_at_once_when_authentication_is_enabled(lessor, context):
    clients = [Client(context, 1)]
    lessor.take(lessor.shared)
    clients.append(Client(context, 2))  # behind that batch
    lessor.authorization.users.add_user("root", b"", no_password=True)
    lessor.authorization.users.grant_role("root", "root")
    lessor.authorization.enable()
    assert lessor.extended_at_a_tick() == []
    assert [error.code for client in clients for error in client.ends] == [Code.INVALID_ARGUMENT] * 2


def test_a_lease_that_has_to_wait_blocks_only_its_stream(lessor, context):
    """The lease may have expired; then the response waits for its revocation."""
    waits, other = Client(context, 1, 2), Client(context, 3)
    lessor.take(lessor.shared)[1].resolve([RENEWED, AWAITS_ENTRY, RENEWED])
    assert (waits.ttls, other.ttls) == ([], [(3, TTL)])
    requested, future = lessor.take(lessor.separate)
    assert requested == [1, 2]
    waits.send(4)
    other.send(5)
    lessor.renew(5)
    future.resolve([RENEWED, None])
    assert waits.ttls == [(1, TTL), (2, 0)]
    lessor.renew(4)
    assert (waits.ttls[2:], other.ttls[1:]) == ([(4, TTL)], [(5, TTL)])
    assert context.endpoints["/etcdserverpb.Lease/LeaseKeepAlive"].messages_sent == 5


def test_a_failed_batch_is_retried_separately_for_each_stream(lessor, context):
    """The retries go to the new leader."""
    clients = [Client(context, 1), Client(context, 2)]
    _, future = lessor.take(lessor.shared)
    lessor.member.raft.leader = 4711
    future.fail(LeaderReplaced())
    assert [requested for requested, _ in lessor.separate] == [[1], [2]]
    for _, answer in lessor.separate:
        answer.resolve([RENEWED])
    assert [client.ttls for client in clients] == [[(1, TTL)], [(2, TTL)]]
    clients[0].send(3)
    lessor.renew(3)


def test_each_stream_waits_for_a_leader_by_itself(lessor, context):
    client = Client(context, 1)
    lessor.renew(1)
    lessor.member.raft.leader = 0
    client.send(2)
    assert lessor.take(lessor.separate)[0] == [2]
    assert not lessor.shared


def test_a_malformed_request_ends_only_its_stream(lessor, context):
    bad, good = Client(context), Client(context)
    bad.call.add_request(b"\x08")
    good.send(1)
    requested, future = lessor.take(lessor.separate)
    assert requested == [1]
    future.resolve([RENEWED])
    good.send(2)
    lessor.renew(2)
    assert good.ttls == [(1, TTL), (2, TTL)]
    assert [error.code for error in bad.ends] == [Code.INTERNAL]


def test_a_stream_ends_once_all_is_answered(lessor, context):
    client, other = Client(context, 1), Client(context, 2)
    _, future = lessor.take(lessor.shared)
    client.send(3)
    client.call.end_requests()
    future.resolve([RENEWED, RENEWED])
    assert lessor.take(lessor.separate)[0] == [3]
    other.call.end_requests()
    lessor.host.pass_time(0)
    assert (client.ends, other.ends) == ([], [None])


def test_cancelled_streams_do_not_affect_others(lessor, context):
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
    client.send(2)
    lessor.host.pass_time(1000)
    assert not lessor.shared + lessor.separate
    client.call.read()
    assert lessor.take(lessor.separate)[0] == [2]


def test_the_batch_size_is_bounded(lessor, context):
    clients = [Client(context, number) for number in range(1500)]
    requested, future = lessor.take(lessor.shared)
    future.resolve([RENEWED] * len(requested))
    lessor.renew(*range(1000, 1500))
    assert [client.ttls for client in clients] == [[(number, TTL)] for number in range(1500)]


def test_a_busy_stream_does_not_starve_others(lessor, context):
    busy = Client(context, *range(2500), max_unread=10_000)
    quiet = Client(context, 4711)
    lessor.renew(*range(1000))
    lessor.renew(4711, *range(1000, 2000))
    assert (len(busy.ttls), quiet.ttls) == (2000, [(4711, TTL)])
    lessor.member.raft.leader = 0
    busy.send(*range(2500, 4000))
    assert lessor.take(lessor.separate)[0] == list(range(2000, 3000))


def test_users_need_their_permission_once_authentication_is_on(lessor, context):
    client = Client(context, 1)
    lessor.renew(1)
    lessor.authorization.enabled = True
    client.send(2)
    lessor.host.pass_time(0)
    assert not lessor.shared + lessor.separate
    assert [error.message for error in client.ends] == ["etcdserver: user name is empty"]


def test_a_stream_that_has_left_the_batches_is_woken_by_its_next_request(lessor, context):
    client = Client(context, 1)
    lessor.renew(1)
    lessor.member.raft.leader = 0
    for lease_id in (2, 3):
        client.send(lease_id)
        lessor.take(lessor.separate)[1].resolve([RENEWED])
    assert client.ttls == [(1, TTL), (2, TTL), (3, TTL)]


def test_a_stream_that_fails_while_it_is_answered_ends_alone(lessor, context):
    def fail(_responses):
        raise LeaderReplaced

    broken, other = Client(context, 1), Client(context, 2)
    broken.call.send_all_now = fail
    lessor.renew(1, 2)
    assert [*map(type, broken.ends)] == [LeaderReplaced]
    assert other.ttls == [(2, TTL)]


def test_a_separate_renewal_counts_once_more_when_its_client_gives_up(lessor, context):
    client = Client(context, 1)
    lessor.take(lessor.shared)[1].resolve([AWAITS_ENTRY])
    client.call.cancel()
    assert [lessor.extended_at_a_tick() for _ in range(2)] == [[1], []]


@pytest.mark.parametrize("waiting", [[], [2]])
def test_a_stream_that_has_ended_is_released_even_if_its_client_did_not_read(lessor, context, waiting):
    client = Client(context, 1, max_unread=1)
    lessor.renew(1)
    client.send(*waiting)
    assert [lessor.extended_at_a_tick() for _ in range(2)] == [[], waiting]
    client.call.cancel()
    assert [lessor.extended_at_a_tick() for _ in range(2)] == [waiting, []]
    Client(context, 3)
    lessor.renew(3)  # the last batch refers to its streams
    reference = weakref.ref(client.call)
    del client.call
    assert reference() is None


def test_only_the_new_renewals_of_a_client_that_does_not_read_are_reported(lessor, context):
    client = Client(context, 1, 2, 3, max_unread=1)
    lessor.renew(1, 2, 3)
    client.send(4, 5)
    assert [lessor.extended_at_a_tick() for _ in range(2)] == [[], [4, 5]]


def test_a_long_report_takes_turns_and_is_split_but_not_begun_twice(lessor, context, monkeypatch):
    monkeypatch.setattr(delayed_renewals, "STEP_KEYS", 2)
    monkeypatch.setattr(delayed_renewals, "_MAX_REPORTED", 4)
    client = Client(context, 1)
    lessor.take(lessor.shared)
    client.send(2, 3, 4, 5)
    client.call.add_request(b"\x08")  # malformed
    reports = []
    lessor.extend_leases = reports.append
    for _ in range(3):
        lessor.tick(10)
    assert reports == []
    lessor.host.pass_time(0)
    assert [*map(sorted, reports)] == [[1, 2, 3, 4], [5]]


def test_a_client_without_a_user_extends_no_further_lease_once_authentication_is_on(lessor, context):
    client = Client(context, 1)
    lessor.take(lessor.shared)[1].resolve([AWAITS_ENTRY])
    lessor.authorization.enabled = True
    client.send(2)
    assert [lessor.extended_at_a_tick() for _ in range(2)] == [[], [1]]
