"""A revision that takes several steps reaches a watcher whole, or not at all."""

from tests.storage.keyspace.helpers import put, put_operation, txn
from tests.storage.watch.watching import Client, catch_up, new_hub
from tests.support.short_steps import shorten_steps


def test_a_replay_ends_just_before_a_revision_that_is_too_large(monkeypatch):
    shorten_steps(monkeypatch, 4)
    keyspace, hub = new_hub()
    put(keyspace, b"k")
    txn(keyspace, success=[put_operation(b"k%d" % number, bytes(100)) for number in range(20)])
    keyspace.max_response_bytes = 500
    client = Client(hub)
    client.watch(b"k", b"l", start_revision=2)
    catch_up(hub, client)
    assert (client.revisions(), client.ended) == ([2], {0})
