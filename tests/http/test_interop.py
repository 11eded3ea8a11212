"""Interoperability with other implementations of HTTP/2 and gRPC: grpcio, h2, curl and nghttp2."""

import asyncio
import random
import subprocess

import grpc
import grpc.aio
import h2.config
import h2.connection
import h2.events
import h2.settings
import pytest

from miniraft.errors import Code
from miniraft.http.grpc import GrpcClientCall, GrpcServerCall, UnknownMethodCall, is_grpc
from miniraft.http.http2 import Http2Exchange
from tests.http.driver import connect, running_loop, served
from tests.http.wire import REQUEST, Server
from tests.support.patience import PATIENCE_SECONDS
from tests.support.requirements import require_program
from tests.support.waiting import until

SIZES = [0, 1, 100, 16_379, 16_380, 70_000, 3_000_000]
TEXT = "not so: 100 % – ünïcödé\nsecond line"
PLENTY = [("grpc.max_receive_message_length", -1), ("grpc.max_send_message_length", -1)]
OWN_CONNECTION = [*PLENTY, ("grpc.use_local_subchannel_pool", 1)]


# Our server -------------------------------------------------------------------------------------
class Echo(GrpcServerCall):
    gone = 0

    def message_received(self, message):
        method = self.head.path.rpartition("/")[2]
        if method == "unary":
            self.respond(message)
        elif method == "reject":
            self.finish_call(Code.FAILED_PRECONDITION, TEXT, [(b"miniraft-refusal", b"wrong-cluster")])
        elif method == "stream":
            self.send_message(message)
            self.message_consumed(len(message))

    def requests_ended(self):
        if self.head.path.endswith("/stream"):
            self.finish_call(Code.OK)

    def client_gone(self):
        Echo.gone += 1


class Page:
    """Responds with the size of the request's body and the number of bytes given in the query."""

    def __init__(self, exchange):
        self.exchange = exchange
        self.size = 0

    def body_received(self, data, *, ended):
        self.size += len(data)
        self.exchange.consumed(len(data))
        if ended:
            text = b"%d\n" % self.size
            self.exchange.respond(200, ((b"x-by", b"us"),), text + b"x" * int(self.exchange.head.query or 0))

    def capacity_available(self):
        pass

    def client_gone(self):
        pass


def open_stream(connection, stream_id, head):
    if not is_grpc(head.header(b"content-type")):
        exchange = Http2Exchange(connection, stream_id, head)
        exchange.receiver = Page(exchange)
        return exchange
    if not head.path.startswith("/t.T/"):
        return UnknownMethodCall(connection, stream_id, head)
    return Echo(connection, stream_id, head)


@pytest.fixture(scope="module")
def server():
    with served(open_stream) as (port, connections, loop):
        yield port, connections, loop


@pytest.fixture
def channel(server):
    port, _, _ = server
    with grpc.insecure_channel(f"ipv4:127.0.0.1:{port},127.0.0.1:{port}", OWN_CONNECTION) as channel:
        yield channel


@pytest.mark.real_time
def test_calls_from_grpcio(channel):
    call = channel.unary_unary("/t.T/unary")
    for size in SIZES:
        assert call(b"x" * size, timeout=10 + size / 1000) == b"x" * size
    futures = [call.future(b"%d" % number, timeout=10 + number / 100) for number in range(500)]
    assert [future.result() for future in futures] == [b"%d" % number for number in range(500)]
    streamed = channel.stream_stream("/t.T/stream")(iter([b"y" * size for size in SIZES]))
    assert [len(message) for message in streamed] == SIZES


