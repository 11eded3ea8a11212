"""Watches that resume after failures and deliver every change exactly once, in order.

While a program waits on an idle watch, the watch keeps up with the cluster's revision, at most about 10 s
behind, so compacting older revisions does not end it. An unread watch does not advance.
"""

from __future__ import annotations

import math
from collections import deque
from typing import TYPE_CHECKING, NamedTuple

from miniraft import errors
from miniraft.client import messages as pb
from miniraft.client.connection import log
from miniraft.client.errors import (
    CompactedError,
    PermissionDeniedError,
    UnavailableError,
    explain,
    is_interruption,
)
from miniraft.client.keyspace import Keys, KeyValue, to_pair
from miniraft.client.retry import Verdict
from miniraft.client.rpcs import RANGE, WATCH
from miniraft.client.runtime.short_timeouts import GRACE_SECONDS, BackgroundRequest, within
from miniraft.client.runtime.sync_or_async import Feed, Item, Mode, sync_or_async
from miniraft.client.transport.interfaces import RpcFailure
from miniraft.client.watches.continuity import Continuity, reports_progress
from miniraft.client.watches.currency import Currency
from miniraft.client.watches.liveness import Liveness
from miniraft.errors import Code

if TYPE_CHECKING:
    from collections.abc import Callable

    from miniraft.client.connection import Connection
    from miniraft.client.retry import Retry
    from miniraft.client.transport.interfaces import Stream

_CREATION_TIMEOUT_SECONDS = 5.0  # for a member to confirm a new watch, before another is tried
_LOGIN_DELAY_SECONDS = 0.1
_PROGRESS_INTERVAL_SECONDS = 5.0
_FIRST_IDLE_SECONDS = 1.0  # after these, the watch finds out whether its member can be asked for progress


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


def compacted(oldest: int, requested: int) -> CompactedError:
    """Returns the error for a watch whose next revision has been compacted."""
    error = CompactedError(errors.Compacted.code, errors.Compacted.message)
    error.revision = oldest
    return explain(error, f"revision {requested} has been compacted; the oldest available is {oldest}")


def to_event(message: pb.Event) -> Event:
    """Converts a message to an Event."""
    previous = to_pair(message.prev_kv) if message.HasField("prev_kv") else None
    return Event(to_pair(message.kv), message.type == pb.Event.DELETE, previous)


def cancellation(reason: str) -> RpcFailure:
    """Converts the reason for which a server has cancelled a watch to an RpcFailure.

    A reason looks like `rpc error: code = PermissionDenied desc = etcdserver: permission denied`.
    """
    head, _, message = reason.partition(" desc = ")
    if message:
        codes = {code.go_name.lower(): code for code in Code}
        return RpcFailure(codes.get(head.rpartition(" ")[2].lower(), Code.UNKNOWN), message)
    if reason:  # etcd's gRPC proxy gives only the message
        known = RpcFailure(Code.UNKNOWN, reason)
        return RpcFailure(Code.INVALID_ARGUMENT, reason) if known.code is Code.UNKNOWN else known
    return RpcFailure(Code.UNAVAILABLE, "the server ended the watch")


async def check_token(
    connection: Connection, create: pb.WatchCreateRequest, response: pb.WatchResponse
) -> None:
    """Raises RpcFailure if `response` denies a watch that the user may have with a new token.

    etcd before 3.4.22 and 3.5.6 says "permission denied" for an expired token too. Only those versions give
    a refusal the request's id instead of -1. A read of the same keys tells the two causes apart.
    """
    is_ambiguous = response.watch_id != -1 and response.cancel_reason.endswith(
        errors.PermissionDenied.message
    )
    if not is_ambiguous or not connection.has_password:
        return
    count = pb.RangeRequest(key=create.key or b"\0", range_end=create.range_end, count_only=True)
    try:
        await connection.call(RANGE, count)
    except PermissionDeniedError:
        return
    except errors.EtcdError as error:
        raise RpcFailure(error.code, error.message) from None
    raise RpcFailure(errors.InvalidAuthToken.code, errors.InvalidAuthToken.message)


