"""The errors that clients see: gRPC code and message exactly as etcd's.

Official clients match on the message, so the texts are part of the interface. Each error is a class:

    raise NotLeader
    except NotLeader:
"""

from __future__ import annotations

from enum import IntEnum
from functools import cached_property
from typing import Any


class Code(IntEnum):
    """gRPC status codes."""

    OK = 0
    CANCELLED = 1
    UNKNOWN = 2
    INVALID_ARGUMENT = 3
    DEADLINE_EXCEEDED = 4
    NOT_FOUND = 5
    ALREADY_EXISTS = 6
    PERMISSION_DENIED = 7
    RESOURCE_EXHAUSTED = 8
    FAILED_PRECONDITION = 9
    ABORTED = 10
    OUT_OF_RANGE = 11
    UNIMPLEMENTED = 12
    INTERNAL = 13
    UNAVAILABLE = 14
    DATA_LOSS = 15
    UNAUTHENTICATED = 16

    @cached_property
    def go_name(self) -> str:
        """The Go spelling, used in etcd's messages and metrics: InvalidArgument."""
        return (
            "OK" if self is Code.OK else self.name.title().replace("_", "").replace("Cancelled", "Canceled")
        )


class EtcdError(Exception):
    """An error returned to a client, with a gRPC code and etcd's message."""

    code: Code
    message: str

    def __init__(self, code: Code, message: str) -> None:
        super().__init__(message)
        self.code = code
        self.message = message

    def __reduce__(self) -> tuple[Any, ...]:
        # By default, unpickling would call the constructor with the message as its only argument.
        return type(self).__new__, (type(self), *self.args), self.__dict__

    def __repr__(self) -> str:
        return f"{type(self).__name__}({self.code.name}, {self.message!r})"


_KNOWN: dict[tuple[int, str], type[KnownError]] = {}


class KnownError(EtcdError):
    """An error whose code and message are always the same: its subclass sets them."""

    def __init_subclass__(cls) -> None:
        _KNOWN[cls.code, cls.message] = cls

    def __init__(self) -> None:
        super().__init__(self.code, self.message)


def error_from(code: int, message: str) -> EtcdError:
    """Returns the error for a code and message received from another member: a known one if it matches."""
    kind = _KNOWN.get((code, message))
    return kind() if kind is not None else EtcdError(Code(code), message)


def original_code(code: Code, message: str) -> Code:
    """Returns the real code of an etcd error that etcd's gRPC proxy has passed on as UNKNOWN.

    The error is recognised by its message. For any other error, returns `code`.
    """
    if code is not Code.UNKNOWN or (code, message) in _KNOWN or not message.startswith("etcdserver: "):
        return code
    return next((Code(known) for known, text in _KNOWN if text == message), code)


# Requests -----------------------------------------------------------------------------------------
class EmptyKey(KnownError):
    code = Code.INVALID_ARGUMENT
    message = "etcdserver: key is not provided"


class KeyNotFound(KnownError):
    code = Code.INVALID_ARGUMENT
    message = "etcdserver: key not found"


class ValueProvided(KnownError):
    code = Code.INVALID_ARGUMENT
    message = "etcdserver: value is provided"


class LeaseProvided(KnownError):
    code = Code.INVALID_ARGUMENT
    message = "etcdserver: lease is provided"


class TooManyOperations(KnownError):
    code = Code.INVALID_ARGUMENT
    message = "etcdserver: too many operations in txn request"


class DuplicateKey(KnownError):
    code = Code.INVALID_ARGUMENT
    message = "etcdserver: duplicate key given in txn request"


class InvalidSortOption(KnownError):
    code = Code.INVALID_ARGUMENT
    message = "etcdserver: invalid sort option"


class InvalidClientApiVersion(KnownError):
    code = Code.INVALID_ARGUMENT
    message = "etcdserver: invalid client api version"


class RequestTooLarge(KnownError):
    code = Code.INVALID_ARGUMENT
    message = "etcdserver: request is too large"


# Keyspace -----------------------------------------------------------------------------------------
class Compacted(KnownError):
    code = Code.OUT_OF_RANGE
    message = "etcdserver: mvcc: required revision has been compacted"


