"""Keeps a forked child away from its parent's connections."""

from __future__ import annotations

import os
import socket
from contextlib import suppress
from weakref import WeakValueDictionary

_sockets: WeakValueDictionary[int, socket.socket] = WeakValueDictionary()


def keep_from_children(connection: socket.socket) -> None:
    """Makes a connection look closed in every child that is forked from now on.

    Otherwise the child could take responses that the parent waits for, and would keep the connection open
    after the parent has died.
    """
    _sockets[id(connection)] = connection


def _disconnect_all() -> None:
    """Replaces the descriptors. Closing them would let new files take numbers that a wait is still using."""
    connections = [connection for connection in _sockets.values() if connection.fileno() >= 0]
    _sockets.clear()
    if connections:
        with suppress(OSError):  # no descriptor is left
            dead, other_end = socket.socketpair()
            with dead, other_end:
                dead.setblocking(False)
                for connection in connections:
                    os.dup2(dead.fileno(), connection.fileno(), inheritable=False)


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_disconnect_all)
