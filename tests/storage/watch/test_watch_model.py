"""Random writes, compactions, snapshots, watches and reads: every watcher sees exactly the history.

A watcher's events must equal the full list of changes, filtered by its request, from its start revision to
its end. If the server cancelled it, a compaction must have passed its next revision.
"""

from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, invariant, rule

from miniraft.pb.kv_pb2 import KeyValue
from miniraft.storage.keyspace.keyspace import Keyspace
from miniraft.storage.thresholds import DEFAULT_THRESHOLDS
from miniraft.storage.watch import hub as hub_module
from miniraft.storage.watch import stream as stream_module
from miniraft.storage.watch.pauses import PauseRule
from miniraft.storage.watch.stream import WatcherState
from tests.storage.keyspace.helpers import compact, delete_operation, put_operation, txn
from tests.storage.watch.watching import NODELETE, NOPUT, Client, Timers, catch_up, new_hub

KEYS = [b"a", b"b", b"ba", b"c", b"d"]
keys = st.sampled_from(KEYS)
operations = st.one_of(
    st.builds(put_operation, keys, st.binary(max_size=3)),
    st.builds(put_operation, keys, st.binary(min_size=100, max_size=100)),
    st.builds(delete_operation, keys),
    st.builds(delete_operation, st.just(b"a"), st.just(b"c")),
)
ranges = st.one_of(
    st.tuples(keys, st.just(b"")),
    st.sampled_from([(b"a", b"c"), (b"b", b"\0"), (b"\0", b"\0"), (b"b", b"bb"), (b"c", b"z")]),
)


class Expected:
    """The events that a watcher should see."""

    def __init__(self, request, first):
        self.request = request
        self.first = first  # its first revision
        self.end = None  # the revision at its cancellation

    def sees(self, key, kind, revision):
        request = self.request
        if revision < self.first or (self.end is not None and revision > self.end):
            return False
        if (NOPUT if kind == "put" else NODELETE) in request["filters"]:
            return False
        low, high = request["key"], request["range_end"]
        return key == low if not high else low <= key and (high == b"\0" or key < high)


