"""The messages that watchers receive: events, cancellations and progress notifications."""

import pytest

from miniraft.storage.keyspace.results import Change
from miniraft.storage.watch.stream import EventsMessage, Notice
from tests.storage.keyspace.helpers import compact, delete, delete_operation, put, put_operation, txn
from tests.storage.watch.watching import NODELETE, NOPUT, Client, catch_up, new_hub, previous_values

COMPACTED = "etcdserver: mvcc: required revision has been compacted"


# New changes ----------------------------------------------------------------------------------


def test_a_watcher_gets_the_events_for_its_key_from_the_next_revision():
    keyspace, hub = new_hub()
    put(keyspace, b"a", b"before")
    client = Client(hub)
    client.watch(b"a")
    put(keyspace, b"a", b"1")
    put(keyspace, b"b", b"another key")
    delete(keyspace, b"a")
    created, first, second = client.read()
    assert created == Notice(0, 2, created=True)
    assert (first.revision, second.revision) == (3, 5)
    assert client.seen() == [("put", b"a", b"1", 3), ("delete", b"a", b"", 5)]


@pytest.mark.parametrize(
    ("key", "end", "expected"),
    [
        (b"b", b"d", [b"b", b"c"]),
        (b"b", b"\0", [b"b", b"c", b"d"]),
        (b"", b"\0", [b"a", b"b", b"c", b"d"]),
        (b"b", b"", [b"b"]),
    ],
)
def test_ranges(key, end, expected):
    keyspace, hub = new_hub()
    client = Client(hub)
    client.watch(key, end)
    for name in (b"a", b"b", b"c", b"d"):
        put(keyspace, name)
    client.read()
    assert [name for _, name, _, _ in client.seen()] == expected


def test_an_empty_key_means_the_smallest_key():
    keyspace, hub = new_hub()
    client = Client(hub)
    client.watch(b"")
    put(keyspace, b"\0", b"1")
    put(keyspace, b"a")
    client.read()
    assert client.seen() == [("put", b"\0", b"1", 2)]


def test_all_changes_of_one_revision_come_in_one_message():
    keyspace, hub = new_hub()
    put(keyspace, b"x1")
    client = Client(hub)
    client.watch(b"a", b"z")
    operations = put_operation(b"b", b"1"), delete_operation(b"x", b"y"), put_operation(b"a", b"2")
    txn(keyspace, success=operations)
    _, message = client.read()
    assert client.seen() == [("put", b"b", b"1", 3), ("delete", b"x1", b"", 3), ("put", b"a", b"2", 3)]
    assert message.revision == 3


def test_a_write_that_changes_nothing_sends_no_event():
    keyspace, hub = new_hub()
    client = Client(hub)
    client.watch(b"a", b"z")
    delete(keyspace, b"a", b"z")
    assert client.read() == [Notice(0, 1, created=True)]


def test_watches_of_the_same_key_share_one_event_object():
    keyspace, hub = new_hub()
    client, other = Client(hub), Client(hub)
    client.watch(b"a")
    client.watch(b"a", b"b")
    other.watch(b"a")
    put(keyspace, b"a")
    client.read()
    other.read()
    (event,), (same,), (also,) = client.events[0], client.events[1], other.events[0]
    assert event is same is also


@pytest.mark.parametrize(
    ("filters", "kinds"),
    [
        ([NOPUT], ["delete"]),
        ([NODELETE], ["put", "put"]),
        ([NOPUT, NODELETE], []),
        ([NOPUT, NOPUT], ["delete"]),
    ],
)
@pytest.mark.parametrize("start_revision", [0, 1])
def test_filters(filters, kinds, start_revision):
    keyspace, hub = new_hub()
    client = Client(hub)
    if not start_revision:
        client.watch(b"a", filters=filters)
    put(keyspace, b"a")
    delete(keyspace, b"a")
    txn(keyspace, success=[put_operation(b"a"), put_operation(b"b")])
    if start_revision:
        client.watch(b"a", filters=filters, start_revision=start_revision)
    catch_up(hub, client)
    assert [kind for kind, _, _, _ in client.seen()] == kinds


def test_the_keyspace_has_no_callback_while_there_are_no_watchers():
    keyspace, hub = new_hub()
    client = Client(hub)
    assert keyspace.on_changes is None
    client.watch(b"a")
    assert keyspace.on_changes is not None
    client.stream.cancel(0)
    assert keyspace.on_changes is None
    client.watch(b"a")
    client.stream.close()
    assert keyspace.on_changes is None


def test_ready_is_called_once_until_everything_was_taken():
    keyspace, hub = new_hub()
    client = Client(hub)
    client.watch(b"a")
    put(keyspace, b"a")
    put(keyspace, b"a")
    assert client.ready_calls == 1
    client.read()
    put(keyspace, b"a")
    assert client.ready_calls == 2


# Previous pairs -------------------------------------------------------------------------------


