"""Watchers that are behind share the reading of the history, and none waits for long."""

from random import Random
from unittest.mock import Mock

import pytest

from miniraft.storage.keyspace.key_index import KeyIndex
from miniraft.storage.keyspace.keyspace import Keyspace
from miniraft.storage.thresholds import DEFAULT_THRESHOLDS
from miniraft.storage.watch import history, replay
from miniraft.storage.watch.index import WatcherIndex
from miniraft.storage.watch.stream import WatcherState
from tests.storage.keyspace.helpers import compact, delete, put, put_operation, txn
from tests.storage.watch.watching import NOPUT, Client, catch_up, new_hub

REVISIONS = 2000
STEP = 10


@pytest.fixture(autouse=True)
def short_steps(monkeypatch):
    monkeypatch.setattr(history, "MAX_REVISIONS", STEP)
    monkeypatch.setattr(history, "MAX_WATCHERS", 4)
    monkeypatch.setattr(DEFAULT_THRESHOLDS, "step_events", STEP)
    monkeypatch.setattr(DEFAULT_THRESHOLDS, "step_keys", STEP)


@pytest.fixture
def without_lookups(monkeypatch):
    """Every watch is replayed like one with too many keys for the index."""
    monkeypatch.setattr(KeyIndex, "known", lambda *_: (None, 0))


@pytest.fixture(params=["narrow", "wide"])
def any_width(request):
    if request.param == "wide":
        request.getfixturevalue("without_lookups")


@pytest.fixture
def aged():
    keyspace, hub = new_hub()
    for _ in range(REVISIONS):
        put(keyspace, b"other")
    return keyspace, hub, Client(hub)


def record_reads(keyspace):
    reads, read_history = [], keyspace.history

    def recorded(start, last):
        for place, change in read_history(start, last):
            reads.append(place)
            yield place, change

    keyspace.history = recorded
    return reads


@pytest.mark.medium
@pytest.mark.parametrize("one_by_one", [False, True])
@pytest.mark.parametrize("revisions_apart", [0, 9])
@pytest.mark.parametrize("kind", ["keys", "ranges", "one key", "filtered"])
def test_the_history_is_read_a_few_times_for_any_number_of_watches(aged, kind, revisions_apart, one_by_one):
    keyspace, hub, client = aged
    shared_key = {"one key": b"config", "filtered": b"other"}.get(kind)
    keys = [shared_key or b"%03d" % number for number in range(200)]
    for key in dict.fromkeys(keys):
        put(keyspace, key)
    delete(keyspace, b"other")
    reads = record_reads(keyspace)
    for number, key in enumerate(keys):
        end, filters = key + b"/" if kind == "ranges" else b"", [NOPUT] * (kind == "filtered")
        client.watch(key, end, filters=filters, start_revision=1 + number * revisions_apart)
        if one_by_one:
            hub.replay_step()
    catch_up(hub, client)
    assert [[key for _, key, _, _ in client.seen(number)] for number in range(200)] == [[key] for key in keys]
    assert len(reads) < 5 * REVISIONS  # 50 times, if each four watches read it


@pytest.mark.parametrize("is_restarted", [False, True])
def test_a_watch_that_has_missed_little_needs_no_scan(aged, is_restarted):
    keyspace, hub, client = aged
    for key in (b"job/1", b"job/2", b"job/1"):
        put(keyspace, key)
        delete(keyspace, key)
    put(keyspace, b"job/1")
    if is_restarted:
        hub.replace_keyspace(keyspace := Keyspace(keyspace._store))
    reads = record_reads(keyspace)
    client.watch(b"job/", b"job0", start_revision=1)
    assert not hub.replay_step()
    client.read()
    assert (client.revisions(), reads) == ([*range(REVISIONS + 2, REVISIONS + 9)], [])


