"""A second, simple implementation of the state machine: the reference for all answers.

It reads only the committed log, and shares no code with the members except the API's messages and the
format of proposals. It keeps every key at every revision, so a member's answer can be compared with the
state at that member's applied index.
"""

from __future__ import annotations

import operator
from bisect import bisect_left, bisect_right, insort
from typing import TYPE_CHECKING, Any, NamedTuple

from miniraft.api.operations import COMMANDS
from miniraft.errors import (
    Compacted,
    CorruptCluster,
    EtcdError,
    FutureRevision,
    KeyNotFound,
    LeaseExists,
    LeaseNotFound,
    NoSpace,
)
from miniraft.member.commands import RequestKind
from miniraft.member.proposals import decode_proposal
from miniraft.member.start.bootstrap import FIRST_INDEX
from miniraft.pb import rpc_pb2 as rpc
from miniraft.pb.kv_pb2 import KeyValue
from miniraft.pb.log_pb2 import BumpRevision, ProposalHeader
from miniraft.raft.entry import EntryKind
from miniraft.sim.checkers.users import Caller, Users
from miniraft.sim.world import Violation

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Sequence

    from google.protobuf.message import Message

    from miniraft.raft.entry import Entry

_REQUESTS = {int(command.kind): command.request for command in COMMANDS}
_SORT_FIELDS = ("key", "version", "create_revision", "mod_revision", "value")  # by RangeRequest.SortTarget
_COMPARED_FIELDS = ("version", "create_revision", "mod_revision", "value", "lease")  # by CompareTarget
_COMPARISONS = (operator.eq, operator.gt, operator.lt, operator.ne)  # by Compare.CompareResult


class Change(NamedTuple):
    """What happened to one key at one revision."""

    revision: int
    key: bytes
    pair: KeyValue | None  # None: deleted
    before: KeyValue | None


class Outcome(NamedTuple):
    """The result of applying a request in the log."""

    index: int  # type: ignore[assignment]  # shadows the unused tuple.index
    revision: int  # of the keyspace after it
    response: Message | None  # None after an error, or if the response has only a header
    error: str  # the error message; empty on success


class State(NamedTuple):
    """The state after one entry, except for keys and leases."""

    revision: int
    compacted: int  # reads below it fail
    users: Users
    alarms: tuple[tuple[int, int], ...]  # member id, type; ascending


