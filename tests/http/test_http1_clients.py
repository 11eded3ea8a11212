"""HTTP/1 connections over real sockets, with third-party clients."""

import asyncio
import contextlib
import http.client
import json
import socket
import struct

import aiohttp
import pytest

from miniraft.http.http1 import Http1Connection
from tests.support.http_connections import Request, listening
from tests.support.patience import PATIENCE_SECONDS
from tests.support.requirements import require_program
from tests.support.waiting import eventually

pytestmark = pytest.mark.real_time


LARGE = b"0123456789abcdef" * 64 * 1024  # 1 MiB


class Application:
    """Responds by path: /echo, /large, /lines (one line for each in the body), /wait (never)."""

    def __init__(self):
        self.requests = []

    def connect(self, caller, on_output):
        return Http1Connection(
            caller, lambda exchange: self.requests.append(ConsumedRequest(exchange)), on_output
        )


class ConsumedRequest(Request):
    """One request, which consumes its body as it arrives."""

    def __init__(self, exchange):
        super().__init__(exchange)
        exchange.receiver = self
        self.size = 0
        self.left = 0

    def body_received(self, data, *, ended):
        super().body_received(data, ended=ended)
        self.size += len(data)
        self.exchange.consumed(len(data))
        if self.head.path == "/lines":
            self._answer_lines(data, ended=ended)
        elif self.head.path == "/large" and ended:
            self.exchange.start(200, ())
            self.left = len(LARGE)
            self.capacity_available()
        elif self.head.path == "/echo" and ended:
            answer = {"method": self.head.method.decode(), "size": self.size, "query": self.head.query}
            self.exchange.respond(200, ((b"content-type", b"application/json"),), json.dumps(answer).encode())

    def _answer_lines(self, data, *, ended):
        if len(self.pieces) == 1:
            self.exchange.start(200, ())
        for line in data.splitlines():
            self.exchange.write(b"<", line, b">\n")
        if ended:
            self.exchange.end()

    def capacity_available(self):
        while self.left and self.exchange.has_capacity:
            self.exchange.write(LARGE[:16384])
            self.left -= 16384
            if not self.left:
                self.exchange.end()


def serve(scenario):
    """Starts a server and runs `scenario(application, port)`."""

    async def run():
        application = Application()
        async with asyncio.timeout(PATIENCE_SECONDS), listening(application.connect) as port:
            await scenario(application, port)

    asyncio.run(run())


async def run(program, *arguments):
    """Runs a program; returns its output."""
    process = await asyncio.create_subprocess_exec(
        program, *arguments, stdout=asyncio.subprocess.PIPE, stderr=asyncio.subprocess.PIPE
    )
    output, errors = await process.communicate()
    assert process.returncode == 0, errors.decode()
    return output


@pytest.mark.programs
def test_curl(tmp_path):
    require_program("curl")
    upload = tmp_path / "upload"
    upload.write_bytes(LARGE)

    async def scenario(_application, port):
        echo, large = f"http://127.0.0.1:{port}/echo", f"http://127.0.0.1:{port}/large"
        for arguments, method, size in (
            ((echo,), "GET", 0),
            (("-d", "{}", echo), "POST", 2),
            (("-d", "{}", "--http2", echo), "POST", 2),  # offers an upgrade to HTTP/2, which is ignored
            (("-0", "-d", "{}", echo), "POST", 2),
            (("--data-binary", f"@{upload}", "-H", "Expect: 100-continue", echo), "POST", len(LARGE)),
            (("-T", str(upload), "-H", "Transfer-Encoding: chunked", echo), "PUT", len(LARGE)),
        ):
            answer = json.loads(await run("curl", "-sS", "--expect100-timeout", "20", *arguments))
            assert (answer["method"], answer["size"]) == (method, size)
        for version in ("-0", "--http1.1"):
            assert len(await run("curl", "-sS", version, large)) == len(LARGE)
        assert b"content-length: 42\r\n" in await run("curl", "-sSI", echo)
        codes = await run("curl", "-sS", "-w", "%{num_connects}", echo, echo, "-o", "/dev/null")
        assert codes.decode().endswith("0"), "the second request must reuse the connection"

    serve(scenario)


@pytest.mark.programs
def test_wrk(tmp_path):
    require_program("wrk")
    script = tmp_path / "pipeline.lua"
    script.write_text(
        "init = function() pipeline = string.rep(wrk.format('POST', '/echo', {}, '{}'), 16) end\n"
        "request = function() return pipeline end\n"
    )

    async def scenario(application, port):
        url = f"http://127.0.0.1:{port}/echo"
        report = await run("wrk", "-t1", "-c10", "-d1s", "-s", str(script), url)
        assert b"Non-2xx" not in report
        assert b"Socket errors" not in report
        assert len(application.requests) > 10 * 16, "more than one batch per connection must be answered"

    serve(scenario)


