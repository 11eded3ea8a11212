"""Executes range requests on many keys: filtering, sorting, the limit, and `keys_only`.

Pairs are read from the store only if the index does not contain the requested data.
"""

from __future__ import annotations

from itertools import islice
from typing import TYPE_CHECKING, Any, Final, TypeAlias, TypeVar

from miniraft.pb.kv_pb2 import KeyValue
from miniraft.pb.rpc_pb2 import RangeRequest
from miniraft.storage.keyspace.encoding import encode_without_values
from miniraft.storage.keyspace.key_index import PLACE, numbers_of
from miniraft.storage.steps import PAUSE, STEP_BYTES, STEP_KEYS, Sorting, batches
from miniraft.storage.store import Bucket

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator, Sequence

    from miniraft.storage.keyspace.key_index import Entry, KeyCursor
    from miniraft.storage.keyspace.results import RangeResult
    from miniraft.storage.steps import Steps
    from miniraft.storage.store import Store

Item = TypeVar("Item")
_Found: TypeAlias = "tuple[bytes, Entry]"  # a key and the index entry of its pair


def has_bounds(request: RangeRequest) -> bool:
    """Returns whether the request limits the revisions. As in etcd, negative limits count."""
    return bool(
        request.min_mod_revision
        or request.max_mod_revision
        or request.min_create_revision
        or request.max_create_revision
    )


def is_in_key_order(request: RangeRequest) -> bool:
    """Returns whether the pairs are wanted in ascending order of their keys."""
    return request.sort_target == _BY_KEY and request.sort_order != _DESCEND


_BY_KEY, _DESCEND = RangeRequest.KEY, RangeRequest.DESCEND  # access to a message's class is slow
_NO_LIMIT: Final = 1 << 48  # more keys than can exist
# The position of each sort target in the result of `numbers_of`.
_NUMBERS: Final = {RangeRequest.MOD: 0, RangeRequest.CREATE: 1, RangeRequest.VERSION: 2}


def with_pairs(steps: Steps[RangeResult]) -> Steps[RangeResult]:
    """Runs the steps of a range, and returns a result that includes the pairs which they yield."""
    pairs: list[bytes] = []
    try:
        while True:
            batch = next(steps)
            pairs += batch
            yield batch
    except StopIteration as end:
        result: RangeResult = end.value
        return result._replace(kvs=pairs) if pairs else result
    finally:
        steps.close()


def read_pairs(store: Store, entries: Sequence[Entry]) -> Iterator[list[bytes]]:
    """Yields the serialized pairs of the entries, in batches of about STEP_BYTES."""
    places = [entry[PLACE] for entry in entries]
    while places:
        pairs = store.get_many(Bucket.KEY, places, STEP_BYTES)
        yield pairs
        del places[: len(pairs)]


