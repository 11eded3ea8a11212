"""The requests that carry out each step, and the checks of their responses. Does no I/O.

A flow is a generator that carries out one step of `schedule.py`: it yields calls and receives responses.
"""

from __future__ import annotations

from collections.abc import Generator
from typing import TYPE_CHECKING
from zlib import crc32

from google.protobuf.message import Message

from benchmarks.kubernetes import shapes
from benchmarks.kubernetes.ledger import ABSENT, version_of
from benchmarks.kubernetes.schedule import API_SERVERS, Action
from benchmarks.kubernetes.shapes import COMPACT, COMPACTOR, EVENTS, GRANT, RANGE, REVOKE, TXN
from benchmarks.objects import value
from miniraft.pb.rpc_pb2 import (
    CompactionRequest,
    LeaseGrantRequest,
    LeaseGrantResponse,
    LeaseRevokeRequest,
    RangeResponse,
    TxnResponse,
)

if TYPE_CHECKING:
    from collections.abc import Callable

    from benchmarks.kubernetes.ledger import Ledger, Version
    from benchmarks.kubernetes.schedule import Size, Step

Call = tuple[str, Message]  # a gRPC path and a request
Flow = Generator[Call, bytes, None]  # yields calls, and is sent their responses

# Kubernetes asks for 3,660 s. Here the schedule revokes a lease at that age, because the schedule stands
# still while the other system is measured, and runs fast for the highest rate.
LEASE_TTL_SECONDS = 7 * 24 * 3600


class CallFailed(Exception):
    """Thrown into a flow whose call ended with an error."""


