"""Counts requests by client and by prefix, for `miniraft top`. Nothing is counted unless a sample runs.

A sample is one call of Observer.Sample, which lasts for a while. Its counts are kept in a `Tally`.
"""

from __future__ import annotations

from collections import Counter
from dataclasses import asdict, dataclass
from typing import TYPE_CHECKING, Any, Final

from google.protobuf.message import DecodeError

from miniraft.api.callers import token_of, user_of
from miniraft.pb import observer_pb2 as pb
from miniraft.storage.keyspace.key_ranges import FIRST_KEY
from miniraft.storage.steps import PAUSE, STEP_KEYS

if TYPE_CHECKING:
    from collections.abc import Iterable, Sequence

    from miniraft.api.call import Call, StreamCall
    from miniraft.pb.rpc_pb2 import TxnRequest
    from miniraft.storage.steps import Steps
    from miniraft.storage.watch.stream import WatchStream

MAX_ROWS: Final = 1000  # of each table; what comes later is added up in one more
MAX_TEXT_BYTES: Final = 256  # of a prefix or a name
_MAX_PORTS: Final = 100  # of one client
_WRITES: Final = frozenset(("Put", "DeleteRange", "Lock", "Campaign"))
_KEY_FIELDS: Final = dict.fromkeys(("Range", "RangeStream", "Put", "DeleteRange"), "key") | dict.fromkeys(
    ("Lock", "Campaign", "Leader", "Observe"), "name"
)

_Who = tuple[str, str, str]  # host, user, user agent


@dataclass(slots=True)
class _Counts:
    """One row of a tally: the fields of the message Counts in observer.proto."""

    requests: int = 0
    writes: int = 0
    errors: int = 0
    received_bytes: int = 0
    sent_bytes: int = 0
    watches: int = 0


def prefix_of(key: bytes, depth: int) -> bytes:
    """Returns the key's prefix up to a slash, at most `depth` levels deep; with 0, the key itself."""
    if key in (b"", FIRST_KEY):
        return FIRST_KEY
    key, end = key[:MAX_TEXT_BYTES], int(key.startswith(b"/"))
    for _ in range(depth):
        end = key.find(b"/", end) + 1 or end
    return key[:end] if depth else key


def _subject(call: Call) -> tuple[bytes | None, bool]:
    """Returns the key that a request is about, if any, and whether it may write."""
    operation = call.route.endpoint.operation
    method = operation.method
    if not call.raw or (method != "Txn" and method not in _KEY_FIELDS):
        return None, False
    try:
        request: Any = operation.request.FromString(call.raw)
    except DecodeError:
        return None, False
    if method == "Txn":
        return _subject_of_transaction(request)
    return getattr(request, _KEY_FIELDS[method]), method in _WRITES


def _subject_of_transaction(request: TxnRequest) -> tuple[bytes | None, bool]:
    """Returns the first key that a transaction may write, else one that it reads; and whether it writes."""
    read = request.compare[0].key if request.compare else None
    for step in (*request.success, *request.failure):
        if kind := step.WhichOneof("request"):
            inner = getattr(step, kind)
            key, writes = (
                _subject_of_transaction(inner)
                if kind == "request_txn"
                else (inner.key, kind != "request_range")
            )
            if writes:
                return key, True
            read = read or key
    return read, False


class Tally:
    """The counts of one sample. In each table, None is the row of all that came after the first MAX_ROWS."""

    def __init__(self, depth: int) -> None:
        self._depth = depth
        self._clients: dict[_Who | None, _Counts] = {}
        self._prefixes: dict[bytes | None, _Counts] = {}
        self._watches: dict[tuple[_Who, bytes] | None, _Counts] = {}
        self._ports: dict[_Who, Counter[int]] = {}
        self._users: dict[int, str] = {}  # by the hash of the credentials: a JWT is slow to verify

    def ended(self, call: Call, response_bytes: int, *, has_failed: bool) -> None:
        """Counts a unary call."""
        self._count(call, 1, len(call.raw), response_bytes, has_failed)

    def received(self, call: StreamCall, requests: Sequence[bytes]) -> None:
        """Counts requests on a stream."""
        if requests and not call.route.endpoint.operation.many_requests:
            call.raw = requests[0]  # it names the key of the responses too
        self._count(call, len(requests), sum(map(len, requests)), 0)

    def sent(self, call: StreamCall, size_bytes: int) -> None:
        """Counts responses on a stream."""
        self._count(call, 0, 0, size_bytes)

    def add_watches(self, streams: Iterable[tuple[StreamCall, WatchStream]]) -> Steps[None]:
        """Counts the watches that are open."""
        count = 0
        for call, stream in streams:
            who = self._who(call, 0)
            for key in [watcher.key for watcher in stream.watchers.values()]:
                prefix = prefix_of(key, self._depth)
                _row(self._clients, who).watches += 1
                _row(self._prefixes, prefix).watches += 1
                _row(self._watches, (who, prefix)).watches += 1
                count += 1
                if count % STEP_KEYS == 0:
                    yield PAUSE

    def report(self, response: pb.SampleResponse) -> None:
        """Adds the counts by client, by prefix, and of watches by client and prefix, to a response."""
        for who, counts in self._clients.items():
            row = response.clients.add(**_fields(who, None, counts))
            if who is not None and (ports := self._ports.get(who)):
                row.connections = len(ports)
                row.busiest_port = ports.most_common(1)[0][0]
        for prefix, counts in self._prefixes.items():
            response.prefixes.add(**_fields(None, prefix, counts))
        for pair, counts in self._watches.items():
            who, prefix = pair or (None, None)
            response.watches.add(**_fields(who, prefix, counts))

    def _count(
        self, call: Call, requests: int, received_bytes: int, sent_bytes: int, has_failed: bool = False
    ) -> None:
        if call.route.endpoint.operation.request is pb.SampleRequest:
            return
        key, writes = _subject(call)
        rows = [_row(self._clients, self._who(call, requests))]
        if key is not None:
            rows.append(_row(self._prefixes, prefix_of(key, self._depth)))
        for row in rows:
            row.requests += requests
            row.writes += requests * writes
            row.errors += has_failed
            row.received_bytes += received_bytes
            row.sent_bytes += sent_bytes

    def _who(self, call: Call, requests: int) -> _Who:
        """Returns the host, user and user agent of a call, and counts `requests` for its source port."""
        client, metadata = call.client, call.route.metadata
        credentials = hash((token_of(metadata), call.client_certificate()))
        user = call.user or self._users.get(credentials)
        if user is None:
            if len(self._users) >= MAX_ROWS:
                self._users.clear()
            user = self._users[credentials] = user_of(call)[:MAX_TEXT_BYTES]
        agent = metadata.get(b"user-agent", b"")[:MAX_TEXT_BYTES].decode("utf-8", "replace")
        who = (client.host, user[:MAX_TEXT_BYTES], agent)
        if who in self._ports or len(self._ports) < MAX_ROWS:
            ports = self._ports.setdefault(who, Counter())
            if client.port in ports or len(ports) < _MAX_PORTS:
                ports[client.port] += requests
        return who


def _row(table: dict[Any, _Counts], name: object) -> _Counts:
    if name not in table:
        name = name if len(table) < MAX_ROWS else None
        table.setdefault(name, _Counts())
    return table[name]


def _fields(who: _Who | None, prefix: bytes | None, counts: _Counts) -> dict[str, Any]:
    host, user, agent = who or ("", "", "")
    names = {"host": host, "user": user, "agent": agent, "prefix": prefix}
    return names | {"is_rest": who is None and prefix is None, "counts": asdict(counts)}
