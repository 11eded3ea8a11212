"""The changes that a cluster still has: a watch from its oldest revision, which ends at the present.

etcd has these limits:

- On a large and busy cluster, give `history` a `--rev`. etcd reads its whole history to answer, and is slow
  to send very many small changes.
- Use a member as the endpoint, not etcd's gRPC proxy. The proxy does not report where a history ends, so
  `history` and `revert` may fail after a few seconds.
- Before 3.4.34 and 3.5.16, etcd forgets a deletion that happened exactly at the compacted revision. `history`
  then does not list that deletion.
- Before 3.4.31 and 3.5.13, `history` can end early while more than 500 other watches on that member are
  behind.

The last two limits do not affect `revert`, which compares the keys at two revisions instead of reading their
changes.
"""

from __future__ import annotations

import math
from collections import deque
from typing import TYPE_CHECKING, Any, Final

from miniraft.client import messages as pb
from miniraft.client.errors import CompactedError
from miniraft.client.listing import Scan
from miniraft.client.rpcs import WATCH
from miniraft.client.runtime.short_timeouts import within
from miniraft.client.runtime.sync_or_async import Feed, Mode
from miniraft.client.transport.interfaces import LimitedStream, RpcFailure
from miniraft.client.undo.earlier_revisions import (
    LISTING_PAGE_KEYS,
    Reader,
    current_revision,
    oldest_revision,
)
from miniraft.client.watches.continuity import reports_progress
from miniraft.client.watches.liveness import probe
from miniraft.client.watches.watch import Event, cancellation, check_token, compacted, to_event
from miniraft.common.progress import OnProgress, no_progress
from miniraft.errors import Code
from miniraft.http.grpc import ABOVE_CALLS_LIMIT

if TYPE_CHECKING:
    from collections.abc import Callable

    from miniraft.client.connection import Connection
    from miniraft.client.keyspace import Keys
    from miniraft.client.retry import Retry
    from miniraft.client.transport.interfaces import Stream

_FIRST_PAUSE_SECONDS, _LONGEST_PAUSE_SECONDS = 0.02, 1.0  # of silence, before the member is asked again
_SUSPECT_SECONDS: Final = 3.0  # of silence, before it finds out whether a proxy drops its questions
_BEHIND_PROXY: Final = (
    "etcd's gRPC proxy does not report where a history ends: use the address of a member as the endpoint"
)
_MAX_RESPONSE_BYTES: Final = 16 << 20
_ALWAYS_COMPACTED: Final = -2  # etcd counts a keyspace that was never compacted as compacted at -1


