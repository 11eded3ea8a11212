"""What a start does not wait for."""

import asyncio

import pytest

from tests.support.patience import PATIENCE_SECONDS
from tests.support.servers import TestCluster, put

NO_TICKS = {"heartbeat_interval_ms": 3_600_000, "election_timeout_ms": 36_000_000}


@pytest.mark.parametrize("pre_vote", [True, False])
def test_a_new_cluster_takes_writes_before_its_first_tick(tmp_path, pre_vote):
    async def scenario():
        async with TestCluster(tmp_path, pre_vote=pre_vote, **NO_TICKS) as cluster:
            for name, server in cluster.servers.items():
                await put(server, name, "1")
                assert server.node.member.raft.ticks == 0

    asyncio.run(scenario())


def test_without_tick_advance_the_first_election_waits_for_a_timeout(tmp_path):
    async def scenario():
        async with TestCluster(tmp_path, initial_election_tick_advance=False) as cluster:
            raft = cluster.servers[await cluster.wait_for_leader()].node.member.raft
            assert raft.ticks >= raft.settings.election_ticks

    asyncio.run(scenario())


def test_a_restarted_follower_serves_before_the_next_tick_and_starts_no_election(tmp_path):
    async def scenario():
        async with TestCluster(tmp_path, **NO_TICKS) as cluster:
            leader = await cluster.wait_for_leader()
            term = cluster.servers[leader].node.member.raft.term
            for name in cluster.followers():
                await cluster.stop(name)
                raft = (await asyncio.wait_for(cluster.start(name), PATIENCE_SECONDS)).node.member.raft
                assert (cluster.leader(), raft.term, raft.campaign_term) == (leader, term, 0)

    asyncio.run(scenario())
