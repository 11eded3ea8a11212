"""The client's exceptions: one class for each kind of failure that callers handle differently.

All are `EtcdError`. `code` and `message` are exactly what the server sent; `str(error)` may have more detail,
such as the failure at each member.

    EtcdError
    ├── UnavailableError            no member answered in time; retrying is safe
    ├── OutcomeUnknownError         the response to a write was lost; the write may have been applied
    ├── CompactedError              the requested revision has been compacted
    │   └── RestoredError           the cluster was restored from a backup while it was watched
    ├── NotFoundError               no such member, user, role or lease
    │   └── LeaseExpiredError       the lease has ended, and its keys are deleted
    ├── AlreadyExistsError          the member, user, role or lease exists already
    ├── PermissionDeniedError       the user does not have the permission
    ├── UnauthenticatedError        no user, or a wrong password
    ├── InvalidRequestError         the request is invalid; retrying does not help
    │   └── RequestTooLargeError    the request exceeds a limit of the server
    ├── RefusedError                the state of the cluster does not allow the request
    │   ├── OtherHistoryError       the source of a revert does not have this cluster's past
    │   └── NoSpaceError            the quota or the disk is full; etcd may have applied the write
    ├── CorruptError                members have different data; writes are disabled
    ├── UnsupportedError            the server does not implement the request
    └── ClosedError                 the client was closed
"""

from __future__ import annotations

from typing import TypeVar

from miniraft import errors as server
from miniraft.errors import Code, EtcdError


class UnavailableError(EtcdError):
    """No member answered in time. Retrying is safe.

    Either the request was not carried out, or it is one that the client retries, such as a write of
    `client.idempotent()`. That may have been applied, or may still be.
    """


class OutcomeUnknownError(EtcdError):
    """A write was sent but its response was lost. It may have been applied, or may still be.

    So a read can confirm the write, but cannot rule it out. To retry safely, make it a transaction whose
    conditions can never hold again once it is applied, and send that with `client.idempotent()`.
    """


class CompactedError(EtcdError):
    """The requested revision has been compacted.

    Ends a watch that cannot resume where it stopped. `revision` is the oldest one still available:

        except CompactedError as gap:
            pairs = client.get_range(prefix("jobs/"))                 # the current state, and
            client.watch(prefix("jobs/"), start=pairs.revision + 1)   # all later changes

    or, if the missed changes do not matter, `client.watch(..., start=gap.revision)`. `client.mirror`
    does the former itself.
    """

    revision: int = 0  # 0 after a read, for which the server does not report it


class RestoredError(CompactedError):
    """The cluster was restored from a backup or replaced: its history is not the one that a watch followed.

    Changes that the watch has returned may be undone. Read the current state and watch from its revision.
    """


class NotFoundError(EtcdError):
    """There is no such member, user or role."""


class LeaseExpiredError(NotFoundError):
    """The lease has expired or was revoked, and its keys are deleted."""


class AlreadyExistsError(EtcdError):
    """A member, user, role or lease with this name or id exists already."""


class PermissionDeniedError(EtcdError):
    """The user does not have the permission for this request."""


class UnauthenticatedError(EtcdError):
    """The cluster requires a user, or the password is wrong."""


class InvalidRequestError(EtcdError):
    """The request is invalid; retrying does not help."""


class RequestTooLargeError(InvalidRequestError):
    """The request or its response is larger than the server allows, or it has too many operations.

    If it was the response, a write may have been applied.
    """


class RefusedError(EtcdError):
    """The state of the cluster does not allow this request."""


class OtherHistoryError(RefusedError):
    """The source of a revert contradicts the cluster: it is of another one, or from before a restore."""


class NoSpaceError(RefusedError):
    """The space quota is used up: compact, defragment every member, then disarm the alarm.

    On etcd, the write may have been applied: etcd keeps one that crosses the quota, but gives it this error.

    Or the disk of each member that was reached is full, and the message says so: free some space there.
    """


class CorruptError(EtcdError):
    """Members have different data. The cluster accepts no writes until this is repaired."""


class UnsupportedError(EtcdError):
    """The server does not implement the request; it may be older than the client."""


class ClosedError(EtcdError):
    """The client was closed, or this is a forked child that uses what belongs to its parent."""