@pytest.mark.parametrize("start_revision", [0, 2])
def test_previous_pairs_are_those_of_one_revision_earlier(start_revision):
    keyspace, hub = new_hub()
    client = Client(hub)
    if not start_revision:
        client.watch(b"a", prev_kv=True)
    put(keyspace, b"a", b"1")
    put(keyspace, b"a", b"2")
    delete(keyspace, b"a")
    put(keyspace, b"a", b"3")
    if start_revision:
        client.watch(b"a", prev_kv=True, start_revision=start_revision)
    catch_up(hub, client)
    assert previous_values(client) == [None, b"1", b"2", None]


def test_a_previous_pair_that_was_compacted_is_left_out():
    keyspace, hub = new_hub()
    for value in (b"1", b"2", b"3", b"4"):
        put(keyspace, b"a", value)
    compact(keyspace, 4)
    client = Client(hub)
    client.watch(b"a", prev_kv=True, start_revision=4)
    catch_up(hub, client)
    assert [value for _, _, value, _ in client.seen()] == [b"3", b"4"]
    assert previous_values(client) == [None, b"3"]


def test_a_previous_pair_is_found_for_a_change_compacted_before_the_event_is_sent():
    keyspace, hub = new_hub()
    client = Client(hub)
    client.watch(b"a", prev_kv=True)
    put(keyspace, b"a", b"1")
    put(keyspace, b"a", b"2")
    compact(keyspace, 3)
    client.read()
    assert previous_values(client) == [None, b"1"]


# Refusals, watch ids, cancellation ------------------------------------------------------------


def refusal(reason, revision=1):
    return Notice(-1, revision, created=True, canceled=True, cancel_reason=reason)


def test_a_negative_start_revision_is_the_first_error_reported():
    _, hub = new_hub()
    client = Client(hub)
    assert client.watch(b"b", b"a", start_revision=-1) is None
    assert client.read() == [refusal(COMPACTED)]


@pytest.mark.parametrize(("key", "end"), [(b"b", b"a"), (b"a", b"a"), (b"aa", b"a")])
def test_an_empty_range_is_refused(key, end):
    _, hub = new_hub()
    client = Client(hub)
    client.watch(key, end)
    assert client.read() == [refusal("mvcc: watcher range is empty")]
    assert hub.watcher_count == 0


def test_an_id_in_use_is_refused_and_may_be_used_again_later():
    _, hub = new_hub()
    client = Client(hub)
    client.watch(b"a", watch_id=5)
    client.watch(b"a", watch_id=5)
    client.stream.cancel(5)
    client.watch(b"a", watch_id=5)
    assert client.read() == [
        Notice(5, 1, created=True),
        refusal("mvcc: duplicate watch ID provided on the WatchStream"),
        Notice(5, 1, canceled=True),
        Notice(5, 1, created=True),
    ]


def test_assigned_ids_skip_those_in_use_and_are_not_reused():
    _, hub = new_hub()
    client = Client(hub)
    client.watch(b"a", watch_id=1)
    for _ in range(3):
        client.watch(b"a")
    client.stream.cancel(0)
    client.watch(b"a")
    created = [message.watch_id for message in client.read() if message.created]
    assert created == [1, 0, 2, 3, 4]


def test_nothing_follows_a_cancel_and_an_unknown_id_gets_no_answer():
    keyspace, hub = new_hub()
    client = Client(hub)
    client.watch(b"a")
    put(keyspace, b"a")
    client.stream.cancel(0)
    client.stream.cancel(0)
    client.stream.cancel(7)
    put(keyspace, b"a")
    _, event, canceled = client.read()
    assert isinstance(event, EventsMessage)
    assert canceled == Notice(0, 2, canceled=True)
    assert hub.watcher_count == 0


def test_a_watch_cancelled_during_its_replay_gets_no_more_events():
    keyspace, hub = new_hub()
    for _ in range(2500):
        put(keyspace, b"a")
    client = Client(hub)
    client.watch(b"a", start_revision=1)
    hub.replay_step()
    client.stream.cancel(0)
    assert not hub.replay_step()
    catch_up(hub, client)
    assert len(client.seen()) == 999  # revision 1 has none


def test_a_stream_that_closes_leaves_nothing_behind(small_streams):
    keyspace, hub = new_hub()
    client = Client(hub)
    for _ in range(3):
        client.watch(b"a")
        client.watch(b"a", b"c", start_revision=1)
    for _ in range(50):
        put(keyspace, b"a")
    hub.replay_step()
    assert hub.pending_event_count > 0
    client.stream.close()
    client.stream.close()
    assert (hub.stream_count, hub.watcher_count, hub.slow_watcher_count, hub.pending_event_count) == (
        0,
        0,
        0,
        0,
    )
    assert not hub.replay_step()
    assert hub._synced.wanting(Change(b"a", b"", is_delete=False)) == []
    put(keyspace, b"a")
    assert client.read() == []


