"""Serves the page of a running cluster on 127.0.0.1: its files, a WebSocket and its requests.

GET  /              the page; GET /NAME its scripts, styles and icon
GET  /stream        WebSocket: first {"type": "hello"} with the whole state, then each change
POST /member        kill, stop, pause, resume or restart a member
POST /key           put or get
POST /writer        start or stop writing once a second

A POST that repeats the Idempotency-Key of a recent one gets the same response, and is not carried out again.
"""

from __future__ import annotations

import asyncio
import contextlib
import json
import logging
import secrets
import shlex
import socket
import time
from pathlib import Path
from typing import TYPE_CHECKING, Any

from aiohttp import WSCloseCode, web

from miniraft.cluster.layout import DEFAULT_FOLDER, HOST, ClusterError
from miniraft.cluster.web.counted_writes import MAX_WAITING
from miniraft.cluster.web.guard import protecting_headers, refusal
from miniraft.cluster.web.member_client import MemberClient
from miniraft.cluster.web.members import Members
from miniraft.cluster.web.observer import Observer
from miniraft.cluster.web.records import History, request_record
from miniraft.cluster.web.requests import ANY, BadRequest, read_action, read_key_request, read_writer_switch
from miniraft.cluster.web.writer import Writer

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Awaitable, Callable

    from miniraft.cluster.layout import WebPort
    from miniraft.cluster.supervisor import Supervisor
    from miniraft.cluster.view import Event
    from miniraft.cluster.web.requests import KeyAnswer, KeyRequest

    Handler = Callable[[web.Request], Awaitable[web.StreamResponse]]

MAX_BODY_BYTES = 128 << 10
MAX_PAGES = 32  # open at the same time
MAX_WAITING_REQUESTS = 32
MAX_REMEMBERED_POSTS = 64
SEND_SECONDS = 0.05  # collects changes for this long before they are sent
SHUTDOWN_SECONDS = 1.0
_FILES = Path(__file__).parents[2] / "view" / "page"
_TYPES = {
    ".css": "text/css",
    ".html": "text/html",
    ".js": "text/javascript",
    ".svg": "image/svg+xml",
}


class PageServer:
    """The page's server. `changed` is an observer of the supervisor."""

    def __init__(self, supervisor: Supervisor, members: Members, port: int) -> None:
        self._supervisor = supervisor
        self._members = members
        self._port = port
        self._token = secrets.token_urlsafe(24)
        self._history = History()
        self._observer = Observer()
        self._writer = Writer(members, self._record_write)
        self._pages: dict[web.WebSocketResponse, asyncio.Event] = {}
        self._waiting_requests = 0
        self._posts: dict[str, asyncio.Future[web.Response]] = {}  # by Idempotency-Key, oldest first
        self._headers = protecting_headers(port, (_FILES / "index.html").read_bytes())
        self._files = {
            "/" if file.name == "index.html" else f"/{file.name}": (file.read_bytes(), _TYPES[file.suffix])
            for file in _FILES.iterdir()
            if file.suffix in _TYPES
        }

    def application(self) -> web.Application:
        """Returns the web application."""
        application = web.Application(middlewares=[self._guarded], client_max_size=MAX_BODY_BYTES)
        application.on_response_prepare.append(self._protect)
        application.on_shutdown.append(self._close_pages)
        for path in self._files:
            application.router.add_get(path, self._file)
        application.router.add_get("/stream", self._stream)
        application.router.add_post("/member", self._once(self._member))
        application.router.add_post("/key", self._once(self._key))
        application.router.add_post("/writer", self._once(self._switch_writer))
        return application

    def changed(self, events: list[Event]) -> None:
        """Records what has changed, and sends it to the open pages."""
        now_ms = round(time.time() * 1000, 3)
        records = self._observer.observe(self._supervisor.view(), events, now_ms)
        for record in records:
            self._history.add(record)
        if records:
            self._wake()

    # Checks and headers of every request ---------------------------------------------------
    @web.middleware
    async def _guarded(self, request: web.Request, handler: Handler) -> web.StreamResponse:
        refused = refusal(request.method, request.headers, self._port, self._token)
        if refused is not None:
            return _reply(refused.status, ok=False, message=refused.text)
        try:
            return await handler(request)
        except BadRequest as error:
            return _reply(400, ok=False, message=str(error))
        except ClusterError as error:
            return _reply(409, ok=False, message=str(error))
        except web.HTTPRequestEntityTooLarge:
            return _reply(
                413, ok=False, message=f"the body is too large; send at most {MAX_BODY_BYTES} bytes"
            )

    async def _protect(self, _request: web.Request, response: web.StreamResponse) -> None:
        response.headers.update(self._headers)

    # The page ------------------------------------------------------------------------------
    async def _file(self, request: web.Request) -> web.StreamResponse:
        content, kind = self._files[request.path]
        return web.Response(body=content, content_type=kind, charset="utf-8")

    async def _stream(self, request: web.Request) -> web.StreamResponse:
        if len(self._pages) >= MAX_PAGES:
            return _reply(503, ok=False, message=f"{MAX_PAGES} pages are already open; close one")
        stream = web.WebSocketResponse(heartbeat=20.0, max_msg_size=1024, compress=False)
        await stream.prepare(request)
        self._pages[stream] = asyncio.Event()
        sender = asyncio.get_running_loop().create_task(self._send(stream))
        try:
            async for _message in stream:
                pass  # pages send nothing here; the loop ends when the page disconnects
        finally:
            sender.cancel()
            del self._pages[stream]
        return stream

    async def _send(self, stream: web.WebSocketResponse) -> None:
        """Sends a page the whole state, then each change, as fast as the page receives it."""
        news = self._pages[stream]
        with contextlib.suppress(ConnectionError):
            sent = self._history.end
            await stream.send_str(json.dumps(self._hello()))
            while True:
                await news.wait()
                await asyncio.sleep(SEND_SECONDS)
                news.clear()
                records = self._history.after(sent)
                sent = self._history.end
                message = self._hello() if records is None else self._news(records)
                await stream.send_str(json.dumps(message))

    def _news(self, records: list[dict[str, Any]]) -> dict[str, Any]:
        return {"type": "news", "writer": self._writer.state, "records": records}

    def _hello(self) -> dict[str, Any]:
        layout = self._supervisor.layout
        return {
            "type": "hello",
            "token": self._token,
            "folder": str(layout.folder),
            "arguments": _arguments(layout.folder),
            "etcdctl": "etcdctl-py",
            "members": [
                {
                    "number": member.number,
                    "name": member.name,
                    "url": layout.client_url(member),
                    "start": shlex.join(("miniraft", *layout.member_flags(member))),
                }
                for member in layout.members
            ],
            "writer": self._writer.state,
            "sinceMs": self._history.since_ms,
            "records": self._history.all(),
        }

    def _wake(self) -> None:
        for news in self._pages.values():
            news.set()

    async def _close_pages(self, _application: web.Application) -> None:
        await self._writer.close()
        for stream in list(self._pages):
            await stream.close(code=WSCloseCode.GOING_AWAY, message=b"the cluster is stopping")

    # Requests of the page ------------------------------------------------------------------
    def _once(self, carry_out: Callable[[bytes], Awaitable[web.Response]]) -> Handler:
        async def handle(request: web.Request) -> web.StreamResponse:
            body, key = await request.read(), request.headers.get("Idempotency-Key")
            if key is None:
                return await carry_out(body)
            if key not in self._posts:
                if len(self._posts) == MAX_REMEMBERED_POSTS:
                    del self._posts[next(iter(self._posts))]
                self._posts[key] = asyncio.ensure_future(carry_out(body))
            first = await self._posts[key]
            return web.json_response(text=first.text, status=first.status)  # a Response is sent only once

        return handle

    async def _member(self, body: bytes) -> web.Response:
        action = read_action(body)
        return _reply(200, ok=True, message=await self._supervisor.execute(action.command, action.member))

    async def _key(self, body: bytes) -> web.Response:
        parsed = read_key_request(body)
        if self._waiting_requests >= MAX_WAITING_REQUESTS:
            text = f"{MAX_WAITING_REQUESTS} requests are already pending; wait until one has finished"
            return _reply(429, ok=False, message=text)
        self._waiting_requests += 1
        time_ms = round(time.time() * 1000, 3)
        try:
            answer = await self._members.ask(parsed)
        finally:
            self._waiting_requests -= 1
        self._add_record(request_record(parsed, answer, time_ms, writer=False))
        return web.json_response(answer._asdict())

    async def _switch_writer(self, body: bytes) -> web.Response:
        switch = read_writer_switch(body)
        if switch.member != ANY:
            self._supervisor.layout.member(switch.member)
        message = self._writer.switch(switch)
        self._wake()
        return _reply(200, ok=True, message=message)

    def _record_write(self, request: KeyRequest, answer: KeyAnswer, time_ms: float) -> None:
        self._add_record(request_record(request, answer, time_ms, writer=True))

    def _add_record(self, record: dict[str, Any]) -> None:
        self._history.add(record)
        self._wake()


