"""What a cluster has acknowledged, against which its responses and events are checked."""

from __future__ import annotations

from collections import Counter, deque
from typing import TYPE_CHECKING, NamedTuple
from zlib import crc32

from benchmarks.kubernetes.schedule import API_SERVERS
from benchmarks.kubernetes.shapes import BUSY, CACHED, COMPACTOR

if TYPE_CHECKING:
    from miniraft.pb.kv_pb2 import KeyValue
    from miniraft.pb.rpc_pb2 import WatchResponse

Version = tuple[int, int]  # of an object: its mod_revision and the checksum of its value
ABSENT: Version = (0, 0)
Change = tuple[Version, bytes, Version]  # the new version, the key, the previous version


def version_of(pair: KeyValue) -> Version:
    """Returns a key's mod revision and the checksum of its value, which is 0 for a deletion."""
    return pair.mod_revision, crc32(pair.value)


class Written(NamedTuple):
    """A change that the watchers must receive."""

    change: Change
    planned: float  # when its request was due


class Watcher:
    """One API server's watch of one resource."""

    def __init__(self, server: int, resource: bytes, revision: int) -> None:
        self.name = f"the watch of {resource.decode()} on member {server}"
        self.resource = resource
        self.revision = revision  # up to which the server claims to have sent everything
        self.is_created = False
        self.changes: list[Change] = []
        self.arrivals: list[float] = []  # the time of each change


class Ledger:
    """The expected state of one cluster. Every contradiction is added to `wrong`."""

    def __init__(self) -> None:
        self.revision = 0  # the highest in a response to a write
        self.objects: dict[bytes, Version] = {}
        self.leases: deque[int] = deque()  # the oldest first
        self.events_by_lease: Counter[int] = Counter()
        self.doubtful: set[bytes] = set()  # keys with a failed write, which may have been applied
        self.failed_writes = 0
        self.undelivered = 0  # events of acknowledged writes, for all watchers together
        self.watchers: dict[tuple[int, bytes], Watcher] = {}  # by API server and resource
        self.wrong: list[str] = []
        self._written: dict[bytes, list[Written]] = {resource: [] for resource in (*CACHED, COMPACTOR)}
        self._counted_revision = 0  # what the revision must be, from the number of writes

    def start(self, revision: int) -> None:
        """Begins the checks of revisions and events, with new watchers, at the cluster's current revision."""
        self.revision = self._counted_revision = revision
        self.watchers = {
            (server, resource): Watcher(server, resource, revision)
            for server in range(API_SERVERS)
            for resource in self._written
        }

    def expect(self, is_true: bool, what: str, key: bytes) -> None:
        """Adds `what` to `wrong` if `is_true` is false, unless a failed write left the key in doubt."""
        if not is_true and key not in self.doubtful:
            self.wrong.append(f"{key.decode()}: {what}")

    def wrote(self, resource: bytes, change: Change, planned: float) -> None:
        """Records an acknowledged write."""
        self.raised_revision(change[0][0])
        if (written := self._written.get(resource)) is not None:
            written.append(Written(change, planned))
            self.undelivered += API_SERVERS

    def raised_revision(self, revision: int) -> None:
        """Records that a request increased the cluster's revision by one. `revision` is from its response."""
        self._counted_revision += 1
        self.revision = max(self.revision, revision)

    def failed(self, key: bytes) -> None:
        """Records a write whose outcome is unknown."""
        self.doubtful.add(key)
        self.failed_writes += 1

    def received(self, watcher: Watcher, response: WatchResponse, now: float) -> int:
        """Records a watch response; returns the number of its events."""
        if response.created:
            watcher.is_created = True
            return 0
        events = response.events
        for event in events:
            pair = event.kv
            version = version_of(pair)
            if version[0] <= watcher.revision:
                self.wrong.append(f"{watcher.name} got revision {version[0]} after {watcher.revision}")
            watcher.revision = version[0]
            watcher.changes.append((version, pair.key, version_of(event.prev_kv)))
            watcher.arrivals.append(now)
        if not events:
            watcher.revision = max(watcher.revision, response.header.revision)
        self.undelivered -= len(events)
        return len(events)

    def watched_revision(self) -> int:
        """Returns the revision that all watchers of changing resources have reached."""
        return min(
            self.watchers[server, resource].revision for server in range(API_SERVERS) for resource in BUSY
        )

    def is_delivered(self) -> bool:
        """Whether each watcher has reached the last write to its resource."""
        last = {resource: max(written).change[0][0] for resource, written in self._written.items() if written}
        return all(watcher.revision >= last.get(watcher.resource, 0) for watcher in self.watchers.values())

    def settle(self, revision: int) -> list[float]:
        """Checks the cluster's revision and all events since the last call, once nothing is in flight.

        Returns the seconds from the planned time of each write until each watcher had its event.
        """
        if not 0 <= revision - self._counted_revision <= self.failed_writes:
            self.wrong.append(f"the revision is {revision}, but the writes lead to {self._counted_revision}")
        delays: list[float] = []
        for written in self._written.values():
            written.sort()
        for watcher in self.watchers.values():
            expected = [
                write for write in self._written[watcher.resource] if write.change[1] not in self.doubtful
            ]
            arrived = zip(watcher.changes, watcher.arrivals, strict=True)
            got = [(change, at) for change, at in arrived if change[1] not in self.doubtful]
            if [change for change, _ in got] == [write.change for write in expected]:
                delays += (at - write.planned for (_, at), write in zip(got, expected, strict=True))
            else:
                self.wrong.append(
                    f"{watcher.name} got {len(got)} events that differ from {len(expected)} writes"
                )
            watcher.changes, watcher.arrivals = [], []
        for written in self._written.values():
            written.clear()
        self.undelivered = 0
        return delays