class ResumingFeed(Feed[Mode, Item]):
    """A watch that resumes at another member when one fails. `_accept` turns each response into items.

    `_create` is the first message of each stream. `_accept` advances its `start_revision`, from which the
    next stream resumes.
    """

    def __init__(self, connection: Connection, create: pb.WatchCreateRequest) -> None:
        super().__init__(connection)
        self._create = create
        self._ready: deque[Item] = deque()
        self._stream: Stream | None = None
        self._created = False  # whether the server has confirmed the watch on this stream
        self._patience = 0.0  # the seconds that are left to wait for that
        self._endpoint = self._token = ""
        self._currency = Currency(connection, create.key)
        self._liveness = Liveness(create.key, connection.runtime, self._currency)
        self._retry: Retry | None = None  # set while the watch is interrupted
        self._problem = ""  # the last one, while the watch is interrupted
        self._on_resumed: Callable[[], None] | None = None  # called when an interruption is over
        self._opened = self._closed = False

    def _accept(self, response: pb.WatchResponse) -> None:
        """Adds the items that a response completes to `_ready`.

        Raises RpcFailure to retry, CompactedError if the next revision has been compacted.
        """
        raise NotImplementedError

    @property
    def trouble(self) -> str:
        """Why the watch is interrupted or may be out of date at the moment; empty if neither is so."""
        return self._interruption or self._currency.doubt

    @property
    def _interruption(self) -> str:
        return str(self._retry or "") or self._problem

    def __del__(self) -> None:
        if getattr(self, "_stream", None) is not None:  # a loop over the watch ended without closing it
            self._drop_stream()

    async def _open(self) -> None:
        await self._start(self._connection.limited(self._connection.timeout))

    async def _start(self, connection: Connection) -> None:
        """Waits until a member has confirmed the watch. Only this first attempt has the client's timeout."""
        self._retry = connection.retry(min(connection.timeout, connection.left), repeatable=True)
        while not self._created and not self._closed:
            await self._advance(connection, math.inf)
        self._opened = True
        self._connection = self._connection.for_background()
        if self._retry is not None:  # it has yet to be checked, and from now on it never gives up
            self._problem = self._interruption
            self._retry = None

    async def _close(self) -> None:
        self._stop()

    def _stop(self) -> None:
        self._closed = True
        self._drop_stream()

    async def _next(self, timeout: float | None) -> Item | None:
        await self._wait(timeout)
        return self._ready.popleft() if self._ready else None

    async def _wait(self, timeout: float | None) -> None:
        """Receives responses until items are ready or the watch is closed. Raises TimeoutError."""
        now = self._connection.runtime.now
        deadline = math.inf if timeout is None else now() + timeout
        if not self._opened and not self._closed:
            await within(self._connection, timeout, self._start)
        while not self._ready and not self._closed:
            connection = self._connection.limited(max(deadline - now(), 0.0) + GRACE_SECONDS)
            try:
                has_advanced = await self._advance(connection, max(deadline - now(), 0.0))
            except TimeoutError:
                has_advanced = False
            except UnavailableError as error:  # of a login
                self._problem = str(error)
                has_advanced = False
                await connection.sleep(min(_LOGIN_DELAY_SECONDS, deadline - now()))
            if not has_advanced and now() >= deadline:
                break
        if not self._ready and not self._closed:
            trouble = f" ({self.trouble})" if self.trouble else ""
            raise TimeoutError(f"nothing changed within {timeout:g} s{trouble}")

    async def _advance(self, connection: Connection, timeout: float) -> bool:
        """Receives one response. After a failure, prepares the next attempt and returns False."""
        try:
            await self._step(connection, timeout)
        except RpcFailure as failure:
            if self._opened and not (self._interruption or self._closed or connection.closed.is_set()):
                text = "the watch of %r is interrupted at %s: %s"
                log("warning", text, self._create.key, self._endpoint, failure.message)
            self._problem = f"{self._endpoint}: {failure.message}"
            self._drop_stream()
            if not self._closed:
                if failure.code is Code.DEADLINE_EXCEEDED:
                    connection.reconnect(self._endpoint)
                self._retry = self._retry or self._connection.retry(math.inf, repeatable=True)
                await connection.recover(self._retry, failure, self._endpoint, self._token)
            return False
        except CompactedError:
            self._stop()
            raise
        except BaseException as error:
            # KeyboardInterrupt can come between receiving a response and accepting it; a new stream repeats
            # the response. Timeouts and the cancellation of a task come only while it waits.
            if connection.runtime.blocking and type(error) is not TimeoutError:
                self._drop_stream()
            raise
        return True

    async def _step(self, connection: Connection, timeout: float) -> None:
        self._accept(await self._receive(connection, timeout))
        self._resumed()

    def _resumed(self) -> None:
        was_interrupted = bool(self._interruption)
        self._retry = None
        self._problem = ""
        if was_interrupted and self._opened:
            text = "the watch of %r resumed at %s, from revision %d"
            log("info", text, self._create.key, self._endpoint, self._create.start_revision)
        if was_interrupted and self._on_resumed is not None:
            self._on_resumed()

    async def _receive(self, connection: Connection, timeout: float) -> pb.WatchResponse:
        """Returns the next response, on a new stream if there is none. Raises RpcFailure, TimeoutError."""
        now, stream = connection.runtime.now, self._stream
        if stream is None:
            opened = await connection.open(WATCH, pb.WatchRequest(create_request=self._create))
            self._stream, self._endpoint, self._token = opened
            stream = opened[0]
            self._patience = _CREATION_TIMEOUT_SECONDS
            if self._closed:  # by another thread or task, which found no stream to cancel
                raise RpcFailure(Code.CANCELLED, "the watch was closed")
        if self._created:
            return await self._liveness.receive(stream, timeout)
        patience = max(min(self._patience, connection.left), 0.0)
        began = now()
        try:
            message = await stream.receive(min(timeout, patience))
        except TimeoutError:
            if timeout < patience:
                raise
            raise RpcFailure(Code.DEADLINE_EXCEEDED, "the watch was not confirmed in time") from None
        finally:
            self._patience -= now() - began
        if message is None:
            raise RpcFailure(Code.UNAVAILABLE, "the server ended the stream")
        response = pb.WatchResponse.FromString(message)
        await check_token(connection, self._create, response)
        self._created = True
        self._liveness.begin(response.header)
        return response

    def _drop_stream(self) -> None:
        stream, self._stream, self._created = self._stream, None, False
        self._currency.end()
        if stream is not None:
            stream.cancel()