class Changes(Feed[Mode, Event]):
    """The changes of a key or range that have not been compacted, up to `revision`.

        for event in client.history(prefix("jobs/")):
            print(event.revision, event.key, "deleted" if event.deleted else event.value)

    Of the changes before `compact_revision`, a compaction keeps the last put of each key that existed then.
    These come first, in the order of their keys; all others follow in the order in which they were made.
    Both attributes are known once it is entered. Raises CompactedError if a compaction overtakes it.
    """

    def __init__(
        self,
        connection: Connection,
        keys: Keys,
        start: int,
        *,
        previous: bool,
        where: Callable[[bytes], bool] | None,
        progress: OnProgress | None,
    ) -> None:
        super().__init__(connection)
        self.revision: int = 0  # the cluster's, when it began
        self.compact_revision: int = 0  # 0 if no compaction has removed a change from `start` on
        self._keys = keys
        self._start = max(start, 1)
        self._previous = previous
        self._where = where or (lambda _: True)
        self._progress = progress or no_progress
        self._ready: deque[Event] = deque()
        self._listing: Scan[Any] | None = None  # of the keys at the compacted revision
        self._listed: list[bytes] = []
        self._survivors = Reader((), 0)
        self._position = self._start  # the revision at which a new stream begins
        self._taken = 0  # events of that revision, which a new stream repeats
        self._replay: _Replay | None = None
        self._retry: Retry | None = None
        self._max_response_bytes = _MAX_RESPONSE_BYTES
        self._wants_fragments = False
        self._is_over = False

    def __del__(self) -> None:
        if getattr(self, "_replay", None) is not None:  # a loop over it ended without closing it
            self._drop_replay()

    async def _open(self) -> None:
        if not self.revision:
            await self._begin(self._connection)

    async def _close(self) -> None:
        self._is_over = True
        self._ready.clear()
        self._drop_replay()

    async def _next(self, timeout: float | None) -> Event | None:
        now = self._connection.runtime.now
        deadline = math.inf if timeout is None else now() + timeout
        while not self._ready and not self._is_over:
            await within(self._connection, None if timeout is None else deadline - now(), self._advance)
            if now() >= deadline and not self._ready and not self._is_over:
                raise TimeoutError(f"no further change within {timeout:g} s")
        return self._ready.popleft() if self._ready else None

    async def _begin(self, connection: Connection) -> None:
        revision = await current_revision(connection, self._keys)
        oldest = await oldest_revision(connection, self._keys, self._start, revision)
        if oldest > self._start:
            self.compact_revision = self._position = oldest
            self._listing = Scan(self._connection, self._keys, oldest, LISTING_PAGE_KEYS, keys_only=True)
        self.revision = revision
        self._is_over = self._is_over or self._start > revision

    async def _advance(self, connection: Connection) -> None:
        """Fetches the next batch of history, and reports the progress.

        Successive calls find the revisions, list and read the keys that the compaction kept, and then read
        from the watch. After a timeout or an interruption the call can be repeated.
        """
        try:
            if not self.revision:
                await self._begin(connection)
            elif self._listing is not None:
                await self._list(self._listing, connection)
            elif self._survivors:
                pairs = await self._survivors.page(connection)
                self._ready.extend(Event(pair, deleted=False, previous=None) for pair in pairs)
            else:
                await self._follow(connection)
        except CompactedError:
            await self._close()
            raise
        first = self.compact_revision or self._start
        total = max(self.revision + 1 - first, 1)
        self._progress(total if self._is_over else self._position - first, total)

    async def _list(self, listing: Scan[Any], connection: Connection) -> None:
        for _ in range(LISTING_PAGE_KEYS):
            pair = await listing._next(None if connection.deadline == math.inf else connection.left)
            if pair is None:
                self._survivors = Reader(self._listed, self.compact_revision)
                self._listing = None
                self._listed = []
                return
            if self._start <= pair.mod_revision < self.compact_revision and self._where(pair.key):
                self._listed.append(pair.key)

    async def _follow(self, connection: Connection) -> None:
        replay = self._replay = self._replay or await self._open_replay(connection)
        try:
            response = None if self._is_over else await replay.receive(connection, self.revision)
            if response is not None and response.canceled:
                await check_token(connection, self._request().create_request, response)
            if response is not None and not self._is_over:
                self._accept(replay, response)
        except RpcFailure as failure:
            self._drop_replay()
            if failure.message == ABOVE_CALLS_LIMIT:
                if self._wants_fragments:
                    self._max_response_bytes *= 2
                self._wants_fragments = True
            elif not self._is_over:
                self._retry = self._retry or connection.retry(connection.timeout, repeatable=True)
                await connection.recover(self._retry, failure, replay.endpoint, replay.token)
        except BaseException:  # a response may have been received and not accepted
            self._drop_replay()
            raise
        if self._is_over:
            self._drop_replay()

    async def _open_replay(self, connection: Connection) -> _Replay:
        """Opens a watch stream from the current position, with a limit on the size of a response.

        A response has up to 1000 revisions, whatever their size. Fragments are requested only once one was
        too large, because etcd is slow to make them of many small events. They do not replace the limit: etcd
        sends events whole if they are ready before it has confirmed their watch.
        """
        stream, endpoint, token = await connection.open(WATCH)
        if isinstance(stream, LimitedStream):
            stream.max_message_bytes = self._max_response_bytes
        else:
            self._wants_fragments = True
        await stream.send(self._request().SerializeToString())
        return _Replay(stream, endpoint, token, self._keys.start, self._taken)

    def _request(self) -> pb.WatchRequest:
        create = pb.WatchCreateRequest(
            key=self._keys.start,
            range_end=self._keys.end,
            start_revision=self._position,
            prev_kv=self._previous,
            fragment=self._wants_fragments,
        )
        return pb.WatchRequest(create_request=create)

    def _accept(self, replay: _Replay, response: pb.WatchResponse) -> None:
        if response.compact_revision:
            raise compacted(response.compact_revision, self._position)
        if response.canceled:
            raise cancellation(response.cancel_reason)
        position = self._position
        taken = self._taken
        events = []
        for message in response.events:
            revision = message.kv.mod_revision
            if revision == position and replay.repeats:
                replay.repeats -= 1
            elif revision <= self.revision:
                position, taken = revision, taken + 1 if revision == position else 1
                if self._where(message.kv.key):
                    events.append(to_event(message))
        # A response without events says that there are no more up to its revision.
        last = response.events[-1].kv.mod_revision if response.events else response.header.revision
        is_over = last > self.revision or (last == self.revision and not response.fragment)
        if (position, taken) != (self._position, self._taken):
            self._retry = None
        # No call comes between these statements, so no KeyboardInterrupt does.
        self._ready += events
        self._position, self._taken, self._is_over = position, taken, is_over or self._is_over

    def _drop_replay(self) -> None:
        replay, self._replay = self._replay, None
        if replay is not None:
            replay.stream.cancel()


