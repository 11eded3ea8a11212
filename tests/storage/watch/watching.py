"""A test client for the watch hub. It reads its stream on demand and checks the watch guarantees."""

from miniraft.pb.kv_pb2 import KeyValue
from miniraft.pb.rpc_pb2 import WatchCreateRequest
from miniraft.storage.watch.hub import WatchHub
from miniraft.storage.watch.stream import Notice
from tests.storage.keyspace.helpers import new_keyspace

NOPUT, NODELETE = WatchCreateRequest.NOPUT, WatchCreateRequest.NODELETE


class Client:
    """One stream. Received messages are collected in `notices` and, by watch id, in `events`."""

    def __init__(self, hub):
        self.ready_calls = 0
        self.when_ready = lambda: None
        self.stream = hub.open_stream(self.on_ready)
        self.messages = []
        self.notices = []
        self.events = {}
        self.ended = set()
        self.progress_revision = 0  # of the latest progress notification for the whole stream
        self.progress_by_watch = {}  # watch id -> that revision, for the watches that existed then

    def on_ready(self):
        self.ready_calls += 1
        self.when_ready()

    def watch(self, key, range_end=b"", **options):
        return self.stream.create(WatchCreateRequest(key=key, range_end=range_end, **options))

    def read(self, limit=None):
        """Takes up to `limit` messages (None: all) and returns them."""
        taken = []
        while limit is None or len(taken) < limit:
            message = self.stream.take()
            if message is None:
                break
            self._record(message)
            taken.append(message)
        self.messages += taken
        return taken

    def _record(self, message):
        if isinstance(message, Notice):
            self.notices.append(message)
            if message.created and not message.canceled:
                self.ended.discard(message.watch_id)
                self.events.setdefault(message.watch_id, [])
            elif message.canceled:
                self.ended.add(message.watch_id)
            elif message.watch_id == -1:
                self.progress_revision = message.revision
                self.progress_by_watch = dict.fromkeys(self.events, message.revision)
            return
        watch_id = message.watch_id
        assert watch_id in self.events, "events before the watch was created"
        assert watch_id not in self.ended, "events after the watch had ended"
        assert message.events, "a message without events"
        seen = self.events[watch_id]
        revisions = [event.revision for event in message.events]
        assert revisions == sorted(revisions)
        assert len(set(revisions)) <= 1000
        assert not seen or seen[-1].revision < revisions[0], "out of order, duplicated or split"
        assert revisions[0] > self.progress_by_watch.get(watch_id, 0), "progress was ahead of events"
        assert message.revision >= revisions[-1]
        seen += message.events

    def revisions(self, watch_id=0):
        return [event.revision for event in self.events[watch_id]]

    def seen(self, watch_id=0):
        """(kind, key, value, revision) of each event."""
        return [summarize(event) for event in self.events[watch_id]]


def summarize(event):
    pair = KeyValue.FromString(event.pair)
    return ("delete" if event.is_delete else "put", pair.key, pair.value, event.revision)


def previous_values(client, watch_id=0):
    return [
        None if event.previous is None else KeyValue.FromString(event.previous).value
        for event in client.events[watch_id]
    ]


def new_hub():
    keyspace = new_keyspace()
    return keyspace, WatchHub(keyspace)


def catch_up(hub, *clients):
    """Replays, with the clients reading, until all watchers have caught up."""
    while True:
        more = hub.replay_step()
        taken = [client.read() for client in clients]
        if not more and not any(taken):
            return


def finishes_compaction(keyspace):
    return not all(keyspace.compact_step(1000) for _ in range(100))


class Timers:
    """Holds the timers of a hub's pauses until the test fires them."""

    def __init__(self, hub):
        self._pending = []
        hub.pauses.call_later = lambda *timer: self._pending.append(timer)

    def fire(self):
        """Ends the current pauses; returns their lengths in milliseconds."""
        due, self._pending = self._pending, []
        for _, callback in due:
            callback()
        return [delay_ms for delay_ms, _ in due]
