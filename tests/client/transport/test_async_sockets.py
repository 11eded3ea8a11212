"""The transport of an `AsyncClient`."""

import asyncio
import os
import socket

import pytest

from miniraft.client import AsyncClient, EtcdError, prefix
from miniraft.client.transport import sockets
from miniraft.client.transport.async_sockets import AsyncSocketGrpc
from miniraft.client.transport.certificates import TlsFiles, make_context
from miniraft.client.transport.interfaces import ConnectionFailure
from tests.support.certificates import CertificateAuthority
from tests.support.patience import PATIENCE_SECONDS
from tests.support.server_under_test import FAST_ELECTION, PROGRAMS, Tls, running_server
from tests.support.waiting import run_with_timeout

pytestmark = pytest.mark.real_time


MEGABYTE = 1024 * 1024


@pytest.fixture(scope="module", params=["miniraft", "etcd"])
def use_client(request, tmp_path_factory):
    """Runs `test(client, links)`, where `links()` are the client's connections."""
    directory = tmp_path_factory.mktemp(request.param)
    ca = CertificateAuthority(directory)
    issued = ca.issue("server")
    tls = Tls(issued.cert_file, issued.key_file)

    async def run(test):
        async with AsyncClient(address, cacert=ca.cert_file, timeout=PATIENCE_SECONDS) as client:
            await test(client, lambda: client._connection.transport._pool().links[f"https://{address}"])

    with running_server(directory, *FAST_ELECTION, program=PROGRAMS[request.param](), tls=tls) as address:
        yield lambda test: run_with_timeout(run(test))


def test_concurrent_calls_share_a_connection(use_client):
    async def test(client, links):
        await asyncio.gather(*(client.put(f"c/{n}", str(n)) for n in range(100)))
        found = await asyncio.gather(*(client.get(f"c/{n}") for n in range(100)))
        assert [pair.text for pair in found] == [str(n) for n in range(100)]
        assert len(links()) == 1

    use_client(test)


@pytest.mark.parametrize("program", ["miniraft", "etcd"])
def test_a_connection_that_is_full_as_soon_as_it_opens_keeps_its_calls(program, tmp_path):
    async def test(address):
        async with AsyncClient(address, timeout=PATIENCE_SECONDS) as client:
            connecting = asyncio.ensure_future(client.put("a", "1"))
            # Asking in every turn of the loop finds the connection before the task that opens it resumes.
            while not client._connection.transport.open_connection(f"http://{address}"):  # noqa: ASYNC110
                await asyncio.sleep(0)
            await client.put("b", "1")
            await connecting
            assert [(await client.get(key)).version for key in "ab"] == [1, 1]

    flags = (*FAST_ELECTION, "--max-concurrent-streams=1")
    with running_server(tmp_path, *flags, program=PROGRAMS[program]()) as address:
        run_with_timeout(test(address))


def test_an_unread_stream_holds_the_server_back_and_loses_nothing(use_client):
    value = os.urandom(MEGABYTE)

    async def test(client, links):
        async with client.watch(prefix("big/")) as watch:
            for n in range(8):
                await client.put(f"big/{n}", value)
            (link,) = links()
            (stream,) = link.http.streams.values()
            assert sum(map(len, stream._messages)) < 4 * MEGABYTE
            assert [(await watch.next(PATIENCE_SECONDS)).value == value for _ in range(8)] == [True] * 8
        assert len(await client.get_range(prefix("big/"))) == 8, "a response may exceed the window"

    use_client(test)


def test_a_watch_goes_on_after_its_connection_is_lost_and_ends_with_the_client(use_client):
    async def test(client, links):
        async with client.watch("w") as watch:
            (link,) = links()
            link._transport.abort()
            await link.is_lost.wait()
            await client.put("w", "1")
            assert (await watch.next(PATIENCE_SECONDS)).text == "1"
        waiting = asyncio.ensure_future(client.get("w"))
        await client.close()
        assert not links()
        with pytest.raises(EtcdError, match="closed"):
            await waiting

    use_client(test)


def test_a_member_that_stops_answering_is_detected_and_the_call_counts_as_sent(monkeypatch):
    monkeypatch.setattr(
        sockets, "SETTINGS", sockets.SETTINGS._replace(ping_interval_ms=40, ping_timeout_ms=40)
    )

    async def call(url, timeout):
        transport = AsyncSocketGrpc(TlsFiles((None, None, None), make_context))
        with pytest.raises(ConnectionFailure) as failure:
            await transport.call(url, "/a.B/C", b"", (), timeout)
        await transport.close()
        return failure.value

    async def test(listener):
        url = f"http://127.0.0.1:{listener.getsockname()[1]}"
        calling = asyncio.ensure_future(call(url, PATIENCE_SECONDS))
        with (await asyncio.to_thread(listener.accept))[0] as connection:
            connection.send(bytes((0, 0, 0, 4, 0, 0, 0, 0, 0)))  # SETTINGS
            failure = await calling
        assert (failure.message, failure.sent) == ("the other end does not answer pings", True)
        assert not (await call(url, 0.1)).sent, "the server has not greeted this one"

    with socket.create_server(("127.0.0.1", 0)) as listener:
        run_with_timeout(test(listener))
