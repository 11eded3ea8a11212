"""Watchers that replay history, because they start at an old revision or their client is slow."""

import pytest

from miniraft.pb import rpc_pb2 as rpc
from miniraft.pb.rpc_pb2 import CompactionRequest
from miniraft.storage.keyspace.keyspace import Keyspace
from miniraft.storage.thresholds import DEFAULT_THRESHOLDS
from miniraft.storage.watch import stream as stream_module
from miniraft.storage.watch.hub import MAX_UNREAD_MS
from miniraft.storage.watch.stream import Notice
from tests.storage.keyspace.helpers import compact, delete, put, put_operation, txn
from tests.storage.watch.watching import Client, catch_up, finishes_compaction, new_hub, previous_values
from tests.support.short_steps import shorten_steps

# Past and future start revisions --------------------------------------------------------------


def test_history_is_replayed_from_the_start_revision():
    keyspace, hub = new_hub()
    for value in (b"1", b"2", b"3"):
        put(keyspace, b"a", value)
    client = Client(hub)
    client.watch(b"a", start_revision=3)
    put(keyspace, b"a", b"4")  # written before the replay starts
    assert client.read() == [Notice(0, 4, created=True)]
    catch_up(hub, client)
    (message,) = client.messages[1:]
    assert message.revision == 5
    assert [value for _, _, value, _ in client.seen()] == [b"2", b"3", b"4"]
    put(keyspace, b"a", b"5")
    (message,) = client.read()
    assert message.revision == 6


def test_a_watch_waits_for_a_future_start_revision_20221():
    """Regression etcd#20221: a watch from a future revision got earlier events."""
    keyspace, hub = new_hub()
    client = Client(hub)
    client.watch(b"a", start_revision=4)
    for value in (b"2", b"3", b"4", b"5"):
        put(keyspace, b"a", value)
    client.read()
    assert client.revisions() == [4, 5]


def test_a_future_start_revision_survives_a_full_stream_and_a_new_keyspace_20221(small_streams):
    """Regression etcd#20221."""
    keyspace, hub = new_hub()
    client = Client(hub)
    client.watch(b"b", b"c")
    client.watch(b"a", start_revision=12)
    for _ in range(10):
        put(keyspace, b"b")  # fills the stream
    hub.replace_keyspace(Keyspace(keyspace._store))
    keyspace = hub._keyspace
    for _ in range(4):
        put(keyspace, b"a")
    catch_up(hub, client)
    assert client.revisions(1) == [12, 13, 14, 15]
    assert client.revisions(0) == list(range(2, 12))


def test_the_next_revision_needs_no_replay():
    keyspace, hub = new_hub()
    put(keyspace, b"a")
    client = Client(hub)
    client.watch(b"a", start_revision=3)
    assert hub.slow_watcher_count == 0
    put(keyspace, b"a")
    client.read()
    assert client.revisions() == [3]


@pytest.mark.parametrize(("start_revision", "has_events"), [(5, True), (4, False), (1, False)])
def test_a_compacted_start_revision_cancels_the_watch_with_the_compact_revision(start_revision, has_events):
    keyspace, hub = new_hub()
    for _ in range(9):
        put(keyspace, b"a")
    compact(keyspace, 5)
    client = Client(hub)
    client.watch(b"a", start_revision=start_revision)
    catch_up(hub, client)
    if has_events:
        assert client.revisions() == [5, 6, 7, 8, 9, 10]
        return
    assert client.messages == [
        Notice(0, 10, created=True),
        Notice(0, 0, canceled=True, compact_revision=5),
    ]
    assert hub.watcher_count == 0
    client.watch(b"a", watch_id=0)
    assert client.read() == [Notice(1, 10, created=True)]  # the stream stays usable


