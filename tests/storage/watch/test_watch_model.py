"""Random writes, compactions, snapshots, restarts, watches and reads: every watcher sees exactly the history.

A watcher's events must equal a plain list of the writes, filtered by its request, from its start revision to
its end. If the server cancelled it, a compaction must have passed its next revision.
"""

import pytest
from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, invariant, rule

from miniraft.pb.rpc_pb2 import TxnRequest
from miniraft.storage.keyspace.keyspace import Keyspace
from miniraft.storage.thresholds import Thresholds
from miniraft.storage.watch import history, replay
from miniraft.storage.watch import hub as hub_module
from miniraft.storage.watch import stream as stream_module
from miniraft.storage.watch.hub import MAX_UNREAD_MS, WatchHub
from miniraft.storage.watch.pauses import PauseRule
from miniraft.storage.watch.stream import WatcherState
from tests.storage.keyspace.helpers import compact, delete_operation, put_operation
from tests.storage.watch.watching import NODELETE, NOPUT, Client, Timers, catch_up, previous_values
from tests.support.dict_store import DictStore

KEYS = [b"a", b"b", b"ba", b"c", b"d"]
MANY_KEYS = [b"m%d" % number for number in range(10)]  # more than most steps take
RANGES = [(b"a", b"c"), (b"b", b"\0"), (b"\0", b"\0"), (b"b", b"bb"), (b"c", b"z"), (b"m1", b"m3")]
MAX_MESSAGES = 3

keys = st.sampled_from(KEYS)
values = st.sampled_from([b"", b"1", b"2", b"3", bytes(100)])
ranges = st.tuples(keys, st.just(b"")) | st.sampled_from(RANGES)
# The values to put, by key, or a range to delete
writes = st.one_of(
    st.builds(dict.fromkeys, st.lists(keys, min_size=1, max_size=3), values),
    st.builds(dict.fromkeys, st.sampled_from([KEYS[:1], KEYS, MANY_KEYS]), values),
    ranges,
)
requests = st.fixed_dictionaries(
    {
        "bounds": ranges,
        "prev_kv": st.booleans(),
        "filters": st.sampled_from([[], [], [NOPUT], [NODELETE]]),
    }
)
thresholds = st.builds(
    Thresholds,
    step_keys=st.sampled_from([2, 500]),
    step_bytes=st.sampled_from([150, 1 << 20]),
    step_events=st.sampled_from([2, 6, 100]),
    steps_at_once=st.sampled_from([1, 64]),
    kept_changes=st.sampled_from([4, 2000]),
)
client_indexes = st.integers(0, 1)
offsets = st.integers(-1, 1)


def is_within(key, low, high):
    return key == low if not high else low <= key and (high == b"\0" or key < high)


class Expected:
    """The events that a watcher should see."""

    def __init__(self, request, first):
        self.request = request
        self.first = first  # its first revision
        self.end = None  # the revision at its cancellation

    def sees(self, kind, key, _value, revision):
        if revision < self.first or (self.end is not None and revision > self.end):
            return False
        if (NOPUT if kind == "put" else NODELETE) in self.request["filters"]:
            return False
        return is_within(key, *self.request["bounds"])

    def next_revision(self, seen):
        return seen[-1][3] + 1 if seen else self.first


