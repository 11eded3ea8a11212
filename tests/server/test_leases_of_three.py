"""Leases in a cluster of three: any member answers for them, and they survive a change of leader."""

import asyncio
import time

import pytest

from miniraft.errors import EtcdError
from miniraft.member.commands import RequestKind
from miniraft.pb.rpc_pb2 import PutRequest
from tests.support.servers import TestCluster, as_asyncio, get
from tests.support.waiting import eventually, run_with_timeout

pytestmark = pytest.mark.real_time


async def put_on_lease(server, key, lease):
    request = PutRequest(key=key.encode(), value=b"v", lease=lease).SerializeToString()
    await as_asyncio(server.node.service.propose(RequestKind.PUT, request))


def test_any_member_answers_for_the_leader(tmp_path):
    async def scenario():
        async with TestCluster(tmp_path) as cluster:
            leader = await cluster.wait_for_leader()
            one, two = (cluster.servers[name].node for name in cluster.followers())
            granted = await as_asyncio(one.service.grant_lease(7, 30))
            assert (granted.lease_id, granted.ttl_seconds) == (7, 30)
            for node in (one, two, cluster.servers[leader].node):
                times = await as_asyncio(node.service.lease_time_to_live(7))
                assert times.granted_ttl_seconds == 30
                assert 25 <= times.remaining_ttl_seconds <= 30
                renewed, unknown = await as_asyncio(node.service.renew_leases([7, 8]))
                assert renewed.granted_ttl_seconds == 30
                assert unknown is None
                assert await as_asyncio(node.service.lease_time_to_live(8)) is None
                renewed, unknown = await as_asyncio(node.service.renew_leases_at_once([7, 8]))
                assert (renewed.granted_ttl_seconds, unknown) == (30, None)
            renewals = await as_asyncio(two.service.renew_leases([7] * 500))
            assert [renewal.granted_ttl_seconds for renewal in renewals] == [30] * 500
            assert cluster.servers[leader].node.member.requests.lessor.counters.renewed == 506

    run_with_timeout(scenario())


def test_the_next_leader_keeps_the_remaining_ttl(tmp_path):
    async def scenario():
        async with TestCluster(tmp_path) as cluster:
            first = await cluster.wait_for_leader()
            asked = time.monotonic()
            await as_asyncio(cluster.servers[first].node.service.grant_lease(7, 20))
            await put_on_lease(cluster.servers[first], "k", 7)
            lease = cluster.servers[first].node.member.keyspace.leases.find(7)
            await eventually(lambda: lease.seconds_left <= 17)
            await cluster.stop(first)
            second = await cluster.wait_for_leader()
            assert second != first
            follower = next(node for name, node in cluster.servers.items() if name != second)
            left = (await as_asyncio(follower.node.service.lease_time_to_live(7))).remaining_ttl_seconds
            # The new leader adds an election timeout to the last checkpoint, and rounds down.
            assert 20 - (time.monotonic() - asked) - 1 <= left <= 17 + 1
            assert get(follower, "k") == "v"

    run_with_timeout(scenario())


def test_a_lease_expires_on_all_members_and_a_late_renewal_fails(tmp_path):
    async def scenario():
        async with TestCluster(tmp_path) as cluster:
            await cluster.wait_for_leader()
            follower = cluster.servers[cluster.followers()[0]]
            granted = await as_asyncio(follower.node.service.grant_lease(0, 0))
            assert granted.ttl_seconds == 1
            await put_on_lease(follower, "k", granted.lease_id)
            # The leader's clock stops while it is stalled, so on a busy machine a renewal may succeed.
            answer = granted
            while answer is not None:
                await asyncio.sleep(1.05)
                (answer,) = await as_asyncio(follower.node.service.renew_leases([granted.lease_id]))
            for server in cluster.servers.values():
                await eventually(lambda server=server: get(server, "k") is None)
                assert list(server.node.member.leases()) == []

    run_with_timeout(scenario())


def test_a_renewal_outlasts_an_election(tmp_path):
    async def scenario():
        async with TestCluster(tmp_path) as cluster:
            first = await cluster.wait_for_leader()
            follower = cluster.servers[cluster.followers()[0]]
            await as_asyncio(follower.node.service.grant_lease(7, 20))
            stopping = asyncio.create_task(cluster.stop(first))
            renewals = [as_asyncio(follower.node.service.renew_leases([7])) for _ in range(20)]
            await stopping
            for (renewal,) in await asyncio.gather(*renewals):
                assert renewal.granted_ttl_seconds == 20

    run_with_timeout(scenario())


def test_a_renewal_fails_without_a_leader(tmp_path):
    async def scenario():
        async with TestCluster(tmp_path) as cluster:
            await cluster.wait_for_leader()
            follower = cluster.servers[cluster.followers()[0]]
            await as_asyncio(follower.node.service.grant_lease(7, 20))
            for name in [name for name, server in cluster.servers.items() if server is not follower]:
                await cluster.stop(name)
            await eventually(lambda: not follower.node.member.raft.leader)
            with pytest.raises(EtcdError) as caught:
                await as_asyncio(follower.node.service.renew_leases([7]))
            assert caught.value.message == "etcdserver: no leader"

    run_with_timeout(scenario())


def test_a_snapshot_includes_the_leases(tmp_path):
    """A member returns after the log was compacted, and gets leases and keys from the snapshot."""

    async def scenario():
        async with TestCluster(tmp_path, snapshot_count=50, snapshot_catchup_entries=5) as cluster:
            leader = await cluster.wait_for_leader()
            away = cluster.followers()[0]
            await cluster.stop(away)
            node = cluster.servers[leader]
            await as_asyncio(node.node.service.grant_lease(7, 60))
            await put_on_lease(node, "k", 7)
            for number in range(200):
                await put_on_lease(node, f"other{number % 7}", 7)
            await eventually(lambda: node.node.member.raft.first_index > 100)
            back = await cluster.start(away)
            await eventually(lambda: back.node.service.revision == node.node.service.revision)
            lease = back.node.member.keyspace.leases.find(7)
            assert b"k" in lease.keys
            assert len(lease.keys) == 8
            await as_asyncio(node.node.service.renew_leases([7]))

    run_with_timeout(scenario())