class Model:
    """The state machine after every committed entry."""

    def __init__(self) -> None:
        self.compactions: list[int] = []
        self._bumped_to: int | None = None  # the revision of the last bump
        self.leases: dict[int, set[bytes]] = {}  # lease id -> attached keys
        self._state = State(1, 0, Users(), ())
        self._states = [self._state] * (FIRST_INDEX + 1)  # by index
        self._keys: list[bytes] = []  # all keys that ever existed, ascending
        self._versions: dict[bytes, list[Change]] = {}
        self._history: list[list[Change]] = []  # the changes of each revision that has any, ascending
        self._lease_of: dict[bytes, int] = {}
        self._outcomes: dict[tuple[int, object], list[Outcome]] = {}
        self._request_ids: set[int] = set()
        self._changes: list[Change] = []  # of the request that is being applied

    # The log ----------------------------------------------------------------------------------
    def follow(self, entry: Entry) -> None:
        """Applies the next committed entry."""
        if entry.kind == EntryKind.NORMAL and entry.data:
            request_id, kind, header, data = decode_proposal(entry.data)
            if request_id in self._request_ids:
                raise Violation(f"request {request_id} is in the log twice, last at entry {entry.index}")
            self._request_ids.add(request_id)
            proposal = ProposalHeader.FromString(header)
            is_current = proposal.leader_term in (0, entry.term)
            if is_current and kind == RequestKind.BUMP_REVISION:
                self._bump(BumpRevision.FromString(data).revision)
            elif is_current and kind in _REQUESTS:  # skips the other internal ones
                request = _REQUESTS[kind].FromString(data)
                response, error = self._apply(kind, request, proposal)
                if not proposal.leader_term:  # otherwise from a leader (e.g. lease expiry), not from a client
                    outcome = Outcome(entry.index, self.revision, response, error)
                    self._outcomes.setdefault((kind, identity(kind, request, data)), []).append(outcome)
        self._states.append(self._state)

    def _bump(self, revision: int) -> None:
        """Follows the jump of the revision after a forced new cluster, which compacts all history."""
        revision = max(revision, self.revision + 1)
        self.compactions.append(revision)
        self._bumped_to = revision
        self._state = self._state._replace(revision=revision, compacted=revision)

    def _apply(self, kind: int, request: Any, proposal: ProposalHeader) -> tuple[Message | None, str]:
        try:
            self._check_alarms(kind, request)
            if not proposal.leader_term:
                self._authorize(Caller(proposal.username, proposal.auth_revision), kind, request)
            response = self._execute(kind, request)
        except EtcdError as refusal:
            return None, refusal.message
        if self._changes:
            self._history.append(self._changes)
            self._changes = []
            self._state = self._state._replace(revision=self.revision + 1)
        return response, ""

    def _check_alarms(self, kind: int, request: Any) -> None:
        raised = {alarm for _, alarm in self._state.alarms}
        if rpc.CORRUPT in raised and kind in _COMMANDS and kind != RequestKind.ALARM:
            raise CorruptCluster
        takes_space = kind in (RequestKind.PUT, RequestKind.LEASE_GRANT)
        if rpc.NOSPACE in raised and (takes_space or (kind == RequestKind.TXN and _has_put(request))):
            raise NoSpace

    def _authorize(self, caller: Caller, kind: int, request: Any) -> None:
        """Raises EtcdError if the caller lacks permission for the request.

        Revoking a lease, or attaching a key to it, also requires write permission for all its keys.
        """
        users = self._state.users
        if kind in (RequestKind.PUT, RequestKind.DELETE_RANGE, RequestKind.TXN):
            users.check_request(caller, request)
        elif kind not in _COMMANDS and kind != RequestKind.AUTHENTICATE:
            users.check_root(caller)
        if users.enabled and not users.is_root(caller):
            for lease in _leases_in(request):
                for key in self.leases.get(lease, ()):
                    users.check_write(caller, key)

    def _execute(self, kind: int, request: Any) -> Message | None:
        if kind in _COMMANDS:
            return _COMMANDS[kind](self, request)
        if kind != RequestKind.AUTHENTICATE:
            self._state = self._state._replace(users=self._state.users.after(kind, request))
        return None

    # Queries ----------------------------------------------------------------------------------
    @property
    def revision(self) -> int:
        """The revision at the end of the committed log."""
        return self._state.revision

    @property
    def last_index(self) -> int:
        """The end of the committed log."""
        return len(self._states) - 1

    def state(self, index: int) -> State:
        """Returns the state after an entry; -1: at the end."""
        return self._states[index]

    def outcomes(self, kind: int, name: object) -> Sequence[Outcome]:
        """Returns the outcomes of all requests of this kind whose `identity` is `name`, in log order."""
        return self._outcomes.get((kind, name), ())

    def history(self, first: int, last: int) -> Iterator[Change]:
        """Yields the changes from revision `first` to `last`, in the order in which they were made."""
        start = bisect_left(self._history, first, key=_revision_of)
        end = bisect_right(self._history, last, key=_revision_of)
        for changes in self._history[start:end]:
            yield from changes

    def pair(self, key: bytes, revision: int) -> KeyValue | None:
        """Returns a key's state as of a revision; None: it did not exist then."""
        versions = self._versions.get(key)
        if versions is None:
            return None
        if versions[-1].revision <= revision:
            return versions[-1].pair
        position = bisect_right(versions, revision, key=operator.attrgetter("revision"))
        return versions[position - 1].pair if position else None

    def pairs(self, key: bytes, range_end: bytes, revision: int) -> list[KeyValue]:
        """Returns the keys of a range (as requests name it) as of a revision, ascending."""
        keys: Sequence[bytes] = (key,)
        if range_end:
            end = len(self._keys) if range_end == b"\0" else bisect_left(self._keys, range_end)
            keys = self._keys[bisect_left(self._keys, key) : end]
        return [pair for name in keys if (pair := self.pair(name, revision)) is not None]

    # Reading ----------------------------------------------------------------------------------
    def read(self, request: Any, index: int) -> Message:
        """Returns the response to a read-only request at `index`. Raises EtcdError."""
        state = self._states[index]
        if isinstance(request, rpc.RangeRequest):
            return self._range(request, state.revision, state.compacted)
        if isinstance(request, rpc.AlarmRequest):
            alarms = rpc.AlarmResponse(header=_header(state.revision))
            for member_id, alarm in state.alarms:
                alarms.alarms.add(memberID=member_id, alarm=rpc.AlarmType.Name(alarm))
            return alarms
        response = rpc.TxnResponse(header=_header(state.revision))
        response.succeeded = all(self._holds(compare, state.revision) for compare in request.compare)
        for operation in request.success if response.succeeded else request.failure:
            found = self._range(operation.request_range, state.revision, state.compacted)
            response.responses.add(response_range=found)
        return response

    def _range(self, request: rpc.RangeRequest, current: int, compacted: int) -> rpc.RangeResponse:
        _check_revision(request.revision, current, compacted)
        pairs = self.pairs(request.key, request.range_end, request.revision or current)
        response = rpc.RangeResponse(header=_header(current), count=len(pairs))
        if request.count_only:
            return response
        pairs = [pair for pair in pairs if _is_within_bounds(request, pair)]
        is_descending = request.sort_order == rpc.RangeRequest.DESCEND
        pairs.sort(key=operator.attrgetter(_SORT_FIELDS[request.sort_target]), reverse=is_descending)
        if 0 < request.limit < len(pairs):
            response.more = True
            del pairs[request.limit :]
        response.kvs.extend(pairs)
        if request.keys_only:
            for pair in response.kvs:
                pair.ClearField("value")
        return response

    def _holds(self, compare: rpc.Compare, revision: int) -> bool:
        """Whether a comparison holds for all keys in its range, or for zero values if it is empty."""
        field, holds = _COMPARED_FIELDS[compare.target], _COMPARISONS[compare.result]
        pairs = self.pairs(compare.key, compare.range_end, revision)
        if not pairs and compare.target == rpc.Compare.VALUE:
            return False
        operand = getattr(compare, field)
        return all(holds(getattr(pair, field), operand) for pair in pairs or (KeyValue(),))

    # Writing ----------------------------------------------------------------------------------
    @property
    def _read_revision(self) -> int:
        """The revision that the current request reads at, which includes its own writes."""
        return self.revision + bool(self._changes)

    def _write(self, key: bytes, pair: KeyValue | None) -> None:
        revision = self.revision + 1
        change = Change(revision, key, pair, self.pair(key, revision))
        self._changes.append(change)
        if key not in self._versions:
            insort(self._keys, key)
        self._versions.setdefault(key, []).append(change)
        self.leases.get(self._lease_of.pop(key, 0), set()).discard(key)
        if pair is not None and pair.lease:
            self.leases[pair.lease].add(key)
            self._lease_of[key] = pair.lease

    def _check_put(self, put: rpc.PutRequest) -> None:
        if put.lease and put.lease not in self.leases:
            raise LeaseNotFound
        if (put.ignore_value or put.ignore_lease) and self.pair(put.key, self._read_revision) is None:
            raise KeyNotFound

    def _put(self, put: rpc.PutRequest) -> rpc.PutResponse:
        self._check_put(put)
        revision = self.revision + 1
        before = self.pair(put.key, revision)
        pair = KeyValue(key=put.key, value=put.value, lease=put.lease, mod_revision=revision)
        pair.create_revision = revision if before is None else before.create_revision
        pair.version = 1 if before is None else before.version + 1
        if put.ignore_value and before is not None:
            pair.value = before.value
        if put.ignore_lease and before is not None:
            pair.lease = before.lease
        self._write(put.key, pair)
        return rpc.PutResponse(header=_header(revision), prev_kv=before if put.prev_kv else None)

    def _delete(self, request: rpc.DeleteRangeRequest) -> rpc.DeleteRangeResponse:
        pairs = self.pairs(request.key, request.range_end, self._read_revision)
        for pair in pairs:
            self._write(pair.key, None)
        prev_kvs = pairs if request.prev_kv else ()
        return rpc.DeleteRangeResponse(
            header=_header(self._read_revision), deleted=len(pairs), prev_kvs=prev_kvs
        )

    def _txn(self, txn: rpc.TxnRequest) -> rpc.TxnResponse:
        """Executes a transaction. Evaluates all comparisons and validates the operations before any write."""
        branch = self._choose(txn)
        self._check(branch)
        response = self._run(branch)
        response.header.revision = self._read_revision
        return response

    def _choose(self, txn: rpc.TxnRequest) -> tuple[bool, list[Any]]:
        succeeded = all(self._holds(compare, self.revision) for compare in txn.compare)
        operations = txn.success if succeeded else txn.failure
        requests = [getattr(operation, str(operation.WhichOneof("request"))) for operation in operations]
        return succeeded, [
            self._choose(request) if isinstance(request, rpc.TxnRequest) else request for request in requests
        ]

    def _check(self, branch: tuple[bool, list[Any]]) -> None:
        for request in branch[1]:
            if isinstance(request, tuple):
                self._check(request)
            elif isinstance(request, rpc.PutRequest):
                self._check_put(request)
            elif isinstance(request, rpc.RangeRequest):
                _check_revision(request.revision, self.revision, self._state.compacted)

    def _run(self, branch: tuple[bool, list[Any]]) -> rpc.TxnResponse:
        response = rpc.TxnResponse(header=rpc.ResponseHeader(), succeeded=branch[0])
        for request in branch[1]:
            if isinstance(request, tuple):
                response.responses.add(response_txn=self._run(request))
            elif isinstance(request, rpc.PutRequest):
                response.responses.add(response_put=self._put(request))
            elif isinstance(request, rpc.RangeRequest):
                found = self._range(request, self._read_revision, self._state.compacted)
                response.responses.add(response_range=found)
            else:
                response.responses.add(response_delete_range=self._delete(request))
        return response

    def _compact(self, request: rpc.CompactionRequest) -> None:
        if request.revision <= self._state.compacted:
            if self._state.compacted == self._bumped_to:
                return
            raise Compacted
        _check_revision(request.revision, self.revision, 0)
        self.compactions.append(request.revision)
        self._state = self._state._replace(compacted=request.revision)

    # Leases and alarms --------------------------------------------------------------------------
    def _grant(self, request: rpc.LeaseGrantRequest) -> rpc.LeaseGrantResponse:
        if request.ID in self.leases:
            raise LeaseExists
        self.leases[request.ID] = set()
        return rpc.LeaseGrantResponse(ID=request.ID, TTL=request.TTL)

    def _revoke(self, request: rpc.LeaseRevokeRequest) -> None:
        if request.ID not in self.leases:
            raise LeaseNotFound
        for key in sorted(self.leases[request.ID]):
            self._write(key, None)
        del self.leases[request.ID]

    def _alarm(self, request: rpc.AlarmRequest) -> rpc.AlarmResponse:
        alarm, alarms = (request.memberID, int(request.alarm)), {*self._state.alarms}
        if request.action == rpc.AlarmRequest.ACTIVATE:
            alarms.add(alarm)
        elif alarm in alarms:
            alarms.remove(alarm)
        else:
            return rpc.AlarmResponse()
        self._state = self._state._replace(alarms=tuple(sorted(alarms)))
        return rpc.AlarmResponse(alarms=[rpc.AlarmMember(memberID=alarm[0], alarm=request.alarm)])


