"""The HTTP pages of a member: health, metrics, version, variables and log level."""

from __future__ import annotations

import gzip
import logging
from functools import partial
from typing import TYPE_CHECKING, Any, NamedTuple
from urllib.parse import parse_qs

import orjson

from miniraft.api.callers import token_of
from miniraft.api.metrics.families import CONTENT_TYPE, render
from miniraft.api.metrics.member import all_families
from miniraft.api.web.gateway import HTTP_STATUS, JSON, NO_SNIFF, PLAIN_TEXT
from miniraft.common.version import SERVER_VERSION, STORAGE_VERSION
from miniraft.errors import Code, EtcdError
from miniraft.member.auth.users import ANONYMOUS
from miniraft.member.maintenance.alarms import CORRUPT, NOSPACE
from miniraft.pb.rpc_pb2 import RangeRequest

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Mapping

    from miniraft.api.metrics.counters import Metrics
    from miniraft.http.exchange import Headers, RequestHead
    from miniraft.member.service import Service

    # Returns the reason of a failure, or an empty string. May also raise EtcdError.
    Check = Callable[[], Awaitable[str]]

_log = logging.getLogger("miniraft.api")

# The key does not matter: this only tests whether reads work.
_PROBE = RangeRequest(key=b"a", serializable=True, limit=1)

_ALARMS = {NOSPACE: "NOSPACE", CORRUPT: "CORRUPT"}  # as /health names them

LOG_LEVEL_PATH = "/config/local/log"
# The names of etcd's current log levels, and those of etcd 3.4, which have a one-letter form, too.
_LOG_LEVELS = {
    "TRACE": "debug",
    "DEBUG": "debug",
    "INFO": "info",
    "NOTICE": "info",
    "WARN": "warn",
    "WARNING": "warn",
    "ERROR": "error",
    "CRITICAL": "fatal",
    "DPANIC": "dpanic",
    "PANIC": "panic",
    "FATAL": "fatal",
    "T": "debug",
    "D": "debug",
    "I": "info",
    "N": "info",
    "W": "warn",
    "E": "error",
    "C": "fatal",
}


class Response(NamedTuple):
    """A complete HTTP response."""

    status: int
    headers: Headers
    body: bytes = b""


NOT_FOUND = Response(404, (PLAIN_TEXT, NO_SNIFF), b"404 page not found\n")


def not_allowed(allowed: bytes = b"GET") -> Response:
    """Returns the response for a method other than the allowed one."""
    return Response(405, ((b"allow", allowed), PLAIN_TEXT, NO_SNIFF), b"Method Not Allowed\n")


class Monitoring:
    """/metrics, /health, /livez and /readyz, which are also served at --listen-metrics-urls."""

    def __init__(self, service: Service, metrics: Metrics, *, is_serving: bool = True) -> None:
        # False while the member still holds clients back, for instance because its vote does not count yet.
        self.is_serving = is_serving
        self._service = service
        self._metrics = metrics
        # A NOSPACE alarm fails neither probe, because the member still serves reads and deletes.
        self._checks: dict[str, dict[str, Check]] = {
            "livez": {"serializable_read": partial(self._read, linearizable=False)},
            "readyz": {
                "data_corruption": self._data_corruption,
                "serializable_read": partial(self._read, linearizable=False),
                "linearizable_read": partial(self._read, linearizable=True),
                "non_learner": self._non_learner,
            },
        }

    async def answer(self, head: RequestHead) -> Response | None:
        """Serves /metrics, /health, /livez and /readyz. Returns None for any other path."""
        if head.path == "/metrics":
            return self._metrics_page(head)
        kind, *rest = head.path.partition("/")[2].split("/", 1)  # the path `*` has no slash
        if head.path != "/health" and kind not in self._checks:
            return None
        if head.method != b"GET":
            return not_allowed()
        if head.path == "/health":
            return await self._health(head)
        return await self._probe(kind, rest[0] if rest else "", head)

    def _metrics_page(self, head: RequestHead) -> Response:
        text = render(all_families(self._service, self._metrics))
        headers: Headers = ((b"content-type", CONTENT_TYPE),)
        if b"gzip" in (head.header(b"accept-encoding") or b""):
            text = gzip.compress(text, compresslevel=1)
            headers += ((b"content-encoding", b"gzip"),)
        return Response(200, headers, text)

    # /health checks the alarms, the leader and a read. It reports the first failure. -----------
    async def _health(self, head: RequestHead) -> Response:
        query = parse_qs(head.query)
        reason = await self._reason(
            excluded=frozenset(query.get("exclude", ())), serializable=query.get("serializable") == ["true"]
        )
        body = orjson.dumps({"health": "false" if reason else "true", "reason": reason})
        if reason:
            self._metrics.health_failures += 1
            return Response(503, (PLAIN_TEXT, NO_SNIFF), body + b"\n")
        self._metrics.health_success += 1
        return Response(200, (PLAIN_TEXT,), body)

    async def _reason(self, *, excluded: frozenset[str], serializable: bool) -> str:
        """Returns why the member is unhealthy, or an empty string.

        Ignores the alarms named in `excluded`. With `serializable`, the member needs no leader.
        """
        member = self._service.member
        for alarm in member.alarms.all():
            name = _ALARMS.get(alarm.type, "UNKNOWN")
            if name not in excluded:
                return f"ALARM {name}"
        if member.is_full and _ALARMS[NOSPACE] not in excluded:
            return "OUT OF SPACE"
        if not serializable and not member.raft.leader:
            return "RAFT NO LEADER"
        try:
            return await self._read(linearizable=not serializable)
        except EtcdError as error:
            return f"RANGE ERROR:{error.message}"

    async def _read(self, *, linearizable: bool) -> str:
        """Reads a key as a client would; returns why a client could not, or "". Raises EtcdError."""
        if linearizable:
            await self._service.read_index()
            if not self.is_serving:
                return "the member does not serve clients yet"
        self._service.member.keyspace.range(_PROBE)
        return ""

    # /livez and /readyz run named checks, each of which also has its own path ------------------
    async def _probe(self, kind: str, name: str, head: RequestHead) -> Response:
        checks: Mapping[str, Check] = self._checks[kind]
        query = parse_qs(head.query, keep_blank_values=True)
        if name:
            if name not in checks:
                return NOT_FOUND
            checks = {name: checks[name]}
        else:
            excluded = set(query.get("exclude", ()))
            for unknown in excluded - checks.keys():
                _log.warning(
                    "/%s?exclude=%s: there is no such check",
                    kind,
                    unknown[:100],
                    extra={"cause": "unknown-health-check"},
                )
            checks = {key: check for key, check in checks.items() if key not in excluded}
        lines = []
        failed = False
        for key, check in checks.items():
            try:
                reason = await check()
            except EtcdError as error:
                reason = error.message
            self._metrics.count_health_check(kind, key, succeeded=not reason)
            failed = failed or bool(reason)
            lines.append(f"[-]{key} failed: {reason}\n" if reason else f"[+]{key} ok\n")
        if failed:
            return Response(503, (PLAIN_TEXT, NO_SNIFF), ("".join(lines) + "\n").encode())
        text = ("".join(lines) if "verbose" in query else "") + "ok\n"
        return Response(200, (PLAIN_TEXT, NO_SNIFF), text.encode())

    async def _data_corruption(self) -> str:
        is_corrupt = self._service.member.alarms.has(CORRUPT)
        return "alarm activated: CORRUPT" if is_corrupt else ""

    async def _non_learner(self) -> str:
        return "not supported for learner" if self._service.member.is_learner else ""