@pytest.mark.parametrize(("deleted", "run_keys"), [(b"leader", 4096), (b"other", 1)])
def test_no_number_of_deletes_makes_a_key_that_has_missed_little_scan(monkeypatch, deleted, run_keys):
    monkeypatch.setattr("miniraft.storage.keyspace.key_index._RUN_KEYS", run_keys)
    keyspace, hub = new_hub()
    for _ in range(3 * STEP):
        put(keyspace, deleted)
        delete(keyspace, deleted)
    put(keyspace, b"leader")
    client, reads = Client(hub), record_reads(keyspace)
    client.watch(b"leader", start_revision=keyspace.revision if deleted == b"leader" else 1)
    catch_up(hub, client)
    assert (client.revisions(), reads) == ([keyspace.revision], [])


def test_a_lookup_finds_the_same_changes_at_each_step_of_a_compaction():
    keyspace, hub = new_hub()
    for key in (b"a", b"b", b"c") * 2:
        put(keyspace, key)
        delete(keyspace, key)
    compact(keyspace, 7, finish=False)
    while keyspace.is_compacting:
        keyspace.compact_step(1)
        client = Client(hub)
        client.watch(b"a", b"z", start_revision=7)
        catch_up(hub, client)
        assert client.revisions() == [*range(7, 14)]


def test_the_index_keeps_deleted_keys_only_from_the_compact_revision_on(monkeypatch):
    monkeypatch.setattr("miniraft.storage.keyspace.key_index._RUN_KEYS", 1)
    keyspace, _ = new_hub()
    for key in (b"a", b"b", b"c"):
        put(keyspace, key)
        delete(keyspace, key)  # at 3, 5 and 7
    assert keyspace.index.known(b"a", None, 5, STEP)[0] == {b"b", b"c"}
    compact(keyspace, 5)
    assert keyspace.index.known(b"a", None, 1, STEP)[0] == {b"b", b"c"}


def test_a_step_reads_and_wakes_a_bounded_amount(aged, without_lookups):
    keyspace, hub, client = aged
    txn(keyspace, success=[put_operation(b"%d" % number) for number in range(100)])
    put(keyspace, b"other")
    watchers = [client.watch(b"50", start_revision=1) for _ in range(30)]
    reads, has_more = record_reads(keyspace), True
    while has_more:
        reads.clear()
        before = {watcher: watcher.next_revision for watcher in watchers}
        has_more = hub.replay_step()
        assert len(reads) <= STEP + 1
        assert sum(watcher.next_revision != before[watcher] for watcher in watchers) <= 4
    client.read()
    assert [client.revisions(number) for number in range(30)] == [[REVISIONS + 2]] * 30


def test_a_step_looks_up_a_bounded_number_of_watchers(aged, monkeypatch):
    monkeypatch.setattr(DEFAULT_THRESHOLDS, "step_events", 10 * replay._EVENTS_PER_LOOKUP)
    _, hub, client = aged
    for _ in range(30):
        client.watch(b"quiet", start_revision=1)
    hub.replay_step()
    assert hub.slow_watcher_count == 20


def test_a_recent_or_compacted_watch_does_not_wait_for_a_crowd_that_is_far_behind(aged):
    keyspace, hub, crowd = aged
    compact(keyspace, 5)
    for _ in range(100):
        crowd.watch(b"quiet", start_revision=5)
    hub.replay_step()
    client = Client(hub)
    client.watch(b"other", start_revision=REVISIONS)
    client.watch(b"other", start_revision=4)
    for _ in range(4):  # these short steps have one lookup each, and the two streams alternate
        hub.replay_step()
    client.read()
    assert client.revisions(0) == [REVISIONS, REVISIONS + 1]
    assert client.ended == {1}


