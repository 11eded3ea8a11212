"""Finds a write in the log that must have succeeded, but is missing from a state that claims to include it.

A state is a database as of one commit. After its last put, it has changed only by the deletions that it
records. So for all other keys it shows what each later entry saw, and whether that entry's conditions held.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, NamedTuple

from miniraft.member.proposals import split_proposal
from miniraft.pb.kv_pb2 import KeyValue
from miniraft.pb.log_pb2 import ProposalHeader
from miniraft.pb.rpc_pb2 import Compare, DeleteRangeRequest, PutRequest, TxnRequest
from miniraft.raft.entry import EntryKind
from miniraft.storage.store import Bucket
from miniraft.tools.replay.writes import request_in
from miniraft.tools.rescue.evidence import count_between, revision_at

if TYPE_CHECKING:
    from collections.abc import Iterator

    from miniraft.tools.replay.writes import Request
    from miniraft.tools.rescue.evidence import Log, State

_FIELDS: dict[int, str] = {
    Compare.MOD: "mod_revision",
    Compare.CREATE: "create_revision",
    Compare.VERSION: "version",
}


class _Write(NamedTuple):
    """A request that makes a revision if its conditions hold."""

    conditions: list[Compare]
    deleted_key: bytes = b""  # which must exist

    @property
    def keys(self) -> set[bytes]:
        """The keys on which the write's success depends."""
        return {self.deleted_key, *(condition.key for condition in self.conditions)} - {b""}

    def has_succeeded(self, pairs: dict[bytes, KeyValue]) -> bool:
        for condition in self.conditions:
            field = _FIELDS[condition.target]
            if getattr(pairs[condition.key], field) != getattr(condition, field):
                return False
        return not self.deleted_key or pairs[self.deleted_key].version > 0


def lacks_a_last_write(state: State, log: Log, last_put_index: int) -> bool:
    """Whether the log has a write that must have succeeded but that the state lacks.

    Only entries after `last_put_index`, which wrote the state's last put, and up to the state's index count.
    """
    writes = [*filter(None, map(_as_write, _allowed_requests(state, log, last_put_index)))]
    if any(not write.keys for write in writes):
        return True
    if not writes:
        return False
    last = state.last_puts[-1].place
    deleted = {record.key for record in state.records(revision_at(last)) if record.place > last}
    pairs = _known_pairs({key for write in writes for key in write.keys} - deleted, state)
    return any(write.keys <= pairs.keys() and write.has_succeeded(pairs) for write in writes)


def has_sure_put(state: State, log: Log, after: int) -> bool:
    """Whether the log has a put that cannot have failed, between index `after` and the state's index."""
    auth = _steady_auth(state, log, after)
    is_open = auth is not None and auth.get(b"authEnabled") != b"\1"
    return is_open and count_between(log.sure_puts, after, state.index) > 0


def _steady_auth(state: State, log: Log, after: int) -> dict[bytes, bytes] | None:
    """Returns the state's AUTH bucket if it has not changed since the index `after`; None if it may have.

    Also returns None if an alarm may have been active in that time.
    """
    if state.buckets.get(Bucket.ALARM) != {} or count_between(log.rule_changes, after, state.index):
        return None
    return state.buckets.get(Bucket.AUTH)


def _allowed_requests(state: State, log: Log, after: int) -> Iterator[Request | None]:
    """Yields the requests up to the state's index that no alarm and no permission can have stopped."""
    auth = _steady_auth(state, log, after)
    if auth is None or not count_between(log.writes, after, state.index):
        return
    root = ("root", int.from_bytes(auth.get(b"authRevision", b""), "big"))
    for entry, _, _ in log.entries(after):
        if entry.index > state.index:
            break
        if entry.index > after and entry.kind == EntryKind.NORMAL and entry.data:
            header = ProposalHeader.FromString(split_proposal(entry.data)[2])
            if auth.get(b"authEnabled") != b"\1" or (header.username, header.auth_revision) == root:
                yield request_in(entry.data)


def _as_write(request: Request | None) -> _Write | None:
    """Returns a request as a `_Write`, or None if its outcome is too hard to predict.

    It handles plain puts, deletions of one key, and transactions with one of these, such as Kubernetes's.
    """
    if isinstance(request, PutRequest):
        return None if request.lease or request.ignore_value or request.ignore_lease else _Write([])
    if isinstance(request, DeleteRangeRequest):
        return _Write([], request.key) if request.key and not request.range_end else None
    if not isinstance(request, TxnRequest) or len(request.success) != 1:
        return None
    name = request.success[0].WhichOneof("request")
    if name not in ("request_put", "request_delete_range") or not all(map(_is_simple, request.compare)):
        return None
    write = _as_write(getattr(request.success[0], name))
    return write and write._replace(conditions=[*request.compare])


def _is_simple(condition: Compare) -> bool:
    is_of_one_key = bool(condition.key) and not condition.range_end
    return is_of_one_key and condition.result == Compare.EQUAL and condition.target in _FIELDS


def _known_pairs(keys: set[bytes], state: State) -> dict[bytes, KeyValue]:
    """Returns the state's current pair for each of `keys`, leaving out those that a gap may have changed.

    A key that is known not to exist gets an empty pair.
    """
    last = {record.key: record for record in (state.records(0) if keys else ()) if record.key in keys}
    # Where a compaction is complete, a gap cannot hide a later change of a key that has a record.
    sure_from = max((end for _, end in state.gaps if revision_at(end - 1) >= state.finished), default=0)
    known = {
        key: KeyValue.FromString(record.pair) for key, record in last.items() if record.place >= sure_from
    }
    return known if state.gaps else dict.fromkeys(keys, KeyValue()) | known
