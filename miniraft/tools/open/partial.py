"""Builds an approximate history of puts and deletions from a part of a log, without a backup.

A log has requests, but neither their revisions nor their outcomes. So the revisions here are made up: they
give the order, and a write that may have failed gets an odd one. The member's name tells clients so.
"""

from __future__ import annotations

from collections import defaultdict
from typing import TYPE_CHECKING, NamedTuple

from sortedcontainers import SortedDict

from miniraft.pb.kv_pb2 import KeyValue
from miniraft.pb.rpc_pb2 import LeaseRevokeRequest, PutRequest
from miniraft.storage.keyspace.encoding import encode_pair, encode_tombstone, revision_keys, tombstone_key
from miniraft.storage.keyspace.key_ranges import upper_bound
from miniraft.storage.store import Bucket
from miniraft.tools.replay.writes import likely_writes, may_have_failed, puts_in, request_in

if TYPE_CHECKING:
    from collections.abc import Sequence

    from miniraft.storage.store import Store
    from miniraft.tools.replay.writes import Write


class _Known(NamedTuple):
    place: bytes
    create_revision: int
    version: int
    lease: int


class PartialHistory:
    """Records a log's writes as revisions in an empty store. Deletions of keys not put before are ignored."""

    def __init__(self, store: Store) -> None:
        self._store = store
        self._revision = 1  # of the last write
        self._change_count = 0  # in that write
        self._keys: SortedDict[bytes, _Known] = SortedDict()
        self._leased: defaultdict[int, set[bytes]] = defaultdict(set)

    def add(self, data: bytes, *, is_committed: bool) -> None:
        """Records the writes that the next entry's data asks for. Raises DecodeError, ValueError.

        Unless `is_committed`, they count as writes that may have failed.
        """
        request, is_sure = request_in(data), is_committed and not may_have_failed(data)
        if isinstance(request, LeaseRevokeRequest):
            self._begin(is_sure=is_sure)
            for key in sorted(self._leased.pop(request.ID, ())):
                self._delete(key)
            return
        likely = likely_writes(request)
        self._write([put for put in puts_in(request) if put not in likely], is_sure=False)  # the other branch
        self._write(likely, is_sure=is_sure)

    def _begin(self, *, is_sure: bool) -> None:
        self._revision += 1
        is_odd = self._revision % 2 == 1
        if is_odd == is_sure:
            self._revision += 1
        self._change_count = 0

    def _write(self, writes: Sequence[Write], *, is_sure: bool) -> None:
        if writes:
            self._begin(is_sure=is_sure)
        for write in writes:
            if isinstance(write, PutRequest):
                self._put(write)
                continue
            for key in [
                *self._keys.irange(write.key, upper_bound(write.key, write.range_end), (True, False))
            ]:
                self._delete(key)

    def _put(self, put: PutRequest) -> None:
        before = self._keys.get(put.key)
        value = put.value
        revision = self._revision
        if put.ignore_value:
            if before is None:
                return
            value = KeyValue.FromString(self._store.get(Bucket.KEY, before.place) or b"").value
        lease = before.lease if before and put.ignore_lease else put.lease
        (place,) = revision_keys(revision, self._change_count, 1)
        known = _Known(
            place, before.create_revision if before else revision, before.version + 1 if before else 1, lease
        )
        self._forget(put.key)
        self._keys[put.key] = known
        if lease:
            self._leased[lease].add(put.key)
        self._record(
            place, encode_pair(put.key, known.create_revision, revision, known.version, value, lease)
        )

    def _delete(self, key: bytes) -> None:
        self._forget(key)
        self._record(tombstone_key(self._revision, self._change_count), encode_tombstone(key))

    def _forget(self, key: bytes) -> None:
        if (known := self._keys.pop(key, None)) and known.lease in self._leased:
            self._leased[known.lease].discard(key)

    def _record(self, place: bytes, pair: bytes) -> None:
        self._store.put(Bucket.KEY, place, pair)
        self._change_count += 1
