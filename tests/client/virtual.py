"""An in-memory cluster in virtual time, fast enough for thousands of failures a second."""

import asyncio
import random

from miniraft import errors
from miniraft.client import AsyncClient
from miniraft.client import messages as pb
from miniraft.client.rpcs import RANGE, STATUS, WATCH
from miniraft.client.transport.interfaces import RpcFailure
from miniraft.errors import Code
from miniraft.sim.programs.virtual_time import VirtualLoop, VirtualTasks
from miniraft.sim.world import Scheduler

ADDRESSES = ("http://a:2379", "http://b:2379", "http://c:2379")


def run(main, seed):
    """Runs `main(client's runtime)` to completion in virtual time."""
    with asyncio.Runner(loop_factory=lambda: VirtualLoop(Scheduler())) as runner:
        return runner.run(main(VirtualTasks(random.Random(seed))))


def client(transport, runtime, **options):
    return AsyncClient(ADDRESSES, transport=transport, runtime=runtime, **options)


def unavailable(message="Socket closed", *, sent=True):
    return RpcFailure(Code.UNAVAILABLE, message, sent=sent)


class StreamOfCalls:
    """A stream whose messages are each answered, in order, by the coroutine `answer(message)`."""

    def __init__(self, answer):
        self._requests, self._answers = asyncio.Queue(), asyncio.Queue()
        self.cancel = asyncio.ensure_future(self._serve(answer)).cancel
        self.send = self._requests.put

    async def finish(self):
        self._answers.put_nowait(None)

    async def receive(self, timeout):
        async with asyncio.timeout(timeout):
            answer = await self._answers.get()
        if isinstance(answer, RpcFailure):
            raise answer
        return answer

    async def _serve(self, answer):
        try:
            while True:
                self._answers.put_nowait(await answer(await self._requests.get()))
        except RpcFailure as failure:
            self._answers.put_nowait(failure)


class VirtualCluster:
    """A history of changes, and members that have each applied it up to some revision.

    Watches do everything that etcd's may do: lagging members, several revisions in a response or one in
    fragments, progress notifications, duplicate events.
    """

    def __init__(self, seed):
        self.random = random.Random(seed)
        self.history = []  # for each revision from 2 on, its events
        self.compacted = 0
        self.id = 1
        self.version = "3.5.13"  # before it, answers to progress requests overtake events
        self.notifies = True  # whether it reports progress unasked
        self.applied = dict.fromkeys(ADDRESSES, 1)  # the last revision that a member has applied
        self.down = {}  # member: "refuses" or "silent"
        self.streams = set()

    @property
    def revision(self):
        return len(self.history) + 1

    def write(self, *keys):
        """One transaction of a few puts and deletes."""
        revision = self.revision + 1
        keys = keys or self.random.sample(["w/a", "w/b", "w/c", "w/d", "other"], self.random.randint(1, 4))
        events = []
        for key in keys:
            pair = pb.KeyValue(key=key.encode(), mod_revision=revision, value=b"%d" % revision)
            kind = "DELETE" if self.random.random() < 0.3 else "PUT"
            events.append(pb.Event(type=kind, kv=pair))
        self.history.append(events)

    def catch_up(self, member):
        self.applied[member] = self.random.randint(self.applied[member], self.revision)

    def watched(self, first, last):
        """The events on `w/` of the revisions from `first` to `last`."""
        events = [event for changes in self.history[first - 2 : last - 1] for event in changes]
        return [event for event in events if event.kv.key.startswith(b"w/")]

    def pairs(self, revision):
        """The key-value pairs under `w/` at a revision."""
        pairs = {}
        for event in self.watched(2, revision):
            pairs.pop(event.kv.key, None)
            if event.type == pb.Event.PUT:
                pairs[event.kv.key] = event.kv
        return pairs

    def restore(self, revision):
        """Takes all members back to a revision, which ends their streams."""
        del self.history[revision - 1 :]
        self.applied = dict.fromkeys(ADDRESSES, revision)
        self.break_streams()

    def break_streams(self, member=None):
        for stream in list(self.streams):
            if member in (None, stream.member):
                stream.fail(unavailable())

    # Transport ------------------------------------------------------------------------------
    async def call(self, endpoint, path, request, metadata, timeout):
        await self._reach(endpoint, timeout)
        if path == STATUS.path:
            return pb.StatusResponse(version=self.version).SerializeToString()
        assert path == RANGE.path
        asked = pb.RangeRequest.FromString(request)
        if 0 < asked.revision < self.compacted:
            raise RpcFailure(errors.Compacted.code, errors.Compacted.message)
        pairs = [
            pair
            for name, pair in self.pairs(asked.revision or self.revision).items()
            if (asked.range_end or name == asked.key) and pair.mod_revision >= asked.min_mod_revision
        ]
        header = {"revision": self.revision, "cluster_id": self.id}
        return pb.RangeResponse(header=header, kvs=pairs, count=len(pairs)).SerializeToString()

    def open(self, endpoint, path, metadata):
        assert path == WATCH.path
        assert ("hasleader", "true") in metadata
        return VirtualStream(self, endpoint)

    async def close(self):
        self.break_streams()

    async def _reach(self, endpoint, timeout):
        await asyncio.sleep(0.001)
        if self.down.get(endpoint) == "refuses":
            raise unavailable("Connection refused", sent=False)
        if self.down.get(endpoint) == "silent":
            await asyncio.sleep(timeout)
            raise RpcFailure(Code.DEADLINE_EXCEEDED, "Deadline Exceeded")


