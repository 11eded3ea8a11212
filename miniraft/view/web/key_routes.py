"""The routes of the key browser ("Keys"). All are POSTs, so each needs the web UI's token; none writes.

Keys and prefixes are hexadecimal. `keys/reader.py` has the answers; each has `ok`, and if false a `message`.

/keys/state     {}                       whether anything has changed, and is cheap to read; asks no member
/keys/access    {}                       what to tell the user of a local cluster about authentication
/keys/folder    {id, start}              one level of the tree
/keys/search    {id, start, isAnywhere}  `id` is the text to find
/keys/about     {id}                     of a folder
/keys/table     {id}                     a folder's first keys; only of a database up to CHEAP_BYTES
/keys/versions  {id, revision}           of a key, without values
/keys/value     {id, revision}           a value
/keys/changes   {id, isFolder, withPuts, revision}
/keys/room      {id}                     the space that a folder's keys use
/keys/doctor    {}
/keys/stop      {}                       gives up the work of a ticket

Only `value` returns values, except that `table` and `changes` have the beginnings of values in the web UI of
`miniraft cluster`, while its database is that small and authentication is off.

Each also has a `ticket`, a number that the web UI chooses. Slow work is answered with `percent`, and
the web UI repeats the request until it has the result. Work that is no longer polled is abandoned.
"""

from __future__ import annotations

import asyncio
import contextlib
import math
import threading
import time
import zlib
from concurrent.futures import Future
from typing import TYPE_CHECKING, Any

from miniraft.cli.keys.selection import Selection
from miniraft.client import Client, CompactedError, EtcdError, PermissionDeniedError
from miniraft.client.transport.sockets import SocketGrpc
from miniraft.common.progress import percent
from miniraft.local.state import ClusterError
from miniraft.view.keys.lines import Lines, options_of
from miniraft.view.keys.reader import Reader
from miniraft.view.keys.shown import MAX_KEY_BYTES
from miniraft.view.model.requests import BadRequest, read_flag, read_object

if TYPE_CHECKING:
    from collections.abc import Callable

    from miniraft.common.progress import OnProgress
    from miniraft.view.keys.shown import Fields
    from miniraft.view.sources.live import LiveSource

    Work = Callable[[OnProgress], Fields]

_NAMES = (
    *("state", "access", "folder", "search", "about", "table"),
    *("versions", "value", "changes", "room", "doctor", "stop"),
)
PATHS = tuple(f"/keys/{name}" for name in _NAMES)
CHEAP_BYTES = 10_000_000  # up to this size of a member's file, the web UI reads by itself, after each change
MAX_JOBS = 16  # of all pages
POLL_SECONDS = 0.7
ABANDONED_SECONDS = 20.0
TIMEOUT_SECONDS = 30.0  # of each request to the cluster
_AS_ROOT = (
    "Authentication is on. The web UI reads as root, with the cluster's client certificate, so whoever opens "
    "it can read every key. Values show when you choose a key. To do without Keys, stop the cluster and "
    "start it with:"
)
_NO_USER = "Authentication is on, and without TLS the web UI has no user. For one that reads as root, type:"


class _Abandoned(Exception):
    """Raised inside a job to end it, once the web UI no longer waits for its result."""


class _Job:
    """Work in a thread of its own, which does not hold up the end of the program."""

    def __init__(self, work: Work) -> None:
        self.percent = 0
        self.asked_at = time.monotonic()
        result: Future[Fields] = Future()
        result.set_running_or_notify_cancel()
        self.result = asyncio.wrap_future(result)
        threading.Thread(target=self._run, args=(work, result), daemon=True).start()

    @property
    def is_abandoned(self) -> bool:
        return time.monotonic() > self.asked_at + ABANDONED_SECONDS

    def _progress(self, done: int, total: int) -> None:
        if self.is_abandoned:
            raise _Abandoned
        self.percent = percent(done, total)

    def _run(self, work: Work, result: Future[Fields]) -> None:
        try:
            result.set_result({"ok": True} | work(self._progress))
        except _Abandoned:
            result.set_result(_failed("the web UI stopped asking, so the work was given up; try again"))
        except EtcdError as error:
            result.set_result(_failed(_explained(error)))
        except Exception as error:  # noqa: BLE001 (the request raises it)
            result.set_exception(error)


