"""What a starting member may find at a peer URL on loopback: an answer, a late one, or none."""

import re
import socket
from contextlib import asynccontextmanager, closing, contextmanager

from miniraft.common.urls import parse_url
from miniraft.server.network.listener import Listener
from miniraft.server.peers.server import PeerServer
from miniraft.server.tls.context import TlsOptions
from tests.support.doctor import Link
from tests.support.free_ports import free_port


@asynccontextmanager
async def fake_peer(url, reply, tls=None):
    """A member's peer API that answers Describe, and nothing else."""
    listener = Listener(PeerServer(lambda: reply, tls or TlsOptions()), [url], tls)
    await listener.start()
    yield
    await listener.stop(1)


def waits(logged):
    """Returns the members for which a starting member has said that it waits."""
    return [name for _, message, _ in logged for name in re.findall(r"whether (\S+) is running", message)]


@asynccontextmanager
async def busy_peer(url, reply, logged):
    """A `fake_peer` that answers only once the caller has said that it waits for it."""
    port = free_port()
    async with fake_peer(f"http://127.0.0.1:{port}", reply):
        with closing(Link(parse_url(url).port, port)) as link:
            link.holds = lambda _first_bytes: not waits(logged)
            yield


def paused_process(url):
    """Returns a socket for which the kernel accepts connections, which nobody reads."""
    return socket.create_server(("127.0.0.1", parse_url(url).port))


@contextmanager
def dropped_packets(url):
    """Fills a socket's backlog. Linux then drops further connections, like a host that is off."""
    address = ("127.0.0.1", parse_url(url).port)
    with socket.create_server(address, backlog=0), socket.create_connection(address):
        yield
