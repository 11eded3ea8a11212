"""A revision that takes several steps reaches a watcher whole, or not at all."""

import pytest

from miniraft.storage.thresholds import DEFAULT_THRESHOLDS
from tests.storage.keyspace.helpers import compact, put, put_operation, txn
from tests.storage.watch.watching import Client, catch_up, finishes_compaction, new_hub, previous_values
from tests.support.short_steps import shorten_steps


def test_a_replay_ends_just_before_a_revision_that_is_too_large(monkeypatch):
    shorten_steps(monkeypatch, 4)
    keyspace, hub = new_hub()
    put(keyspace, b"k")
    write_large_revision(keyspace)
    keyspace.max_response_bytes = 500
    client = Client(hub)
    client.watch(b"k", b"l", start_revision=2)
    catch_up(hub, client)
    assert (client.revisions(), client.ended) == ([2], {0})


def write_large_revision(keyspace):
    txn(keyspace, success=[put_operation(b"k%d" % number, bytes(100)) for number in range(20)])


@pytest.fixture
def half_read(monkeypatch):
    """Keyspace, hub and client, while the hub is in the middle of reading revision 2."""
    shorten_steps(monkeypatch, 1)
    keyspace, hub = new_hub()
    write_large_revision(keyspace)
    client = Client(hub)
    client.watch(b"k", b"l", start_revision=2)
    assert hub.replay_step()
    return keyspace, hub, client


def test_a_watch_that_is_cancelled_within_a_revision_holds_up_no_compaction(half_read):
    keyspace, hub, client = half_read
    client.stream.close()
    assert not hub.replay_step()
    compact(keyspace, 2, finish=False)
    assert finishes_compaction(keyspace)


@pytest.mark.parametrize(("compact_revision", "event_count"), [(3, 40), (4, 0)])
def test_a_compaction_during_the_reading_of_a_revision_leaves_no_part_of_it(
    monkeypatch, compact_revision, event_count
):
    shorten_steps(monkeypatch, 1)
    keyspace, hub = new_hub()
    for _ in range(3):
        write_large_revision(keyspace)
    client = Client(hub)
    client.watch(b"k", b"l", start_revision=3, prev_kv=True)
    hub.replay_step()
    compact(keyspace, compact_revision, finish=False)
    finishes_compaction(keyspace)
    catch_up(hub, client)
    assert previous_values(client) == [bytes(100)] * event_count
    assert bool(client.ended) is (event_count == 0)
    assert finishes_compaction(keyspace)


def test_a_snapshot_within_a_revision_restarts_the_reading(half_read):
    keyspace, hub, client = half_read
    keyspace.history = lambda *_: pytest.fail("the replaced keyspace is closed")
    other, _ = new_hub()
    write_large_revision(other)
    hub.replace_keyspace(other)
    catch_up(hub, client)
    assert client.revisions() == [2] * 20


def test_a_revision_that_is_too_large_for_one_watch_does_not_end_another(monkeypatch):
    shorten_steps(monkeypatch, 4)
    keyspace, hub = new_hub()
    write_large_revision(keyspace)
    keyspace.max_response_bytes = 500
    client = Client(hub)
    client.watch(b"k7", start_revision=2)
    client.watch(b"k", b"l", start_revision=2)
    catch_up(hub, client)
    assert (client.revisions(0), client.ended) == ([2], {1})


def test_few_events_with_many_bytes_are_sent_in_steps(monkeypatch):
    monkeypatch.setattr(DEFAULT_THRESHOLDS, "step_bytes", 500)
    monkeypatch.setattr(DEFAULT_THRESHOLDS, "steps_at_once", 2)
    keyspace, hub = new_hub()
    client = Client(hub)
    client.watch(b"k", b"l")
    write_large_revision(keyspace)
    assert hub.slow_watcher_count == 1
    catch_up(hub, client)
    assert client.revisions() == [2] * 20
