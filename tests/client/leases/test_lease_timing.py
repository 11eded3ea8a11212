"""Leases under random failures, in virtual time: when they are lost, and what the client reports."""

import asyncio
import random
import time

import pytest

from miniraft.client import LeaseExpiredError
from miniraft.client import messages as pb
from miniraft.client.rpcs import LEASE_GRANT, LEASE_KEEP_ALIVE, LEASE_REVOKE, MEMBER_LIST
from miniraft.client.runtime.asynchronous import EventLoop
from miniraft.client.runtime.threads import Threads
from miniraft.client.transport.interfaces import RpcFailure
from miniraft.errors import Code
from tests.client.virtual import ADDRESSES, StreamOfCalls, client, run, unavailable
from tests.support.narrow_faults import patch_in_this_thread

TTL = 6


class LeaseServer:
    """One lease, reached through members that are sometimes unresponsive, over a slow network."""

    def __init__(self, seed, lost_answers=0.1):
        self.random = random.Random(seed)
        self.lost_answers = lost_answers
        self.silent = set()
        self.expires_at = 0.0
        self.revoked = False

    def alive(self):
        return asyncio.get_running_loop().time() < self.expires_at

    async def call(self, endpoint, path, request, metadata, timeout):
        try:
            async with asyncio.timeout(timeout):
                return await self._serve(endpoint, path)
        except TimeoutError:
            raise RpcFailure(Code.DEADLINE_EXCEEDED, "Deadline Exceeded") from None

    def open(self, endpoint, path, metadata):
        return StreamOfCalls(lambda _: self._serve(endpoint, path))

    async def _serve(self, endpoint, path):
        if path == MEMBER_LIST.path:
            return pb.MemberListResponse(header={"cluster_id": 1}).SerializeToString()
        await asyncio.sleep(self.random.random() * 0.3)
        if endpoint in self.silent:
            await asyncio.sleep(1000)
        if path == LEASE_REVOKE.path:
            self.revoked = True
            return b""
        if path == LEASE_GRANT.path or self.alive():
            self.expires_at = asyncio.get_running_loop().time() + TTL
        if self.random.random() < self.lost_answers:
            raise unavailable()  # the answer is lost
        await asyncio.sleep(self.random.random() * 0.3)
        ttl = TTL if self.alive() else 0
        if path == LEASE_GRANT.path:
            return pb.LeaseGrantResponse(ID=7, TTL=ttl).SerializeToString()
        assert path == LEASE_KEEP_ALIVE.path
        return pb.LeaseKeepAliveResponse(ID=7, TTL=ttl).SerializeToString()


async def observe(server, lease, seconds):
    """Checks every 50 ms that the client does not consider an expired lease alive."""
    for _ in range(int(seconds * 20)):
        assert lease.lost or server.alive(), "an expired lease is considered alive"
        await asyncio.sleep(0.05)


@pytest.mark.medium
def test_an_expired_lease_is_never_considered_alive():
    lost = 0

    async def main(runtime):
        nonlocal lost
        server = LeaseServer(seed)
        async with client(server, runtime).lease(TTL) as lease:
            for _ in range(10):
                server.silent = set(server.random.sample(ADDRESSES, server.random.randint(0, 3)))
                await observe(server, lease, server.random.random() * 8)
            if lease.lost:
                lost += 1
                assert await lease.wait_lost(0)
                with pytest.raises(LeaseExpiredError):
                    lease.check()

    for seed in range(60):
        run(main, seed)
    assert 5 < lost < 60


@pytest.mark.medium
def test_a_lease_is_kept_while_most_members_answer():
    async def main(runtime):
        server = LeaseServer(seed, lost_answers=0)
        async with client(server, runtime).lease(TTL) as lease:
            for _ in range(10):
                server.silent = {server.random.choice(ADDRESSES)}
                await observe(server, lease, server.random.random() * 8)
                assert not lease.lost
        assert lease.lost

    for seed in range(60):
        run(main, seed)


def test_closing_a_lease_revokes_it_and_wakes_waiters():
    async def main(runtime):
        server = LeaseServer(1)
        async with client(server, runtime).lease(TTL) as lease:
            waiting = asyncio.ensure_future(lease.wait_lost())
            assert not await lease.wait_lost(20)
            assert not waiting.done()
        assert await waiting
        assert server.revoked

    run(main, 1)


@pytest.mark.skipif(not hasattr(time, "CLOCK_BOOTTIME"), reason="only Linux has this clock")
@pytest.mark.parametrize("runtime", [Threads, EventLoop])
def test_the_time_that_the_machine_is_suspended_counts(runtime, monkeypatch):
    def after_a_suspension(clock_id, original=time.clock_gettime):
        return original(clock_id) + (3600 if clock_id == time.CLOCK_BOOTTIME else 0)

    before = runtime().now()
    patch_in_this_thread(monkeypatch, time, "clock_gettime", after_a_suspension)
    assert runtime().now() >= before + 3600
