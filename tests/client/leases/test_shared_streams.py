"""A client's leases and locks share two streams, and do not share their faults."""

import asyncio

import pytest

from miniraft.client import prefix, rpcs
from miniraft.client.transport.interfaces import RpcFailure
from miniraft.errors import Code
from miniraft.testing import simulate
from tests.client.virtual import StreamOfCalls

TTL = 6


class Front:
    """What is in front of the members, with faults for new calls and streams."""

    def __init__(self, client):
        self.inner = client._connection.transport
        self.close = self.inner.close
        self.failure = None
        self.renewal_seconds = None  # a function of the number of the keep-alive stream
        self.opened = []
        self.called = []
        client._connection = client._connection._replace(transport=self)

    def break_watches(self):
        open_stream = self.open
        self.open = lambda endpoint, path, metadata: open_stream(
            "http://nobody:2379" if path == rpcs.WATCH.path else endpoint, path, metadata
        )

    async def call(self, endpoint, path, *arguments):
        self.called.append(path)
        if self.failure:
            raise self.failure
        return await self.inner.call(endpoint, path, *arguments)

    def open(self, endpoint, path, metadata):
        self.opened.append(path)
        number = self.opened.count(path)

        async def answer(request):
            await asyncio.sleep(0 if self.failure else self.renewal_seconds(number))
            return await self.call(endpoint, path, request, metadata, TTL)

        if self.failure or (self.renewal_seconds and path == rpcs.LEASE_KEEP_ALIVE.path):
            return StreamOfCalls(answer)
        return self.inner.open(endpoint, path, metadata)


def in_virtual_time(test, nodes=1):
    """Runs `test(client, front, operator)`."""

    async def program(cluster):
        cluster.heal()
        async with cluster.client() as client, cluster.client(timeout=60) as operator:
            await operator.get("ready")
            await test(client, Front(client), operator)

    simulate(program, runs=1, nodes=nodes)


@pytest.mark.parametrize("nodes", [1, 3])
def test_open_streams_keep_a_lock_only_if_their_member_cannot_be_behind(nodes):
    """As while etcd shuts down."""

    async def test(client, front, operator):
        async with client.lease(TTL) as lease, client.election("L").campaign("a", ttl=TTL) as leadership:
            await asyncio.sleep(0.5)
            front.failure = RpcFailure(Code.UNAVAILABLE, "Connection refused", sent=False)
            assert await leadership.wait_lost(TTL + 2) == (nodes > 1)
            assert not lease.lost
            await operator.delete(leadership.key)
            assert await leadership.wait_lost(0.5)
            front.failure = None
        assert sorted(front.opened) == [rpcs.LEASE_KEEP_ALIVE.path, rpcs.WATCH.path]

    in_virtual_time(test, nodes)


@pytest.mark.parametrize(
    "renewal_seconds",
    [lambda number: 1000 if number < 5 else 0, lambda _: 0.4 * TTL],
    ids=["four streams hang", "all streams are slow"],
)
def test_a_lease_outlasts_silence_at_its_only_endpoint(renewal_seconds):
    async def test(client, front, _):
        front.renewal_seconds = renewal_seconds
        async with client.lease(TTL) as lease:
            await asyncio.sleep(1)
            assert "no answer within 0.5 s" in lease.trouble
            assert not await lease.wait_lost(3 * TTL)

    in_virtual_time(test)


def test_a_lock_outlasts_an_error_that_nobody_knows():
    async def test(client, front, _):
        async with client.lock("L", ttl=TTL) as lock:
            front.failure = RpcFailure(Code.UNKNOWN, "something new")
            await asyncio.sleep(TTL / 2)
            assert "something new" in lock.trouble
            assert len(front.opened) < 30, "no backoff"
            front.failure = None
            assert not await lock.wait_lost(TTL)
            assert lock.trouble == ""

    in_virtual_time(test)


def test_a_waiter_outlasts_an_outage_beyond_the_clients_timeout():
    async def test(client, front, operator):
        lock = client.lock("L", ttl=TTL)
        async with operator.lock("L"):
            waiting = asyncio.ensure_future(lock.acquire())
            await asyncio.sleep(1)
            front.failure = RpcFailure(Code.UNKNOWN, "something new")
            await asyncio.sleep(TTL / 2)
            for _ in range(40):
                assert "something new" in lock.trouble or "no member has answered" in lock.trouble
                await asyncio.sleep(1)
            assert "something new" in lock.trouble
            front.failure = None
            await asyncio.sleep(TTL)
            assert lock.trouble == "it is still waiting for its turn"
        await waiting
        await lock.release()

    in_virtual_time(test)


def test_without_a_watch_a_deletion_ends_only_its_own_lock():
    async def test(client, front, operator):
        front.break_watches()
        locks = [client.lock(f"L{number}", ttl=TTL) for number in range(9)]
        for lock in locks:
            await lock.acquire()
        await operator.delete(locks[5].key)
        assert await locks[5].wait_lost(TTL / 3 + 0.2)
        await asyncio.sleep(TTL)
        assert [lock for lock in locks if lock.lost] == [locks[5]]

    in_virtual_time(test)


def test_one_request_finds_all_keys_that_are_gone_or_were_created_anew():
    async def test(client, front, operator):
        front.break_watches()
        locks = [client.lock(f"{number % 2}/{number}", ttl=60) for number in range(20)]
        for lock in locks:
            await lock.acquire()
        await asyncio.sleep(8)  # by now, the checks are seconds apart
        await operator.delete(prefix("1/"))
        await operator.put(locks[1].key, "")
        front.called.clear()
        assert await locks[-1].wait_lost(30)
        assert [lock for lock in locks if lock.lost] == locks[1::2]
        assert [path for path in front.called if "KV" in path] == [rpcs.TXN.path]

    in_virtual_time(test)


def test_releasing_a_lock_that_was_never_acquired_sends_nothing():
    async def test(client, front, _):
        with pytest.raises(ValueError, match="is not held"):
            await client.lock("L").release()
        assert not front.called

    in_virtual_time(test)