def test_the_callback_for_a_compacted_watch_may_close_the_stream():
    """A client that waits for a lock does this, since it watches two keys."""
    keyspace, hub = new_hub()
    for _ in range(9):
        put(keyspace, b"a")
    compact(keyspace, 5)

    def on_ready():
        while (message := stream.take()) is not None:
            if message.canceled:
                stream.close()

    stream = hub.open_stream(on_ready)
    for key in (b"a", b"b"):
        stream.create(rpc.WatchCreateRequest(key=key, start_revision=2))
    other = Client(hub)
    other.watch(b"a", start_revision=9)
    catch_up(hub, other)
    assert other.revisions() == [9, 10]
    assert hub.watcher_count == 1


def test_a_compaction_overtakes_a_replay():
    keyspace, hub = new_hub()
    for _ in range(2500):
        put(keyspace, b"a")
    client = Client(hub)
    client.watch(b"a", start_revision=1)
    hub.replay_step()
    compact(keyspace, 2000)
    catch_up(hub, client)
    assert client.revisions() == list(range(2, 1001))
    assert client.messages[-1].compact_revision == 2000


def test_a_delete_at_the_compacted_revision_is_delivered_18089_19179():
    """Regressions etcd#18089, etcd#19179: the tombstone was gone, and with it the event."""
    keyspace, hub = new_hub()
    put(keyspace, b"a")
    delete(keyspace, b"a")  # revision 3
    put(keyspace, b"b")
    compact(keyspace, 3)
    client = Client(hub)
    client.watch(b"a", b"z", start_revision=3)
    catch_up(hub, client)
    assert client.seen() == [("delete", b"a", b"", 3), ("put", b"b", b"", 4)]


@pytest.mark.parametrize("compact_revision", [2, 3])
def test_a_slow_watcher_misses_no_delete_across_a_compaction_18089_19179(small_streams, compact_revision):
    """Regressions etcd#18089, etcd#19179."""
    keyspace, hub = new_hub()
    client = Client(hub)
    client.watch(b"a", b"z")
    put(keyspace, b"a")  # revision 2
    delete(keyspace, b"a")
    for _ in range(10):
        put(keyspace, b"b")
    hub.pass_time(MAX_UNREAD_MS)
    compact(keyspace, compact_revision)
    catch_up(hub, client)
    assert client.seen()[:2] == [("put", b"a", b"", 2), ("delete", b"a", b"", 3)]
    assert len(client.seen()) == 12


# Slow clients ---------------------------------------------------------------------------------


def test_a_client_that_does_not_read_costs_bounded_memory_and_misses_nothing(small_streams):
    keyspace, hub = new_hub()
    client = Client(hub)
    client.watch(b"a")
    client.read()
    for number in range(3000):
        put(keyspace, b"a", b"%d" % number)
        hub.replay_step()
    assert hub.pending_event_count <= 5
    assert hub.slow_watcher_count == 1
    catch_up(hub, client)
    assert [int(value) for _, _, value, _ in client.seen()] == list(range(3000))
    assert (hub.slow_watcher_count, hub.pending_event_count, hub.event_count) == (0, 0, 3000)


def test_large_values_fill_a_stream_by_their_bytes(monkeypatch):
    monkeypatch.setattr(stream_module, "MAX_BYTES", 10_000)
    keyspace, hub = new_hub()
    client = Client(hub)
    client.watch(b"a")
    for number in range(50):
        put(keyspace, b"a", bytes([number]) * 3000)
    assert hub.pending_event_count == 4
    catch_up(hub, client)
    assert [value[0] for _, _, value, _ in client.seen()] == list(range(50))


def test_a_slow_client_does_not_delay_others(small_streams):
    keyspace, hub = new_hub()
    slow, fast = Client(hub), Client(hub)
    slow.watch(b"a", start_revision=1)
    fast.watch(b"a")
    for number in range(100):
        put(keyspace, b"a", b"%d" % number)
        fast.read()
        assert len(fast.seen()) == number + 1
        hub.replay_step()
    catch_up(hub, slow)
    assert slow.seen() == fast.seen()


