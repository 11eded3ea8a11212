"""A client closes the connections that it no longer uses, without the help of the garbage collector."""

import asyncio
import gc
import threading
import weakref
from contextlib import suppress

import pytest

from miniraft.client import AsyncClient, Client, EtcdError
from miniraft.client import messages as pb
from miniraft.client.rpcs import RANGE, WATCH
from miniraft.client.runtime.threads import clock
from miniraft.client.transport.interfaces import RENEWAL_PATH, RpcFailure
from tests.client.relay import Relay
from tests.support.free_ports import free_port
from tests.support.patience import PATIENCE_SECONDS
from tests.support.server_under_test import FAST_ELECTION, PROGRAMS, running_server
from tests.support.waiting import eventually, run_with_timeout, until

pytestmark = pytest.mark.real_time


GET = pb.RangeRequest(key=b"a").SerializeToString()
GET_LARGE = pb.RangeRequest(key=b"large").SerializeToString()
START_WATCH = pb.WatchRequest(create_request={"key": b"a"}).SerializeToString()
WINDOW_UPDATE = bytes((0, 0, 4, 8, 0, 0, 0, 0, 0, 0, 0, 0, 1))
RENEW = pb.LeaseKeepAliveRequest(ID=1).SerializeToString()


@pytest.fixture(scope="module")
def member(tmp_path_factory):
    directory = tmp_path_factory.mktemp("member")
    with running_server(directory, *FAST_ELECTION, program=PROGRAMS["miniraft"]()) as address:
        with Client(address, timeout=PATIENCE_SECONDS) as client:
            client.put("large", bytes(500_000))
        yield address


@pytest.fixture
def relay(member):
    with Relay(member) as relay:
        yield relay


@pytest.fixture(autouse=True)
def no_collections():
    """A program that is idle, or has a large heap, may not collect garbage for a long time."""
    gc.disable()
    yield
    gc.enable()


class Gate(threading.Event):
    """Stands in for `Relay.passing`: it lets a number of chunks pass, and holds back the others until set."""

    def __init__(self):
        super().__init__()
        self.chunks_left = 1000
        self.is_holding = False

    def wait(self, timeout=None):
        self.chunks_left -= 1
        self.is_holding = self.chunks_left < 0
        return not self.is_holding or super().wait(timeout)


async def give_up(work, when):
    """Starts `work`, and cancels it once the condition `when` holds."""
    task = asyncio.ensure_future(work)
    await eventually(when)
    task.cancel()
    with suppress(asyncio.CancelledError):
        await task


# grpcio -------------------------------------------------------------------------------------
async def a_refused_call(transport, endpoint, _gate):
    with pytest.raises(RpcFailure):
        await transport.call(endpoint, "/unknown/Method", b"", (), PATIENCE_SECONDS)


async def a_cancelled_call(transport, endpoint, gate, path=RANGE.path, request=GET):
    gate.chunks_left = 0
    await give_up(transport.call(endpoint, path, request, (), PATIENCE_SECONDS), lambda: gate.is_holding)
    gate.set()


async def a_call_that_times_out(transport, endpoint, gate, path=RANGE.path, request=GET):
    gate.chunks_left = 0
    with pytest.raises(RpcFailure):
        await transport.call(endpoint, path, request, (), 0.02)
    gate.set()


async def a_renewal(transport, endpoint, _gate):
    await transport.call(endpoint, RENEWAL_PATH, RENEW, (), PATIENCE_SECONDS)


async def a_cancelled_renewal(transport, endpoint, gate):
    await a_cancelled_call(transport, endpoint, gate, RENEWAL_PATH, RENEW)


async def a_renewal_that_times_out(transport, endpoint, gate):
    await a_call_that_times_out(transport, endpoint, gate, RENEWAL_PATH, RENEW)


async def a_stream_that_is_cancelled_while_it_waits(transport, endpoint, _gate):
    stream = transport.open(endpoint, WATCH.path, ())
    await stream.send(START_WATCH)
    await stream.receive(PATIENCE_SECONDS)
    with pytest.raises(TimeoutError):
        await stream.receive(0.01)
    stream.cancel()


async def a_stream_that_is_cancelled_with_an_unread_message(transport, endpoint, _gate):
    stream = transport.open(endpoint, WATCH.path, ())
    await stream.send(START_WATCH)
    await eventually(lambda: stream._received)
    stream.cancel()


async def a_refused_stream(transport, endpoint, _gate):
    stream = transport.open(endpoint, "/unknown/Method", ())
    await stream.send(b"")
    with pytest.raises(RpcFailure):
        await stream.receive(PATIENCE_SECONDS)


@pytest.mark.parametrize("end", ["close", "reconnect"])
@pytest.mark.parametrize(
    "use",
    [
        a_refused_call,
        a_cancelled_call,
        a_call_that_times_out,
        a_renewal,
        a_cancelled_renewal,
        a_renewal_that_times_out,
        a_stream_that_is_cancelled_while_it_waits,
        a_stream_that_is_cancelled_with_an_unread_message,
        a_refused_stream,
    ],
)
def test_grpcio_closes_its_connection_after(relay, use, end):
    async def test():
        async with AsyncClient(relay.address, transport="grpcio", timeout=PATIENCE_SECONDS) as client:
            transport, endpoint = client._connection.transport, client.endpoints[0]
            await client.get("a")
            await use(transport, endpoint, gate)
            assert relay.connections == 1
            if end == "close":
                await client.close()
            else:
                transport.reconnect(endpoint)
            await eventually(lambda: not relay.connections)

    gate = relay.passing = Gate()
    run_with_timeout(test())


