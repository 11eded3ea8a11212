"""Leases, locks and leadership tell the truth: real members and the real client, in virtual time."""

import asyncio
import contextlib
import itertools

import pytest

from miniraft.client import ClosedError, EtcdError, LeaseExpiredError, prefix, put, rpcs
from miniraft.client import messages as pb
from miniraft.client.leases.states import TRANSITIONS, LeaseStates, Occurrence, State
from miniraft.client.transport.interfaces import RpcFailure
from miniraft.errors import Code
from miniraft.testing import SimulatedEtcd, simulate
from tests.client.virtual import StreamOfCalls

TTL = 6


def reachable(state):
    found, new = set(), {state}
    while new := {after for before in new for after in TRANSITIONS[before].values()} - found:
        found |= new
    return found


def test_the_table_is_complete_and_nothing_is_held_twice():
    assert TRANSITIONS.keys() == set(State) == reachable(State.NEW)
    assert {event for events in TRANSITIONS.values() for event in events} == set(Occurrence)
    for state in (State.HELD, State.LOST, State.RELEASED, State.INHERITED):
        assert not reachable(state) & {State.HELD, State.WAITING}
    for state in (State.GRANTING, State.WAITING, State.HELD, State.LOST):
        assert TRANSITIONS[state][Occurrence.FORK] is State.INHERITED, "a child would revoke it"


def test_the_first_cause_of_a_loss_is_its_reason():
    life = LeaseStates()
    for event in (
        Occurrence.OPEN,
        Occurrence.GRANT,
        Occurrence.ENTER,
        Occurrence.REVOCATION,
        Occurrence.PERIOD_END,
        Occurrence.RELEASE,
    ):
        life.report(event)
    assert (life.state, life.reason) == (State.RELEASED, "it expired or was revoked")


class Network:
    """The transport of a client, with faults that a test switches on."""

    def __init__(self, client):
        self.inner = client._connection.transport
        self.is_silent = lambda endpoint, path: False
        self.has_watches = True
        self.change = lambda path, answer: answer
        self.close = self.inner.close
        client._connection = client._connection._replace(transport=self)

    async def call(self, endpoint, path, request, metadata, timeout):
        if self.is_silent(endpoint, path):
            await asyncio.sleep(timeout)
            raise RpcFailure(Code.DEADLINE_EXCEEDED, "Deadline Exceeded")
        return self.change(path, await self.inner.call(endpoint, path, request, metadata, timeout))

    def open(self, endpoint, path, metadata):
        if path == rpcs.LEASE_KEEP_ALIVE.path:
            return StreamOfCalls(lambda request: self.call(endpoint, path, request, metadata, 1000))
        return self.inner.open(endpoint if self.has_watches else "http://nobody:2379", path, metadata)


def in_virtual_time(test):
    """Runs `test(client, operator)`, two clients of three healthy members. Nothing may be left afterwards."""

    async def program(cluster):
        cluster.heal()
        async with cluster.client() as client, cluster.client(timeout=60) as operator:
            await operator.get("ready")
            await test(client, operator)
            await asyncio.sleep(TTL + 2)
            assert (await operator.leases.list(), await operator.get_range(prefix("L/"))) == ((), ())

    def run():
        simulate(program, runs=1, timeout=3600)

    run.__name__, run.__doc__ = test.__name__, test.__doc__
    return run


def now():
    return asyncio.get_running_loop().time()


async def queue(operator):
    return await operator.get_range(prefix("L/"), sort_by="create")


async def waiting(lock):
    task = asyncio.ensure_future(lock.acquire())
    await asyncio.sleep(1)
    assert not task.done()
    return task


@pytest.mark.medium
@in_virtual_time
async def test_a_deleted_key_or_revoked_lease_is_reported_at_once(client, operator):
    removals = (lambda pair: operator.delete(pair.key), lambda pair: operator.leases.revoke(pair.lease))
    for remove, held_seconds in itertools.product(removals, (0, 30)):
        async with client.election("L").campaign("a", ttl=60) as leadership:
            assert not await leadership.wait_lost(held_seconds)
            await remove(await operator.get(leadership.key))
            assert await leadership.wait_lost(0.5)
            with pytest.raises(LeaseExpiredError, match="its key was deleted"):
                leadership.check()


