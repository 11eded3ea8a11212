"""Load generators for locks and elections: each connection is a contender for the same lock.

    python -m benchmarks.locks WORKLOAD PORT CONNECTIONS STREAMS SECONDS WARM_UP_SECONDS

Prints what `generator.py` prints. It counts acquisitions; the latency is the time that one was waited for.
A contender releases the lock at once, and asks for it again. `settings.sessions` grants the leases.
"""

from __future__ import annotations

import sys
from abc import abstractmethod
from collections import abc
from dataclasses import dataclass
from functools import cache
from typing import TYPE_CHECKING

from google.protobuf.message import Message

from benchmarks.generator import Generator, main, now
from benchmarks.http2_client import OK, framed, header_block
from benchmarks.loads import RANGE, TXN, VALUE
from benchmarks.settings import FIRST_SESSION
from miniraft.pb.election_pb2 import (
    CampaignRequest,
    CampaignResponse,
    LeaderRequest,
    ProclaimRequest,
    ProclaimResponse,
    ResignRequest,
    ResignResponse,
)
from miniraft.pb.kv_pb2 import Event
from miniraft.pb.lock_pb2 import LockRequest, LockResponse, UnlockRequest, UnlockResponse
from miniraft.pb.rpc_pb2 import (
    Compare,
    DeleteRangeRequest,
    DeleteRangeResponse,
    PutRequest,
    RangeRequest,
    RangeResponse,
    TxnRequest,
    TxnResponse,
    WatchRequest,
    WatchResponse,
)

if TYPE_CHECKING:
    from benchmarks.http2_client import Connection, Stream

NAME = b"/lock"
PREFIX, PREFIX_END = NAME + b"/", NAME + b"0"
DELETE, WATCH = "/etcdserverpb.KV/DeleteRange", "/etcdserverpb.Watch/Watch"
LOCK, ELECTION = "/v3lockpb.Lock/", "/v3electionpb.Election/"

Call = tuple[str, Message]  # a gRPC path and a request
Flow = abc.Generator[Call, bytes, None]  # yields calls, and is sent their responses

_block = cache(header_block)


@dataclass(slots=True)
class Hold:
    """The revisions at which a contender's hold of the lock ended, and the next one began; 0: not known."""

    released: int = 0
    next_acquired: int = 0

    @property
    def overlaps_next(self) -> bool:
        """Whether the next contender is known to have acquired the lock before this one released it."""
        return 0 < self.next_acquired < self.released


class Contenders(Generator):
    """Runs a flow for each contender, again and again. A failed call and a second holder are errors.

    The lock is released as soon as it is acquired, so a second holder would hardly ever be seen at the same
    time. The revisions in the responses show it: a hold must not begin before the previous one has ended.
    """

    def start(self) -> None:
        """See Generator."""
        self._leases = {connection: FIRST_SESSION + n for n, connection in enumerate(self.connections)}
        self._flows: dict[Connection, Flow] = {}
        self._responses: dict[Connection, bytes] = {}  # of unary calls, until their status arrives
        self._yet_to_hold = set(self._leases.values())
        self._last_hold = Hold()
        for connection in self.connections:
            self._begin(connection)

    def is_open(self) -> bool:
        """See Generator. Once each contender has had its turn, the queue has its full length."""
        return not self._yet_to_hold

    def may_disconnect(self) -> bool:
        """See Generator. etcd's Lock service can deadlock if hundreds of calls are cancelled at once."""
        return not self._flows

    @abstractmethod
    def flow(self, lease: int) -> Flow:
        """Yields the calls that acquire and release the lock once, and calls `acquired` and `released`."""

    def acquired(self, lease: int, revision: int, began: float) -> Hold:
        """Records that a contender held the lock at a revision."""
        self.succeed(began)
        self._yet_to_hold.discard(lease)
        previous, self._last_hold = self._last_hold, Hold()
        previous.next_acquired = revision
        self.errors += previous.overlaps_next
        return self._last_hold

    def released(self, hold: Hold, revision: int) -> None:
        """Records the revision of a release. Its response may arrive after that to the next holder."""
        hold.released = revision
        self.errors += hold.overlaps_next

    def _begin(self, connection: Connection) -> None:
        if self.is_over:
            del self._flows[connection]
            return
        flow = self._flows[connection] = self.flow(self._leases[connection])
        self._call(connection, *next(flow))

    def _continue(self, connection: Connection, response: bytes) -> None:
        try:
            self._call(connection, *self._flows[connection].send(response))
        except StopIteration:
            self._begin(connection)

    def _call(self, connection: Connection, path: str, request: Message) -> None:
        message = framed(request.SerializeToString())
        stream = connection.call(_block(self.port, path), message, now(), more=path == WATCH)
        stream.tag = path == WATCH

    def on_message(self, connection: Connection, stream: Stream, message: bytes) -> None:
        """See Generator. `stream.tag` says whether the call is a watch, which lasts until a deletion."""
        if not stream.tag:
            self._responses[connection] = message
            return
        answer = WatchResponse.FromString(message)
        if answer.canceled:
            raise ConnectionError(f"the server cancelled a watch: {answer.cancel_reason}")
        if any(event.type == Event.DELETE for event in answer.events):
            connection.cancel(stream)  # etcd's client ends the call with its last watch
            self._continue(connection, message)

    def on_end(self, connection: Connection, stream: Stream, status: int) -> None:
        """See Generator."""
        if status == OK and not stream.tag:
            self._continue(connection, self._responses.pop(connection))
        else:
            self.errors += 1
            self._begin(connection)


