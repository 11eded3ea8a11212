"""Finds out whether the member that serves a watch has the cluster's latest changes.

A member can have a leader, and answer everything that a watch asks, but get no new entries: for example, if
its link drops large packets. Only a linearizable read shows that. So while any watch of a client is being
read, the client reads the cluster's revision at an interval, once for all its watches. Each watch compares
that with the revision in the responses of its own member:

    time   the cluster   the member   what the watch does
     5 s       40            40       nothing: it is current, and need not even ask its member
    10 s       43            40       it notes that the member has to reach 43
    16 s       47            40       it sends a probe, and leaves the member unless the answer has 43

If the read itself fails, nobody knows whether the watch is current. It stays, and its `trouble` says so.

While nothing is written to the cluster, the watches of a client send about one further message a second in
total, however many they are. With more than about 40 watches, a stream can therefore be silent for over a
minute; if a proxy closes it as idle, its watch resumes. While other keys are being written, each idle watch
sends a small message on its stream every 5 seconds, to keep up with the revision.
"""

from __future__ import annotations

import math
from typing import TYPE_CHECKING, Final, NamedTuple

from miniraft.client import messages as pb
from miniraft.client.errors import PermissionDeniedError
from miniraft.client.rpcs import RANGE
from miniraft.client.runtime.short_timeouts import BackgroundRequest
from miniraft.client.runtime.workers import shared
from miniraft.client.transport.interfaces import RpcFailure
from miniraft.errors import Code

if TYPE_CHECKING:
    from miniraft.client.connection import Connection

READ_INTERVAL_SECONDS: Final = 5.0
_READ_TIMEOUT_SECONDS: Final = 6.0
_POLL_SECONDS: Final = 0.5  # a watch waits on its stream, so it has to look for the result of a read
# Longer than the interval of a watch's progress requests, whose answers then make a probe unnecessary.
_MAX_LAG_SECONDS: Final = 6.0


class _Read(NamedTuple):
    began_at: float
    key: bytes
    request: BackgroundRequest[pb.RangeResponse]


class RevisionReads:
    """The reads of the cluster's revision that all watches of a client share."""

    def __init__(self, connection: Connection) -> None:
        self.readers: set[object] = set()  # one for each watch that has a stream
        own_limits = connection._replace(timeout=_READ_TIMEOUT_SECONDS, deadline=math.inf, before_retry=None)
        self._connection = own_limits.for_background()
        self._due_at = -math.inf
        self._earlier: _Read | None = None
        self._newest: _Read | None = None

    @property
    def last(self) -> _Read | None:
        """The last read that has ended."""
        newest = self._newest
        return newest if newest is not None and newest.request.done.is_set() else self._earlier

    def keep_fresh(self, key: bytes, now: float) -> float:
        """Begins a read of `key` if one is due. Returns when to call this again."""
        if self.last is self._newest and now >= self._due_at:
            self._due_at = now + READ_INTERVAL_SECONDS
            reading = self._connection.call(RANGE, pb.RangeRequest(key=key, count_only=True))
            request = BackgroundRequest(self._connection, reading, "revision")
            self._earlier, self._newest = self._newest, _Read(now, key, request)
        return self._due_at if self.last is self._newest else now + _POLL_SECONDS


class Currency:
    """Whether one watch is current. It outlasts the watch's streams, as a new one may be stale too."""

    def __init__(self, connection: Connection, key: bytes) -> None:
        self.target = 0  # a revision of the cluster that the member has yet to show; 0 if there is none
        self.overdue_at = math.inf  # when the member has had enough time for that
        self._connection = connection
        self._key = key or b"\0"  # reading it needs no more permissions than the watch
        self._reads: RevisionReads | None = None
        self._reader = object()
        self._began_at = math.inf  # of the stream
        self._member_revision = 0
        self._taken: _Read | None = None
        self._lag = ""  # why the last member was left, until another has reached the target

    @property
    def doubt(self) -> str:
        """Why the watch may be out of date although it has a stream; empty if there is no such reason."""
        read = self._last_read
        if read is not None and read.request.error is not None:
            return f"the cluster does not confirm that it is current: {read.request.error}"
        return self._lag

    @property
    def watch_count(self) -> int:
        """The number of the client's watches that have a stream."""
        return len(self._reads.readers) if self._reads else 0

    @property
    def is_confirmed(self) -> bool:
        """Whether the member had all changes that the cluster had at the last read."""
        return self.has_nothing_after(self._member_revision)

    def has_nothing_after(self, revision: int) -> bool:
        """Whether the last read has shown that the cluster has no later revision than this one."""
        read = self._last_read
        found = read.request.result if read else None
        return found is not None and found.header.revision <= revision

    @property
    def _last_read(self) -> _Read | None:
        """Reads from before the stream do not count: they may be from an outage, or from before a restore."""
        read = self._reads.last if self._reads else None
        return read if read is not None and read.began_at >= self._began_at else None

    def begin(self, now: float) -> None:
        """Begins to judge a new stream."""
        self._reads = shared(RevisionReads, self._connection)
        self._reads.readers.add(self._reader)
        self._began_at = now
        self._member_revision = 0
        self.overdue_at = now + _MAX_LAG_SECONDS if self.target else math.inf

    def end(self) -> None:
        """Records that the stream has ended."""
        self._began_at = math.inf
        if self._reads is not None:
            self._reads.readers.discard(self._reader)

    def update(self, now: float) -> float:
        """Has the cluster's revision read when that is due, and takes the result. Raises RpcFailure.

        Returns when to call this again.
        """
        first_at = self._began_at + READ_INTERVAL_SECONDS
        if self._reads is None or now < first_at:
            return first_at
        again_at = self._reads.keep_fresh(self._key, now)
        read = self._last_read
        if read is not None and read is not self._taken:
            self._taken = read
            self._take(read, now)
        return again_at

    def _take(self, read: _Read, now: float) -> None:
        if read.key == self._key and isinstance(read.request.error, PermissionDeniedError):
            # etcd keeps a watch whose permission is revoked, and its key would spoil the reads for all other
            # watches. A new stream is refused, which ends the watch.
            raise RpcFailure(Code.UNAVAILABLE, "the permission for the watched key was revoked")
        if found := read.request.result:
            # A later revision does not replace the target, or a busy cluster would never let it be overdue.
            # An earlier one does: the cluster has been restored.
            self.target = min(self.target or found.header.revision, found.header.revision)
            self.overdue_at = min(self.overdue_at, now + _MAX_LAG_SECONDS)
            self._settle()

    def heard(self, header: pb.ResponseHeader) -> None:
        """Takes the member's revision from a response."""
        self._member_revision = max(self._member_revision, header.revision)
        self._settle()

    def judge(self, header: pb.ResponseHeader, target: int) -> None:
        """Takes the answer to a probe that was sent because `target` was overdue. Raises RpcFailure."""
        if target != self.target:  # it has been reached since
            return
        if not header.revision:  # etcd's gRPC proxy answers by itself, and does not say how far its member is
            self._clear()
            return
        self._lag = f"the member is at revision {header.revision}, but the cluster has reached {target}"
        raise RpcFailure(Code.DEADLINE_EXCEEDED, self._lag)

    def _settle(self) -> None:
        if self._member_revision >= self.target:
            self._clear()

    def _clear(self) -> None:
        self.target, self.overdue_at, self._lag = 0, math.inf, ""