class VirtualStream:
    """One watch on one member."""

    def __init__(self, cluster, member):
        self.cluster = cluster
        self.member = member
        self.messages = asyncio.Queue()
        self.task = None
        self.sent = 0  # the last revision whose events were all sent
        cluster.streams.add(self)

    async def send(self, message):
        request = pb.WatchRequest.FromString(message)
        applied = self.cluster.applied[self.member]
        if self.cluster.down.get(self.member) == "silent" and self.task:
            return
        if request.HasField("create_request") and self.task:
            assert request.create_request.key == request.create_request.range_end
            self._respond(applied, watch_id=-1, created=True, canceled=True)
        elif request.HasField("create_request"):
            self.task = asyncio.ensure_future(self._serve(request.create_request))
        elif self.cluster.version != "3.5.13" or self.sent == applied:
            self._respond(applied, watch_id=-1)

    async def receive(self, timeout):
        async with asyncio.timeout(timeout):
            message = await self.messages.get()
        if isinstance(message, RpcFailure):
            raise message
        return message

    def cancel(self):
        self.fail(RpcFailure(Code.CANCELLED, "cancelled"))

    def fail(self, failure):
        self.cluster.streams.discard(self)
        if self.task:
            self.task.cancel()
        self.messages.put_nowait(failure)

    async def _serve(self, request):
        cluster, chance = self.cluster, self.cluster.random.random
        if cluster.down.get(self.member) == "silent":
            return None
        if cluster.down.get(self.member):
            return self.fail(unavailable("Connection refused", sent=False))
        self._respond(cluster.applied[self.member], created=True)
        position = request.start_revision
        if chance() < 0.1 and position > 2:  # a server with etcd's bug 20221
            await self._send_events(cluster.watched(position - 1, position - 1), position)
        while True:
            if position < cluster.compacted:
                return self._respond(0, canceled=True, compact_revision=cluster.compacted)
            applied = cluster.applied[self.member]
            if position <= applied:
                last = cluster.random.randint(position, applied)
                await self._send_events(cluster.watched(position, last), applied)
                position, self.sent = last + 1, last
            elif cluster.notifies and chance() < 0.3 and position == applied + 1:
                self._respond(applied)  # a progress notification
            await asyncio.sleep(chance() * 0.2)

    async def _send_events(self, events, revision):
        """Sometimes in fragments, between which the stream may break."""
        while len(events) > 1 and self.cluster.random.random() < 0.5:
            cut = self.cluster.random.randint(1, len(events) - 1)
            self._respond(revision, events=events[:cut], fragment=True)
            events = events[cut:]
            await asyncio.sleep(self.cluster.random.random() * 0.1)
        if events:
            self._respond(revision, events=events)

    def _respond(self, revision, **fields):
        response = pb.WatchResponse(header={"revision": revision, "cluster_id": self.cluster.id}, **fields)
        self.messages.put_nowait(response.SerializeToString())