def test_a_slow_watcher_gets_its_queued_events_before_the_compaction_notice(small_streams):
    keyspace, hub = new_hub()
    client = Client(hub)
    client.watch(b"a")
    for _ in range(20):
        put(keyspace, b"a")
    hub.pass_time(MAX_UNREAD_MS)
    compact(keyspace, 15)
    catch_up(hub, client)
    revisions = client.revisions()
    assert revisions == list(range(2, 2 + len(revisions)))
    assert len(revisions) < 13
    assert client.notices[-1] == Notice(0, 0, canceled=True, compact_revision=15)


def test_one_change_for_many_watches_of_a_stream_makes_none_of_them_slow(small_streams):
    keyspace, hub = new_hub()
    client = Client(hub)
    for _ in range(200):
        client.watch(b"a")
    put(keyspace, b"a")
    assert hub.slow_watcher_count == 0
    client.read()
    assert all(len(events) == 1 for events in client.events.values())


def test_no_event_is_repeated_when_a_watcher_becomes_slow_within_a_revision_17247(small_streams):
    """Regression etcd#17247: a slow watcher got an event again from the history."""
    keyspace, hub = new_hub()
    client = Client(hub)
    client.watch(b"a", b"c")
    client.watch(b"b")
    for _ in range(12):
        txn(keyspace, success=[put_operation(b"a"), put_operation(b"b")])
        hub.replay_step()
    catch_up(hub, client)  # Client asserts that there are no duplicates
    assert [len(client.seen(0)), len(client.seen(1))] == [24, 12]


# Replay in steps ------------------------------------------------------------------------------


def test_a_message_holds_no_more_than_a_thousand_revisions_and_a_megabyte():
    keyspace, hub = new_hub()
    for _ in range(2500):
        put(keyspace, b"a")
    for _ in range(10):
        put(keyspace, b"a", b"x" * 300_000)
    client = Client(hub)
    client.watch(b"a", start_revision=2)
    catch_up(hub, client)
    assert [len(message.events) for message in client.messages[1:]] == [1000, 1000, 504, 4, 2]
    assert len(client.seen()) == 2510


def test_many_watchers_that_replay_together_still_get_many_events_in_a_message():
    keyspace, hub = new_hub()
    for _ in range(300):
        put(keyspace, b"a")
    client = Client(hub)
    for _ in range(100):
        client.watch(b"a", start_revision=2)
    catch_up(hub, client)
    assert all(client.revisions(watch_id) == list(range(2, 302)) for watch_id in range(100))
    assert len(client.messages) - len(client.notices) == 2 * 100


def test_a_large_revision_is_not_split_across_messages():
    keyspace, hub = new_hub()
    for number in range(3000):
        put(keyspace, b"k%d" % number)
    delete(keyspace, b"k", b"l")
    client = Client(hub)
    client.watch(b"k", b"l", start_revision=3002)
    catch_up(hub, client)
    assert [len(message.events) for message in client.messages[1:]] == [3000]


def test_a_long_replay_does_not_hold_up_a_short_one_17529():
    """Regression etcd#17529: watchers with long replays starved the others."""
    keyspace, hub = new_hub()
    for _ in range(20_000):
        put(keyspace, b"a")
    behind = [Client(hub) for _ in range(3)]
    for client in behind:
        client.watch(b"a", start_revision=1)
    hub.replay_step()
    near = Client(hub)
    near.watch(b"a", start_revision=19_990)
    for _ in range(3):
        hub.replay_step()
    near.read()
    assert len(near.seen()) == 12
    assert all(client.read() for client in behind)


def test_replaying_watchers_share_history_reads():
    keyspace, hub = new_hub()
    for number in range(1000):
        put(keyspace, b"k%03d" % number)
    reads = []
    history = keyspace.history
    keyspace.history = lambda first, last: (reads.append(1), history(first, last))[1]
    clients = [Client(hub) for _ in range(5)]
    for number in range(1000):
        clients[number % 5].watch(b"k%03d" % number, start_revision=1)
    catch_up(hub, *clients)
    assert sum(len(events) for client in clients for events in client.events.values()) == 1000
    assert len(reads) < 20