class _Replay:
    """One watch stream over past events, which finds out when the member has sent them all.

    A progress request is answered once the watch has caught up, and dropped before, so it is repeated. Before
    3.4.31 and 3.5.13 the answer can overtake events. But every etcd serves the watches that are behind in
    rounds, and in a round refuses those whose revision is compacted before it sends events. So there, such a
    watch marks a round. If no event comes between two marks, a whole round has found none.

    etcd's gRPC proxy drops progress requests. It is recognised by how it refuses a watch of an empty range:
    unlike a member, without a cluster id.
    """

    def __init__(self, stream: Stream, endpoint: str, token: str, key: bytes, repeats: int) -> None:
        self.stream = stream
        self.endpoint = endpoint
        self.token = token
        self.repeats = repeats  # events at its beginning that an earlier stream has delivered
        self._key = key  # one that the user may watch
        self._revision = 0  # the member's when it confirmed the watch
        self._needs_marks = False
        self._last_mark = 0  # the id of that watch; the one for the events has 0
        self._quiet_since: int | None = None  # what `_last_mark` was at the first mark after the last event
        self._pause_seconds = _FIRST_PAUSE_SECONDS
        self._probe_at: float | None = None  # when to send the empty range; infinite once it has been sent
        self._is_probing = False

    async def receive(self, connection: Connection, min_revision: int) -> pb.WatchResponse | None:
        """Returns events, progress or a cancellation, or None if none has come yet.

        Raises RpcFailure, also if the member has not reached `min_revision`.
        """
        try:
            message = await self.stream.receive(min(self._pause_seconds, connection.left))
        except TimeoutError:
            self._pause_seconds = min(2 * self._pause_seconds, _LONGEST_PAUSE_SECONDS)
            if self._revision:
                await self._ask()
                await self._probe(connection.runtime.now())
            return None
        if message is None:
            raise RpcFailure(Code.UNAVAILABLE, "the server ended the stream")
        response = pb.WatchResponse.FromString(message)
        if self._is_probing and response.created and response.canceled:
            self._is_probing = False
            if not response.header.cluster_id:
                raise RpcFailure(Code.UNIMPLEMENTED, _BEHIND_PROXY)
            return None
        if response.created and not response.canceled:
            if not response.watch_id:
                # A proxy that shares another watch's stream makes up the header.
                revision = response.header.revision if response.header.cluster_id else min_revision
                await self._confirm(connection, revision, min_revision)
            return None
        if response.watch_id > 0 and response.compact_revision:
            return await self._mark(response.watch_id)
        self._quiet_since = None
        self._pause_seconds = _FIRST_PAUSE_SECONDS
        if self._probe_at != math.inf:
            self._probe_at = None
        return response

    async def _confirm(self, connection: Connection, revision: int, min_revision: int) -> None:
        if revision < min_revision:
            raise RpcFailure(
                Code.UNAVAILABLE, f"the member is at revision {revision}, not yet at {min_revision}"
            )
        self._needs_marks = not await reports_progress(connection, self.endpoint)
        self._revision = revision
        await self._ask()

    async def _probe(self, now: float) -> None:
        if self._probe_at is None:
            self._probe_at = now + _SUSPECT_SECONDS
        elif now >= self._probe_at:
            self._probe_at = math.inf
            self._is_probing = True
            await self.stream.send(probe(self._key))

    async def _mark(self, mark: int) -> pb.WatchResponse | None:
        if self._quiet_since is None:
            self._quiet_since = self._last_mark
            await self._ask()
        elif mark > self._quiet_since:  # it was sent after the other had come, so its round is a later one
            return pb.WatchResponse(header=pb.ResponseHeader(revision=self._revision))
        return None

    async def _ask(self) -> None:
        request = pb.WatchRequest(progress_request={})
        if self._needs_marks:
            self._last_mark += 1
            mark = pb.WatchCreateRequest(
                key=self._key, start_revision=_ALWAYS_COMPACTED, watch_id=self._last_mark
            )
            request = pb.WatchRequest(create_request=mark)
        await self.stream.send(request.SerializeToString())
