"""Watches that resume after failures and deliver every change exactly once, in order."""

from __future__ import annotations

import math
from collections import deque
from typing import TYPE_CHECKING, NamedTuple

from miniraft import errors
from miniraft.client import messages as pb
from miniraft.client.errors import CompactedError, explain
from miniraft.client.keyspace import Keys, KeyValue, to_pair
from miniraft.client.retry import STALE_TOKEN
from miniraft.client.rpcs import RANGE, WATCH
from miniraft.client.sync_or_async import Feed, Item, Mode, sync_or_async
from miniraft.client.transport import RpcFailure
from miniraft.errors import Code

if TYPE_CHECKING:
    from miniraft.client.connection import Connection
    from miniraft.client.retry import Retry
    from miniraft.client.transport import Stream

_CREATION_TIMEOUT_SECONDS = 5.0  # for a member to confirm a new watch, before another is tried


class Event(NamedTuple):
    """One change of one key."""

    pair: KeyValue  # of a deleted key only `key` and `mod_revision` are set
    deleted: bool
    previous: KeyValue | None  # the pair before, if requested, existing and not compacted

    @property
    def key(self) -> bytes:
        """The key."""
        return self.pair.key

    @property
    def value(self) -> bytes:
        """The new value; empty for a deletion."""
        return self.pair.value

    @property
    def text(self) -> str:
        """The new value as UTF-8 text."""
        return self.pair.text

    @property
    def revision(self) -> int:
        """The revision of the change. All changes of a transaction have the same revision."""
        return self.pair.mod_revision

    @property
    def created(self) -> bool:
        """Whether the key did not exist before."""
        return not self.deleted and self.pair.create_revision == self.pair.mod_revision


def compacted(oldest: int, wanted: int) -> CompactedError:
    """Returns the error for a watch whose next revision has been compacted."""
    error = CompactedError(errors.Compacted.code, errors.Compacted.message)
    error.revision = oldest
    return explain(error, f"revision {wanted} has been compacted; the oldest available is {oldest}")


def _to_event(message: pb.Event) -> Event:
    previous = to_pair(message.prev_kv) if message.HasField("prev_kv") else None
    return Event(to_pair(message.kv), message.type == pb.Event.DELETE, previous)


def _cancellation(reason: str) -> RpcFailure:
    """Parses a reason such as `rpc error: code = PermissionDenied desc = etcdserver: permission denied`."""
    head, _, message = reason.partition(" desc = ")
    if message:
        codes = {code.name.replace("_", "").lower(): code for code in Code}
        return RpcFailure(codes.get(head.rpartition(" ")[2].lower(), Code.UNKNOWN), message)
    if reason:
        return RpcFailure(Code.INVALID_ARGUMENT, reason)
    return RpcFailure(Code.UNAVAILABLE, "the server ended the watch")


class ResumingFeed(Feed[Mode, Item]):
    """A watch that resumes at another member when one fails. `_convert` turns each response into items.

    `_create` is the first message of each stream. `_convert` advances its `start_revision`, from which the
    next stream resumes.
    """

    def __init__(self, connection: Connection, create: pb.WatchCreateRequest) -> None:
        super().__init__(connection)
        self._create = create
        self._ready: deque[Item] = deque()
        self._stream: Stream | None = None
        self._created = False  # whether the server has confirmed the watch on this stream
        self._endpoint = self._token = ""
        self._retry: Retry | None = None  # set while the watch is interrupted
        self._opened = self._closed = False

    def _convert(self, response: pb.WatchResponse) -> list[Item]:
        """Returns the items that a response completes.

        Raises RpcFailure to retry, CompactedError if the next revision has been compacted.
        """
        raise NotImplementedError

    @property
    def trouble(self) -> str:
        """Why the watch is interrupted at the moment, by member; empty if it is not."""
        return str(self._retry or "")

    def __del__(self) -> None:
        if getattr(self, "_stream", None) is not None:  # a loop over the watch ended without closing it
            self._drop_stream()

    async def _open(self) -> None:
        """Waits until a member has confirmed the watch. Only this first attempt has the client's timeout."""
        self._retry = self._connection.retry(self._connection.timeout, repeatable=True)
        while not self._created and not self._closed:
            await self._advance(math.inf)
        self._opened = True
        self._connection = self._connection._replace(wait_for_ready=True, in_background=True)

    async def _close(self) -> None:
        self._closed = True
        self._drop_stream()

    async def _next(self, timeout: float | None) -> Item | None:
        await self._wait(timeout)
        return self._ready.popleft() if self._ready else None

    async def _wait(self, timeout: float | None) -> None:
        """Returns when events are ready or the watch is closed."""
        now = self._connection.runtime.now
        deadline = math.inf if timeout is None else now() + timeout
        if not self._opened:
            await self._open()
        while not self._ready and not self._closed:
            try:
                await self._advance(deadline - now())
            except TimeoutError:
                if now() >= deadline:
                    trouble = f" ({self.trouble})" if self._retry else ""
                    raise TimeoutError(f"nothing changed within {timeout:g} s{trouble}") from None

    async def _advance(self, timeout: float) -> None:
        """Receives one response. After a failure, prepares the next attempt."""
        try:
            self._ready.extend(self._convert(await self._receive(timeout)))
        except RpcFailure as failure:
            self._drop_stream()
            if self._closed:
                return
            if self._retry is None:
                self._retry = self._connection.retry(math.inf, repeatable=True)
            await self._connection.recover(self._retry, failure, self._endpoint, self._token)
        except CompactedError:
            await self._close()
            raise
        else:
            self._created, self._retry = True, None

    async def _receive(self, timeout: float) -> pb.WatchResponse:
        """Returns the next response, on a new stream if there is none. Raises RpcFailure, TimeoutError."""
        if self._stream is None:
            opened = await self._connection.open(WATCH, pb.WatchRequest(create_request=self._create))
            self._stream, self._endpoint, self._token = opened
        limit = timeout if self._created else min(timeout, _CREATION_TIMEOUT_SECONDS)
        try:
            message = await self._stream.receive(None if limit == math.inf else limit)
        except TimeoutError:
            if limit == timeout:
                raise
            raise RpcFailure(Code.DEADLINE_EXCEEDED, f"no answer within {limit:g} s") from None
        if message is None:
            raise RpcFailure(Code.UNAVAILABLE, "the server ended the stream")
        return pb.WatchResponse.FromString(message)

    def _drop_stream(self) -> None:
        stream, self._stream, self._created = self._stream, None, False
        if stream is not None:
            stream.cancel()


