"""What a gRPC status says about a request: it was not accepted, was interrupted, or can never succeed.

The code alone does not tell. etcd sends UNKNOWN for every error that is missing from the table in its
`v3rpc/util.go`, which includes those of its Raft library. For a proxy's HTTP error, gRPC makes up a code.
"""

from __future__ import annotations

from miniraft import errors
from miniraft.errors import Code

# The request has had no effect, and another member or a later attempt may accept it.
NOT_ACCEPTED = frozenset(
    {
        errors.NoLeader.message,
        errors.TooManyRequests.message,
        errors.NotCapable.message,
        errors.LearnerUnsupported.message,
        errors.NotPrimaryLessor.message,
        "raft proposal dropped",  # before it was appended or forwarded, as during a leadership transfer
    }
)

_INTERRUPTED_CODES = frozenset({Code.UNAVAILABLE, Code.DEADLINE_EXCEEDED, Code.INTERNAL, Code.CANCELLED})
_INTERRUPTED_PREFIXES = (
    # etcd
    "raft: stopped",  # possibly after Raft has taken the proposal
    errors.TimedOut.message,  # with any of its causes
    errors.DeadlineExceeded.message,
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
    if message == errors.NoPasswordUser.message:
        return True
    return code in _PERMANENT_CODES and not http_status(message)