def test_watchers_that_share_a_replay_keep_their_own_start_revisions():
    keyspace, hub = new_hub()
    for _ in range(9):
        put(keyspace, b"a")
    client = Client(hub)
    for start_revision in (2, 8, 5):
        client.watch(b"a", start_revision=start_revision)
    assert not hub.replay_step()
    client.read()
    received = [client.revisions(watch_id) for watch_id in range(3)]
    assert received == [list(range(2, 11)), list(range(8, 11)), list(range(5, 11))]


def test_a_step_queues_a_bounded_number_of_events():
    keyspace, hub = new_hub()
    for _ in range(900):
        put(keyspace, b"a")
    client = Client(hub)
    for _ in range(200):
        client.watch(b"a", start_revision=2)
    hub.replay_step()
    assert 0 < hub.pending_event_count <= 2000 + 200
    catch_up(hub, client)
    assert all(len(events) == 900 for events in client.events.values())


def test_a_watcher_whose_stream_is_full_is_skipped_until_it_has_capacity(monkeypatch):
    monkeypatch.setattr(stream_module, "MAX_BYTES", 1000)
    keyspace, hub = new_hub()
    client = Client(hub)
    client.watch(b"a")
    put(keyspace, b"a", b"x" * 2000)
    client.watch(b"a", start_revision=2)
    assert not hub.replay_step()  # no work is possible while the stream is full
    assert hub.slow_watcher_count == 1
    catch_up(hub, client)
    assert client.seen(1) == client.seen(0)


def test_a_slow_watcher_that_is_cancelled_is_not_resumed(monkeypatch):
    monkeypatch.setattr(stream_module, "MAX_BYTES", 1000)
    keyspace, hub = new_hub()
    client = Client(hub)
    client.watch(b"a")
    put(keyspace, b"a", b"x" * 2000)
    put(keyspace, b"a")
    client.stream.cancel(0)
    catch_up(hub, client)
    assert client.revisions() == [2]
    assert (hub.watcher_count, hub.slow_watcher_count) == (0, 0)


def test_a_large_delete_is_read_in_bounded_steps_and_sent_in_one_message():
    keyspace, hub = new_hub()
    many = 3 * DEFAULT_THRESHOLDS.kept_changes
    for number in range(many):
        put(keyspace, b"%05d" % number)
    client, other = Client(hub), Client(hub)
    client.watch(b"0", b"1", prev_kv=True)
    other.watch(b"%05d" % 7)
    client.read()
    revision = delete(keyspace, b"\0", b"\0").revision
    put(keyspace, b"%05d" % 7, b"again")
    steps = 0
    while hub.replay_step():
        steps += 1
        compact(keyspace, keyspace.revision, finish=False) if steps == 2 else keyspace.compact_step(many)
    assert steps >= 3
    deleted, after = client.read()
    assert [event.revision for event in deleted.events] == [revision] * many
    assert all(event.is_delete and event.previous for event in deleted.events)
    assert [event.revision for event in after.events] == [revision + 1]
    other.read()
    assert [kind for kind, _, _, _ in other.seen()] == ["delete", "put"]
    put(keyspace, b"%05d" % 7)
    assert len(client.read()) == len(other.read()) == 1


@pytest.fixture
def compacted_after_a_large_delete(monkeypatch):
    """Keyspace, hub, and a client that watches an unrelated key and one of the deleted ones."""
    shorten_steps(monkeypatch, 1)
    monkeypatch.setattr("miniraft.storage.watch.hub._MAX_PINNED_REVISIONS", 3)
    keyspace, hub = new_hub()
    for number in range(10):
        put(keyspace, b"big/%d" % number)
    client = Client(hub)
    client.watch(b"config")
    client.watch(b"big/7")
    delete(keyspace, b"big/", b"big0")
    for _ in range(2):
        put(keyspace, b"other")
        compact(keyspace, keyspace.revision, finish=False)
        assert not finishes_compaction(keyspace)
    put(keyspace, b"config")
    return keyspace, hub, client


