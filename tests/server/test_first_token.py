"""A member that restarts can serve before its first tick."""

import asyncio

import pytest

from miniraft.member.member import Member
from miniraft.server.server import start_server
from tests.support.free_ports import free_port
from tests.support.patience import PATIENCE_SECONDS
from tests.support.servers import single_config


@pytest.mark.real_time
def test_a_token_from_before_the_first_tick_outlives_it(tmp_path, monkeypatch):
    urls, tick = (f"http://127.0.0.1:{free_port()}",), Member.tick
    config = single_config(
        tmp_path, auth_token_ttl_seconds=10, listen_client_urls=urls, advertise_client_urls=urls
    )

    async def scenario():
        await (await start_server(config)).stop()
        monkeypatch.setattr(Member, "tick", lambda *_: None)
        server = await asyncio.wait_for(start_server(config), PATIENCE_SECONDS)
        try:
            member = server.node.member
            token = member.authorization.tokens.create("letters", 1, "ada")
            tick(member, server.node.now_ms())
            assert member.authorization.tokens.use(token) == "ada"
        finally:
            await server.stop()

    asyncio.run(scenario())