class KeyRoutes:
    """Handles the key browser's requests, with the viewer's credentials, on members that have a leader."""

    def __init__(self, source: LiveSource) -> None:
        self._source = source
        self._transport = SocketGrpc(source.caller.access.tls, with_diagnosis=True)
        self._client: tuple[list[str], Client] | None = None
        self._jobs: dict[int, _Job] = {}  # by ticket

    async def post(self, path: str, body: bytes) -> Fields:
        """Starts or polls a request's work, and returns its result or its progress in `percent`.

        Raises BadRequest, ClusterError.
        """
        jobs = self._jobs
        name = path.removeprefix("/keys/")
        request = read_object(body)
        ticket = _number(request, "ticket")
        if name == "state":
            return {"ok": True} | self._state()
        if name == "stop":
            if ticket in jobs:
                jobs[ticket].asked_at = -math.inf
            return {"ok": True}
        for other in [other for other, job in jobs.items() if job.result.done() and job.is_abandoned]:
            del jobs[other]
        if ticket not in jobs:
            work = self._work(name, request)
            if len(jobs) >= MAX_JOBS:
                return _failed(f"{MAX_JOBS} requests for keys are already pending; try again in a moment")
            jobs[ticket] = _Job(work)
        job = jobs[ticket]
        job.asked_at = time.monotonic()
        await asyncio.wait({job.result}, timeout=POLL_SECONDS)
        if not job.result.done() or job.result.cancelled():
            return {"ok": True, "percent": job.percent}
        jobs.pop(ticket, None)
        return job.result.result() | {"isBackup": self._is_backup()}

    def close(self) -> None:
        """Closes the connections, which ends all work."""
        for job in self._jobs.values():
            job.result.cancel()
        if self._client:
            self._client[1].close()

    def _state(self) -> Fields:
        """Returns the values that the web UI polls to notice changes, and the database's size.

        It has the applied index, which unlike the revision also changes with a compaction or a new user.
        """
        members = self._source.view().members
        answers = [member.answer for member in members if member.answer]
        health = [
            (member.name, bool(member.leader), member.answer and member.answer.errors) for member in members
        ]
        return {
            "health": zlib.crc32(repr(health).encode()),
            "applied": max((answer.applied_index for answer in answers), default=0),
            "bytes": max((answer.database_bytes for answer in answers), default=0),
            "cheapBytes": CHEAP_BYTES,
            "isLocal": self._source.offer.kind == "cluster",
        }

    def _access(self, reader: Reader, urls: list[str]) -> Fields:
        """Returns a notice and a command for the user if a local cluster has authentication on.

        With TLS the web UI reads as root. Without it, the viewer has no certificate, and so no user.
        """
        offer = self._source.offer
        if offer.kind != "cluster" or not reader.has_authentication():
            return {"words": ""}
        if any(self._source.caller.access.tls.files):
            return {"words": _AS_ROOT, "line": f"miniraft cluster --no-keys{offer.facts['arguments']}"}
        return {"words": _NO_USER, "line": f"ETCDCTL_ENDPOINTS={','.join(urls)} miniraft view --user root"}

    def _work(self, name: str, request: dict[str, Any]) -> Work:
        source = self._source
        urls = [target.url for target in source.tracker.targets.values() if not target.member_id]
        if not urls:
            raise ClusterError("the cluster is not running; try again when it is")
        options = options_of(source.caller.access, urls)
        state, lines = self._state(), Lines(options, source.container, is_backup=self._is_backup())
        is_cheap = 0 < state["bytes"] <= CHEAP_BYTES
        reader = Reader(self._connect(urls), lines, lists_values=is_cheap and state["isLocal"])
        if name == "access":
            return lambda _: self._access(reader, urls)
        if name == "table" and not is_cheap:
            return lambda _: _failed(
                f"the table is shown only up to a database of {CHEAP_BYTES:,} bytes; use the tree"
            )
        if name == "doctor":
            return lambda _: reader.findings(urls, options)
        key = _bytes(request, "id")
        start, revision = _bytes(request, "start"), _number(request, "revision")
        is_folder = name == "changes" and read_flag(request, "isFolder")
        with_puts = name == "changes" and read_flag(request, "withPuts")
        is_anywhere = name == "search" and read_flag(request, "isAnywhere")
        if not key and not is_folder and name not in ("folder", "about", "table", "room"):
            raise BadRequest('"id" is empty; send a key in hexadecimal')
        works: dict[str, Work] = {
            "folder": lambda progress: reader.folder(key, start, progress),
            "search": lambda progress: reader.search(key, start, progress, is_anywhere=is_anywhere),
            "about": lambda _: reader.about(key),
            "table": lambda _: reader.table(key),
            "versions": lambda _: reader.versions(key, revision),
            "value": lambda _: reader.value(key, revision),
            "changes": lambda progress: reader.changes(
                Selection(key, is_folder), revision, progress, with_puts=with_puts
            ),
            "room": lambda progress: reader.usage(key, progress),
        }
        return works[name]

    def _connect(self, given: list[str]) -> Client:
        source, access = self._source, self._source.caller.access
        led = {member.name for member in source.view().members if member.role in ("leader", "follower")}
        urls = [
            target.url for target in source.tracker.targets.values() if target.is_live and target.name in led
        ] or given
        if self._client is None or self._client[0] != urls:
            login: dict[str, Any] = {"user": access.user, "password": access.password, "token": access.token}
            self._client = urls, Client(urls, **login, transport=self._transport)
        return self._client[1].within(TIMEOUT_SECONDS, wait_for_ready=False)

    def _is_backup(self) -> bool:
        from miniraft.tools.doctor.facts import OPENED_PEER_URL  # slow to import, so not at the start

        return any(OPENED_PEER_URL in member.peer_urls for member in self._source.model.members)


def _bytes(request: dict[str, Any], name: str) -> bytes:
    text = request.get(name, "")
    with contextlib.suppress(ValueError):
        if isinstance(text, str) and len(text) <= 2 * MAX_KEY_BYTES:
            return bytes.fromhex(text)
    raise BadRequest(f'"{name}" is not valid; send up to {MAX_KEY_BYTES} bytes in hexadecimal')


def _number(request: dict[str, Any], name: str) -> int:
    number = request.get(name, 0)
    if type(number) is not int or not 0 <= number < 1 << 63:
        raise BadRequest(f'"{name}" is not valid; send a whole number that is not negative')
    return number


def _failed(message: str) -> Fields:
    return {"ok": False, "message": message}


def _explained(error: EtcdError) -> str:
    if isinstance(error, PermissionDeniedError):
        return "the viewer's user may not read this; search for a prefix that it may read, or view as root"
    if isinstance(error, CompactedError):
        return "that revision has been compacted meanwhile; try again"
    return str(error)