class Recipe(Contenders):
    """The requests of `concurrency.Mutex` in etcd's Go client."""

    def flow(self, lease: int) -> Flow:
        """See Contenders."""
        began, key = now(), PREFIX + b"%x" % lease
        get_own, get_oldest = RangeRequest(key=key), _by_creation(RangeRequest.ASCEND)
        enter = TxnRequest(
            compare=[Compare(target=Compare.CREATE, key=key, create_revision=0)],
            success=[{"request_put": PutRequest(key=key, lease=lease)}, {"request_range": get_oldest}],
            failure=[{"request_range": get_own}, {"request_range": get_oldest}],
        )
        entered = TxnResponse.FromString((yield TXN, enter))
        revision = created = entered.header.revision
        if not entered.succeeded:
            created = entered.responses[0].response_range.kvs[0].create_revision
        if entered.responses[1].response_range.kvs[0].create_revision != created:
            get_previous = _by_creation(RangeRequest.DESCEND, created - 1)
            while (found := RangeResponse.FromString((yield RANGE, get_previous))).kvs:
                creation = {"key": found.kvs[0].key, "start_revision": found.header.revision}
                yield WATCH, WatchRequest(create_request=creation)
            own = RangeResponse.FromString((yield RANGE, get_own))
            if not own.kvs:
                self.errors += 1
                return
            revision = own.header.revision
        hold = self.acquired(lease, revision, began)
        deleted = DeleteRangeResponse.FromString((yield DELETE, DeleteRangeRequest(key=key)))
        self.released(hold, deleted.header.revision)


def _by_creation(order: RangeRequest.SortOrder, max_create_revision: int = 0) -> RangeRequest:
    return RangeRequest(
        key=PREFIX,
        range_end=PREFIX_END,
        limit=1,
        sort_target=RangeRequest.CREATE,
        sort_order=order,
        max_create_revision=max_create_revision,
    )


class Service(Contenders):
    """The Lock service, in which the member runs the recipe."""

    def flow(self, lease: int) -> Flow:
        """See Contenders."""
        began = now()
        locked = LockResponse.FromString((yield LOCK + "Lock", LockRequest(name=NAME, lease=lease)))
        hold = self.acquired(lease, locked.header.revision, began)
        unlocked = UnlockResponse.FromString((yield LOCK + "Unlock", UnlockRequest(key=locked.key)))
        self.released(hold, unlocked.header.revision)


class Election(Contenders):
    """The Election service. A leader proclaims one value and resigns, while all candidates observe."""

    def start(self) -> None:
        """See Generator."""
        request = framed(LeaderRequest(name=NAME).SerializeToString())
        block = _block(self.port, ELECTION + "Observe")
        self._observers = {connection.call(block, request, now()) for connection in self.connections}
        super().start()

    def flow(self, lease: int) -> Flow:
        """See Contenders. The revision in the response to a campaign is that of its beginning."""
        began = now()
        campaign = CampaignRequest(name=NAME, lease=lease)
        leader = CampaignResponse.FromString((yield ELECTION + "Campaign", campaign)).leader
        proclaim = ProclaimRequest(leader=leader, value=VALUE)
        proclaimed = ProclaimResponse.FromString((yield ELECTION + "Proclaim", proclaim))
        hold = self.acquired(lease, proclaimed.header.revision, began)
        resigned = ResignResponse.FromString((yield ELECTION + "Resign", ResignRequest(leader=leader)))
        self.released(hold, resigned.header.revision)

    def on_message(self, connection: Connection, stream: Stream, message: bytes) -> None:
        """See Generator."""
        if stream not in self._observers:
            super().on_message(connection, stream, message)

    def on_end(self, connection: Connection, stream: Stream, status: int) -> None:
        """See Generator."""
        if stream in self._observers:
            raise ConnectionError(f"the server ended an observer's call with gRPC status {status}")
        super().on_end(connection, stream, status)


WORKLOADS: dict[str, type[Generator]] = {"recipe": Recipe, "service": Service, "election": Election}

if __name__ == "__main__":
    main(WORKLOADS, sys.argv[1:])