class Flows:
    """The state of the API servers of one cluster."""

    def __init__(self, size: Size, ledger: Ledger) -> None:
        self._size = size
        self._ledger = ledger
        self._values = 0
        self._leases = list(ledger.leases)[-API_SERVERS:]  # the current one of each API server
        self._lease_of: dict[bytes, int] = {}  # by event
        self._listing: list[int] = []  # for each list in flight, a revision that is not after its own
        self._claims = self._claimed = self._compacted = 0  # the key's version, and two revisions
        self._flows: dict[Action, Callable[[Step, float], Flow]] = {
            Action.CREATE: self._write,
            Action.UPDATE: self._write,
            Action.DELETE: self._write,
            Action.GET: self._get,
            Action.GET_REVISION: self._get,
            Action.COUNT: self._count,
            Action.LIST_EVENTS: lambda step, _: self._list(step.key, size.event_page),
            Action.LIST_PODS: lambda step, _: self._list(step.key, size.pod_page, size.pod_pages),
            Action.REPLACE_LEASE: self._replace_lease,
            Action.COMPACT: self._compact,
            Action.VERIFY: self._verify,
        }

    def start(self, step: Step, planned: float) -> Flow:
        """Returns the flow of a step that was due at the time `planned`."""
        return self._flows[step.action](step, planned)

    def _write(self, step: Step, planned: float) -> Flow:
        ledger, key = self._ledger, step.key
        self._values += 1
        content = value(self._values, step.value_bytes)
        lease = self._leases[step.server] if step.resource == EVENTS else 0
        previous, known = ledger.objects.get(key, ABSENT), ledger.revision
        if step.action is Action.UPDATE:
            request = shapes.update(key, previous[0], content, lease)
        elif step.action is Action.CREATE:
            request = shapes.create(key, content, lease)
        else:
            request = shapes.delete(key, previous[0])
        try:
            response = TxnResponse.FromString((yield TXN, request))
        except CallFailed:
            ledger.failed(key)
            raise
        if not response.succeeded:
            ledger.expect(False, "a comparison with its last revision failed", key)
            pairs = [pair for operation in response.responses for pair in operation.response_range.kvs]
            ledger.objects[key] = version_of(pairs[0]) if pairs else ABSENT
            return
        version = response.header.revision, crc32(content)
        ledger.expect(version[0] > known, "a write got the revision of an earlier one", key)
        if step.action is Action.DELETE:
            ledger.objects.pop(key, None)
            if previous == ABSENT:  # its creation had failed
                return
        else:
            ledger.objects[key] = version
        ledger.wrote(step.resource, (version, key, previous), planned)
        if lease:
            if key in self._lease_of:
                ledger.events_by_lease[self._lease_of[key]] -= 1
            self._lease_of[key] = lease
            ledger.events_by_lease[lease] += 1

    def _read(self, key: bytes, request: Message) -> Generator[Call, bytes, RangeResponse]:
        known = self._ledger.revision
        response = RangeResponse.FromString((yield RANGE, request))
        self._ledger.expect(response.header.revision >= known, "a read missed an acknowledged write", key)
        return response

    def _get(self, step: Step, _planned: float) -> Flow:
        response = yield from self._read(step.key, shapes.get(step.key))
        found = version_of(response.kvs[0]) if response.kvs else ABSENT
        is_current = found == self._ledger.objects.get(step.key, ABSENT)
        self._ledger.expect(is_current, "a get did not return the last write", step.key)

    def _count(self, step: Step, _planned: float) -> Flow:
        yield from self._read(step.key, shapes.count(step.key))

    def _list(
        self, prefix: bytes, limit: int, pages: int = -1, found: dict[bytes, Version] | None = None
    ) -> Flow:
        """Lists a prefix in pages of `limit` keys at one revision, and checks them against the total count.

        It stops after `pages` pages (-1: all), and adds the objects to `found`.
        """
        self._listing.append(known := self._ledger.revision)
        after, revision, left = b"", 0, 0
        try:
            while pages:
                response = yield from self._read(prefix, shapes.page(prefix, after, limit, revision))
                left = left if revision else response.count
                shape = response.count, len(response.kvs), response.more
                is_complete = shape == (left, min(left, limit), left > limit)
                self._ledger.expect(is_complete, "the pages of a list do not add up to its count", prefix)
                if found is not None:
                    found.update((pair.key, version_of(pair)) for pair in response.kvs)
                if not (is_complete and response.more):
                    return
                after, revision = response.kvs[-1].key, revision or response.header.revision
                left, pages = left - limit, pages - 1
                del response  # tens of megabytes
        finally:
            self._listing.remove(known)

    def _replace_lease(self, step: Step, _planned: float) -> Flow:
        ledger = self._ledger
        granted = LeaseGrantResponse.FromString((yield GRANT, LeaseGrantRequest(TTL=LEASE_TTL_SECONDS)))
        self._leases[step.server] = granted.ID
        ledger.leases.append(granted.ID)
        oldest = ledger.leases.popleft()
        try:
            yield REVOKE, LeaseRevokeRequest(ID=oldest)
        except CallFailed:
            ledger.failed(EVENTS)
            raise
        if ledger.events_by_lease.pop(oldest, 0):
            ledger.raised_revision(0)

    def _compact(self, _step: Step, planned: float) -> Flow:
        """Updates the compactor's key as kube-apiserver does, then compacts up to that key's previous update.

        It never compacts a revision that a list or a watcher still needs.
        """
        ledger, revision = self._ledger, self._claimed
        content = b"%d" % revision
        try:
            response = TxnResponse.FromString((yield TXN, shapes.claim_compaction(self._claims, content)))
        except CallFailed:
            ledger.failed(COMPACTOR)
            raise
        self._claims += 1
        self._claimed = response.header.revision
        ledger.expect(response.succeeded, "a comparison with its last version failed", COMPACTOR)
        if not response.succeeded:
            self._claims = sum(pair.version for pair in response.responses[0].response_range.kvs)
            return
        ledger.wrote(COMPACTOR, ((self._claimed, crc32(content)), COMPACTOR, ABSENT), planned)
        # A list or a watcher can be an interval behind when the schedule runs fast.
        revision = min(revision, ledger.watched_revision(), *self._listing)
        if revision > self._compacted:
            self._compacted = revision
            yield COMPACT, CompactionRequest(revision=revision)

    def _verify(self, step: Step, _planned: float) -> Flow:
        ledger, prefix = self._ledger, step.resource
        if prefix == EVENTS:
            count = (yield from self._read(prefix, shapes.count(prefix))).count
            expected = ledger.events_by_lease.total()
            is_right = abs(count - expected) <= ledger.failed_writes
            ledger.expect(is_right, f"there are {count} events instead of {expected}", prefix)
            return
        found: dict[bytes, Version] = {}
        yield from self._list(prefix, self._size.pod_page, found=found)
        written = {key: version for key, version in ledger.objects.items() if key.startswith(prefix)}
        for key in sorted({key for key, _ in found.items() ^ written.items()}):
            ledger.expect(
                found.get(key, ABSENT) == written.get(key, ABSENT), "a list differs from the last write", key
            )