class RangeReader:
    """Reads the pairs for one Range request."""

    def __init__(self, store: Store, request: RangeRequest) -> None:
        self._store = store
        self._request = request
        self._limit = request.limit if 0 < request.limit < _NO_LIMIT else _NO_LIMIT
        self._has_bounds = has_bounds(request)

    @property
    def reads_backwards(self) -> bool:
        """Whether the keys must be read in descending order."""
        request = self._request
        return request.sort_target == RangeRequest.KEY and request.sort_order == RangeRequest.DESCEND

    def read(self, keys: KeyCursor, count: int) -> Steps[bool]:
        """Yields the pairs of `count` keys in batches; returns whether the limit excluded any."""
        target = self._request.sort_target
        if target == RangeRequest.VALUE:
            pairs = yield from self._sort(keys, _value_of, self._read_pairs)
            return (yield from self._up_to_limit(pairs, self._without_values))
        if target != RangeRequest.KEY:
            number = _NUMBERS[target]
            found = yield from self._sort(
                keys, lambda one: self._numbers(one)[number], lambda found: (found,)
            )
            return (yield from self._up_to_limit(found, self._pairs))
        if self._has_bounds or self._request.keys_only:
            return (yield from self._read_selected(keys))
        left = min(self._limit, count)
        while left > 0 and (entries := (yield from keys.take(left))[1]):
            yield from read_pairs(self._store, entries)
            left -= len(entries)
        return self._limit < count

    # Keys -------------------------------------------------------------------------------------
    def _read_selected(self, keys: KeyCursor) -> Steps[bool]:
        """Reads in key order, filtered by the revision bounds."""
        left = self._limit
        while found := (yield from self._take(keys, left + 1)):
            yield from self._pairs(found[:left])
            if len(found) > left:
                return True
            left -= len(found)
        return False

    def _take(self, keys: KeyCursor, wanted: int) -> Steps[list[_Found]]:
        """Returns the next keys within the bounds, about `wanted` at most; none only at the end."""
        while True:
            found = list(zip(*(yield from keys.take(STEP_KEYS if self._has_bounds else wanted)), strict=True))
            if not found or not self._has_bounds:
                return found
            if within := [one for one in found if self._is_within_bounds(one)]:
                return within
            yield PAUSE

    def _is_within_bounds(self, found: _Found) -> bool:
        request = self._request
        mod_revision, create_revision, _ = self._numbers(found)
        return (
            (not request.max_mod_revision or mod_revision <= request.max_mod_revision)
            and (not request.min_mod_revision or mod_revision >= request.min_mod_revision)
            and (not request.max_create_revision or create_revision <= request.max_create_revision)
            and (not request.min_create_revision or create_revision >= request.min_create_revision)
        )

    def _numbers(self, found: _Found) -> tuple[int, int, int]:
        """Returns mod revision, create revision and version."""
        numbers = numbers_of(found[1])
        if numbers is None:
            (data,) = self._store.get_many(Bucket.KEY, [found[1][PLACE]], 0)
            pair = KeyValue.FromString(data)
            numbers = pair.mod_revision, pair.create_revision, pair.version
        return numbers

    # Order ------------------------------------------------------------------------------------
    def _sort(
        self,
        keys: KeyCursor,
        sort_key: Callable[[Item], Any],
        items_of: Callable[[list[_Found]], Iterable[list[Item]]],
    ) -> Steps[Iterator[Item]]:
        """Returns the items in the requested order: all of them, or one more than the limit."""
        order, most = self._request.sort_order, self._limit + 1
        sorting = Sorting(sort_key, reverse=order == RangeRequest.DESCEND, limit=most)
        # A quirk of etcd: if no sort order is requested, the limit is applied before sorting.
        left = most if order == RangeRequest.NONE and not self._has_bounds else _NO_LIMIT
        while left and (found := (yield from self._take(keys, left))):
            for items in items_of(found):
                yield from sorting.add(items)
                yield PAUSE
            left -= len(found)
        return sorting.result()

    def _up_to_limit(
        self, items: Iterator[Item], pairs_of: Callable[[list[Item]], Iterable[list[bytes]]]
    ) -> Steps[bool]:
        """Yields the pairs of the items up to the limit; returns whether the limit excluded any."""
        left = self._limit
        while batch := list(islice(items, min(left, STEP_KEYS))):
            yield from pairs_of(batch)
            left -= len(batch)
        return next(items, None) is not None

    # Pairs ------------------------------------------------------------------------------------
    def _pairs(self, found: list[_Found]) -> Iterator[list[bytes]]:
        if not self._request.keys_only:
            return self._read_pairs(found)
        numbers = (numbers_of(one[1]) or self._numbers(one) for one in found)
        return iter([encode_without_values([key for key, _ in found], numbers)])

    def _read_pairs(self, found: list[_Found]) -> Iterator[list[bytes]]:
        return read_pairs(self._store, [entry for _, entry in found])

    def _without_values(self, pairs: list[bytes]) -> Iterator[list[bytes]]:
        for batch in batches(pairs):
            yield list(map(_without_value, batch) if self._request.keys_only else batch)


def _value_of(pair: bytes) -> bytes:
    return KeyValue.FromString(pair).value


def _without_value(data: bytes) -> bytes:
    """Removes the value but keeps the lease.

    Since 3.7, etcd answers keys_only from its index, which has no leases, unless it must sort by value. Only
    then does the response include the lease.
    """
    pair = KeyValue.FromString(data)
    pair.ClearField("value")
    return pair.SerializeToString()
