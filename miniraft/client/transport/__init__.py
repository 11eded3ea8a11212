"""How bytes reach a member: endpoints, sockets, TLS and proxies.

`interfaces.py` is what the rest of the client sees. `../connection.py` chooses the member and reconnects.
"""

from typing import TYPE_CHECKING

from miniraft.moved import forward

if not TYPE_CHECKING:
    __getattr__ = forward(__name__)  # this was a module