def test_events_sent_immediately_do_not_overtake_queued_messages():
    keyspace, hub = new_hub()
    client = Client(hub)
    client.watch(b"k")
    client.watch(b"k", prev_kv=True)
    sent = []
    has_capacity = True

    def send_at_once(message):
        if has_capacity:
            sent.append((message.watch_id, message.revision))
        return has_capacity

    client.stream.send_at_once = send_at_once
    put(keyspace, b"k")
    assert sent == []  # the create responses are still queued
    client.read()
    put(keyspace, b"k")
    assert (sent, hub.event_count, hub.pending_event_count) == ([(0, 3), (1, 3)], 4, 0)
    has_capacity = False
    put(keyspace, b"k")
    has_capacity = True
    put(keyspace, b"k")
    assert sent == [(0, 3), (1, 3)]
    assert [message.revision for message in client.read()] == [4, 4, 5, 5]
    put(keyspace, b"k")
    assert sent[2:] == [(0, 6), (1, 6)]


# Progress -------------------------------------------------------------------------------------


def test_stream_progress_is_sent_only_when_all_watches_are_synced_15220():
    """Regression etcd#15220: progress was ahead of events."""
    keyspace, hub = new_hub()
    put(keyspace, b"a")
    client = Client(hub)
    client.stream.request_progress()  # no watches yet
    client.watch(b"a")
    client.watch(b"a", start_revision=2)
    client.stream.request_progress()  # one has not caught up
    client.read()
    assert client.progress_revision == 0
    catch_up(hub, client)
    put(keyspace, b"a")
    client.stream.request_progress()
    *_, event, progress = client.read()
    assert event.revision == 3  # queued events come first
    assert progress == Notice(-1, 3)


def test_progress_waits_for_a_start_in_the_future():
    keyspace, hub = new_hub()
    client = Client(hub)
    client.watch(b"a", start_revision=2, progress_notify=True)
    client.stream.request_progress()
    client.stream.notify_progress()
    assert client.read() == [Notice(0, 1, created=True)]
    put(keyspace, b"b")
    client.stream.request_progress()
    assert client.read() == [Notice(-1, 2)]


def test_progress_of_a_slow_watcher_is_not_sent_15220(small_streams):
    """Regression etcd#15220."""
    keyspace, hub = new_hub()
    client = Client(hub)
    client.watch(b"a", progress_notify=True)
    for _ in range(20):
        put(keyspace, b"a")
        client.stream.request_progress()
    client.stream.notify_progress()
    client.stream.notify_progress()
    catch_up(hub, client)  # Client asserts that no event is at or below the reported progress
    client.stream.request_progress()
    client.read()
    assert client.progress_revision == 21


def test_progress_notify_is_sent_only_to_watches_without_recent_events():
    keyspace, hub = new_hub()
    client = Client(hub)
    client.watch(b"a", progress_notify=True)
    client.watch(b"b", progress_notify=True)
    client.watch(b"a")
    client.read()
    put(keyspace, b"a")
    client.read()
    client.stream.notify_progress()
    assert client.read() == [Notice(1, 2)]
    client.stream.notify_progress()
    assert client.read() == [Notice(0, 2), Notice(1, 2)]


@pytest.mark.parametrize("start_revision", [0, 2])
def test_the_callback_for_an_event_may_close_the_stream(start_revision):
    """Callbacks run inside the hub. A client that gets a lock stops watching it from such a callback."""
    keyspace, hub = new_hub()
    put(keyspace, b"a")
    client = Client(hub)
    for _ in range(3):
        client.watch(b"a", start_revision=start_revision)
    client.read()
    client.when_ready = client.stream.close
    put(keyspace, b"a")
    catch_up(hub)
    assert client.ready_calls == 2  # for the create responses, and for the first event
    assert (hub.watcher_count, hub.stream_count, hub.pending_event_count) == (0, 0, 0)
    put(keyspace, b"a")


@pytest.mark.parametrize("option", ["prev_kv", "fragment"])
def test_watches_that_share_events_keep_their_own_options(option):
    keyspace, hub = new_hub()
    plain, other = Client(hub), Client(hub)
    plain.watch(b"a")
    other.watch(b"a", **{option: True})
    put(keyspace, b"a")
    received = [client.read()[-1] for client in (plain, other)]
    options = [(message.with_previous, message.may_fragment) for message in received]
    assert options == [(False, False), (option == "prev_kv", option == "fragment")]


def test_progress_notifications_do_not_pile_up_in_a_full_stream(small_streams):
    keyspace, hub = new_hub()
    client = Client(hub)
    client.watch(b"quiet", progress_notify=True)
    client.watch(b"busy")
    for _ in range(9):
        put(keyspace, b"busy")
    client.stream.notify_progress()
    client.read()
    assert all(notice.created for notice in client.notices)


def test_a_watcher_that_got_no_memory_continues_once_its_queue_is_empty():
    keyspace, hub = new_hub()
    client = Client(hub)
    client.watch(b"a")
    client.stream.may_hold = lambda _: False
    put(keyspace, b"a")
    client.read()
    assert client.revisions() == [2], "small events need no reservation"
    put(keyspace, b"a", bytes(1024 * 1024))
    assert hub.slow_watcher_count == 1
    client.stream.may_hold = None
    client.read()
    catch_up(hub, client)
    assert client.revisions() == [2, 3]