def test_the_standard_library():
    def run_client(port):
        connection = http.client.HTTPConnection("127.0.0.1", port, timeout=PATIENCE_SECONDS)
        for method, body, chunked in (
            ("GET", None, False),
            ("POST", b"x", False),
            ("POST", iter([b"a", b"bc"]), True),
            ("HEAD", None, False),
            ("DELETE", LARGE, False),
        ):
            connection.request(method, "/echo?a", body, encode_chunked=chunked)
            response = connection.getresponse()
            answer = response.read()
            assert response.status == 200
            assert not response.will_close
            if method != "HEAD":
                assert json.loads(answer)["method"] == method
        connection.request("GET", "/large")
        assert len(connection.getresponse().read()) == len(LARGE)
        connection.close()

    async def scenario(application, port):
        await asyncio.to_thread(run_client, port)
        assert [request.size for request in application.requests] == [0, 1, 3, 0, len(LARGE), 0]

    serve(scenario)


def test_aiohttp():
    async def scenario(application, port):
        async def lines():
            for number in range(3):
                await eventually(lambda number=number: len(received) == number)
                yield b"%d\n" % number

        received = []
        async with aiohttp.ClientSession(f"http://127.0.0.1:{port}") as session:
            async with session.post("/lines", data=lines()) as response:
                async for chunk, _ in response.content.iter_chunks():
                    received.append(chunk)
            assert received == [b"<0>\n", b"<1>\n", b"<2>\n"], "responses must precede the end of the request"
            answers = await asyncio.gather(*(session.post("/echo", data=b"x" * size) for size in range(50)))
            assert [(await answer.json())["size"] for answer in answers] == list(range(50))

    serve(scenario)


def test_a_websocket():
    async def scenario(application, port):
        async with aiohttp.ClientSession() as session:
            url = f"http://127.0.0.1:{port}/lines"
            async with session.ws_connect(url, protocols=("Bearer", "token"), autoping=False) as socket:
                assert socket.protocol == "Bearer"
                await socket.send_str("hello")
                assert await socket.receive_str() == "<hello>"
                await socket.ping(b"p")
                assert (await socket.receive()).type == aiohttp.WSMsgType.PONG
                (request,) = application.requests
                await socket.send_bytes(LARGE)
                received = ""
                while len(received) < len(LARGE):
                    received += (await socket.receive_str()).strip("<>")
                assert received.encode() == LARGE
                request.exchange.end()
                assert (await socket.receive()).type == aiohttp.WSMsgType.CLOSE
                assert socket.close_code == 1000
            async with session.ws_connect(url) as socket:
                await socket.send_str("hello")
            await eventually(lambda: application.requests[-1].is_gone)
            assert socket.close_code == 1000
        assert not request.is_gone

    serve(scenario)


# Clients that disconnect while they wait --------------------------------------------------------------
def close_with_a_reset(client):
    client.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
    client.close()


def close_after_another_request(client):
    client.sendall(b"GET /echo HTTP/1.1\r\nHost: x\r\n\r\n")
    client.close()


def close_sending_side(client):
    client.shutdown(socket.SHUT_WR)


@pytest.mark.parametrize(
    "disconnect", [socket.socket.close, close_with_a_reset, close_after_another_request, close_sending_side]
)
def test_a_disconnect_cancels_a_pending_request(disconnect):
    async def scenario(application, port):
        with socket.create_connection(("127.0.0.1", port), PATIENCE_SECONDS) as client:
            client.sendall(b"POST /wait HTTP/1.1\r\nHost: x\r\nContent-Length: 2\r\n\r\n{}")
            await eventually(lambda: application.requests and application.requests[0].has_ended)
            await asyncio.sleep(0.05)
            assert not application.requests[0].is_gone, "the client is still connected"
            disconnect(client)
            await eventually(lambda: application.requests[0].is_gone)
            with contextlib.suppress(OSError):
                assert client.recv(1000).startswith(b"HTTP/1.1 499 ")
                assert client.recv(1000) == b"", "the connection must be closed"
        assert len(application.requests) == 1

    serve(scenario)


def test_an_error_response_reaches_a_client_that_is_still_sending():
    def run_client(port):
        with socket.create_connection(("127.0.0.1", port), PATIENCE_SECONDS) as client:
            client.sendall(b"POST /echo HTTP/1.1\r\nHost: x\r\nContent-Length: x\r\n\r\n")
            with contextlib.suppress(ConnectionError):
                client.sendall(LARGE)
            return client.recv(1000)

    async def scenario(_application, port):
        assert (await asyncio.to_thread(run_client, port)).startswith(b"HTTP/1.1 400 ")

    serve(scenario)
