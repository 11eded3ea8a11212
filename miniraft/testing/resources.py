"""Ports for test servers, which are released however the process ends, and the servers' error."""

from __future__ import annotations

import contextlib
import socket
from random import SystemRandom
from typing import TYPE_CHECKING

from miniraft.common.system import IS_LINUX

if TYPE_CHECKING:
    from collections.abc import Iterable

# Below the ephemeral range, so that no outgoing connection takes the port of a member that is down.
_FIRST_PORT = 10_000
_LAST_PORT = 32_000
_MAX_ATTEMPTS = 1000


class ServerError(Exception):
    """A server could not start, or an operation on it is not possible. The message says why."""


class HeldPorts:
    """Consecutive free ports, reserved until `close`.

    A socket is bound to each. Servers can still listen there because they set SO_REUSEADDR, which a search
    for a free port does not. Only Linux allows this; elsewhere the ports are free when found, but not
    reserved.
    """

    def __init__(self, count: int) -> None:
        """Finds and reserves `count` consecutive ports. Raises OSError if no such range is free."""
        random = SystemRandom()  # parallel tests get different ports even if they set the same seed
        for _ in range(_MAX_ATTEMPTS):
            first = random.randrange(_FIRST_PORT, _LAST_PORT - count)
            self.numbers = range(first, first + count)
            with contextlib.suppress(OSError):
                self._sockets = _bind(self.numbers)
                return
        raise OSError(f"no {count} consecutive ports are free from {_FIRST_PORT} to {_LAST_PORT}")

    def close(self) -> None:
        """Releases the ports."""
        self._sockets.close()


def hold_again(ports: Iterable[int]) -> contextlib.ExitStack:
    """Reserves the ports of a server that has just stopped, as `HeldPorts` does, until the result is closed.

    Otherwise the system could give one of them to another server that asks for any free port.
    """
    sockets = contextlib.ExitStack()
    for port in ports if IS_LINUX else ():
        holder = sockets.enter_context(socket.socket())
        holder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)  # its last connections may linger
        with contextlib.suppress(OSError):  # it is taken already, which the next start reports
            holder.bind(("127.0.0.1", port))
    return sockets


def _bind(ports: range) -> contextlib.ExitStack:
    with contextlib.ExitStack() as sockets:
        for port in ports:
            listener = sockets.enter_context(socket.socket())
            listener.bind(("127.0.0.1", port))
            # Only after bind: with this option, a port that is already reserved would appear free.
            listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        return sockets.pop_all() if IS_LINUX else contextlib.ExitStack()
