"""Serves the web UI of a source: its files, a WebSocket and its requests. `session.py` has the messages.

GET  /?secret=S          the HTML page; GET /NAME its scripts, styles and icon
GET  /stream?secret=S    WebSocket: first {"type": "hello"} with the whole state, then each change
GET  /proof?challenge=C  shows an open page that this server knows its secret, see `guard.py`
POST /NAME               a request of the web UI; POST /keys/NAME one of its key browser (`key_routes.py`)

A POST that repeats the Idempotency-Key of a recent one gets the same response, and is not carried out again.
Those for keys only read, and are not remembered.
"""

from __future__ import annotations

import asyncio
import contextlib
import json
import logging
import secrets
import socket
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

from aiohttp import WSCloseCode, web

from miniraft.common.background import keep_running
from miniraft.local.state import ClusterError
from miniraft.view.model.requests import BadRequest
from miniraft.view.sources.counted_writes import PERIOD_SECONDS
from miniraft.view.sources.live import LiveSource
from miniraft.view.sources.member_client import MAX_WAITING_REQUESTS
from miniraft.view.web.guard import is_same_secret, proof, protecting_headers, refusal, valid_names
from miniraft.view.web.key_routes import PATHS, KeyRoutes
from miniraft.view.web.link import SECRET_PARAMETER, issue_link, secret_of
from miniraft.view.web.locked import locked_page
from miniraft.view.web.session import Session

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Awaitable, Callable

    from miniraft.view.model.state import ViewEvent
    from miniraft.view.sources.source import Source
    from miniraft.view.web.link import LinkFile

    Handler = Callable[[web.Request], Awaitable[web.StreamResponse]]

LOOPBACK = "127.0.0.1"
MAX_BODY_BYTES = 128 << 10
MAX_PAGES = 32  # open at the same time
MAX_REMEMBERED_POSTS = 64
SEND_SECONDS = 0.05  # collects changes for this long before they are sent
MAX_SILENCE_SECONDS = 2.0  # then empty news tell the page that what it shows is still the present
SHUTDOWN_SECONDS = 1.0
_FILES = Path(__file__).parents[1] / "page"
_TYPES = {
    ".css": "text/css",
    ".html": "text/html",
    ".js": "text/javascript",
    ".svg": "image/svg+xml",
}


