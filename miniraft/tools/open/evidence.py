"""Judges whether a log continues a backup, and whether a replay gave what the member itself has stored.

Ids, indexes and terms cannot answer the first question: a cluster that is restored with the same flags has
the same ids, and counts entries, and on etcd also terms, from the beginning again. So the contents are
compared.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from miniraft.member.commands import RequestKind
from miniraft.member.proposals import split_proposal
from miniraft.pb.kv_pb2 import KeyValue
from miniraft.pb.rpc_pb2 import PutRequest, RangeRequest, TxnRequest
from miniraft.storage.keyspace.encoding import is_tombstone, key_of, main_of, revision_key

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator

    from miniraft.member.apply import StateMachine
    from miniraft.storage.keyspace.keyspace import Keyspace


class LastPut:
    """Looks for the backup's last put among the entries that the backup claims to contain."""

    def __init__(self, backup: StateMachine) -> None:
        self._pair = _last_put(backup.keyspace)
        is_known = self._pair is not None or backup.keyspace.revision == 1
        self._may_judge = is_known and not backup.alarms.any and not backup.authorization.enabled
        self._is_found = False
        self._is_expected = True  # in the entries seen: they begin with the cluster, or contain puts
        self._is_overtaken = False  # by a put that cannot have failed

    @property
    def is_found(self) -> bool:
        """Whether the log has the backup's last put, with no later put that the backup should have too."""
        return self._is_found and not self._is_overtaken

    @property
    def is_contradicted(self) -> bool:
        """Whether the log's puts contradict the backup.

        If this and `is_found` are false, nothing is known.
        """
        return self._is_overtaken or (self._pair is not None and self._is_expected and not self._is_found)

    def skipped(self) -> None:
        """Forgets what the earlier entries showed. Called where the log skips entries."""
        self._is_found = self._is_expected = self._is_overtaken = False

    def see(self, data: bytes) -> None:
        """Compares the puts in the next entry's data with the backup's last put."""
        _, kind, _, raw = split_proposal(data)
        if kind in (RequestKind.ALARM, RequestKind.AUTH_DISABLE):  # earlier puts may have been refused
            self._is_overtaken = False
        elif kind == RequestKind.PUT:
            put = PutRequest.FromString(raw)
            self._is_overtaken |= self._may_judge and not (put.lease or put.ignore_value or put.ignore_lease)
            self._see(put)
        elif kind == RequestKind.TXN:
            for put in _puts_in(TxnRequest.FromString(raw)):
                self._see(put)

    def _see(self, put: PutRequest) -> None:
        self._is_expected = True
        pair = self._pair
        if pair is not None and put.key == pair.key and (put.ignore_value or put.value == pair.value):
            self._is_found = True
            self._is_overtaken = False


def _last_put(keyspace: Keyspace) -> KeyValue | None:
    """Returns the pair that the newest put wrote; None if there was no put, or it may have been compacted."""
    first, span = max(1, keyspace.compact_revision), 1
    while True:
        start, last = max(first, keyspace.revision - span), None
        for _, change in keyspace.history(revision_key(start), keyspace.revision):
            if change.key and not change.is_delete:  # a restore that bumps the revision writes an empty key
                last = change.pair
        if last is not None or start == first:
            return None if last is None else KeyValue.FromString(last)
        span *= 8


def _puts_in(txn: TxnRequest) -> Iterator[PutRequest]:
    for operation in (*txn.success, *txn.failure):
        if operation.HasField("request_put"):
            yield operation.request_put
        elif operation.HasField("request_txn"):
            yield from _puts_in(operation.request_txn)


def first_difference(
    ours: Keyspace, theirs: Iterable[tuple[bytes, bytes]], first: int, last: int, *, may_go_on: bool
) -> int:
    """Compares a keyspace with another one's stored revisions; returns the first that differs, or 0.

    It compares the keys as of revision `first`, and all changes from there to `last`. Neither keyspace
    may be compacted beyond `first`. `theirs` must end at `last`, unless `may_go_on` is set.
    """
    changes = ((place, change.pair) for place, change in ours.history(revision_key(first + 1), last))
    equal_count, unequal = 0, set()  # of their keys as of `first`
    later = 0
    for place, pair in theirs:
        revision = main_of(place)
        if revision > first:
            if revision > last and may_go_on:
                break
            own = next(changes, None)
            if own != (place, pair):
                later = revision if own is None else min(revision, main_of(own[0]))
                break
        elif is_tombstone(place) or not pair:
            unequal.discard(key_of(pair))
        elif ours.pair_before(key := key_of(pair), first + 1) == pair:
            equal_count += 1
            unequal.discard(key)
        else:
            unequal.add(key)
    everything = RangeRequest(key=b"\0", range_end=b"\0", revision=first, count_only=True)
    if unequal or equal_count != ours.range(everything).count:
        return first
    return later or next((main_of(place) for place, _ in changes), 0)
