"""What proves that no member runs at a URL: the rule that a forced start and `--lost` share.

Only a refused connection and a name that does not exist are proof. A machine that does not answer at all
proves nothing, but a lost one looks like that, so there the operator's word counts. Anything else, such as a
port that accepts connections, may be a member that is only paused.
"""

from __future__ import annotations

import errno
import os
import socket
from enum import Enum, IntEnum, auto
from typing import assert_never

from miniraft.common.urls import parse_url

REPAIR_DNS = "repair DNS, or list its host in /etc/hosts, with its last address if the machine is lost"
_NO_ROUTE = (errno.EHOSTDOWN, errno.EHOSTUNREACH, errno.ENETUNREACH)
_NO_SUCH_NAME = (socket.EAI_NONAME, getattr(socket, "EAI_NODATA", socket.EAI_NONAME))


class Evidence(Enum):
    """What a failed call shows about the other end. Decisions rest on this, and never on a text."""

    NOTHING_LISTENS = auto()  # the connection is refused, or the Unix socket does not exist
    NO_SUCH_NAME = auto()  # the resolver says so
    LOOKUP_FAILED = auto()  # the resolver does not say whether the name exists
    NO_ANSWER = auto()  # a timeout, or no route
    MEMBER_REFUSES = auto()  # a member runs there, and refuses the caller
    OTHER = auto()  # such as a failed TLS handshake, a closed connection, or the error of a proxy


class Presence(IntEnum):
    """What was found at a URL. Of the URLs of one member, the highest value counts."""

    GONE = auto()
    UNREACHABLE = auto()
    UNRESOLVED = auto()
    UNKNOWN = auto()
    REFUSING = auto()
    UNRESPONSIVE = auto()
    STARTING = auto()
    RUNNING = auto()

    @property
    def counts_as_lost(self) -> bool:
        """Whether the operator may go on without the member."""
        return self <= Presence.UNREACHABLE


def evidence_in_error(url: str, failure: BaseException) -> Evidence:
    """Returns what the system's error for a valid URL shows. An error that nobody has foreseen is OTHER."""
    # For any other URL, the missing file is one of the caller's own, such as its certificate.
    is_socket_missing = isinstance(failure, FileNotFoundError) and _is_missing_socket(url)
    if isinstance(failure, ConnectionRefusedError) or is_socket_missing:
        return Evidence.NOTHING_LISTENS
    if isinstance(failure, socket.gaierror):
        return Evidence.NO_SUCH_NAME if failure.errno in _NO_SUCH_NAME else Evidence.LOOKUP_FAILED
    if isinstance(failure, TimeoutError) or getattr(failure, "errno", None) in _NO_ROUTE:
        return Evidence.NO_ANSWER
    return Evidence.OTHER


def _is_missing_socket(url: str) -> bool:
    path = parse_url(url.rstrip("/")).path
    return bool(path) and not os.path.lexists(path)


def presence_from(evidence: Evidence, *, is_port_open: bool, running_members_resolve: bool) -> Presence:
    """Returns what a failed call means for the member.

    `is_port_open` matters only after NO_ANSWER. `running_members_resolve` says that the name of a running
    member resolves even while DNS fails, as under Compose.
    """
    match evidence:
        case Evidence.NOTHING_LISTENS | Evidence.NO_SUCH_NAME:
            return Presence.GONE
        case Evidence.LOOKUP_FAILED:
            return Presence.UNREACHABLE if running_members_resolve else Presence.UNRESOLVED
        case Evidence.NO_ANSWER:
            return Presence.UNRESPONSIVE if is_port_open else Presence.UNREACHABLE
        case Evidence.MEMBER_REFUSES:
            return Presence.REFUSING
        case Evidence.OTHER:
            return Presence.UNKNOWN
        case _:
            assert_never(evidence)


def unresponsive(url: str) -> str:
    """Returns the words for UNRESPONSIVE."""
    return f"{url} accepts connections, but does not answer"
