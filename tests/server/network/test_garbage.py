"""What closed connections leave in reference cycles is freed, even if it is only a few objects."""

import asyncio
import gc
import weakref

import pytest
import uvloop

from miniraft.api.application import ClientApi
from miniraft.api.metrics.counters import Metrics
from miniraft.server.network import connections, garbage
from miniraft.server.network.listener import Listener
from tests.support.free_ports import free_port
from tests.support.memory_service import MemoryService
from tests.support.waiting import eventually

ALLOWED_BYTES = 2_000_000
HALF_A_PUT = b"POST /v3/kv/put HTTP/1.1\r\nHost: a\r\nContent-Length: 1000000\r\n\r\n" + bytes(500_000)
VERSION = b"GET /version HTTP/1.1\r\nHost: a\r\n\r\n"


@pytest.fixture(autouse=True)
def only_arrivals_collect(monkeypatch):
    monkeypatch.setattr(garbage, "_allowed_bytes", lambda: ALLOWED_BYTES)
    monkeypatch.setattr(connections, "ARRIVALS", garbage.Arrivals())
    connections.ARRIVALS.may_collect = True
    thresholds = gc.get_threshold()
    gc.set_threshold(0)
    yield
    gc.set_threshold(*thresholds)


@pytest.mark.real_time
@pytest.mark.parametrize("request_bytes", [HALF_A_PUT, VERSION], ids=["uploads", "connections"])
def test_what_clients_leave_behind_is_bounded(request_bytes):
    most = 1 + ALLOWED_BYTES // (garbage.CONNECTION_BYTES + len(request_bytes))

    async def scenario(port):
        listener = Listener(ClientApi(MemoryService(), Metrics()), [f"http://127.0.0.1:{port}"])
        await listener.start()
        kept = weakref.WeakSet()
        for _ in range(2 * most):
            reader, writer = await asyncio.open_connection("127.0.0.1", port)
            kept.update(await eventually(lambda: listener._connections))
            writer.write(request_bytes)
            writer.write_eof()
            await reader.read()
            writer.close()
            await eventually(lambda: not listener._connections)
        await listener.stop()
        return len(kept)

    assert uvloop.run(scenario(free_port())) <= most + 1