class PageServer:
    """The web UI's HTTP server, for those who have `secret`.

    `link_command` prints the link, if any command does. `is_anywhere`: it listens beyond loopback, see
    `guard.py`.
    """

    def __init__(
        self, source: Source, port: int, secret: str, link_command: str, *, is_anywhere: bool, has_keys: bool
    ) -> None:
        self._session = Session(source)
        self._keys = KeyRoutes(source) if has_keys and isinstance(source, LiveSource) else None
        self._history = source.model.history
        self._port = port
        self._is_anywhere = is_anywhere
        self._secret = secret
        self._link_command = link_command
        self._token = secrets.token_urlsafe(24)
        self._pages: dict[web.WebSocketResponse, asyncio.Event] = {}
        self._woken_at = 0  # the end of the history
        self._waiting_requests = 0
        self._posts: dict[str, asyncio.Future[web.Response]] = {}  # by Idempotency-Key, oldest first
        self._writing: asyncio.Task[None] | None = None
        self._writes: set[asyncio.Task[None]] = set()
        files = {
            f"/{file.name}": file for file in _FILES.iterdir() if file.suffix in _TYPES
        } | source.offer.files
        files["/"] = files.pop("/index.html")
        self._files = {path: (file.read_bytes(), _TYPES[file.suffix]) for path, file in files.items()}

    def application(self) -> web.Application:
        """Returns the web application."""
        application = web.Application(middlewares=[self._guarded], client_max_size=MAX_BODY_BYTES)
        application.on_response_prepare.append(self._protect)
        application.on_shutdown.append(self._close_pages)
        for path in self._files:
            application.router.add_get(path, self._file)
        application.router.add_get("/proof", self._proof)
        application.router.add_get("/stream", self._stream)
        for path in self._session.posts:
            application.router.add_post(path, self._once(partial(self._post, path)))
        if self._keys:
            for path in PATHS:
                application.router.add_post(path, partial(_read_keys, self._keys, path))
        return application

    def changed(self, _events: list[ViewEvent]) -> None:
        """Sends new records to the connected browser tabs. The source calls it as an observer."""
        if self._woken_at != self._history.end:
            self._wake()

    # Checks and headers of every request ---------------------------------------------------
    @web.middleware
    async def _guarded(self, request: web.Request, handler: Handler) -> web.StreamResponse:
        refused = refusal(
            request.method, request.headers, self._port, self._token, is_anywhere=self._is_anywhere
        )
        if refused is not None:
            return _reply(refused.status, ok=False, message=refused.text)
        is_public = request.path in (*self._files, "/proof") and request.path != "/"
        secret = request.query.get(SECRET_PARAMETER, "")
        if request.method != "POST" and not is_public and not is_same_secret(secret, self._secret):
            page = locked_page(self._link_command, has_secret=bool(secret))
            return web.Response(status=403, text=page, content_type="text/html")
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

    async def _protect(self, request: web.Request, response: web.StreamResponse) -> None:
        names = valid_names(request.headers.get("Host", ""), self._port, is_anywhere=self._is_anywhere)
        response.headers.update(protecting_headers(self._port, self._files["/"][0], names))

    # The page ------------------------------------------------------------------------------
    async def _file(self, request: web.Request) -> web.StreamResponse:
        content, kind = self._files[request.path]
        return web.Response(body=content, content_type=kind, charset="utf-8")

    async def _proof(self, request: web.Request) -> web.StreamResponse:
        return web.Response(text=proof(self._secret, request.host, request.query.get("challenge", "")))

    async def _stream(self, request: web.Request) -> web.StreamResponse:
        if len(self._pages) >= MAX_PAGES:
            return _reply(503, ok=False, message=f"{MAX_PAGES} pages are already open; close one")
        stream = web.WebSocketResponse(heartbeat=20.0, max_msg_size=1024, compress=False)
        await stream.prepare(request)
        self._pages[stream] = asyncio.Event()
        sender = keep_running("the update of a browser tab", partial(self._send, stream))
        try:
            async for _message in stream:
                pass  # pages send nothing here; the loop ends when the page disconnects
        finally:
            sender.cancel()
            del self._pages[stream]
        return stream

    async def _send(self, stream: web.WebSocketResponse) -> None:
        """Sends a browser tab the whole state, then each change, as fast as the tab receives it."""
        news, session = self._pages[stream], self._session
        sent = 0
        abilities: dict[str, object] = {}
        with contextlib.suppress(ConnectionError):
            while True:
                news.clear()
                records = self._history.after(sent) if abilities == session.abilities() else None
                sent, abilities = self._history.end, session.abilities()
                own = {"token": self._token, "keys": self._keys is not None}
                message = session.hello() | own if records is None else session.news(records)
                await stream.send_str(json.dumps(message))
                with contextlib.suppress(TimeoutError):
                    await asyncio.wait_for(news.wait(), MAX_SILENCE_SECONDS)
                await asyncio.sleep(SEND_SECONDS)

    def _wake(self) -> None:
        self._woken_at = self._history.end
        for news in self._pages.values():
            news.set()

    async def _close_pages(self, _application: web.Application) -> None:
        tasks = [*self._writes, *([self._writing] if self._writing else [])]
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
        if self._keys:
            self._keys.close()
        for stream in list(self._pages):
            await stream.close(code=WSCloseCode.GOING_AWAY, message=b"the cluster is stopping")

    # Requests of the web UI ----------------------------------------------------------------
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

    async def _post(self, path: str, body: bytes) -> web.Response:
        asks_member = path in ("/key", "/copy")
        if asks_member and self._waiting_requests >= MAX_WAITING_REQUESTS:
            text = f"{MAX_WAITING_REQUESTS} requests are already pending; wait until one has finished"
            return _reply(429, ok=False, message=text)
        self._waiting_requests += asks_member
        try:
            answer = await self._session.post(path, body)
        finally:
            self._waiting_requests -= asks_member
        if self._session.writes.is_on and (self._writing is None or self._writing.done()):
            self._writing = keep_running("the web UI's stream of writes", self._write)
        self._wake()
        return web.json_response(answer)

    async def _write(self) -> None:
        while self._session.writes.is_on:
            task = asyncio.get_running_loop().create_task(self._session.write())
            self._writes.add(task)
            task.add_done_callback(self._writes.discard)
            await asyncio.sleep(PERIOD_SECONDS)


async def _read_keys(keys: KeyRoutes, path: str, request: web.Request) -> web.StreamResponse:
    return web.json_response(await keys.post(path, await request.read()))


def _reply(status: int, *, ok: bool, message: str) -> web.Response:
    return web.json_response({"ok": ok, "message": message}, status=status)


@contextlib.asynccontextmanager
async def serving(
    source: Source, listener: socket.socket, link_file: LinkFile | None, *, has_keys: bool = True
) -> AsyncIterator[None]:
    """Serves the web UI on a socket from `listen` while the body runs. Its link is `source.page_url`.

    Without a `link_file`, the link has a new secret. `has_keys` enables the key browser. Raises ClusterError.
    """
    host, port = listener.getsockname()[:2]
    try:
        link = issue_link(_address_for_browser(host, port), link_file)
    except ClusterError:
        listener.close()
        raise
    command = link_file.command if link_file else ""
    server = PageServer(
        source, port, secret_of(link), command, is_anywhere=host != LOOPBACK, has_keys=has_keys
    )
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
        source.observers.append(server.changed)
        source.page_url = link
        source.link_path = link_file.path if link_file else None
        yield
    finally:
        await runner.cleanup()


def _address_for_browser(host: str, port: int) -> str:
    host = {"0.0.0.0": LOOPBACK, "::": "::1"}.get(host, host)  # noqa: S104
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


def listen(port: int, host: str = LOOPBACK) -> socket.socket:
    """Returns a socket that listens on an IP address. Raises OSError."""
    listener = socket.socket(socket.AF_INET6 if ":" in host else socket.AF_INET)
    try:
        listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        listener.bind((host, port))
        listener.listen()
    except OSError:
        listener.close()
        raise
    return listener


def _silent() -> logging.Logger:
    """Returns a logger that discards aiohttp's messages, since the live view uses the terminal."""
    logger = logging.getLogger("miniraft.view.web.server")
    logger.addHandler(logging.NullHandler())
    logger.propagate = False
    return logger