def test_grpcio_frees_a_replaced_channel_that_never_connected():
    """Otherwise it would go on dialling, and connect when the member is back."""

    async def test():
        async with AsyncClient(f"127.0.0.1:{free_port()}", transport="grpcio") as client:
            transport, endpoint = client._connection.transport, client.endpoints[0]
            channel = weakref.ref(transport._channel(endpoint))
            with pytest.raises(RpcFailure):
                await transport.call(endpoint, RANGE.path, GET, (), PATIENCE_SECONDS)
            with pytest.raises(RpcFailure):
                await transport.open(endpoint, WATCH.path, ()).receive(PATIENCE_SECONDS)
            transport.reconnect(endpoint)
            await eventually(lambda: channel() is None)

    run_with_timeout(test())


def test_a_blocking_client_on_grpcio_leaves_no_connection(relay):
    with Client(relay.address, transport="grpcio", timeout=PATIENCE_SECONDS) as client:
        with client.watch("a") as watch, client.lock("lock"):
            client.put("a", "1")
            watch.next(PATIENCE_SECONDS)
        with pytest.raises(EtcdError):
            client.get("a", revision=10**9)
    until(lambda: not relay.connections)


# An AsyncClient's own transport -------------------------------------------------------------
def links_of(client):
    return set(client._connection.transport._pool().links.get(client.endpoints[0], ()))


@pytest.mark.parametrize("is_first_call", [False, True])
def test_a_connection_on_which_a_response_has_stalled_is_not_used_again(relay, is_first_call):
    async def test():
        async with AsyncClient(relay.address, timeout=PATIENCE_SECONDS) as client:
            if not is_first_call:
                await client.get("a")
            gate.chunks_left = 6  # of 64 KiB at most
            transport, endpoint = client._connection.transport, client.endpoints[0]
            call = transport.begin(endpoint, RANGE.path, GET_LARGE, (), PATIENCE_SECONDS)
            await give_up(call.answer(PATIENCE_SECONDS), lambda: call.received_bytes and gate.is_holding)
            (stalled,) = links_of(client)
            call._began, stalled.received_at = clock() - 2, clock() - 1
            call.close()
            assert not stalled.http.can_open_stream
            gate.set()
            await client.put("a", "1")

    gate = relay.passing = Gate()
    run_with_timeout(test())


def test_a_connection_that_goes_silent_before_the_response_begins_is_not_used_again(relay):
    async def test():
        async with AsyncClient(relay.address, timeout=PATIENCE_SECONDS) as client:
            await client.get("a")
            (link,) = links_of(client)
            gate.chunks_left = 0
            reading = asyncio.ensure_future(client.get("a"))
            await eventually(lambda: gate.is_holding)
            link.data_received(WINDOW_UPDATE)  # as after the first half of a large request
            assert link.http.can_open_stream
            await eventually(lambda: clock() - link.received_at > 0.1)
            await give_up(reading, lambda: True)
            assert not link.http.can_open_stream

    gate = relay.passing = Gate()
    run_with_timeout(test())


def test_a_call_that_is_cancelled_while_data_arrives_leaves_its_connection_open(relay):
    async def test():
        async with AsyncClient(relay.address, timeout=PATIENCE_SECONDS) as client:
            await client.get("a")
            (link,) = links_of(client)
            gate.chunks_left = 0
            reading = asyncio.ensure_future(client.get("a"))
            await eventually(lambda: gate.is_holding)
            link.received_at = clock() + PATIENCE_SECONDS  # however long the cancellation takes
            await give_up(reading, lambda: True)
            assert link.http.can_open_stream
            gate.set()

    gate = relay.passing = Gate()
    run_with_timeout(test())


def test_a_stalled_call_does_not_end_a_watch_on_its_connection(relay):
    async def test():
        async with AsyncClient(relay.address, timeout=PATIENCE_SECONDS) as client, client.watch("a"):
            (link,) = links_of(client)
            gate.chunks_left = 2
            await give_up(client.get("large"), lambda: gate.is_holding)
            assert link.http.can_open_stream
            gate.set()

    gate = relay.passing = Gate()
    run_with_timeout(test())


def test_a_call_that_has_spent_its_time_on_connecting_leaves_the_connection_to_the_next(relay):
    async def test():
        async with AsyncClient(relay.address, timeout=PATIENCE_SECONDS) as client:
            transport, endpoint = client._connection.transport, client.endpoints[0]
            call = transport.begin(endpoint, RANGE.path, GET, (), PATIENCE_SECONDS)
            await call._start()  # connects and sends, but does not wait for the response
            call.close()
            (link,) = links_of(client)
            assert link.http.can_open_stream

    run_with_timeout(test())