@pytest.mark.medium
@in_virtual_time
async def test_without_a_watch_a_deletion_is_reported_within_the_ttl(client, operator):
    """Even if the lease can be renewed but the key cannot be read."""
    network = Network(client)
    network.has_watches = False
    for unanswered, seconds in ((None, TTL / 3 + 0.1), (rpcs.RANGE.path, TTL)):
        async with client.election("L").campaign("a", ttl=TTL) as leadership:
            assert not await leadership.wait_lost(20)
            network.is_silent = lambda _, path, unanswered=unanswered: path == unanswered
            await operator.delete(leadership.key)
            assert await leadership.wait_lost(seconds)


@in_virtual_time
async def test_a_compaction_neither_ends_a_lock_nor_its_watch(client, operator):
    async with client.election("L").campaign("a", ttl=60) as leadership:
        await operator.put("other", "")
        await operator.compact((await operator.put("other", "")).revision)
        assert not await leadership.wait_lost(2)
        await operator.delete(leadership.key)
        assert await leadership.wait_lost(0.5)


@in_virtual_time
async def test_a_revoked_lease_is_reported_with_its_next_renewal(client, operator):
    async with client.lease(TTL) as lease:
        await operator.leases.revoke(lease)
        assert await lease.wait_lost(TTL / 3 + 0.1)


@in_virtual_time
async def test_a_lease_with_the_same_id_in_another_cluster_is_not_ours(client, operator):
    def from_another_cluster(_, answer):
        return answer + pb.LeaseKeepAliveResponse(header={"cluster_id": 99}).SerializeToString()

    network = Network(client)
    async with client.lease(TTL, 4711) as lease:
        network.change = from_another_cluster
        assert await lease.wait_lost(TTL / 3 + 0.1)
        with pytest.raises(LeaseExpiredError, match="another cluster"):
            lease.check()
    assert await operator.leases.list() == (4711,)


@in_virtual_time
async def test_a_waiter_holds_nothing(client, operator):
    lock = client.lock("L", ttl=TTL)
    async with lock:
        pass
    async with operator.lock("L"):
        task = await waiting(lock)
        assert lock.lost
        assert not await client.transaction(if_=[lock.held])
    await task
    assert await client.transaction(if_=[lock.held])
    await lock.release()


@in_virtual_time
async def test_a_waiter_whose_key_is_deleted_queues_again(client, operator):
    lock = client.lock("L", ttl=TTL)
    async with operator.lock("L"):
        task = await waiting(lock)
        deleted = (await queue(operator))[1]
        await operator.delete(deleted.key)
        await asyncio.sleep(TTL / 3 + 0.5)
        assert not task.done()
        assert (await queue(operator))[1].key == lock.key != deleted.key
        assert deleted.lease not in await operator.leases.list()
    await task
    await lock.release()


@in_virtual_time
async def test_releasing_a_lock_that_is_waited_for_ends_the_wait(client, operator):
    lock = client.lock("L", ttl=60)
    async with operator.lock("L"):
        task = await waiting(lock)
        await lock.release()
        with pytest.raises(LeaseExpiredError, match="given up while it was waited for"):
            await asyncio.wait_for(task, 0.1)


@in_virtual_time
async def test_a_released_lock_guards_no_write_even_if_its_key_is_still_there(client, operator):
    network = Network(client)
    async with client.lock("L", ttl=TTL) as lock:
        network.is_silent = lambda _, path: path == rpcs.LEASE_REVOKE.path
        releasing = asyncio.ensure_future(lock.release())
        await asyncio.sleep(1)
        assert await operator.get(lock.key)
        assert not await client.transaction(if_=[lock.held], then=[put("late", "")])
        await releasing
        await lock.acquire()
        network.is_silent = lambda *_: False


