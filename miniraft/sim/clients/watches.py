"""Clients that each hold a stream with a few watches, and the checker for these guarantees:

- ordered, unique, atomic: a response continues where the previous one ended, and has whole revisions;
- reliable: no event is skipped, even if the client resumes at another member;
- a progress notification for a revision comes after all events up to that revision;
- filters, ranges and `prev_kv` are honoured;
- a watch is cancelled as compacted only if its next revision is compacted, and with that compaction's
  revision.

When its server goes down, and at random times, a client reconnects to any server and resumes after the last
revision that it has seen. Some clients stop reading for a while, to cause backpressure.
"""

from __future__ import annotations

from collections import deque
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any

from miniraft.pb.rpc_pb2 import (
    WatchCancelRequest,
    WatchCreateRequest,
    WatchProgressRequest,
    WatchRequest,
    WatchResponse,
)
from miniraft.sim.clients.client import TOKEN_ERROR_MESSAGES
from miniraft.sim.world import Violation

if TYPE_CHECKING:
    from collections.abc import Collection, Sequence

    from miniraft.pb.kv_pb2 import Event
    from miniraft.sim.checkers.model import Change, Model
    from miniraft.sim.clients.client import Clients, Stream
    from miniraft.sim.cluster.server import SimServer

WATCH = "/etcdserverpb.Watch/Watch"
_WHOLE_STREAM = -1
_PAUSE_US = (1_000, 200_000)  # between two connections
_THINK_US = (50_000, 1_500_000)  # between two random actions of one client
_STALL_SHARE = 0.04  # probability that a client stops reading for a while after a response
_STALL_US = (200_000, 1_200_000)
_WINDOWS = (1, 1, 8, 64)  # limits on the number of unread responses
_MAX_WATCHES = 4
_RANGES = ((b"key0", b""), (b"key", b"kez"), (b"lease", b"leasf"), (b"key1", b"\0"), (b"\0", b"\0"))


@dataclass(slots=True, eq=False)
class Watch:
    """A client's watch and its position, which is kept across connections."""

    number: int
    request: WatchCreateRequest
    next_revision: int  # the first revision still expected; 0: set when the watch is created

    def matches(self, change: Change) -> bool:
        """Whether a change is in the watch's range and passes its filters."""
        request = self.request
        unwanted = WatchCreateRequest.NODELETE if change.pair is None else WatchCreateRequest.NOPUT
        if unwanted in request.filters:
            return False
        if not request.range_end:
            return change.key == request.key
        return request.key <= change.key and (request.range_end == b"\0" or change.key < request.range_end)

    def __str__(self) -> str:
        key, end = self.request.key.decode(), self.request.range_end.decode()
        return f"watch {self.number} (of {key!r} to {end!r}), at next revision {self.next_revision},"


class WatchChecker:
    """Compares all watch responses of a run with the committed log."""

    def __init__(self, model: Model) -> None:
        self.event_count = 0
        self._model = model

    def is_behind(self, watch: Watch) -> bool:
        """Whether the watch has yet to reach the latest committed revision."""
        return watch.next_revision <= self._model.revision

    def check_events(self, watch: Watch, response: WatchResponse) -> None:
        """Checks that a response has exactly the watch's next events, and advances the watch."""
        revision, last = response.header.revision, response.events[-1].kv.mod_revision
        self._check_committed(watch, max(revision, last))
        if revision < last:
            raise Violation(f"{watch} receives revision {last} with header revision {revision}")
        expected = self._expected(watch, last)
        if len(expected) != len(response.events) or not all(map(_event_matches, response.events, expected)):
            raise Violation(f"{watch} receives {response.events} instead of {expected}")
        if watch.request.prev_kv:
            for event, change in zip(response.events, expected, strict=True):
                self._check_previous(watch, event, change)
        self.event_count += len(expected)
        watch.next_revision = last + 1

    def check_progress(self, watch: Watch, revision: int) -> None:
        """Checks that the watch has received all events up to `revision`, and advances it."""
        self._check_committed(watch, revision)
        missing = self._expected(watch, revision)
        if missing:
            raise Violation(f"{watch} reports progress up to {revision}, but missed {missing[0]}")
        watch.next_revision = max(watch.next_revision, revision + 1)

    def check_compacted(self, watch: Watch, compact_revision: int) -> None:
        """Checks that a compaction at `compact_revision` exists and removed the watch's next revision."""
        compactions = self._model.compactions
        if compact_revision not in compactions or compact_revision <= watch.next_revision:
            raise Violation(
                f"{watch} is cancelled for a compaction at {compact_revision}; there were {compactions}"
            )

    def _check_committed(self, watch: Watch, revision: int) -> None:
        if revision > self._model.revision:
            raise Violation(
                f"{watch} receives revision {revision}, the committed log ends at {self._model.revision}"
            )

    def _expected(self, watch: Watch, last: int) -> Sequence[Change]:
        return [change for change in self._model.history(watch.next_revision, last) if watch.matches(change)]

    def _check_previous(self, watch: Watch, event: Event, change: Change) -> None:
        if not event.HasField("prev_kv"):
            is_compacted = change.revision - 1 < self._model.state(-1).compacted
            if change.before is not None and not is_compacted:
                raise Violation(f"{watch} receives {change} without its prev_kv")
        elif event.prev_kv != change.before:
            raise Violation(f"{watch} receives {change} with the wrong prev_kv {event.prev_kv}")


def _event_matches(event: Event, change: Change) -> bool:
    """Whether an event matches a change. A delete event has only a key and a revision."""
    pair = event.kv
    if change.pair is None:
        return event.type == event.DELETE and (pair.key, pair.mod_revision) == (change.key, change.revision)
    return event.type == event.PUT and pair == change.pair


