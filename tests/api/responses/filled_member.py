"""A member with so many keys and leases that a request takes several steps."""

import gc
import sys

from google.protobuf.json_format import MessageToJson

from miniraft.api.application import ClientApi
from miniraft.api.metrics.counters import Metrics
from miniraft.http.exchange import RemoteAddress
from miniraft.http.http1 import Http1Connection
from tests.storage.keyspace.helpers import put
from tests.support.memory_service import MemoryService, VirtualHost

FEW, MANY, SHORT_STEP = 100, 400, 5
ALL = {"key": b"k/", "range_end": b"k0"}
LISTING = {"request_range": ALL}


class Filled:
    """A member with as many leases as keys, all of which are on lease 1, and a client of it."""

    def __init__(self, keys):
        self.keys = keys
        self.host = VirtualHost()
        self.service = MemoryService(host=self.host)
        self.service.writes_take_turns = True
        self.keyspace = self.service.member.keyspace
        for number in range(keys):
            self.keyspace.leases.grant(1 + number, 60)
            put(self.keyspace, b"k/%08d" % number, b"value", lease=1)
        self.api = ClientApi(self.service, Metrics())
        self.connection = Http1Connection(
            RemoteAddress("127.0.0.1", 1, False), self.api.open_exchange, self._flush
        )
        self.output = bytearray()
        self.most_calls = 0  # in one turn
        assert self.api.context.scheduler.may_run()  # begins a slice, which lasts while the time stands still
        self.host.pass_time(0)

    def _flush(self, _connection=None):
        self.host.call_later(0, lambda: self.output.extend(self.connection.take_output()))

    def post(self, path, *requests):
        """Sends requests by HTTP/1.0, whose responses have no chunks."""
        body = "".join(map(MessageToJson, requests))
        text = f"POST /v3/{path} HTTP/1.0\r\ncontent-length: {len(body)}\r\n\r\n{body}"
        self.host.call_later(0, lambda: self.connection.receive(text.encode()))
        self._flush()

    def turn(self):
        """Runs one turn of the event loop; returns whether there was anything to do."""
        timer = next((timer for timer in self.host.timers if timer[0] == 0), None)
        if timer is None:
            return False
        self.host.timers.remove(timer)
        events = []
        gc.disable()  # a collection would close the coroutines of earlier members, and count as calls
        sys.setprofile(lambda _frame, event, _argument: events.append(event))
        try:
            timer[1]()
        finally:
            sys.setprofile(None)
            gc.enable()
        self.most_calls = max(self.most_calls, len(events) // 2)
        return True

    def response(self):
        while self.turn():
            pass
        head, _, body = self.output.partition(b"\r\n\r\n")
        assert head.startswith(b"HTTP/1.1 200"), body
        return body