class WatchMachine(RuleBasedStateMachine):
    def __init__(self):
        super().__init__()
        self.keyspace, self.hub = new_hub()
        self.timers = Timers(self.hub)
        self.history = []  # (kind, key, value, revision)
        self.previous = {}  # (key, revision) -> value one revision earlier
        self.clients = []

    # Limits small enough to be reached. They are set first, because streams copy theirs when they are opened.
    @initialize()
    def shrink_limits(self):
        self.saved = (stream_module.MAX_MESSAGES, stream_module.MAX_BYTES)
        self.saved_steps = (
            hub_module.MAX_REVISIONS,
            hub_module._MAX_WATCHERS,
            DEFAULT_THRESHOLDS.step_events,
        )
        stream_module.MAX_MESSAGES, stream_module.MAX_BYTES = 3, 500
        hub_module.MAX_REVISIONS, hub_module._MAX_WATCHERS, DEFAULT_THRESHOLDS.step_events = 5, 2, 6
        self.clients = [(Client(self.hub), {}), (Client(self.hub), {})]
        self.saved_gathered_bytes, hub_module.MAX_GATHERED_BYTES = hub_module.MAX_GATHERED_BYTES, 200
        self.hub.pauses.rule = PauseRule(min_messages=1, member_us=1000)
        self.clients[0][0].stream.may_pause = True

    def teardown(self):
        if hasattr(self, "saved"):
            stream_module.MAX_MESSAGES, stream_module.MAX_BYTES = self.saved
            hub_module.MAX_REVISIONS, hub_module._MAX_WATCHERS, DEFAULT_THRESHOLDS.step_events = (
                self.saved_steps
            )
            hub_module.MAX_GATHERED_BYTES = self.saved_gathered_bytes
        self.end_pauses()
        for client, expected in self.clients:
            catch_up(self.hub, client)
            for watch_id, expectation in expected.items():
                self.check(client, watch_id, expectation)
        assert self.hub.pending_event_count == 0

    def check(self, client, watch_id, expectation):
        expected = [event for event in self.history if expectation.sees(event[1], event[0], event[3])]
        seen = client.seen(watch_id)
        compactions = [n for n in client.notices if n.watch_id == watch_id and n.compact_revision]
        if compactions:
            assert seen == expected[: len(seen)], "something was skipped before the compaction"
            assert len(compactions) == 1
            next_revision = seen[-1][3] + 1 if seen else expectation.first
            assert next_revision < compactions[0].compact_revision
        elif expectation.end is None:
            assert seen == expected
            assert watch_id in client.stream.watchers
        else:
            assert seen == expected[: len(seen)]  # events not queued before the cancellation are not sent
        if expectation.request["prev_kv"]:
            for event in client.events[watch_id]:
                if event.previous is not None:
                    value = KeyValue.FromString(event.previous).value
                    assert value == self.previous[KeyValue.FromString(event.pair).key, event.revision]

    @rule(transactions=st.lists(st.lists(operations, min_size=1, max_size=3), min_size=1, max_size=8))
    def write(self, transactions):
        for transaction in transactions:
            self.write_one(transaction)

    def write_one(self, operation):
        state = {}
        for kind, key, value, _ in self.history:
            state[key] = value if kind == "put" else None
        events = []
        on_changes = self.keyspace.on_changes

        def record(revision, changes):
            for change in changes:
                events.append(summarize_change(change, revision))
            if on_changes is not None:
                on_changes(revision, changes)

        self.keyspace.on_changes = record
        try:
            txn(self.keyspace, success=unique_puts(operation))
        finally:
            if self.keyspace.on_changes is record:
                self.keyspace.on_changes = on_changes
        for event in events:
            self.history.append(event)
            self.previous.setdefault((event[1], event[3]), state.get(event[1]))

    @rule(fraction=st.floats(0, 1))
    def compact(self, fraction):
        revision = max(int(self.keyspace.revision * fraction), self.keyspace.compact_revision + 1, 1)
        if revision <= self.keyspace.revision:
            compact(self.keyspace, revision, finish=False)
            for _ in range(3):  # compaction waits while the hub is in the middle of a revision
                self.keyspace.compact_step(1000)

    @rule(
        client_index=st.integers(0, 1),
        bounds=ranges,
        start=st.none() | st.floats(0, 1.2),
        prev_kv=st.booleans(),
        filters=st.lists(st.sampled_from([NOPUT, NODELETE]), max_size=1),
        watch_id=st.sampled_from([0, 0, 0, 3, 4]),
    )
    def watch(self, client_index, bounds, start, prev_kv, filters, watch_id):
        client, expected = self.clients[client_index]
        revision = self.keyspace.revision
        start_revision = 0 if start is None else max(1, int(start * revision))
        request = {"key": bounds[0], "range_end": bounds[1], "prev_kv": prev_kv, "filters": filters}
        if watch_id in expected:
            return  # the model keeps one watch for each id
        watcher = client.watch(**request, start_revision=start_revision, watch_id=watch_id)
        assert watcher is not None
        expected[watcher.watch_id] = Expected(request, start_revision or revision + 1)

    @rule(client_index=st.integers(0, 1), watch_id=st.integers(0, 5))
    def cancel(self, client_index, watch_id):
        client, expected = self.clients[client_index]
        if watch_id in client.stream.watchers:
            expected[watch_id].end = self.keyspace.revision
            client.stream.cancel(watch_id)

    @rule(client_index=st.integers(0, 1), limit=st.integers(1, 5))
    def read(self, client_index, limit):
        self.clients[client_index][0].read(limit)

    @rule(client_index=st.integers(0, 1))
    def request_progress(self, client_index):
        self.clients[client_index][0].stream.request_progress()

    @rule()
    def end_pauses(self):
        self.timers.fire()

    @rule()
    def replay(self):
        self.hub.replay_step()

    @rule()
    def install_snapshot(self):
        """Reloads the keyspace from its store, like the installation of a snapshot."""
        self.keyspace = Keyspace(self.keyspace._store)
        self.hub.replace_keyspace(self.keyspace)

    @invariant()
    def counts_agree(self):
        watchers = [w for client, _ in self.clients for w in client.stream.watchers.values()]
        assert self.hub.watcher_count == len(watchers)
        behind = [w for w in watchers if w.state is not WatcherState.SYNCED]
        assert self.hub.slow_watcher_count == len(behind)
        assert bool(self.keyspace.on_changes) is (len(behind) < len(watchers))
        for client, _ in self.clients:
            assert len(client.stream._queue) <= client.stream._notice_count + 3 + 5


def summarize_change(change, revision):
    pair = KeyValue.FromString(change.pair)
    return ("delete" if change.is_delete else "put", pair.key, pair.value, revision)


def unique_puts(operations):
    """Drops operations so that no key is put twice, or both put and deleted."""
    keys, deleted, kept = set(), False, []
    for operation in operations:
        if operation.HasField("request_delete_range"):
            if not keys and not deleted:
                deleted = True
                kept.append(operation)
        elif operation.request_put.key not in keys and not deleted:
            keys.add(operation.request_put.key)
            kept.append(operation)
    return kept or operations[:1]


TestWatchMachine = WatchMachine.TestCase
TestWatchMachine.settings = settings(backend="independent", max_examples=100, stateful_step_count=40)