class Information:
    """/version, /debug/vars and PUT /config/local/log."""

    def __init__(
        self,
        service: Service,
        set_log_level: Callable[[str], None] | None,
        process_variables: Callable[[], Mapping[str, Any]],
    ) -> None:
        """Sets up the pages. Without `set_log_level`, PUT /config/local/log answers 404.

        `set_log_level` is called with debug, info, warn, error, dpanic, panic or fatal.
        """
        self._service = service
        self._set_log_level = set_log_level
        self._process_variables = process_variables

    async def answer(self, head: RequestHead, body: bytes) -> Response:
        """Serves /version and /debug/vars, or changes the log level for a PUT. Other paths get 404."""
        if head.path == LOG_LEVEL_PATH and self._set_log_level is not None:
            return await self._change_log_level(head, body, self._set_log_level)
        page = {"/version": self._version, "/debug/vars": self._variables}.get(head.path)
        if page is None:
            return NOT_FOUND
        return page() if head.method == b"GET" else not_allowed()

    def _version(self) -> Response:
        versions = {
            "etcdserver": SERVER_VERSION,
            "etcdcluster": self._service.member.cluster.version or "not_decided",
            "storage": STORAGE_VERSION,
        }
        return Response(200, (JSON,), orjson.dumps(versions))

    def _variables(self) -> Response:
        """Returns the variables in the layout of Go's expvar: one per line."""
        member = self._service.member
        status = member.status()
        variables = {
            **self._process_variables(),
            "raft.status": {
                "id": f"{member.member_id:x}",
                "term": status.term,
                "lead": f"{status.leader:x}",
                "commit": status.commit_index,
                "applied": status.applied_index,
                "isLearner": status.is_learner,
            },
        }
        lines = b",\n".join(
            b'"%s": %s' % (name.encode(), orjson.dumps(value)) for name, value in variables.items()
        )
        headers = ((b"content-type", b"application/json; charset=utf-8"),)
        return Response(200, headers, b"{\n" + lines + b"\n}\n")

    async def _change_log_level(
        self, head: RequestHead, body: bytes, set_log_level: Callable[[str], None]
    ) -> Response:
        """Changes the log level at runtime, as in etcd 3.4. Requires root if authentication is enabled."""
        if head.method != b"PUT":
            return not_allowed(b"PUT")
        authorization = self._service.authorization
        try:
            if authorization.enabled:
                token = token_of(dict(head.headers))
                credentials = self._service.credentials
                authorization.check_root(ANONYMOUS if token is None else await credentials.identify(token))
        except EtcdError as error:
            message = orjson.dumps({"error": error.message, "code": error.code, "message": error.message})
            return Response(HTTP_STATUS[error.code], (JSON,), message)
        try:
            name = _level_name(body)
        except ValueError:
            return _refusal("Invalid json body")
        level = _LOG_LEVELS.get(name.upper())
        if level is None:
            return _refusal(f"Invalid log level {name}")
        set_log_level(level)
        return Response(204, ())


def _level_name(body: bytes) -> str:
    """Returns the string `Level` of a JSON object, or an empty string. Raises ValueError if malformed."""
    request = orjson.loads(body)
    if isinstance(request, dict):
        # As in Go's JSON decoder, names are case-insensitive and a missing field is an empty string.
        level = next((value for name, value in request.items() if name.lower() == "level"), "")
        if isinstance(level, str):
            return level
    raise ValueError("not a JSON object with a string in Level")


def _refusal(message: str) -> Response:
    return Response(HTTP_STATUS[Code.INVALID_ARGUMENT], (JSON,), orjson.dumps({"message": message}))