def _reply(status: int, *, ok: bool, message: str) -> web.Response:
    return web.json_response({"ok": ok, "message": message}, status=status)


def _arguments(folder: Path) -> str:
    """Returns the --data-dir option that commands such as `miniraft cluster kill n1` need, if any."""
    return "" if folder == Path(DEFAULT_FOLDER).absolute() else f" --data-dir {shlex.quote(str(folder))}"


@contextlib.asynccontextmanager
async def served_page(supervisor: Supervisor, where: WebPort) -> AsyncIterator[str]:
    """Serves the page while the body runs. Yields an empty text, or the reason if it cannot be served.

    Raises ClusterError if the port was set by the user and cannot be used. If the default port cannot be
    used, the cluster runs without the page.
    """
    if where.port is None:
        yield ""
        return
    try:
        listener = _listen(where.port)
    except OSError as error:
        problem = f"port {where.port} for the page cannot be used: {error.strerror}"
        if where.chosen:
            raise ClusterError(f"{problem}; choose another --web-port, or --no-web") from None
        yield f"no page in the browser: {problem}; choose one with --web-port"
        return
    layout = supervisor.layout
    with contextlib.closing(MemberClient(layout, MAX_WAITING_REQUESTS + MAX_WAITING)) as client:
        members = Members(layout, supervisor.view, client.exchange, time.monotonic)
        server = PageServer(supervisor, members, where.port)
        runner = web.AppRunner(
            server.application(),
            access_log=None,
            logger=_silent(),
            handle_signals=False,
            shutdown_timeout=SHUTDOWN_SECONDS,
        )
        await runner.setup()
        try:
            await web.SockSite(runner, listener).start()
            supervisor.observers.append(server.changed)
            supervisor.page_url = f"http://{HOST}:{where.port}/"
            yield ""
        finally:
            await runner.cleanup()


def _listen(port: int) -> socket.socket:
    """Returns a listening socket that is bound to 127.0.0.1 only. Raises OSError."""
    listener = socket.socket()
    try:
        listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        listener.bind((HOST, port))
        listener.listen()
    except OSError:
        listener.close()
        raise
    return listener


def _silent() -> logging.Logger:
    """Returns a logger that discards aiohttp's messages, since the live view uses the terminal."""
    logger = logging.getLogger("miniraft.cluster.web")
    logger.addHandler(logging.NullHandler())
    logger.propagate = False
    return logger
