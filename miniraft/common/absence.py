"""What proves that no member runs at a URL: the rule that a forced start and `--lost` share.

Only a refused connection is proof. Silence proves nothing, but a lost machine looks like that, so there the
operator's word counts. A name that does not resolve is silence, whatever the error: Ubuntu's resolver reports
a failure for a name that does not exist, and Red Hat's reports "no such name" when its name server is down.
Anything else, such as a port that accepts connections, may be a member that is only paused.
"""

from __future__ import annotations

import errno
import os
import socket
from enum import Enum, IntEnum, auto
from typing import assert_never

from miniraft.common.urls import parse_url

_NO_ROUTE = (errno.EHOSTDOWN, errno.EHOSTUNREACH, errno.ENETUNREACH)


class Evidence(Enum):
    """What a failed call shows about the other end. Decisions rest on this, and never on a text."""

    NOTHING_LISTENS = auto()  # the connection is refused, or the Unix socket does not exist
    LOOKUP_FAILED = auto()  # the name does not exist, or the resolver is down
    NO_ANSWER = auto()  # a timeout, or no route
    MEMBER_REFUSES = auto()  # a member runs there, and refuses the caller
    OTHER = auto()  # such as a failed TLS handshake, a closed connection, or the error of a proxy


class Presence(IntEnum):
    """What was found at a URL. Of the URLs of one member, the highest value counts."""

    GONE = auto()
    UNREACHABLE = auto()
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
        return Evidence.LOOKUP_FAILED
    if isinstance(failure, TimeoutError) or getattr(failure, "errno", None) in _NO_ROUTE:
        return Evidence.NO_ANSWER
    return Evidence.OTHER


def _is_missing_socket(url: str) -> bool:
    path = parse_url(url.rstrip("/")).path
    return bool(path) and not os.path.lexists(path)


def presence_from(evidence: Evidence, *, is_port_open: bool) -> Presence:
    """Returns what a failed call means for the member. `is_port_open` matters only after NO_ANSWER."""
    match evidence:
        case Evidence.NOTHING_LISTENS:
            return Presence.GONE
        case Evidence.LOOKUP_FAILED:
            return Presence.UNREACHABLE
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