@pytest.mark.real_time
def test_errors_in_grpcio(channel):
    def error_of(method, message=b"", **more):
        with pytest.raises(grpc.RpcError) as caught:
            channel.unary_unary(method)(message, **more)
        return caught.value

    error = error_of("/t.T/reject")
    assert (error.code(), error.details()) == (grpc.StatusCode.FAILED_PRECONDITION, TEXT)
    assert ("miniraft-refusal", "wrong-cluster") in tuple(error.trailing_metadata())
    assert error_of("/t.U/unary").code() is grpc.StatusCode.UNIMPLEMENTED
    assert error_of("/t.T/unary", b"x" * 17_000_000).code() is grpc.StatusCode.RESOURCE_EXHAUSTED
    squeezed = error_of("/t.T/unary", b"s" * 999, compression=grpc.Compression.Deflate)
    assert squeezed.code() is grpc.StatusCode.UNIMPLEMENTED
    unary = channel.unary_unary("/t.T/unary")
    assert unary(b"s" * 999, compression=grpc.Compression.Gzip) == b"s" * 999
    gone = Echo.gone
    assert error_of("/t.T/silent", timeout=0.1).code() is grpc.StatusCode.DEADLINE_EXCEEDED
    assert channel.unary_unary("/t.T/unary")(b"still here") == b"still here"
    assert Echo.gone == gone + 1


@pytest.mark.real_time
def test_grpcio_reconnects_after_drain(server):
    port, connections, loop = server
    with grpc.insecure_channel(f"127.0.0.1:{port}", OWN_CONNECTION) as channel:
        call = channel.unary_unary("/t.T/unary")
        assert call(b"x") == b"x"
        drained = connections[-1]
        loop.call(drained.drain)
        # A call may still use the old connection, until grpcio has read that it is being drained.
        assert call(b"y", wait_for_ready=True) == b"y"
        until(lambda: drained.is_over, "the end of the drained connection")
        assert call(b"z", wait_for_ready=True) == b"z"
        assert connections[-1] is not drained


@pytest.mark.programs
def test_curl(server, tmp_path):
    require_program("curl")
    port, _, _ = server
    body = tmp_path / "body"
    body.write_bytes(b"x" * 2_000_000)
    url = f"http://127.0.0.1:{port}/page?3000000"
    command = ["curl", "-s", "-i", "--http2-prior-knowledge", "--data-binary", f"@{body}", url]
    response = subprocess.run(command, capture_output=True, check=True, timeout=PATIENCE_SECONDS).stdout
    head, _, text = response.partition(b"\r\n\r\n")
    assert head.startswith(b"HTTP/2 200")
    assert b"x-by: us" in head
    assert text == b"2000000\n" + b"x" * 3_000_000


@pytest.mark.programs
def test_nghttp2(server, tmp_path):
    require_program("h2load")
    port, _, _ = server
    message = tmp_path / "message"
    message.write_bytes(b"\0\0\0\0\3abc")
    command = ["h2load", "-n3000", "-c3", "-m50", "-d", str(message)]
    command += [
        "-H",
        "content-type: application/grpc",
        "-H",
        "te: trailers",
        f"http://127.0.0.1:{port}/t.T/unary",
    ]
    report = subprocess.run(
        command, capture_output=True, check=True, timeout=PATIENCE_SECONDS, text=True
    ).stdout
    assert "3000 succeeded, 0 failed, 0 errored" in report
    verbose = subprocess.run(
        ["nghttp", "-v", f"http://127.0.0.1:{port}/page?5"],
        capture_output=True,
        check=True,
        timeout=PATIENCE_SECONDS,
        text=True,
    )
    assert "0\nxxxxx" in verbose.stdout