def identity(kind: int, request: Any, data: bytes) -> object:
    """Returns the value by which a client's request is matched with its log entry.

    That is the serialized request, except for kinds in which the member changes fields before proposing.
    """
    if kind == RequestKind.LEASE_GRANT:
        return request.ID
    return request.name if kind in (RequestKind.USER_ADD, RequestKind.USER_CHANGE_PASSWORD) else data


def _header(revision: int) -> rpc.ResponseHeader:
    return rpc.ResponseHeader(revision=revision)


def _check_revision(revision: int, current: int, compacted: int) -> None:
    if revision > current:
        raise FutureRevision
    if 0 < revision < compacted:
        raise Compacted


def _is_within_bounds(request: rpc.RangeRequest, pair: KeyValue) -> bool:
    bounds = (
        (request.min_mod_revision, pair.mod_revision, request.max_mod_revision),
        (request.min_create_revision, pair.create_revision, request.max_create_revision),
    )
    return all(lowest <= revision <= (highest or revision) for lowest, revision, highest in bounds)


def _leases_in(request: Any) -> Iterator[int]:
    """Yields the leases that a request may revoke, or attach a key to."""
    if isinstance(request, rpc.LeaseRevokeRequest):
        yield request.ID
    elif isinstance(request, rpc.PutRequest):
        yield request.lease
    elif isinstance(request, rpc.TxnRequest):
        for operation in (*request.success, *request.failure):
            yield from _leases_in(getattr(operation, str(operation.WhichOneof("request"))))


def _revision_of(changes: Sequence[Change]) -> int:
    return changes[0].revision


def _has_put(txn: rpc.TxnRequest) -> bool:
    """Whether a transaction may need space."""
    operations = (*txn.success, *txn.failure)
    return any(
        operation.HasField("request_put") or _has_put(operation.request_txn) for operation in operations
    )


# Handlers for all requests except those of the Auth service
_COMMANDS: dict[int, Callable[[Model, Any], Message | None]] = {
    RequestKind.PUT: Model._put,
    RequestKind.DELETE_RANGE: Model._delete,
    RequestKind.TXN: Model._txn,
    RequestKind.COMPACT: Model._compact,
    RequestKind.LEASE_GRANT: Model._grant,
    RequestKind.LEASE_REVOKE: Model._revoke,
    RequestKind.ALARM: Model._alarm,
}
