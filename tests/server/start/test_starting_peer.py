"""A new member waits for a peer that is still starting, but only until that peer answers."""

import asyncio

import pytest

from miniraft.member.identity import recognition
from miniraft.server.peers.handshake import PeerRefusal, RefusalKind
from miniraft.server.peers.link import PeerLink
from tests.support.servers import TestCluster, linearizable_get, put


@pytest.mark.real_time
def test_an_answer_at_a_url_outside_the_member_list_ends_the_wait(tmp_path, monkeypatch):
    """With SRV discovery, the member list has host names, and a peer may advertise its IP address."""
    attempt, refused = PeerLink._attempt, set()

    async def refuse_once_then_use_another_url(link, url):
        if link not in refused:
            refused.add(link)
            return PeerRefusal(RefusalKind.NOT_READY, "it is starting")
        return await attempt(link, url.replace("127.0.0.1", "localhost"))

    async def scenario():
        async with TestCluster(tmp_path, count=2) as cluster:
            await put(cluster.servers["m1"], "key", "value")
            assert await linearizable_get(cluster.servers["m2"], "key") == "value"

    monkeypatch.setattr(PeerLink, "_attempt", refuse_once_then_use_another_url)
    monkeypatch.setattr(recognition, "_STARTING_PEER_WAIT_MS", 3_600_000)
    asyncio.run(scenario())
