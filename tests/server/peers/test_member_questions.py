"""Unary calls between members, and agreement on the cluster version."""

from unittest.mock import AsyncMock, Mock

import pytest

from miniraft.errors import Code, EtcdError
from miniraft.member.host import CHECK_LEARNER, HASH_KEYSPACE, PeerUnreachableError
from miniraft.server.peers.dialing import CALL_KEY, SERVICE
from miniraft.server.peers.questions import QuestionChannel
from tests.support.servers import TestCluster, single_config, start_server
from tests.support.waiting import eventually, run_with_timeout

pytestmark = pytest.mark.real_time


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


def test_a_call_that_crosses_a_goaway_is_repeated_with_its_key_on_a_new_connection():
    def retire(*_):
        old.http.is_closing = True
        raise EtcdError(Code.UNAVAILABLE, "the stream was refused")

    old = Mock(ask=AsyncMock(side_effect=retire), http=Mock(is_closing=False, is_over=False))
    new = Mock(ask=AsyncMock(return_value=b"answer"))
    channel = QuestionChannel(old, AsyncMock(return_value=new))
    arguments = (b"question", 60_000, ((CALL_KEY, b"key"),))
    assert run_with_timeout(channel.ask(HASH_KEYSPACE, *arguments)) == b"answer"
    new.http.allow_messages.assert_called_once_with(old.http.max_message_bytes)
    channel.close()
    for connection in (old, new):
        connection.ask.assert_awaited_once_with(SERVICE + HASH_KEYSPACE, *arguments)
        connection.close.assert_called_once()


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
