"""A socket can close between the moment that output is ready and the moment that it is written."""

import asyncio
import socket

import uvloop

from miniraft.http.http2 import Http2Settings
from miniraft.server.calls import Call, ClientConnection


def test_output_for_a_closed_socket_is_dropped():
    async def scenario():
        loop, errors = asyncio.get_running_loop(), []
        loop.set_exception_handler(lambda _, context: errors.append(context))
        ours, theirs = socket.socketpair()
        with theirs:
            transport, connection = await loop.create_connection(
                lambda: ClientConnection("localhost", Http2Settings(), 1000), sock=ours
            )
            await asyncio.sleep(0)  # until the write of the preface has had its turn
            transport.abort()  # as after a reset: the connection learns of it in the loop's next turn
            Call(connection.http, "/etcdserverpb.KV/Range", 1000, ()).send_message(b"")
            await asyncio.sleep(0)
        return errors

    assert uvloop.run(scenario()) == []