class WatchMachine(RuleBasedStateMachine):
    def __init__(self):
        super().__init__()
        self.revision = 1
        self.values = {}
        self.history = []  # (kind, key, value, revision)
        self.previous = {}  # (key, revision) -> value one revision earlier
        self.clients = []
        self.limits = pytest.MonkeyPatch()  # small enough to be reached

    @initialize(thresholds=thresholds, first_writes=st.lists(writes, min_size=4, max_size=12))
    def begin(self, thresholds, first_writes):
        self.limits.setattr(stream_module, "MAX_MESSAGES", MAX_MESSAGES)
        self.limits.setattr(stream_module, "MAX_BYTES", 500)
        self.limits.setattr(history, "MAX_REVISIONS", 5)
        self.limits.setattr(history, "MAX_WATCHERS", 2)
        self.limits.setattr(history, "_MAX_LOOKED_UP", 3)
        self.limits.setattr(replay, "_SENDING_STEPS", 1)
        self.limits.setattr("miniraft.storage.keyspace.key_index._RUN_KEYS", 3)
        self.limits.setattr(hub_module, "MAX_GATHERED_BYTES", 200)
        self.thresholds, self.store = thresholds, DictStore()
        self.start()
        self.write(first_writes, replays=False)

    def load(self):
        self.store = self.store.copy()
        self.keyspace = Keyspace(self.store, self.thresholds)

    def start(self):
        self.load()
        self.hub = WatchHub(self.keyspace)
        self.timers = Timers(self.hub)
        self.hub.pauses.rule = PauseRule(min_messages=1, member_us=1000)
        self.clients = [(Client(self.hub), {}), (Client(self.hub), {})]
        self.clients[0][0].stream.may_pause = True
        self.most_watchers = 0

    def teardown(self):
        try:
            if self.clients:
                self.receive_everything()
        finally:
            self.limits.undo()

    @property
    def watchers(self):
        return [watcher for client, _ in self.clients for watcher in client.stream.watchers.values()]

    def check(self, client, watch_id, expectation, is_complete):
        expected = [event for event in self.history if expectation.sees(*event)]
        seen = client.seen(watch_id)
        assert seen == expected[: len(seen)]
        next_revision = expectation.next_revision(seen)
        assert all(event[3] >= next_revision for event in expected[len(seen) :]), "a part of a revision"
        compactions = [n for n in client.notices if n.watch_id == watch_id and n.compact_revision]
        if compactions:
            assert len(compactions) == 1
            assert next_revision < compactions[0].compact_revision
        elif is_complete and expectation.end is None:  # events not queued before a cancellation are not sent
            assert seen == expected
            assert watch_id in client.stream.watchers
        if expectation.request["prev_kv"]:
            for (_, key, _, revision), value in zip(seen, previous_values(client, watch_id), strict=True):
                if value is not None or revision > self.keyspace.compact_revision:
                    assert value == self.previous[key, revision]

    @rule()
    def receive_everything(self):
        self.end_pauses()
        for client, expected in self.clients:
            catch_up(self.hub, client)
            for watch_id, expectation in expected.items():
                self.check(client, watch_id, expectation, is_complete=True)
        assert (self.hub.pending_event_count, self.hub.slow_watcher_count) == (0, 0)

    @rule(writes=st.lists(writes, min_size=1, max_size=8), replays=st.booleans())
    def write(self, writes, replays):
        for write in writes:
            if isinstance(write, dict):
                operations = [put_operation(key, value) for key, value in write.items()]
                self.record("put", write)
            else:
                operations = [delete_operation(*write)]
                self.record("delete", {key: b"" for key in sorted(self.values) if is_within(key, *write)})
            for _ in self.keyspace.txn_in_steps(TxnRequest(success=operations)):
                if replays:  # while the key index has a part of the write
                    self.hub.replay_step()
        assert self.keyspace.revision == self.revision

    def record(self, kind, changes):
        self.revision += bool(changes)
        for key, value in changes.items():
            self.history.append((kind, key, value, self.revision))
            self.previous[key, self.revision] = self.values.pop(key, None)
            if kind == "put":
                self.values[key] = value

    def compact_at(self, revision):
        if max(0, self.keyspace.compact_revision) < revision <= self.revision:
            compact(self.keyspace, revision, finish=False)

    @rule(number=st.integers(0, 20), offset=offsets, steps=st.integers(0, 40))
    def compact(self, number, offset, steps):
        """Compacts near a watcher's position or anywhere, and often leaves the compaction unfinished."""
        revisions = [self.revision - number, *(watcher.next_revision for watcher in self.watchers)]
        self.compact_at(revisions[number % len(revisions)] + offset)
        for _ in range(steps):
            self.keyspace.compact_step(4)

    @rule(
        request=requests,
        watches=st.lists(st.tuples(client_indexes, st.integers(-3, 20)), min_size=1, max_size=3),
        watch_id=st.sampled_from([0, 0, 0, 3, 4]),
    )
    def watch(self, request, watches, watch_id):
        for client_index, lag_revisions in watches:
            start_revision = max(0, self.keyspace.compact_revision - 1, self.revision - lag_revisions)
            self.create(client_index, request, start_revision, watch_id)

    @rule(client_index=client_indexes, request=requests)
    def watch_from_now_on(self, client_index, request):
        self.create(client_index, request, 0)

    def create(self, client_index, request, start_revision, watch_id=0):
        client, expected = self.clients[client_index]
        if watch_id and watch_id in expected:
            return  # the model keeps one watch for each id
        watcher = client.watch(
            *request["bounds"],
            prev_kv=request["prev_kv"],
            filters=request["filters"],
            start_revision=start_revision,
            watch_id=watch_id or max(expected, default=-1) + 1,
        )
        expected[watcher.watch_id] = Expected(request, start_revision or self.revision + 1)
        self.most_watchers = max(self.most_watchers, len(client.stream.watchers))

    @rule(client_index=client_indexes, watch_id=st.integers(0, 5))
    def cancel(self, client_index, watch_id):
        client, expected = self.clients[client_index]
        if watch_id in client.stream.watchers:
            expected[watch_id].end = self.revision
            client.stream.cancel(watch_id)

    @rule(client_index=client_indexes, limit=st.integers(1, 5))
    def read(self, client_index, limit):
        self.clients[client_index][0].read(limit)

    @rule(client_index=client_indexes)
    def request_progress(self, client_index):
        self.clients[client_index][0].stream.request_progress()

    @rule()
    def end_pauses(self):
        self.timers.fire()

    @rule(elapsed_ms=st.sampled_from([1, MAX_UNREAD_MS]))
    def pass_time(self, elapsed_ms):
        self.hub.pass_time(elapsed_ms)

    @rule(steps=st.integers(1, 5))
    def replay(self, steps):
        for _ in range(steps):
            self.hub.replay_step()

    @rule(missed=st.lists(writes, max_size=5), offset=st.sampled_from([None, -1, 0, 1, 1, 2]))
    def install_snapshot(self, missed, offset):
        """The snapshot has further writes, and may be compacted near the first of them."""
        first_missed = self.revision + 1
        self.load()
        self.write(missed, replays=False)
        if offset is not None:
            self.compact_at(first_missed + offset)
        self.load()
        self.hub.replace_keyspace(self.keyspace)

    @rule()
    def restart(self):
        """The clients resume their watches after the last event that they have received."""
        resumed = []
        for client_index, (client, expected) in enumerate(self.clients):
            client.read()
            for watch_id, expectation in expected.items():
                self.check(client, watch_id, expectation, is_complete=False)
                if watch_id not in client.ended:
                    next_revision = expectation.next_revision(client.seen(watch_id))
                    resumed.append((client_index, expectation.request, next_revision))
        self.start()
        for watch in resumed:
            self.create(*watch)

    @invariant()
    def counts_agree(self):
        watchers = self.watchers
        assert self.hub.watcher_count == len(watchers)
        behind = [watcher for watcher in watchers if watcher.state is not WatcherState.SYNCED]
        assert self.hub.slow_watcher_count == len(behind)
        assert bool(self.keyspace.on_changes) is (len(behind) < len(watchers))
        for client, _ in self.clients:
            assert (
                len(client.stream._queue) <= client.stream._notice_count + MAX_MESSAGES + self.most_watchers
            )


TestWatchMachine = pytest.mark.medium(WatchMachine.TestCase)
TestWatchMachine.settings = settings(backend="independent", max_examples=150, stateful_step_count=40)