# Validation by the h2 library ---------------------------------------------------------------------
@pytest.mark.parametrize("seed", range(5))
def test_the_h2_library_accepts_all_output(seed):
    """Makes random calls while the client's settings change; h2 raises an exception on any violation."""
    chance = random.Random(seed)
    client = h2.connection.H2Connection(h2.config.H2Configuration(header_encoding=None))
    client.initiate_connection()
    server = Server(preface=b"", stream=open_stream)
    bodies, ended, requested = {}, set(), []
    while len(ended) < 60:
        if len(requested) < 60 and chance.random() < 0.5:
            stream = client.get_next_available_stream_id()
            requested.append(stream)
            size = chance.choice((0, 10, 40_000))
            path = b"/page?%d" % size
            client.send_headers(
                stream, [*REQUEST[:2], (b":path", path), REQUEST[3], (b"content-type", b"x/y")]
            )
            client.send_data(stream, b"abc", end_stream=True, pad_length=chance.choice((None, 0, 9)))
            bodies[stream] = [size + 2, 0]
        if chance.random() < 0.1:
            names = h2.settings.SettingCodes
            name, values = chance.choice(
                [
                    (names.INITIAL_WINDOW_SIZE, (100, 65_535, 200_000)),
                    (names.MAX_FRAME_SIZE, (16_384, 50_000, 2**24 - 1)),
                    (names.HEADER_TABLE_SIZE, (0, 200, 4096, 9999)),
                ]
            )
            client.update_settings({name: chance.choice(values)})
        data = client.data_to_send()
        cut = chance.randint(0, len(data))
        for piece in (data[:cut], data[cut:]):
            if piece:
                server.connection.receive(piece)
        for event in client.receive_data(server.connection.take_output()):
            if isinstance(event, h2.events.DataReceived):
                bodies[event.stream_id][1] += len(event.data)
                client.acknowledge_received_data(event.flow_controlled_length, event.stream_id)
            elif isinstance(event, h2.events.StreamEnded):
                ended.add(event.stream_id)
    assert all(expected == came for expected, came in bodies.values())
    assert not server.connection.streams


# Our client -------------------------------------------------------------------------------------
class Call(GrpcClientCall):
    def __init__(self, connection, method, **more):
        super().__init__(connection, method, **more)
        self.messages = []
        self.ended = asyncio.get_running_loop().create_future()

    def message_received(self, message):
        self.messages.append(message)
        self.message_consumed(len(message))

    def call_ended(self, status):
        self.ended.set_result(status)


class GrpcioHandlers(grpc.GenericRpcHandler):
    def service(self, details):
        async def unary(request, _call):
            return request

        async def stream(requests, call):
            async for message in requests:
                await call.write(message)

        async def reject(_request, call):
            await call.abort(
                grpc.StatusCode.FAILED_PRECONDITION, TEXT, (("miniraft-refusal", "wrong-cluster"),)
            )

        return {
            "/t.T/unary": grpc.unary_unary_rpc_method_handler(unary),
            "/t.T/stream": grpc.stream_stream_rpc_method_handler(stream),
            "/t.T/reject": grpc.unary_unary_rpc_method_handler(reject),
        }.get(details.method)


@pytest.mark.real_time
def test_calls_to_a_grpcio_server():
    async def scenario():
        server = grpc.aio.server(options=PLENTY)
        server.add_generic_rpc_handlers((GrpcioHandlers(),))
        port = server.add_insecure_port("127.0.0.1:0")
        await server.start()
        client = await connect(port)
        try:
            for method in ("/t.T/unary", "/t.T/stream"):
                for size in SIZES:
                    call = Call(client.connection, method, timeout_ms=10_000)
                    call.send_message(b"x" * size)
                    call.end_requests()
                    assert (await call.ended).code is Code.OK
                    assert call.messages == [b"x" * size]
            call = Call(client.connection, "/t.T/reject")
            call.send_message(b"")
            status = await call.ended
            assert (status.code, status.message) == (Code.FAILED_PRECONDITION, TEXT)
            assert (b"miniraft-refusal", b"wrong-cluster") in status.metadata
            call = Call(client.connection, "/t.T/nothing")
            assert (await call.ended).code is Code.UNIMPLEMENTED
            assert not client.connection.streams
            call = Call(client.connection, "/t.T/stream")
            await server.stop(None)
            assert (await call.ended).code is not Code.OK
            await client.closed
        finally:
            await server.stop(None)
            client.transport.close()

    with running_loop() as loop:
        loop.run(scenario())