class FutureRevision(KnownError):
    code = Code.OUT_OF_RANGE
    message = "etcdserver: mvcc: required revision is a future revision"


class NoSpace(KnownError):
    code = Code.RESOURCE_EXHAUSTED
    message = "etcdserver: mvcc: database space exceeded"


# The beginning of a message that etcd does not have. The request has had no effect.
OUT_OF_SPACE = "etcdserver: this member is out of space: "


# Leases -------------------------------------------------------------------------------------------
class LeaseNotFound(KnownError):
    code = Code.NOT_FOUND
    message = "etcdserver: requested lease not found"


class LeaseExists(KnownError):
    code = Code.FAILED_PRECONDITION
    message = "etcdserver: lease already exists"


class LeaseTtlTooLarge(KnownError):
    code = Code.OUT_OF_RANGE
    message = "etcdserver: too large lease TTL"


class NotPrimaryLessor(KnownError):
    code = Code.UNKNOWN
    message = "not a primary lessor"


# Locks and elections ------------------------------------------------------------------------------
class LockSessionExpired(KnownError):
    code = Code.UNKNOWN
    message = "mutex: session is expired"


class ElectionNotLeader(KnownError):
    code = Code.UNKNOWN
    message = "election: not leader"


class ElectionNoLeader(KnownError):
    code = Code.UNKNOWN
    message = "election: no leader"


class LeaderKeyMissing(KnownError):
    code = Code.UNKNOWN
    message = '"leader" field must be provided'


# Members ------------------------------------------------------------------------------------------
class MemberNotFound(KnownError):
    code = Code.NOT_FOUND
    message = "etcdserver: member not found"


class MemberIdExists(KnownError):
    code = Code.FAILED_PRECONDITION
    message = "etcdserver: member ID already exist"


class PeerUrlsExist(KnownError):
    code = Code.FAILED_PRECONDITION
    message = "etcdserver: Peer URLs already exists"


class LearnersOnlyPromoted(KnownError):
    code = Code.FAILED_PRECONDITION
    message = "etcdserver: can only promote a learner member"


class TooManyLearners(KnownError):
    code = Code.FAILED_PRECONDITION
    message = "etcdserver: too many learner members in cluster"


class NotLeader(KnownError):
    code = Code.FAILED_PRECONDITION
    message = "etcdserver: not leader"


class MemberUrlsInvalid(KnownError):
    code = Code.INVALID_ARGUMENT
    message = "etcdserver: given member URLs are invalid"


class LearnerNotReady(KnownError):
    code = Code.FAILED_PRECONDITION
    message = "etcdserver: can only promote a learner member which is in sync with leader"


class NotEnoughStarted(KnownError):  # not FAILED_PRECONDITION: etcd forgot to map it
    code = Code.UNKNOWN
    message = "etcdserver: re-configuration failed due to not enough started members"


class UnhealthyCluster(KnownError):
    code = Code.UNAVAILABLE
    message = "etcdserver: unhealthy cluster"


class BadLeaderTransferee(KnownError):
    code = Code.FAILED_PRECONDITION
    message = "etcdserver: bad leader transferee"


class NotCapable(KnownError):
    code = Code.FAILED_PRECONDITION
    message = "etcdserver: not capable"


class LearnerUnsupported(KnownError):
    code = Code.FAILED_PRECONDITION
    message = "etcdserver: rpc not supported for learner"


# Availability -------------------------------------------------------------------------------------
class NoLeader(KnownError):
    code = Code.UNAVAILABLE
    message = "etcdserver: no leader"


class LeaderReplaced(KnownError):
    code = Code.UNAVAILABLE
    message = "etcdserver: leader changed"


class ServerStopped(KnownError):
    code = Code.UNAVAILABLE
    message = "etcdserver: server stopped"


class TimedOut(KnownError):
    code = Code.UNAVAILABLE
    message = "etcdserver: request timed out"


class TimedOutLeaderFailure(KnownError):
    code = Code.UNAVAILABLE
    message = "etcdserver: request timed out, possibly due to previous leader failure"


class TimedOutConnectionLost(KnownError):
    code = Code.UNAVAILABLE
    message = "etcdserver: request timed out, possibly due to connection lost"


