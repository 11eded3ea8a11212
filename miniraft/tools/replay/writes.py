"""What a log entry asks to write. Entries are requests: without the keyspace, their outcome is a guess."""

from __future__ import annotations

from typing import TYPE_CHECKING

from miniraft.member.commands import RequestKind
from miniraft.member.proposals import split_proposal
from miniraft.pb.log_pb2 import ProposalHeader
from miniraft.pb.rpc_pb2 import (
    DeleteRangeRequest,
    LeaseGrantRequest,
    LeaseRevokeRequest,
    PutRequest,
    TxnRequest,
)

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator

    from miniraft.pb.rpc_pb2 import RequestOp

Write = PutRequest | DeleteRangeRequest
Request = Write | TxnRequest | LeaseGrantRequest | LeaseRevokeRequest

_REQUESTS: dict[int, type[Request]] = {
    RequestKind.PUT: PutRequest,
    RequestKind.DELETE_RANGE: DeleteRangeRequest,
    RequestKind.TXN: TxnRequest,
    RequestKind.LEASE_GRANT: LeaseGrantRequest,
    RequestKind.LEASE_REVOKE: LeaseRevokeRequest,
}
WRITING = _REQUESTS.keys() - {RequestKind.LEASE_GRANT}  # the kinds that can make a revision


def request_in(data: bytes) -> Request | None:
    """Returns an entry's request, if it is about keys or leases. Raises DecodeError, ValueError."""
    _, kind, _, raw = split_proposal(data)
    return _REQUESTS[kind].FromString(raw) if kind in _REQUESTS else None


def writes_in(request: Request | None) -> Iterator[Write]:
    """Yields a request's puts and deletions; for a transaction, those of all branches."""
    if isinstance(request, TxnRequest):
        for operation in _requests((*request.success, *request.failure)):
            yield from writes_in(operation)
    elif isinstance(request, Write):
        yield request


def puts_in(request: Request | None) -> Iterator[PutRequest]:
    """Yields a request's puts; for a transaction, those of all branches."""
    return (write for write in writes_in(request) if isinstance(write, PutRequest))


def likely_writes(request: Request | None) -> list[Write]:
    """Returns the writes that a request most likely made.

    For a transaction these are the success branch's, or the failure branch's if only that one writes.
    """
    if not isinstance(request, TxnRequest):
        return [*writes_in(request)]
    likely = [write for operation in _requests(request.success) for write in likely_writes(operation)]
    if likely or not request.compare:
        return likely
    return [write for operation in _requests(request.failure) for write in likely_writes(operation)]


def has_conditions(request: Request | None) -> bool:
    """Whether a request's writes depend on the current keys: comparisons, `ignore_value`, `ignore_lease`."""
    if isinstance(request, TxnRequest):
        return bool(request.compare) or any(map(has_conditions, _requests(request.success)))
    return isinstance(request, PutRequest) and (request.ignore_value or request.ignore_lease)


def has_lease(request: Request | None) -> bool:
    """Whether a request puts a key with a lease. Such a put fails if the lease has ended."""
    return any(put.lease for put in puts_in(request))


def may_have_failed(data: bytes) -> bool:
    """Whether an entry's request can fail on a condition, a lease or a permission.

    Alarms are not considered.
    """
    request, header = request_in(data), ProposalHeader.FromString(split_proposal(data)[2])
    return has_conditions(request) or has_lease(request) or header.username not in ("", "root")


def _requests(operations: Iterable[RequestOp]) -> Iterator[Request]:
    for operation in operations:
        name = operation.WhichOneof("request")
        if name and name != "request_range":
            yield getattr(operation, name)
