"""etcd#20655: watches created in quick succession missed events."""

import threading

import pytest

from miniraft.pb import rpc_pb2 as rpc
from tests.support.client_api import served
from tests.support.memory_service import MemoryService
from tests.support.watch_client import WatchClient

STREAMS, WATCHES_ON_EACH, PUTS = 4, 25, 200


@pytest.mark.real_time
def test_watches_created_fast_miss_nothing_20655():
    """Each watch receives every event after the revision in its created response, exactly once."""
    with served(MemoryService()) as api:
        clients = [WatchClient(api.channel()) for _ in range(STREAMS)]
        writer = threading.Thread(target=lambda: [api.put(b"k") for _ in range(PUTS)])
        writer.start()
        for _ in range(WATCHES_ON_EACH):
            for client in clients:
                client.ask(b"k")
        writer.join()
        last = api.call("KV/Put", rpc.PutRequest(key=b"k")).header.revision
        for client in clients:
            expected = {}  # watch ID -> revision of its next event
            while len(expected) < WATCHES_ON_EACH or min(expected.values()) <= last:
                response = client.next()
                if response.created:
                    expected[response.watch_id] = response.header.revision + 1
                for event in response.events:
                    assert event.kv.mod_revision == expected[response.watch_id]
                    expected[response.watch_id] += 1
            client.close()