def test_a_compaction_waits_for_watches_that_were_up_to_date(compacted_after_a_large_delete):
    keyspace, hub, client = compacted_after_a_large_delete
    catch_up(hub, client)
    assert (client.revisions(0), client.revisions(1)) == ([15], [12])
    assert finishes_compaction(keyspace)


@pytest.fixture
def compacted_behind_a_full_stream(monkeypatch):
    """Keyspace, hub, and a client with three watches, whose stream was filled by the events of the first."""
    monkeypatch.setattr(stream_module, "MAX_BYTES", 100)
    keyspace, hub = new_hub()
    client = Client(hub)
    for key in (b"large", b"large", b"config"):
        client.watch(key)
    put(keyspace, b"large", bytes(100))
    for _ in range(2):
        put(keyspace, b"config")
    compact(keyspace, keyspace.revision, finish=False)
    return keyspace, hub, client


def test_a_compaction_waits_for_watches_that_share_a_full_stream(compacted_behind_a_full_stream):
    keyspace, hub, client = compacted_behind_a_full_stream
    for _ in range(3):  # it reads slowly
        hub.pass_time(MAX_UNREAD_MS - 1)
        assert not finishes_compaction(keyspace)
        client.read(1)
    catch_up(hub, client)
    assert [client.revisions(watch_id) for watch_id in range(3)] == [[2], [2], [3, 4]]
    assert finishes_compaction(keyspace)


@pytest.mark.parametrize(("is_being_read", "waited_ms"), [(False, 10_000), (True, 60_000)])
def test_a_compaction_waits_for_a_client_only_so_long(
    compacted_behind_a_full_stream, is_being_read, waited_ms
):
    keyspace, hub, client = compacted_behind_a_full_stream
    client.stream.is_being_read = lambda: is_being_read
    hub.pass_time(waited_ms - 1)
    assert not finishes_compaction(keyspace)
    hub.pass_time(1)
    assert finishes_compaction(keyspace)
    catch_up(hub, client)
    assert client.ended == {1, 2}


@pytest.mark.parametrize("is_needed", [False, True])
def test_a_slow_watch_holds_up_a_physical_compaction_only_briefly_and_for_what_it_needs(
    small_streams, is_needed
):
    keyspace, hub = new_hub()
    client = Client(hub)
    client.stream.is_being_read = lambda: True
    client.watch(b"a")
    for _ in range(20):
        put(keyspace, b"a")
    position = client.stream.watchers[0].next_revision
    keyspace.compact(CompactionRequest(revision=position + (1 if is_needed else -1), physical=True))
    hub.pass_time(1999)
    assert finishes_compaction(keyspace) is not is_needed
    hub.pass_time(1)
    assert finishes_compaction(keyspace)
    catch_up(hub, client)
    assert client.revisions() == [*range(2, position if is_needed else 22)]
    assert bool(client.ended) is is_needed


def test_the_time_of_a_replay_is_not_counted_against_its_client(compacted_after_a_large_delete):
    _, hub, client = compacted_after_a_large_delete
    hub.pass_time(60_000)
    catch_up(hub, client)
    assert not client.ended


def test_a_compaction_at_a_slow_watchers_position_keeps_the_previous_value(small_streams):
    keyspace, hub = new_hub()
    client = Client(hub)
    watcher = client.watch(b"a", prev_kv=True)
    for _ in range(9):
        put(keyspace, b"a", b"value")
    compact(keyspace, watcher.next_revision, finish=False)
    hub.pass_time(1)
    assert not finishes_compaction(keyspace)
    catch_up(hub, client)
    assert previous_values(client) == [None, *[b"value"] * 8]


