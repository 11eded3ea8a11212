"""Sockets at awkward moments: closed before their output is written or as they are opened, or flooded."""

import asyncio
import socket
from unittest.mock import Mock

import pytest
import uvloop

from miniraft.api.application import ClientApi
from miniraft.api.metrics.counters import Metrics
from miniraft.client.transport.async_sockets import _Link
from miniraft.http.http2 import Http2Settings
from miniraft.server.network.calls import ClientConnection, OutgoingCall, connect
from miniraft.server.network.listener import AcceptedConnection, Listener
from tests.api.admission.rig import Member
from tests.http import wire
from tests.support.free_ports import free_port
from tests.support.memory_service import MemoryService
from tests.support.waiting import eventually

pytestmark = pytest.mark.real_time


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
            OutgoingCall(connection.http, "/etcdserverpb.KV/Range", 1000, ()).send_message(b"")
            await asyncio.sleep(0)
        return errors

    assert uvloop.run(scenario()) == []


@pytest.mark.parametrize(
    ("broken", "callback"),
    [
        ("receive", lambda connection: connection.process(b"bytes that had to wait")),
        ("take_output", ClientConnection.write_output),
        ("writing_resumed", ClientConnection.resume_writing),
        ("advance", ClientConnection.check_timeouts),
    ],
)
def test_an_unexpected_error_in_a_connection_ends_it_without_reaching_the_loop(
    monkeypatch, caplog, broken, callback
):
    async def scenario():
        ours, theirs = socket.socketpair()
        with theirs:
            transport, connection = await asyncio.get_running_loop().create_connection(
                lambda: ClientConnection("localhost", Http2Settings(), 1000), sock=ours
            )
            monkeypatch.setattr(type(connection.http), broken, Mock(side_effect=KeyError("a bug")))
            callback(connection)
            assert transport.is_closing()

    uvloop.run(scenario())
    assert "KeyError: 'a bug'" in caplog.text


def cancel_when_made(monkeypatch, protocol, task_of):
    """Cancels the task that opens a connection just after `connection_made`. Returns the connections."""
    made, original = [], protocol.connection_made

    def connection_made(connection, transport):
        original(connection, transport)
        made.append(connection)
        asyncio.get_running_loop().call_soon(task_of().cancel)

    monkeypatch.setattr(protocol, "connection_made", connection_made)
    return made


def test_a_call_to_a_peer_that_is_cancelled_as_it_connects_ends_its_connection(monkeypatch):
    async def scenario(port):
        task = asyncio.current_task()
        made = cancel_when_made(monkeypatch, ClientConnection, lambda: task)
        with pytest.raises(asyncio.CancelledError):
            await connect("127.0.0.1", port, None, Http2Settings(), 1000)
        return made[0].http.is_over

    with socket.create_server(("127.0.0.1", 0)) as server:
        assert uvloop.run(scenario(server.getsockname()[1]))


def test_a_client_that_is_cancelled_as_it_connects_stays_cancelled(monkeypatch):
    async def scenario(address):
        task, links = asyncio.current_task(), set()
        cancel_when_made(monkeypatch, _Link, lambda: task)
        with pytest.raises(asyncio.CancelledError):
            await _Link("http://127.0.0.1:1", None, links).start(socket.create_connection(address))
        return links

    with socket.create_server(("127.0.0.1", 0)) as server:
        assert uvloop.run(scenario(server.getsockname())) == set()


def test_a_listener_forgets_a_connection_that_it_gave_up_as_it_arrived(monkeypatch):
    async def scenario(port):
        listener = Listener(ClientApi(MemoryService(), Metrics()), [f"http://127.0.0.1:{port}"])
        made = cancel_when_made(monkeypatch, AcceptedConnection, lambda: next(iter(listener._arrivals)))
        listener.bind()
        await listener.start()
        with socket.create_connection(("127.0.0.1", port)):
            await eventually(lambda: made and not listener._arrivals)
        left = list(listener._connections)
        await listener.stop()
        return left

    assert uvloop.run(scenario(free_port())) == []


def test_a_socket_is_not_read_while_its_queued_input_is_at_the_limit():
    async def scenario():
        member = Member(burst_seconds=0)
        listener = Listener(member.api, [])
        listener.scheduler = member.scheduler
        ours, theirs = socket.socketpair()
        with theirs:
            transport, connection = await asyncio.get_running_loop().connect_accepted_socket(
                lambda: AcceptedConnection(listener), ours
            )
            connection.data_received(wire.PREFACE + wire.settings())
            for _ in range(100):
                connection.data_received(wire.frame(0xFF, 0, 0, bytes(16_000)))  # of an unknown type
            assert not transport.is_reading()
            connection.write_output()
            assert not transport.is_reading()
            member.run(500)
            assert transport.is_reading()
            transport.abort()

    asyncio.run(scenario())
