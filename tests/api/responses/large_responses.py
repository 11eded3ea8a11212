"""A member whose responses are large for its memory, and clients that ask for them in gRPC and JSON."""

import base64
import tracemalloc
from collections import defaultdict
from contextlib import contextmanager

import hpack
import pytest
from google.protobuf.json_format import MessageToJson

from miniraft.api.application import ClientApi
from miniraft.api.metrics.counters import Metrics
from miniraft.api.responses import memory as memory_module
from miniraft.api.responses.memory import ResponseMemory
from miniraft.errors import Code
from miniraft.http.exchange import RemoteAddress
from miniraft.http.http1 import Http1Connection
from miniraft.http.http2 import Http2Settings, server
from miniraft.pb import rpc_pb2 as rpc
from tests.http import wire
from tests.storage.keyspace.helpers import delete, put
from tests.support.memory_service import MemoryService, VirtualHost

# Everything is a sixteenth of its real size.
VALUE_BYTES, KEYS, LIMIT_BYTES, MEDIUM_BYTES = 64_000, 20, 4_000_000, 256_000
RESPONSE_BYTES = KEYS * VALUE_BYTES
ALL = {"key": b"k/", "range_end": b"k0"}
LIST = rpc.RangeRequest(**ALL)
JSON_PATHS = {"KV/Range": "kv/range", "KV/Txn": "kv/txn", "KV/DeleteRange": "kv/deleterange"}
JSON_PATHS |= {"KV/Put": "kv/put", "Watch/Watch": "watch", "Lease/LeaseTimeToLive": "lease/timetolive"}


class Member:
    def __init__(self, limit_bytes=LIMIT_BYTES):
        self.host = VirtualHost()
        self.service = MemoryService(host=self.host)
        self.keyspace = self.service.member.keyspace
        self.memory = ResponseMemory(self.host, limit_bytes)
        self.api = ClientApi(self.service, Metrics(), memory=self.memory)
        self.ports = iter(range(1, 100_000))
        self.fill(b"k/")

    def fill(self, prefix):
        for number in range(KEYS):
            put(self.keyspace, prefix + b"%02d" % number, bytes([number]) * VALUE_BYTES)

    def run(self, duration_ms=1000):
        self.host.pass_time(duration_ms)

    def block(self, kind=None):
        """Fills the memory with lists that are not read, until one waits; returns the clients."""
        clients, waiting = [], self.memory.waiting_count
        while self.memory.waiting_count == waiting:
            clients.append((kind or Grpc)(self, reads=False).send("KV/Range", LIST))
            self.run(0)
        return clients

    def assert_idle(self):
        self.run(2000)
        assert (self.memory.used_bytes, self.memory.waiting_count) == (0, 0)


class Client:
    def __init__(self, member, *, reads=True):
        self.member, self.output = member, bytearray()
        self.connection = self.connect(RemoteAddress("127.0.0.1", next(member.ports), False))
        self.flush()
        if not reads:
            self.connection.writing_paused()

    def schedule(self, _connection=None):
        self.member.host.call_later(0, self.flush)

    def flush(self):
        self.output += self.connection.take_output()

    def read(self):
        self.connection.writing_resumed()

    def read_once(self):
        self.connection.writing_resumed()
        self.flush()
        self.connection.writing_paused()


def cut(data, size_bytes):
    return [data[at : at + size_bytes] for at in range(0, len(data), size_bytes)]


class Grpc(Client):
    last_stream = -1

    def connect(self, caller):
        connection = server.Http2Server(
            self.member.api.open_stream, self.schedule, caller, Http2Settings(), 1 << 20
        )
        more = wire.frame(wire.WINDOW_UPDATE, 0, 0, wire.number(1 << 30))
        connection.receive(wire.PREFACE + wire.settings(window=1 << 30) + more)
        return connection

    def send(self, name, request, *headers):
        self.last_stream += 2
        fields = [(key, f"/etcdserverpb.{name}" if key == b":path" else value) for key, value in wire.REQUEST]
        message = request.SerializeToString()
        *parts, last = cut(b"\0" + wire.number(len(message)) + message, 16384)
        body = b"".join(wire.data(self.last_stream, part) for part in parts)
        body += wire.data(self.last_stream, last, wire.END_STREAM)
        self.connection.receive(wire.headers(self.last_stream, fields, more=headers) + body)
        self.schedule()
        return self

    def streams(self):
        """Returns the body and the fields of each stream."""
        found, decoder, output = (
            defaultdict(lambda: (bytearray(), {})),
            hpack.Decoder(),
            memoryview(self.output),
        )
        for frame in wire.frames(output):
            if frame.kind == wire.DATA:
                found[frame.stream][0].extend(frame.payload)
            elif frame.kind == wire.HEADERS:
                found[frame.stream][1].update(decoder.decode(bytes(frame.payload)))
        return found

    def status(self, stream=1):
        status = self.streams()[stream][1].get("grpc-status")
        return None if status is None else Code(int(status))

    def messages(self, stream=1):
        body, found = self.streams()[stream][0], []
        while body:
            end = 5 + int.from_bytes(body[1:5])
            found.append(bytes(body[5:end]))
            del body[:end]
        return found

    def values(self):
        """Returns the number of whole values that have arrived."""
        body = self.streams()[1][0]
        return sum(body.count(bytes([number]) * VALUE_BYTES) for number in range(KEYS))