# By message where the code is too general. etcd's messages are part of its interface.
_BY_MESSAGE: dict[str, type[EtcdError]] = {
    known.message: kind
    for kind, texts in {
        LeaseExpiredError: (server.LeaseNotFound, server.LockSessionExpired, server.ElectionNotLeader),
        CompactedError: (server.Compacted,),
        NotFoundError: (server.UserNotFound, server.RoleNotFound, server.ElectionNoLeader),
        AlreadyExistsError: (
            *(server.LeaseExists, server.MemberIdExists, server.PeerUrlsExist),
            *(server.UserExists, server.RoleExists),
        ),
        UnauthenticatedError: (server.UserNameEmpty, server.AuthFailed, server.NoPasswordUser),
        RequestTooLargeError: (server.RequestTooLarge, server.TooManyOperations),
        NoSpaceError: (server.NoSpace,),
        RefusedError: (server.NotEnoughStarted,),
    }.items()
    for known in texts
}
_BY_CODE: dict[Code, type[EtcdError]] = {
    Code.INVALID_ARGUMENT: InvalidRequestError,
    Code.NOT_FOUND: NotFoundError,
    Code.ALREADY_EXISTS: AlreadyExistsError,
    Code.PERMISSION_DENIED: PermissionDeniedError,
    Code.RESOURCE_EXHAUSTED: RequestTooLargeError,  # gRPC's own limit: "received message larger than max"
    Code.FAILED_PRECONDITION: RefusedError,
    Code.OUT_OF_RANGE: InvalidRequestError,
    Code.UNIMPLEMENTED: UnsupportedError,
    Code.DATA_LOSS: CorruptError,
    Code.UNAUTHENTICATED: UnauthenticatedError,
}


Error = TypeVar("Error", bound=EtcdError)


def explain(error: Error, text: str) -> Error:
    """Sets what `str(error)` shows, and returns the error. Its `message` stays the server's."""
    error.args = (text,)
    return error


def lease_expired(text: str) -> LeaseExpiredError:
    """Returns the error for a lease that the client itself knows to have ended."""
    return explain(LeaseExpiredError(server.LeaseNotFound.code, server.LeaseNotFound.message), text)


def client_closed() -> ClosedError:
    """Returns the error for every call of a closed client."""
    return ClosedError(Code.CANCELLED, "the client was closed")


def inherited(what: str) -> ClosedError:
    """Returns the error for a forked child that uses something of its parent, such as "the lock"."""
    return ClosedError(Code.CANCELLED, f"{what} belongs to the parent process: make a new one after fork()")


def from_status(code: Code, message: str) -> EtcdError:
    """Returns the error for a server's status, in the class that matches it."""
    if message.startswith(server.OUT_OF_SPACE):
        return NoSpaceError(code, message)
    if is_interruption(code, message) or message in NOT_ACCEPTED:
        return UnavailableError(code, message)
    if http_status(message) == "413":
        return RequestTooLargeError(code, message)
    return _BY_MESSAGE.get(message, _BY_CODE.get(code, EtcdError))(code, message)


# What a status says about a request ----------------------------------------------------------
# The code alone does not tell. etcd sends UNKNOWN for every error that is missing from the table in its
# `v3rpc/util.go`, which includes those of its Raft library. For a proxy's HTTP error, gRPC makes up a code.

# The request has had no effect, and another member or a later attempt may accept it.
NOT_ACCEPTED = frozenset(
    {
        server.NoLeader.message,
        server.TooManyRequests.message,
        server.NotCapable.message,
        server.LearnerUnsupported.message,
        server.NotPrimaryLessor.message,
        "raft proposal dropped",  # before it was appended or forwarded, as during a leadership transfer
    }
)

_INTERRUPTED_CODES = frozenset({Code.UNAVAILABLE, Code.DEADLINE_EXCEEDED, Code.INTERNAL, Code.CANCELLED})
_INTERRUPTED_PREFIXES = (
    # etcd
    "raft: stopped",  # possibly after Raft has taken the proposal
    server.TimedOut.message,  # with any of its causes
    server.DeadlineExceeded.message,
    "context canceled",
    "etcdserver: request cancel",  # it has both spellings
    # Our HTTP/2
    "the call ended without a status",
    "the response is not gRPC",
    "the other end reset the stream",
    # grpcio
    "Stream removed",
    "Received RST_STREAM",
)
_HTTP_PREFIXES = ("answered with HTTP status ", "Received http2 header with status: ")  # ours, grpcio's

_PERMANENT_CODES = frozenset(
    {
        Code.INVALID_ARGUMENT,
        Code.NOT_FOUND,
        Code.ALREADY_EXISTS,
        Code.PERMISSION_DENIED,
        Code.RESOURCE_EXHAUSTED,  # a message is too large, or the quota is used up
        Code.FAILED_PRECONDITION,
        Code.OUT_OF_RANGE,
        Code.UNIMPLEMENTED,
        Code.UNAUTHENTICATED,
    }
)


def http_status(message: str) -> str:
    """Returns the HTTP status of a response that was not gRPC, such as "502"; otherwise ""."""
    for prefix in _HTTP_PREFIXES:
        if prefix in message:
            return message.partition(prefix)[2][:3]
    return ""


def is_interruption(code: Code, message: str) -> bool:
    """Whether the request ended without a result. It may have been applied, or may still be."""
    if code in _INTERRUPTED_CODES:
        return True
    if status := http_status(message):
        return status == "408" or status.startswith("5")
    return message.startswith(_INTERRUPTED_PREFIXES)


def is_permanent(code: Code, message: str) -> bool:
    """Whether the cluster would refuse the request again, given that it was accepted and not interrupted.

    An HTTP error is not the cluster's: a proxy may answer 403 or 404 while it is being reconfigured.
    """
    if message == server.NoPasswordUser.message:
        return True
    return code in _PERMANENT_CODES and not http_status(message)
