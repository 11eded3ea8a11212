"""Watchers that receive events in large numbers at once pause, and get their next events together."""

import pytest

from miniraft.storage.thresholds import DEFAULT_THRESHOLDS
from miniraft.storage.watch.pauses import MAX_GATHERED_BYTES, MAX_PAUSE_MS
from miniraft.storage.watch.stream import Notice
from tests.storage.keyspace.helpers import compact, delete, put, put_operation, txn
from tests.storage.watch.watching import NODELETE, Client, Timers, catch_up, new_hub

MANY = 21  # on one stream, which pauses them for 10 ms


def pausing_hub():
    keyspace, hub = new_hub()
    return keyspace, hub, Timers(hub)


def watching(hub, count=MANY, **options):
    """Returns a client with `count` watches of the keys from a to z."""
    client = Client(hub)
    client.stream.may_pause = True
    for _ in range(count):
        client.watch(b"a", b"z", **options)
    client.read()
    return client


def received(client, watch_id=0):
    """Reads the stream; returns the revisions in each message of one watch."""
    messages = [
        message
        for message in client.read()
        if message.watch_id == watch_id and not isinstance(message, Notice)
    ]
    assert all(message.revision == message.events[-1].revision for message in messages)
    return [[event.revision for event in message.events] for message in messages]


def test_the_first_event_leaves_at_once_and_the_next_ones_together():
    keyspace, hub, timers = pausing_hub()
    client = watching(hub)
    put(keyspace, b"a")
    assert received(client) == [[2]]
    put(keyspace, b"a")
    txn(keyspace, success=[put_operation(b"b"), put_operation(b"c")])
    assert client.read() == []
    assert timers.fire() == [10]
    assert received(client) == [[3, 4, 4]]
    delete(keyspace, b"a")
    assert client.read() == []  # they had events, so they pause again
    assert timers.fire() == [10]
    assert received(client) == [[5]]
    assert timers.fire() == [10]
    assert timers.fire() == []
    put(keyspace, b"a")
    assert received(client) == [[6]]
    assert all(client.revisions(watch_id) == [2, 3, 4, 4, 5, 6] for watch_id in range(MANY))
    assert hub.event_count == 6 * MANY


@pytest.mark.parametrize(
    ("streams", "on_each", "pauses_ms"),
    [(1, 15, []), (49, 1, []), (50, 1, [1]), (1000, 1, [20]), (2, 8, [3]), (1, 2000, [MAX_PAUSE_MS])],
)
def test_the_pause_grows_with_the_messages_up_to_a_limit(streams, on_each, pauses_ms):
    keyspace, hub, timers = pausing_hub()
    for _ in range(streams):
        watching(hub, on_each)
    txn(keyspace, success=[put_operation(b"b"), put_operation(b"c")])
    assert timers.fire() == pauses_ms


def test_other_watchers_do_not_wait_for_a_busy_stream():
    keyspace, hub, _ = pausing_hub()
    busy, single, internal = watching(hub), watching(hub, 1), watching(hub)
    internal.stream.may_pause = False
    other_key = busy.watch(b"/other").watch_id
    put(keyspace, b"a")
    put(keyspace, b"a")
    assert received(single) == received(internal) == [[2], [3]]
    assert received(busy) == [[2]]
    put(keyspace, b"/other")
    assert received(busy, other_key) == [[4]]


def test_gathered_events_are_bounded_and_a_revision_stays_whole():
    keyspace, hub, timers = pausing_hub()
    client = watching(hub)
    third = b"v" * (MAX_GATHERED_BYTES // 3)
    for _ in range(4):
        put(keyspace, b"a", third)
    assert received(client) == [[2], [3, 4]]
    txn(keyspace, success=[put_operation(key, third) for key in (b"a", b"b", b"c")])
    assert received(client) == [[5], [6, 6, 6]]
    timers.fire()
    assert client.read() == []


def test_filters_and_start_revisions_apply_during_a_pause():
    keyspace, hub, timers = pausing_hub()
    everything, puts = watching(hub), watching(hub, filters=[NODELETE])
    later = watching(hub, start_revision=4)
    put(keyspace, b"a")
    delete(keyspace, b"a")
    put(keyspace, b"a")
    timers.fire()
    assert (received(everything), received(puts), received(later)) == ([[2], [3, 4]], [[2], [4]], [[4]])


def paused_with_an_event(**options):
    keyspace, hub, timers = pausing_hub()
    client = watching(hub, **options)
    put(keyspace, b"a")
    client.read()
    put(keyspace, b"a")
    return keyspace, hub, timers, client


def test_a_progress_request_is_answered_at_once_after_the_gathered_events():
    _, _, _, client = paused_with_an_event()
    client.stream.request_progress()
    *events, progress = client.read()
    assert ([event.revision for event in events], progress) == ([3] * MANY, Notice(-1, 3))


def test_periodic_progress_does_not_overtake_gathered_events():
    _, _, _, client = paused_with_an_event(progress_notify=True)
    client.stream.notify_progress()
    client.stream.notify_progress()
    assert client.read() == []


def test_a_cancellation_follows_the_gathered_events_and_nothing_follows_it():
    keyspace, _, timers, client = paused_with_an_event()
    client.stream.cancel(0)
    events, canceled = client.read()
    assert (events.revision, canceled) == (3, Notice(0, 3, canceled=True))
    put(keyspace, b"a")
    timers.fire()
    assert received(client) == []


def test_a_closed_stream_gets_nothing_at_the_end_of_its_pause():
    _, hub, timers, client = paused_with_an_event()
    client.stream.close()
    timers.fire()
    assert (client.read(), hub.watcher_count, timers.fire()) == ([], 0, [])


def test_gathered_events_survive_a_compaction():
    keyspace, _, timers, client = paused_with_an_event()
    put(keyspace, b"a")
    compact(keyspace, 4)
    timers.fire()
    assert received(client) == [[3, 4]]


@pytest.mark.usefixtures("small_streams")
def test_gathered_events_that_do_not_fit_are_replayed():
    keyspace, hub, timers = pausing_hub()
    client = watching(hub)
    for _ in range(3):
        put(keyspace, b"a")
    timers.fire()
    assert hub.slow_watcher_count == MANY - 4
    client.stream.request_progress()
    put(keyspace, b"a")
    catch_up(hub, client)
    timers.fire()
    catch_up(hub, client)
    assert client.progress_revision == 0
    assert all(client.revisions(watch_id) == [2, 3, 4, 5] for watch_id in range(MANY))


def test_gathered_events_precede_a_write_that_is_read_from_the_history(monkeypatch):
    monkeypatch.setattr(DEFAULT_THRESHOLDS, "kept_changes", 1)
    keyspace, hub, _, client = paused_with_an_event()
    txn(keyspace, success=[put_operation(b"a"), put_operation(b"b")])
    catch_up(hub, client)
    assert client.revisions() == [2, 3, 4, 4]


@pytest.mark.usefixtures("small_streams")
def test_a_large_event_does_not_skip_gathered_events_that_did_not_fit():
    keyspace, hub, _ = pausing_hub()
    client = watching(hub)
    for value in (b"sent", b"gathered", bytes(MAX_GATHERED_BYTES)):
        put(keyspace, b"a", value)
    catch_up(hub, client)
    assert [client.revisions(watch_id) for watch_id in range(MANY)] == [[2, 3, 4]] * MANY