class Json(Client):
    def connect(self, caller):
        return Http1Connection(caller, self.member.api.open_exchange, self.schedule)

    def send(self, name, request):
        body = MessageToJson(request)
        text = f"POST /v3/{JSON_PATHS[name]} HTTP/1.1\r\nhost: x\r\ncontent-length: {len(body)}\r\n\r\n{body}"
        self.request = text.encode()
        self.member.host.call_later(0, self.deliver)
        return self

    def deliver(self):
        """A full socket would keep the request from being read; it fills up afterwards."""
        self.connection.has_capacity, had_capacity = True, self.connection.has_capacity
        self.connection.receive(self.request)
        self.connection.has_capacity &= had_capacity
        self.schedule()

    def values(self):
        texts = (base64.b64encode(bytes([number]) * VALUE_BYTES) for number in range(KEYS))
        return sum(map(self.output.count, texts))


@pytest.fixture(autouse=True)
def scaled_down(monkeypatch):
    monkeypatch.setattr(memory_module, "MEDIUM_BYTES", MEDIUM_BYTES)
    for module in ("steps", "keyspace.ranges", "watch.stream"):
        monkeypatch.setattr(f"miniraft.storage.{module}.STEP_BYTES", VALUE_BYTES)
    monkeypatch.setattr("miniraft.storage.thresholds.DEFAULT_THRESHOLDS.step_bytes", VALUE_BYTES)


@contextmanager
def at_most(size_bytes):
    tracemalloc.start()
    try:
        yield
        assert tracemalloc.get_traced_memory()[1] < size_bytes
    finally:
        tracemalloc.stop()


def listing(prefix=b"k/"):
    return {"key": prefix, "range_end": prefix[:-1] + b"0"}


def prefix_of(member, number):
    """Returns a range of keys for one client alone."""
    member.fill(b"k%d/" % number)
    return listing(b"k%d/" % number)


def deleted(member, number):
    keys = prefix_of(member, number)
    return {**keys, "start_revision": delete(member.keyspace, *keys.values()).revision, "prev_kv": True}


GETS = [{"request_range": {"key": b"k/%02d" % number}} for number in range(KEYS)]
PUT = {"request_put": {"key": b"x", "value": b"y"}}
NEVER = {"key": b"x", "result": "LESS", "target": "VERSION", "version": 0}
REQUESTS = {
    "range": lambda *_: ("KV/Range", LIST),
    "sorted by value": lambda *_: ("KV/Range", rpc.RangeRequest(**ALL, sort_target="VALUE", sort_order=2)),
    "range stream": lambda *_: ("KV/RangeStream", LIST),
    "reading txn": lambda *_: ("KV/Txn", rpc.TxnRequest(success=[{"request_range": ALL}])),
    "txn of gets": lambda *_: ("KV/Txn", rpc.TxnRequest(success=GETS)),
    "writing txn": lambda *_: ("KV/Txn", rpc.TxnRequest(success=[PUT, {"request_range": ALL}])),
    "failed update": lambda *_: ("KV/Txn", rpc.TxnRequest(compare=[NEVER], success=[PUT], failure=GETS)),
    "delete": lambda *own: ("KV/DeleteRange", rpc.DeleteRangeRequest(**prefix_of(*own), prev_kv=True)),
    "history": lambda *_: ("Watch/Watch", rpc.WatchRequest(create_request={**ALL, "start_revision": 1})),
    "long revision": lambda *own: ("Watch/Watch", rpc.WatchRequest(create_request=deleted(*own))),
}
