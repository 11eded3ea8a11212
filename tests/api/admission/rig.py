"""A member and its clients in virtual time: reads take CPU time, and connections have flow control."""

import json
from dataclasses import replace

from google.protobuf.json_format import MessageToJson

from miniraft.api.admission.limits import AdmissionLimits
from miniraft.api.admission.scheduler import Scheduler
from miniraft.api.application import ClientApi
from miniraft.api.metrics.counters import Metrics
from miniraft.common.tasks import InlineFuture
from miniraft.errors import Code, TooManyRequests
from miniraft.http.exchange import RemoteAddress, RequestHead
from miniraft.http.grpc import GrpcClientCall
from miniraft.http.http1 import Http1Connection
from miniraft.http.http2 import Http2Settings, Http2Stream
from miniraft.http.http2.client import Http2Client
from miniraft.http.http2.field_blocks import write_fields
from miniraft.http.http2.server import Http2Server
from miniraft.pb import rpc_pb2 as rpc
from miniraft.server.network.input_gate import InputGate
from tests.support.memory_service import MemoryService, VirtualHost

KIB, MIB = 1 << 10, 1 << 20
WINDOW_BYTES = 128 * KIB
SMALL_BURSTS = AdmissionLimits(burst_seconds=0.01, write_burst=0)  # so that few requests are a flood


def get(cost_us, **options):
    """A read that takes this much CPU time."""
    return "KV/Range", rpc.RangeRequest(key=b"%d" % cost_us, limit=1, **options)


def put(key=b"k", size_bytes=1):
    return "KV/Put", rpc.PutRequest(key=key, value=bytes(size_bytes))


class TurnHost(VirtualHost):
    """Time passes while work runs."""

    def __init__(self):
        super().__init__()
        self.logged = []

    def log(self, level, message, **fields):
        self.logged.append(fields)

    def spend(self, duration_ms):
        self._now_ms += duration_ms

    def run_due(self):
        due = [timer for timer in self.timers if timer[0] <= self._now_ms]
        self.timers = [timer for timer in self.timers if timer[0] > self._now_ms]
        for _, callback in due:
            callback()


class Member:
    def __init__(self, **limits):
        self.host = TurnHost()
        self.service = MemoryService(host=self.host)
        self.keyspace = self.service.member.keyspace
        self.scheduler = Scheduler(self.service, replace(SMALL_BURSTS, **limits))
        self.memory = self.scheduler.memory
        self.api = ClientApi(self.service, Metrics(), scheduler=self.scheduler)
        self.connections = []
        self.reads = 0  # that were executed
        self.longest_turn_ms = self.peak_bytes = 0
        self._round = []
        self._read = self.keyspace.range_if_small
        self.keyspace.range_if_small, self.service.read_index = self._timed_read, self._read_index

    def _timed_read(self, request):
        self.reads += 1
        self.host.spend(int(request.key) / 1000)
        return self._read(request)

    def _read_index(self):
        """One response confirms all reads that have arrived, as in a real member."""
        self._round.append(InlineFuture())
        return self._round[-1]

    def turn(self):
        """Runs one turn of the event loop."""
        began_ms, confirmed, self._round = self.host.now_ms(), self._round, []
        for future in confirmed:
            future.resolve(None)
        for connection in self.connections:
            connection.exchange()
            self.peak_bytes = max(self.peak_bytes, self.memory.used_bytes)
        self.host.run_due()
        self.longest_turn_ms = max(self.longest_turn_ms, self.host.now_ms() - began_ms)
        self.host.spend(1)

    def run(self, duration_ms):
        until_ms = self.host.now_ms() + duration_ms
        while self.host.now_ms() < until_ms:
            self.turn()

    def skip(self, seconds):
        for _ in range(seconds):
            self.host.spend(1000)
            self.run(3)

    def finish(self, *calls):
        """Runs until the calls have ended; returns how many turns that took."""
        for turns in range(5000):
            if all(call.status is not None for call in calls):
                return turns
            self.turn()
        raise AssertionError(f"{sum(call.status is None for call in calls)} calls never end")

    def assert_idle(self):
        self.skip(3)
        windows = (self.scheduler.writes, self.scheduler.urgent_writes, self.scheduler.passwords)
        assert (self.scheduler.queued_count, self.memory.used_bytes) == (0, 0)
        assert not any(window.used for window in windows)


