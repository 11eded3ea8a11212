"""Unary calls between members, and agreement on the cluster version."""

import pytest

from miniraft.member.host import CHECK_LEARNER, HASH_KEYSPACE, PeerUnreachableError
from tests.support.servers import TestCluster, single_config, start_server
from tests.support.waiting import eventually, run_with_timeout


def test_a_call_to_an_unknown_member_fails(tmp_path):
    async def scenario():
        server = await start_server(single_config(tmp_path))
        with pytest.raises(PeerUnreachableError, match="member 4d is not a member"):
            await server.node.transport.ask(77, CHECK_LEARNER, b"", 1000)
        await server.stop()

    run_with_timeout(scenario())


def test_the_error_names_the_url_of_an_unreachable_member(tmp_path):
    async def scenario():
        async with TestCluster(tmp_path, 3) as cluster:
            await cluster.wait_for_leader()
            asking, gone = cluster.servers["m1"], cluster.servers["m2"].node.member.member_id
            await cluster.stop("m2")
            with pytest.raises(PeerUnreachableError, match=cluster.peer_urls["m2"]):
                await asking.node.transport.ask(gone, HASH_KEYSPACE, b"", 1000)

    run_with_timeout(scenario())


def test_the_cluster_version_is_the_lowest_member_version(tmp_path):
    async def scenario():
        async with TestCluster(tmp_path, 3) as cluster:
            leader = cluster.servers[await cluster.wait_for_leader()]
            await eventually(lambda: leader.node.member.cluster.version == "3.7.0")
            seen = leader.node.transport.statistics
            assert {metrics.server_version for metrics in seen.values()} == {"3.7.1"}
            older = cluster.servers[cluster.followers()[0]].node.member.member_id
            seen[older].server_version = "3.6.4"
            await eventually(
                lambda: (
                    {server.node.member.cluster.version for server in cluster.servers.values()} == {"3.6.0"}
                ),
                timeout_seconds=20,
            )

    run_with_timeout(scenario())