@pytest.mark.parametrize("arriving_revision", [1, 100, REVISIONS])
def test_a_steady_arrival_of_watches_starves_none(aged, arriving_revision):
    keyspace, hub, crowd = aged
    put(keyspace, b"mine")
    client = Client(hub)
    for step in range(3 * REVISIONS // STEP):
        if step == 20:
            client.watch(b"mine", start_revision=50)
        crowd.watch(b"quiet", start_revision=arriving_revision)
        hub.replay_step()
    client.read()
    assert client.revisions() == [REVISIONS + 2]


def test_a_watch_that_never_catches_up_does_not_keep_another_waiting(aged):
    keyspace, hub, client = aged
    client.watch(b"other", start_revision=5)
    hub.replay_step()
    client.watch(b"other", start_revision=2)
    for _ in range(REVISIONS // STEP + 5):
        for _ in range(STEP):
            put(keyspace, b"other")
        hub.replay_step()
        client.read()
    assert client.revisions(1)[:1] == [2]


@pytest.mark.parametrize(("compact_revision", "is_cancelled"), [(101, False), (102, True)])
def test_a_compaction_cancels_a_quiet_watch_only_if_it_passes_the_scan(
    aged, without_lookups, compact_revision, is_cancelled
):
    keyspace, hub, client = aged
    client.watch(b"quiet", start_revision=1)
    for _ in range(10):
        hub.replay_step()
    compact(keyspace, compact_revision)
    catch_up(hub, client)
    assert bool(client.ended) is is_cancelled


@pytest.mark.medium
@pytest.mark.parametrize("seed", range(6))
def test_watches_of_rare_keys_get_exactly_their_events(small_streams, any_width, seed):
    random = Random(seed)
    keyspace, hub = new_hub()
    client, changes, watchers = Client(hub), [], []
    for _ in range(600):
        keys = [b"%03d" % number for number in random.sample(range(200), random.choice([1, 1, 1, 2, 15]))]
        txn(keyspace, success=[put_operation(key) for key in keys])
        changes += [("put", key, b"", keyspace.revision) for key in keys]
        if random.random() < 0.15:
            first = random.randrange(20)
            end = random.choice([b"", b"%03d" % (first + 3)])
            start = random.randint(max(1, keyspace.compact_revision), keyspace.revision)
            watchers.append(client.watch(b"%03d" % first, end, start_revision=start))
        if watchers and random.random() < 0.02:
            client.stream.cancel(random.choice(watchers).watch_id)
        if random.random() < 0.003:
            revision = random.randint(max(1, keyspace.compact_revision + 1), keyspace.revision)
            compact(keyspace, revision, finish=False)
        keyspace.compact_step(1000)
        for _ in range(random.randrange(5)):
            hub.replay_step()
        client.read(random.randrange(3))
    catch_up(hub, client)
    assert hub.slow_watcher_count == 0
    for watcher in watchers:
        seen = client.seen(watcher.watch_id)
        expected = [
            change
            for change in changes
            if watcher.key <= change[1] < watcher.end and change[3] >= watcher.start_revision
        ]
        assert seen == (expected[: len(seen)] if watcher.watch_id in client.ended else expected)


def test_a_quiet_watch_catches_up_with_writes_that_are_almost_as_fast_as_the_replay(any_width):
    keyspace, hub = new_hub()
    for _ in range(5 * STEP):
        put(keyspace, b"other")
    Client(hub).watch(b"quiet", start_revision=1)
    for _ in range(50):
        hub.replay_step()
        for _ in range(STEP - 2):
            put(keyspace, b"other")
    assert hub.slow_watcher_count == 0


def test_a_watch_does_not_wait_for_all_events_of_a_crowd_that_began_just_before_it(aged):
    _, hub, crowd = aged
    busy = [crowd.watch(b"other", start_revision=2) for _ in range(20)]
    hub.replay_step()
    late = Client(hub).watch(b"other", start_revision=2)
    while not late.has_had_events:
        assert hub.replay_step()
        crowd.read()
    assert busy[0].next_revision < REVISIONS // 4


@pytest.mark.medium
@pytest.mark.parametrize("start_revision", [2, REVISIONS // 2, REVISIONS])
@pytest.mark.parametrize("revisions_apart", [0, 1])
def test_a_watch_does_not_wait_for_another_clients_replay(
    aged, any_width, monkeypatch, start_revision, revisions_apart
):
    monkeypatch.setattr(replay, "_MAX_SHARING", 32)
    keyspace, hub, crowd = aged
    put(keyspace, b"mine")
    for number in range(1000):
        crowd.watch(b"other", start_revision=2 + number * revisions_apart)
    hub.replay_step()
    client = Client(hub)
    client.watch(b"mine", start_revision=start_revision)
    # It gets at least one turn in eight. The crowd needs over 100,000 steps, and the writes go on.
    for step in range(16 * ((REVISIONS - start_revision) // STEP + 16)):
        if client.progress_revision:
            break
        if step % 4 == 0:
            put(keyspace, b"other")
        assert hub.replay_step()
        crowd.read()
        client.stream.request_progress()
        client.read()
    assert client.revisions() == [REVISIONS + 2]
    assert client.progress_revision


@pytest.mark.parametrize("steps_apart", [5, 20])
def test_wide_watches_that_arrive_beside_a_crowd_starve_neither_each_other_nor_a_resumed_one(
    aged, without_lookups, steps_apart
):
    keyspace, hub, client = aged
    for number in range(300):
        Client(hub).watch(b"other", start_revision=2 + number)
    resumed, arrived = client.watch(b"quiet", start_revision=REVISIONS - 30 * STEP), []
    for step in range(600):  # the crowd needs over 50,000
        if step % steps_apart == 0:
            put(keyspace, b"other")
            arrived.append(Client(hub).watch(b"quiet", start_revision=keyspace.revision))
        hub.replay_step()
    assert resumed.state is WatcherState.SYNCED
    assert {watcher.state for watcher in arrived[: len(arrived) // 2]} == {WatcherState.SYNCED}


@pytest.mark.parametrize(("least_behind", "served"), [(0, 8), (200, 1)])
def test_a_turn_of_one_step_serves_a_few_watches_only_if_their_scans_are_short(
    aged, without_lookups, monkeypatch, least_behind, served
):
    monkeypatch.setattr(history, "MAX_REVISIONS", 500)
    monkeypatch.setattr(DEFAULT_THRESHOLDS, "step_events", 500)
    keyspace, hub, client = aged
    furthest = client.watch(b"quiet", start_revision=1)
    for behind in range(100):
        client.watch(b"quiet", start_revision=keyspace.revision - least_behind - behind)
    for _ in range(1 + served + 1):  # the turns of the furthest, the nearest and the furthest
        hub.replay_step()
    assert (furthest.next_revision, hub.slow_watcher_count) == (1001, 101 - served)


def test_a_narrow_watch_does_not_wait_for_a_large_revision_of_another():
    keyspace, hub = new_hub()
    txn(keyspace, success=[put_operation(b"k%d" % number) for number in range(100 * STEP)])
    wide = Client(hub).watch(b"k", b"l", start_revision=2)
    for _ in range(3):
        hub.replay_step()
    narrow = Client(hub).watch(b"k7", start_revision=2)
    hub.replay_step()
    assert (narrow.has_had_events, wide.has_had_events) == (True, False)


def test_a_crowd_shares_the_reading_of_a_large_revision():
    keyspace, hub = new_hub()
    txn(keyspace, success=[put_operation(b"k%d" % number) for number in range(10 * STEP)])
    clients, reads = [Client(hub) for _ in range(100)], record_reads(keyspace)
    for client in clients:
        client.watch(b"k", b"l", start_revision=2)
    catch_up(hub, *clients)
    assert all(client.revisions() == [2] * 10 * STEP for client in clients)
    assert len(reads) < 2 * 10 * STEP


def test_a_crowds_messages_are_short_enough_to_share_their_encoding(aged, monkeypatch):
    monkeypatch.undo()  # steps of their real size
    _, hub, _ = aged
    clients = [Client(hub) for _ in range(100)]
    for client in clients:
        client.watch(b"other", start_revision=2)
        assert client.stream.take().created
    while not clients[-1].stream.event_count:
        assert hub.replay_step()
    assert not any(client.stream.take().is_long for client in clients)


@pytest.mark.parametrize("prefixes", [[b"a"], [b"a", b"b", b"c"]])
def test_a_crowd_shares_its_lookups_and_keeps_none_afterwards(aged, prefixes):
    keyspace, hub, client = aged
    for prefix in prefixes:
        txn(keyspace, success=[put_operation(prefix + b"%d" % number) for number in range(5)])
    for prefix in prefixes * 50:
        client.watch(prefix, prefix + b"~", start_revision=1)
    keyspace.changes_at = Mock(wraps=keyspace.changes_at)
    while hub._replay._new:
        hub._replay._look_up_new()
    client.read()
    assert [{key[:1] for _, key, _, _ in client.seen(number)} for number in client.events] == [
        {prefix} for prefix in prefixes * 50
    ]
    assert {len(events) for events in client.events.values()} == {5}
    assert keyspace.changes_at.call_count == len(prefixes)
    assert not hub._replay._lookups._kept


@pytest.mark.parametrize("end", ["scan", "cancellation"])
def test_no_lookup_is_kept_if_the_last_new_watchers_leave_without_one(end):
    keyspace, hub = new_hub()
    client = Client(hub)
    put(keyspace, b"key")
    for _ in range(STEP):
        client.watch(b"key", start_revision=1)
    crowd = hub._replay
    crowd._look_up_new()
    assert crowd._new
    assert crowd._lookups._kept
    if end == "scan":
        list(crowd._take_turn())
    else:
        client.stream.close()
    assert not crowd._new
    assert not crowd._lookups._kept


def test_a_lookup_is_not_shared_after_a_write(aged):
    keyspace, hub, client = aged
    put(keyspace, b"a")
    watchers = [client.watch(b"a", start_revision=1) for _ in range(2)]
    hub._replay._look_up_new()
    assert [watcher.state for watcher in watchers] == [WatcherState.SYNCED, WatcherState.REPLAYING]
    put(keyspace, b"a")
    hub._replay._look_up_new()
    client.read()
    assert client.revisions(0) == client.revisions(1) == [REVISIONS + 2, REVISIONS + 3]


def test_many_different_ranges_share_one_scan_and_are_indexed_in_steps(aged, without_lookups, monkeypatch):
    keyspace, hub, client = aged
    for number in range(200):
        client.watch(b"%03d" % number, b"%03d~" % number, start_revision=1)
    while hub._replay._new:
        hub._replay._look_up_new()
    reads, indexed = record_reads(keyspace), []
    add = WatcherIndex.add
    monkeypatch.setattr(WatcherIndex, "add", lambda *arguments: indexed.append(add(*arguments)))
    while hub.replay_step():
        assert len(indexed) <= 4
        indexed.clear()
    assert hub.slow_watcher_count == 0
    assert len(reads) < 2 * REVISIONS


def test_many_ranges_over_a_large_revision_count_against_the_memory_of_a_scan(without_lookups, monkeypatch):
    keyspace, hub = new_hub()
    txn(keyspace, success=[put_operation(b"k%03d" % number) for number in range(100)])
    keyspace.max_response_bytes = 10_000  # enough for the events, but not for 100 lists of them
    client, held = Client(hub), []
    for number in range(100):
        client.watch(b"k", b"l%d" % number, start_revision=2)
    read_some = history.Reading._read_some

    def measured(reading, *arguments):
        held.append(sum(map(len, reading.found.values())))
        return read_some(reading, *arguments)

    monkeypatch.setattr(history.Reading, "_read_some", measured)
    catch_up(hub, client)
    assert [client.revisions(number) for number in range(100)] == [[2] * 100] * 100
    assert 8 * max(held) <= keyspace.max_response_bytes