class Call(GrpcClientCall):
    def __init__(self, connection, method, timeout_ms=None, then=None):
        self.responses, self._then = [], then
        super().__init__(connection, f"/etcdserverpb.{method}", timeout_ms)

    def message_received(self, message):
        self.responses.append(message)
        self.message_consumed(len(message))

    def call_ended(self, _status):
        if self._then is not None:
            self._then()

    @property
    def is_ok(self):
        return self.status is not None and self.status.code is Code.OK

    @property
    def is_refused(self):
        return self.status is not None and self.status[:2] == (TooManyRequests.code, TooManyRequests.message)


class JsonCall(Http2Stream):
    status = None

    def __init__(self, connection, path):
        super().__init__(connection, connection.next_stream_id(), RequestHead(b"POST", path))
        fields = {b":method": b"POST", b":scheme": b"http", b":path": path, b":authority": b"there"}
        self.send_headers(write_fields(list(fields.items())))
        self.body = b""

    def headers_received(self, fields, _ended):
        self.status = dict(fields)[b":status"]

    def data_received(self, data, _ended):
        self.body += data

    def closed(self, code, text):
        self.status = self.status or f"reset: {code} {text}"

    @property
    def is_ok(self):
        return self.status == b"200"

    @property
    def is_refused(self):
        return TooManyRequests.message.encode() in self.body


class Connection:
    """HTTP/2, with our own client."""

    def __init__(self, member, host="10.0.0.1"):
        caller = RemoteAddress(host, 1000 + len(member.connections), is_secure=False)
        settings = Http2Settings(window_bytes=WINDOW_BYTES)
        self.server = Http2Server(member.api.open_stream, lambda _: None, caller, settings, 2 * MIB)
        self.client = Http2Client(lambda _: None, caller, Http2Settings(), 2 * MIB, "there")
        self.gate = InputGate(member.scheduler, caller, self.server.receive)
        self.completed = 0
        self.is_sending = True
        self.client.receive(self.server.take_output())
        member.connections.append(self)

    def exchange(self):
        data = self.client.take_output() if self.is_sending and not self.gate.is_full else b""
        if data and not self.gate.holds(data):
            self.server.receive(data)
        if output := self.server.take_output():
            self.client.receive(output)

    def send(self, method, request, timeout_ms=None, then=None):
        call = Call(self.client, method, timeout_ms, then)
        call.send_message(request.SerializeToString())
        call.end_requests()
        return call

    def send_json(self, method, request):
        call = JsonCall(self.client, f"/v3/{method.lower()}".encode())
        call.send_end(MessageToJson(request).encode())
        return call

    def flood(self, request, in_flight):
        """Sends the next request as soon as one is answered."""

        def again():
            self.completed += 1
            self.send(*request, then=again)

        for _ in range(in_flight):
            self.send(*request, then=again)
        return self


class Http1Call:
    """One JSON request on a connection of its own."""

    def __init__(self, member, method, request):
        caller = RemoteAddress("10.0.0.1", 1000 + len(member.connections), is_secure=False)
        self.server = Http1Connection(caller, member.api.open_exchange, lambda _: None)
        body = MessageToJson(request)
        self.unsent = (
            f"POST /v3/{method.lower()} HTTP/1.0\r\ncontent-length: {len(body)}\r\n\r\n{body}".encode()
        )
        self.status = None
        member.connections.append(self)

    def exchange(self):
        if self.unsent and self.server.wants_input:
            piece, self.unsent = self.unsent[: 64 * KIB], self.unsent[64 * KIB :]
            self.server.receive(piece)
        if output := self.server.take_output():
            self.status = json.loads(output.partition(b"\r\n\r\n")[2])

    @property
    def is_ok(self):
        return "header" in self.status

    @property
    def is_refused(self):
        return self.status.get("message") == TooManyRequests.message