@pytest.mark.parametrize("lag_revisions", [100_000, 100_001])
def test_a_compaction_waits_for_a_slow_watcher_up_to_100_000_revisions(
    compacted_behind_a_full_stream, lag_revisions
):
    keyspace, hub, _ = compacted_behind_a_full_stream
    keyspace.revision = 3 + lag_revisions  # the last watcher fell behind at 3
    hub.pass_time(1)
    assert finishes_compaction(keyspace) is (lag_revisions > 100_000)


def test_a_compaction_does_not_wait_for_closed_watches(compacted_after_a_large_delete):
    keyspace, _, client = compacted_after_a_large_delete
    client.stream.close()
    assert finishes_compaction(keyspace)


def test_a_compaction_does_not_wait_for_watches_that_never_catch_up(compacted_after_a_large_delete):
    keyspace, hub, client = compacted_after_a_large_delete
    put(keyspace, b"other")
    catch_up(hub, client)
    assert client.messages[2:] == [Notice(number, 0, canceled=True, compact_revision=14) for number in (0, 1)]
    assert finishes_compaction(keyspace)


def test_a_write_for_too_many_watchers_does_not_delay_those_of_other_keys(monkeypatch):
    shorten_steps(monkeypatch, 1)
    keyspace, hub = new_hub()
    crowd, other = Client(hub), Client(hub)
    other.watch(b"b")
    for _ in range(10):
        crowd.watch(b"a")
    txn(keyspace, success=[put_operation(b"a"), put_operation(b"c")])
    assert hub.slow_watcher_count == 10
    put(keyspace, b"b")
    other.read()
    assert other.revisions() == [3]
    catch_up(hub, crowd)
    assert [crowd.revisions(watch_id) for watch_id in range(10)] == [[2]] * 10


# A new keyspace -------------------------------------------------------------------------------


def test_watchers_resume_at_their_revision_after_a_snapshot_15271():
    """Regression etcd#15271: after a snapshot a watcher was sent back in time."""
    keyspace, hub = new_hub()
    put(keyspace, b"a", b"old")
    client = Client(hub)
    client.watch(b"a", prev_kv=True)
    client.watch(b"z", start_revision=9)
    put(keyspace, b"a", b"seen")
    client.read()
    other, _ = new_hub()
    for value in (b"old", b"seen", b"missed", b"missed too"):
        put(other, b"a", value)
    hub.replace_keyspace(other)
    assert keyspace.on_changes is None
    put(other, b"a", b"new")
    catch_up(hub, client)
    assert [value for _, _, value, _ in client.seen()] == [b"seen", b"missed", b"missed too", b"new"]
    assert previous_values(client) == [b"old", b"seen", b"missed", b"missed too"]
    assert hub.slow_watcher_count == 0
    for _ in range(4):
        put(other, b"z")
    client.read()
    assert client.revisions(1) == [9, 10]


def test_watchers_whose_revision_is_compacted_in_the_snapshot_are_cancelled():
    keyspace, hub = new_hub()
    put(keyspace, b"a")
    client = Client(hub)
    client.watch(b"a")
    other, _ = new_hub()
    for _ in range(20):
        put(other, b"a")
    compact(other, 10)
    hub.replace_keyspace(other)
    catch_up(hub, client)
    assert client.notices[-1].compact_revision == 10
    assert client.events[0] == []


def test_the_same_revision_on_the_new_keyspace_needs_no_replay():
    keyspace, hub = new_hub()
    client = Client(hub)
    client.watch(b"a")
    put(keyspace, b"a")
    hub.replace_keyspace(Keyspace(keyspace._store))
    assert hub.slow_watcher_count == 0
    put(hub._keyspace, b"a")
    client.read()
    assert len(client.seen()) == 2


def test_a_snapshot_that_is_compacted_at_a_watchers_next_revision_keeps_its_events():
    _, hub = new_hub()
    client = Client(hub)
    client.watch(b"a")
    other, _ = new_hub()
    for _ in range(3):
        put(other, b"a")
    compact(other, 2)
    hub.replace_keyspace(other)
    compact(other, 4, finish=False)
    catch_up(hub, client)
    assert client.revisions() == [2, 3, 4]