@dataclass(slots=True, eq=False)
class _Client:
    """A client with one stream and a few watches."""

    watches: list[Watch]  # to create on every new stream
    stream: Stream | None = None
    pending: deque[Watch] = field(default_factory=deque)  # requested on the stream, in order
    active: dict[int, Watch] = field(default_factory=dict)  # created on the stream, by watch id

    def send(self, **request: Any) -> None:
        """Sends a request, if there is a stream."""
        if self.stream is not None:
            self.stream.send(WatchRequest(**request))

    def create(self, watch: Watch) -> None:
        """Requests a watch on the stream."""
        self.pending.append(watch)
        creation = WatchCreateRequest(start_revision=watch.next_revision)
        creation.MergeFrom(watch.request)
        self.send(create_request=creation)


class WatchClients:
    """Concurrent clients, each with one stream at a time."""

    def __init__(self, clients: Clients, checker: WatchChecker) -> None:
        self._clients = clients
        self._random = clients.random
        self._checker = checker
        self._watch_count = 0
        self._watching: list[_Client] = []

    def start(self) -> None:
        """Starts the clients."""
        for _ in range(self._clients.world.options.watch_clients):
            client = _Client([self._new_watch() for _ in range(self._random.randint(1, _MAX_WATCHES))])
            self._watching.append(client)
            self._clients.start(self._watch(client))
            self._clients.start(self._act_randomly(client))

    def poll_lagging(self, members: Collection[SimServer]) -> list[str]:
        """Describes the watches that have not caught up, and requests progress notifications for them.

        A client reconnects instead if its server was removed, or to drop the watches that have caught up: one
        that starts at a future revision would block the stream's progress notifications. `members` are the
        servers that are still in the cluster.
        """
        missing: list[str] = []
        for client in self._watching:
            late = [watch for watch in client.watches if self._checker.is_behind(watch)]
            missing += [f"{watch} has not caught up" for watch in late]
            if late and client.stream is not None:
                if client.stream.server in members and {*client.active.values(), *client.pending} == {*late}:
                    client.send(progress_request=WatchProgressRequest())
                else:
                    client.stream.close()
        return missing

    async def _watch(self, client: _Client) -> None:
        """Reads responses, and reconnects to a random server when the stream closes."""
        clients, random = self._clients, self._random
        while True:
            await clients.pause(*_PAUSE_US)
            server = random.choice(clients.world.servers)
            stream = client.stream = clients.open(WATCH, server, random.choice(_WINDOWS))
            client.pending.clear()
            client.active.clear()
            for watch in client.watches:
                if not clients.is_stopping or self._checker.is_behind(watch):
                    client.create(watch)
            if random.random() < 0.3:  # while the watches are behind
                client.send(progress_request=WatchProgressRequest())
            while (response := await stream.read()) is not None:
                await self._handle(client, response, server)
                if not clients.is_stopping and random.random() < _STALL_SHARE:
                    await clients.pause(*_STALL_US)
            client.stream = None

    async def _handle(self, client: _Client, response: WatchResponse, server: SimServer) -> None:
        revision, watch = response.header.revision, client.active.get(response.watch_id)
        if response.created:
            await self._created(client, response)
        elif response.watch_id == _WHOLE_STREAM:
            for active in client.active.values():
                self._checker.check_progress(active, revision)
        elif watch is None:
            raise Violation(
                f"{server.name} responds for watch id {response.watch_id}, which is unknown or cancelled"
            )
        elif response.events:
            self._checker.check_events(watch, response)
        elif not response.canceled:
            self._checker.check_progress(watch, revision)
        else:
            del client.active[response.watch_id]
            if response.compact_revision:  # otherwise the client cancelled it
                server.trace(f"cancels {watch} compacted at {response.compact_revision}")
                self._checker.check_compacted(watch, response.compact_revision)
                watch.next_revision = response.compact_revision
                client.create(watch)

    async def _created(self, client: _Client, response: WatchResponse) -> None:
        watch = client.pending.popleft()
        if not response.canceled:
            client.active[response.watch_id] = watch
            watch.next_revision = watch.next_revision or response.header.revision + 1
        elif any(reason in response.cancel_reason for reason in TOKEN_ERROR_MESSAGES):
            await self._clients.log_in("root")
            if client.stream is not None:
                client.stream.close()
        else:
            raise Violation(f"{watch} is refused: {response.cancel_reason}")

    async def _act_randomly(self, client: _Client) -> None:
        while await self._clients.pause(*_THINK_US):
            choice = self._random.random()
            active_ids = [watch_id for watch_id, watch in client.active.items() if watch in client.watches]
            if client.stream is not None and choice < 0.3:
                client.stream.close()
            elif choice < 0.6:
                client.send(progress_request=WatchProgressRequest())
            elif active_ids:  # replace one with a new watch
                watch_id = self._random.choice(active_ids)
                client.watches.remove(client.active[watch_id])
                client.watches.append(self._new_watch())
                client.send(cancel_request=WatchCancelRequest(watch_id=watch_id))
                client.create(client.watches[-1])

    def _new_watch(self) -> Watch:
        random, newest = self._random, self._clients.checker.observed_revision
        self._watch_count += 1
        key, range_end = random.choice(_RANGES)
        request = WatchCreateRequest(
            key=key,
            range_end=range_end,
            prev_kv=random.random() < 0.5,
            progress_notify=random.random() < 0.5,
            filters=[name for name in ("NOPUT", "NODELETE") if random.random() < 0.1],
        )
        starts = (0, 0, random.randint(1, newest), max(newest - 20, 1), newest + random.randint(1, 20))
        return Watch(self._watch_count, request, random.choice(starts))