class Watch(ResumingFeed[Mode, Event]):
    """The changes of a key or range, from now on, or from the revision `start`.

        with client.watch(prefix("jobs/")) as watch:
            for event in watch:
                print(event.revision, event.key, event.value)

    Every change is delivered once and in order, even if members fail. While no member can serve it, the watch
    waits; `read` and `next` take a timeout. It ends with CompactedError if the changes it still needs have
    been compacted, and with its subclass RestoredError if it finds the cluster restored from a backup.

    "Now" is the call of `Client.watch`. `AsyncClient.watch` cannot send a request, so its watch begins with
    `async with`, or with the first read. That read raises ValueError if the program has awaited something
    else first, because the changes in between would be missing.
    """

    # Why no change is lost or repeated across streams:
    # - The watch has a start revision before its first stream, so it can always resume. (The revision in
    #   etcd's response to a new watch may be later than the first event.)
    # - The start revision advances only when all changes of a revision have arrived. Those of a fragmented
    #   response count once the last fragment has arrived, and are dropped if it does not.
    # - Events before the start revision are dropped.
    # - A new stream is read only after a check that the cluster still has the same history.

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
        self._continuity = Continuity(keys, has_puts=puts)
        self._continuity.quiet_from = start
        self._is_in_doubt = False  # whether the history has to be checked before the stream is read
        self._check: BackgroundRequest[None] | None = None
        self._reports_progress: BackgroundRequest[bool] | None = (
            None  # about the member that serves the stream
        )
        self._ask_at = math.inf  # when to ask for progress, unless a response comes first
        self._is_new: Callable[[], bool] | None = None  # whether it can still begin "from now on"
        self._start_error: errors.EtcdError | None = None  # why it could not

    @property
    def revision(self) -> int:
        """The last revision whose changes have all been returned. To resume later, start one after it."""
        return (self._ready[0].revision if self._ready else self._create.start_revision) - 1

    @sync_or_async
    async def read(self, timeout: float | None = None) -> tuple[Event, ...]:
        """Waits for changes and returns them: all those of one or more revisions, or () once closed.

        Raises TimeoutError after `timeout` seconds, CompactedError, PermissionDeniedError.
        """
        self._note_wait(timeout)
        return await self._read(timeout)

    async def _wait(self, timeout: float | None) -> None:
        if not self._opened and not self._closed:
            self._connection.check_open()
            if self._is_new is not None and not self._is_new():
                raise ValueError(
                    "the watch has not begun, and would miss the changes since it was made: enter it with"
                    " `async with client.watch(...) as watch`, or give it a start= revision"
                )
        await super()._wait(timeout)

    async def _read(self, timeout: float | None) -> tuple[Event, ...]:
        await self._wait(timeout)
        events = tuple(self._ready)
        self._ready.clear()
        return events

    def _continue(self, continuity: Continuity, on_resumed: Callable[[], None]) -> None:
        """Ties the watch to a read that was just made, so that it detects a restore since that read.

        `continuity` has what the read saw. The watch skips its start-up, and so retries without a time limit.
        `on_resumed` is called whenever an interruption is over.
        """
        self._continuity = continuity
        self._on_resumed = on_resumed
        self._opened = True

    def _begin_now(self) -> None:
        """Makes sure that no change from now on is skipped silently, even if the watch is not entered."""
        runtime = self._connection.runtime
        if runtime.blocking:
            try:
                runtime.run(self._find_start(self._connection))
            except errors.EtcdError as error:  # programs handle it where they enter or read the watch
                self._start_error = error
        else:
            from miniraft.client.runtime.asynchronous import until_caller_waits

            self._is_new = until_caller_waits()

    async def _find_start(self, connection: Connection) -> None:
        self._continuity.begin(await self._continuity.read_header(connection))
        self._create.start_revision = self._continuity.revision + 1

    async def _start(self, connection: Connection) -> None:
        self._is_new = None
        error, self._start_error = self._start_error, None
        if error is not None:
            raise error
        if not self._create.start_revision:
            await self._find_start(connection)
        await super()._start(connection)

    async def _step(self, connection: Connection, timeout: float) -> None:
        if self._created and self._is_in_doubt:
            await self._check_history(timeout)
        else:
            if self._created:
                timeout = min(timeout, await self._ask_for_progress())
            self._accept(await self._receive(connection, timeout))
        if not self._is_in_doubt:
            self._resumed()

    async def _check_history(self, timeout: float) -> None:
        """Waits for a background check that the cluster still has the history that the watch has seen.

        Raises RestoredError if it does not; also RpcFailure, TimeoutError.
        """
        check = self._check
        if check is None or check.is_inherited:
            check = self._check = BackgroundRequest(
                self._connection, self._continuity.check(self._connection), "watch"
            )
        if not self._closed and not await check.done.wait(timeout):
            raise TimeoutError
        self._check = None
        if isinstance(check.error, UnavailableError):
            raise RpcFailure(Code.UNAVAILABLE, str(check.error))
        if check.error is not None:
            raise check.error
        self._is_in_doubt = False

    async def _ask_for_progress(self) -> float:
        """Asks an idle stream for its revision when that is due. Returns the seconds until it is due again.

        Otherwise the start revision would fall behind, and the next stream would find it compacted. Members
        report it unasked only every ten minutes. While the cluster's revision stands still, nothing is asked.
        """
        now = self._connection.runtime.now()
        stream = self._stream
        known = self._reports_progress
        if now >= self._ask_at and stream is not None:
            self._ask_at = now + _PROGRESS_INTERVAL_SECONDS
            if known is None or known.error is not None:
                asking = reports_progress(self._connection, self._endpoint)
                self._reports_progress = BackgroundRequest(self._connection, asking, "watch")
            elif known.result and not self._currency.has_nothing_after(self._create.start_revision - 1):
                await stream.send(pb.WatchRequest(progress_request={}).SerializeToString())
        return self._ask_at - now

    def _drop_stream(self) -> None:
        self._is_in_doubt = self._opened and self._continuity.revision > 0
        super()._drop_stream()
        check, self._check, self._reports_progress = self._check, None, None
        if check is not None:
            check.done.set()

    def _accept(self, response: pb.WatchResponse) -> None:
        continuity, position = self._continuity, self._create.start_revision
        if response.compact_revision:
            raise compacted(response.compact_revision, position)
        if response.canceled:
            raise cancellation(response.cancel_reason)
        idle = _FIRST_IDLE_SECONDS if self._reports_progress is None else _PROGRESS_INTERVAL_SECONDS
        self._ask_at = self._connection.runtime.now() + idle
        if response.created:
            self._fragments.clear()  # of the previous stream
            self._is_in_doubt = self._is_in_doubt or continuity.is_doubted_by(response.header)
            # etcd's gRPC proxy makes up a header, without an id, for a watch that shares another's stream.
            if continuity.cluster_id is None and response.header.cluster_id:
                continuity.cluster_id = response.header.cluster_id
                continuity.revision = min(position - 1, response.header.revision)
        self._fragments.extend(response.events)
        if response.created or response.fragment:
            return
        events = [to_event(event) for event in self._fragments if event.kv.mod_revision >= position]
        if events:
            last, position = events[-1], events[-1].revision + 1
            # No call comes between these statements, so no KeyboardInterrupt does.
            self._ready += events
            self._create.start_revision = continuity.quiet_from = position
            continuity.revision = position - 1
            continuity.last = (last.pair, last.deleted)
        elif not self._fragments and response.header.revision >= position:  # no events up to this revision
            self._create.start_revision = response.header.revision + 1
            continuity.revision = response.header.revision
        self._fragments.clear()


class WatchResponses(ResumingFeed[Mode, "pb.WatchResponse"]):
    """The response messages for any watch request. Resumes like a `Watch`.

    It begins when it is entered or first read. The last response is the one with which the server cancels
    the watch.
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

    def _accept(self, response: pb.WatchResponse) -> None:
        if response.canceled:
            failure = cancellation(response.cancel_reason)
            if self._connection.judge(failure, self._token) in (Verdict.LOG_IN, Verdict.LOG_IN_LATE):
                raise failure
            if response.cancel_reason and is_interruption(failure.code, failure.message):
                raise failure
            self._closed = True
        elif response.events:
            self._create.start_revision = response.events[-1].kv.mod_revision + 1
        elif response.watch_id >= 0 and not (response.created and self._create.start_revision):
            self._create.start_revision = response.header.revision + 1
        self._ready.append(response)