class Watch(ResumingFeed[Mode, Event]):
    """The changes of a key or range, from when the watch is entered, or from the revision `start`.

        with client.watch(prefix("jobs/")) as watch:
            for event in watch:
                print(event.revision, event.key, event.value)

    Every change is delivered once and in order, even if members fail. While no member can serve it, the watch
    waits; `read` and `next` take a timeout. It ends with CompactedError if the changes it still needs have
    been compacted. Without `with`, it starts with the first call of `read` or `next`.
    """

    # Why no change is lost or repeated across streams:
    # - The watch has a start revision before its first stream, so it can always resume. (The revision in
    #   etcd's response to a new watch may be later than the first event.)
    # - The start revision advances only when all changes of a revision have arrived. Those of a fragmented
    #   response count once the last fragment has arrived, and are dropped if it does not.
    # - Events before the start revision are dropped.

    def __init__(
        self,
        connection: Connection,
        keys: Keys,
        *,
        start: int = 0,
        previous: bool = False,
        puts: bool = True,
        deletes: bool = True,
    ) -> None:
        create = pb.WatchCreateRequest(
            key=keys.start,
            range_end=keys.end,
            start_revision=start,
            prev_kv=previous,
            filters=[*(() if puts else ("NOPUT",)), *(() if deletes else ("NODELETE",))],
            progress_notify=True,  # otherwise compaction would overtake an idle watch
            fragment=True,
        )
        super().__init__(connection, create)
        self._fragments: list[pb.Event] = []

    @property
    def revision(self) -> int:
        """The last revision whose changes have all been returned. To resume later, start one after it."""
        return (self._ready[0].revision if self._ready else self._create.start_revision) - 1

    @sync_or_async
    async def read(self, timeout: float | None = None) -> tuple[Event, ...]:
        """Waits for changes and returns them: all those of one or more revisions, or () once closed.

        Raises TimeoutError after `timeout` seconds, CompactedError, PermissionDeniedError.
        """
        return await self._read(timeout)

    async def _open(self) -> None:
        if not self._create.start_revision:
            # Reads one key at most: fast, and it needs no more permissions than the watch.
            request = pb.RangeRequest(key=self._create.key, keys_only=True)
            answer = await self._connection.call(RANGE, request)
            self._create.start_revision = answer.header.revision + 1
        await super()._open()

    async def _read(self, timeout: float | None) -> tuple[Event, ...]:
        await self._wait(timeout)
        events = tuple(self._ready)
        self._ready.clear()
        return events

    def _convert(self, response: pb.WatchResponse) -> list[Event]:
        position = self._create.start_revision
        if response.compact_revision:
            raise compacted(response.compact_revision, position)
        if response.canceled:
            raise _cancellation(response.cancel_reason)
        if response.created:
            self._fragments.clear()  # of the previous stream
        self._fragments.extend(response.events)
        if response.created or response.fragment:
            return []
        events = [_to_event(one) for one in self._fragments if one.kv.mod_revision >= position]
        if events:
            self._create.start_revision = events[-1].revision + 1
        elif not self._fragments and response.watch_id >= 0:
            # There are no events up to this revision. Responses to a progress request, which have no watch
            # id, do not count, because in old servers they can overtake events.
            self._create.start_revision = max(position, response.header.revision + 1)
        self._fragments.clear()
        return events


class WatchResponses(ResumingFeed[Mode, "pb.WatchResponse"]):
    """The response messages for any watch request. Resumes like a `Watch`.

    The last one is the response with which the server cancels the watch.
    """

    def __init__(self, connection: Connection, request: pb.WatchCreateRequest) -> None:
        create = pb.WatchCreateRequest()
        create.CopyFrom(request)
        super().__init__(connection, create)

    @sync_or_async
    async def ask_for_progress(self) -> None:
        """Requests a progress notification: a response without events, with the current revision."""
        if self._stream is not None:
            await self._stream.send(pb.WatchRequest(progress_request={}).SerializeToString())

    def _convert(self, response: pb.WatchResponse) -> list[pb.WatchResponse]:
        if response.canceled:
            failure = _cancellation(response.cancel_reason)
            if self._connection.has_password and failure.message in STALE_TOKEN:
                raise failure
            self._closed = True
        elif response.events:
            self._create.start_revision = response.events[-1].kv.mod_revision + 1
        elif response.watch_id >= 0 and not (response.created and self._create.start_revision):
            self._create.start_revision = response.header.revision + 1
        return [response]