class TransferTimedOut(KnownError):
    code = Code.UNKNOWN
    message = "etcdserver: request timed out, leader transfer took too long"


class TooManyRequests(KnownError):
    code = Code.UNKNOWN
    message = "etcdserver: too many requests"


class CorruptCluster(KnownError):
    code = Code.DATA_LOSS
    message = "etcdserver: corrupt cluster"


class DeadlineExceeded(KnownError):
    code = Code.DEADLINE_EXCEEDED
    message = "context deadline exceeded"


# Downgrade ----------------------------------------------------------------------------------------
class DowngradeVersionFormat(KnownError):
    code = Code.INVALID_ARGUMENT
    message = "etcdserver: wrong downgrade target version format"


class DowngradeVersionInvalid(KnownError):
    code = Code.INVALID_ARGUMENT
    message = "etcdserver: invalid downgrade target version"


class ClusterVersionUnknown(KnownError):
    code = Code.FAILED_PRECONDITION
    message = "etcdserver: cluster version not found during downgrade"


class NoOlderVersion(KnownError):  # not in etcd, which would start the downgrade here
    code = Code.FAILED_PRECONDITION
    message = (
        "etcdserver: this server has no older version to go back to: save a snapshot and restore it with "
        "the etcdutl of the etcd version you want"
    )


class UnknownMethod(KnownError):
    code = Code.UNKNOWN
    message = "etcdserver: unknown method"


# Authentication -----------------------------------------------------------------------------------
class UserNameEmpty(KnownError):
    code = Code.INVALID_ARGUMENT
    message = "etcdserver: user name is empty"


class RoleNameEmpty(KnownError):
    code = Code.INVALID_ARGUMENT
    message = "etcdserver: role name is empty"


class AuthFailed(KnownError):
    code = Code.INVALID_ARGUMENT
    message = "etcdserver: authentication failed, invalid user ID or password"


class PermissionNotGiven(KnownError):
    code = Code.INVALID_ARGUMENT
    message = "etcdserver: permission not given"


class InvalidAuthManagement(KnownError):
    code = Code.INVALID_ARGUMENT
    message = "etcdserver: invalid auth management"


class AuthRevisionOld(KnownError):
    code = Code.INVALID_ARGUMENT
    message = "etcdserver: revision of auth store is old"


class PermissionDenied(KnownError):
    code = Code.PERMISSION_DENIED
    message = "etcdserver: permission denied"


class RootUserMissing(KnownError):
    code = Code.FAILED_PRECONDITION
    message = "etcdserver: root user does not exist"


class RootRoleNotGranted(KnownError):
    code = Code.FAILED_PRECONDITION
    message = "etcdserver: root user does not have root role"


class UserExists(KnownError):
    code = Code.FAILED_PRECONDITION
    message = "etcdserver: user name already exists"


class UserNotFound(KnownError):
    code = Code.FAILED_PRECONDITION
    message = "etcdserver: user name not found"


class RoleExists(KnownError):
    code = Code.FAILED_PRECONDITION
    message = "etcdserver: role name already exists"


class RoleNotFound(KnownError):
    code = Code.FAILED_PRECONDITION
    message = "etcdserver: role name not found"


class RoleNotGranted(KnownError):
    code = Code.FAILED_PRECONDITION
    message = "etcdserver: role is not granted to the user"


class PermissionNotGranted(KnownError):
    code = Code.FAILED_PRECONDITION
    message = "etcdserver: permission is not granted to the role"


class AuthNotEnabled(KnownError):
    code = Code.FAILED_PRECONDITION
    message = "etcdserver: authentication is not enabled"


class InvalidAuthToken(KnownError):
    code = Code.UNAUTHENTICATED
    message = "etcdserver: invalid auth token"


class NoPasswordUser(KnownError):
    code = Code.UNKNOWN
    message = "auth: authentication failed, password was given for no password user"


class VerifyOnlyKey(KnownError):
    code = Code.UNKNOWN
    message = "auth: token signing attempted with verify-only key"


class PasswordTooLong(KnownError):
    code = Code.UNKNOWN
    message = "bcrypt: password length exceeds 72 bytes"