@pytest.mark.medium
@in_virtual_time
async def test_cancellation_at_any_moment_leaves_nothing_held(client, operator):
    """The key is gone at once. A lease whose id never arrived has no keys, and expires."""
    handles = (
        lambda: client.lock("L", ttl=TTL),
        lambda: client.election("L").campaign("a", ttl=TTL),
        lambda: client.lease(TTL),
    )

    async def use(handle):
        async with handle:
            await client.get("a")

    for make, cancels in itertools.product(handles, (1, 2)):
        for step in itertools.count():
            handle = make()
            task = asyncio.ensure_future(use(handle))
            await asyncio.sleep(step * 0.003)
            if task.done():
                break
            for _ in range(cancels):
                task.cancel()
                await asyncio.sleep(0.001)
            await asyncio.wait([task])
            assert handle.lost
            await asyncio.sleep(0.2)
            assert await queue(operator) == ()
        assert step > 5, "too few moments were tried"


@in_virtual_time
async def test_a_member_that_does_not_answer_costs_a_new_lease_none_of_its_time(client, operator):
    network = Network(client)
    for make in (lambda: client.lease(3), lambda: client.lock("L", ttl=3)):
        paused = client._connection.endpoints.current
        network.is_silent = lambda endpoint, _, paused=paused: endpoint == paused
        async with make() as handle:
            assert not handle.lost
            assert not await handle.wait_lost(10)


@in_virtual_time
async def test_the_timeout_of_a_lock_bounds_its_requests_too(client, operator):
    network = Network(client)
    for rpc in (rpcs.LEASE_GRANT, rpcs.TXN):
        network.is_silent = lambda _, path, rpc=rpc: path in (rpc.path, rpcs.LEASE_REVOKE.path)
        began = now()
        with pytest.raises(TimeoutError, match=r"not acquired within 2 s: .*Deadline Exceeded"):
            await client.lock("L", ttl=TTL, timeout=2).acquire()
        assert 2 <= now() - began < 3


@in_virtual_time
async def test_closing_the_client_loses_everything_at_once(client, operator):
    lock = client.lock("L", ttl=TTL)
    await lock.acquire()
    waits = [asyncio.ensure_future(lock.wait_lost()), await waiting(client.lock("L", ttl=TTL))]
    await client.close()
    assert lock.lost
    assert await asyncio.wait_for(waits[0], 0.1)
    with pytest.raises(ClosedError):
        await asyncio.wait_for(waits[1], 0.1)


def test_a_paused_program_finds_its_lock_lost_permanently(monkeypatch):
    """Before its background work has run, and although the cluster would still renew the lease."""
    with SimulatedEtcd() as etcd:
        runtime = etcd.client._connection.runtime
        lock = etcd.client.lock("L", ttl=TTL)
        lock.acquire()
        later = runtime.now() + TTL
        with monkeypatch.context() as paused:
            paused.setattr(runtime, "now", lambda: later)
            assert lock.lost
        etcd.client.get("a")
        assert lock.lost
        with etcd.client.lock("L", timeout=2 * TTL):
            assert not etcd.client.transaction(if_=[lock.held])


@pytest.mark.medium
def test_two_programs_never_both_believe_that_they_hold_a_lock():
    """While members crash, connections break, and programs are paused and cancelled."""
    turns = []

    async def program(cluster):
        locks = [cluster.client(timeout=2).lock("L", ttl=2) for _ in range(3)]
        turns.append([])

        async def contend(number, lock):
            while now() < 25:
                with contextlib.suppress(EtcdError, TimeoutError):
                    async with asyncio.timeout(0.7 * (1 + len(turns[-1]) % 7)), lock:
                        turns[-1].append((number, lock.token, now()))
                        assert [other for other in locks if not other.lost] == [lock]
                        await lock.wait_lost(1)
                assert lock.lost

        await asyncio.gather(*itertools.starmap(contend, enumerate(locks)))
        await asyncio.sleep(5)
        assert await cluster.client().leases.list() == ()

    simulate(program, runs=6)
    simulate(program, runs=1, seed=6)
    assert sum(map(len, turns)) > 50
    assert turns[-1] == turns[-2], "a seed gave two different runs"
