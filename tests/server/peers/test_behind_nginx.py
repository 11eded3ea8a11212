"""Members that reach each other through nginx, which retires connections with GOAWAY."""

import asyncio
from contextlib import asynccontextmanager

import pytest

from miniraft.member.host import ASK_LEASES, PeerUnreachableError
from miniraft.raft.message import Heartbeat
from miniraft.server.peers import link
from tests.support.free_ports import free_port
from tests.support.patience import PATIENCE_SECONDS
from tests.support.peer_ends import End, bulk_stream, connected, member
from tests.support.proxies import nginx_balancer, running_nginx
from tests.support.waiting import eventually

pytestmark = pytest.mark.programs


@asynccontextmanager
async def second_behind_nginx(directory, settings=""):
    async with End(directory / "1", 1) as one, End(directory / "2", 2) as two:
        port = free_port()
        config = settings + nginx_balancer(port, [two.url.removeprefix("http://")])
        with running_nginx(directory, config, port) as nginx:
            one.transport.set_members([member(2, f"http://{nginx.address}")])
            two.transport.set_members([one.member])
            await bulk_stream(one, two)
            await eventually(lambda: connected(two, one))
            yield one, two, nginx


def ask(one, question=b"ab"):
    return one.transport.ask(2, ASK_LEASES, question, int(PATIENCE_SECONDS * 1000))


def test_questions_move_to_new_connections_and_the_streams_stay(tmp_path):
    async def scenario():
        async with second_behind_nginx(tmp_path, "keepalive_requests 20;") as (one, two, nginx):
            for _ in range(15):
                assert await asyncio.gather(*(ask(one) for _ in range(7))) == [b"ba"] * 7
            await asyncio.to_thread(nginx.reload)
            assert await ask(one, bytes(100_000)) == bytes(100_000)
            one.transport.send([Heartbeat(1, 2, 1, 0)])
            await eventually(lambda: two.messages)
            assert one.transport.statistics[2].disconnections == 0
            connections = one.transport._links[2]._questions._connections
            await eventually(lambda: sum(not known.http.is_over for known in connections) == 2)

    asyncio.run(scenario())


def test_a_failed_connection_for_questions_is_tried_again(tmp_path, monkeypatch):
    async def refuse(*_):
        raise ConnectionRefusedError("refused for the test")

    async def scenario():
        async with second_behind_nginx(tmp_path) as (one, _, nginx):
            await asyncio.to_thread(nginx.reload)
            monkeypatch.setattr(link, "dial", refuse)
            with pytest.raises(PeerUnreachableError, match="refused for the test"):
                await ask(one)
            monkeypatch.undo()
            assert await ask(one) == b"ba"

    asyncio.run(scenario())
