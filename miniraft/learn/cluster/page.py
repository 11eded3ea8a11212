"""Serves the web UI of a local cluster on 127.0.0.1."""

from __future__ import annotations

import contextlib
from typing import TYPE_CHECKING

from miniraft.local.layout import web_port_taken
from miniraft.view.web.server import listen, serving

if TYPE_CHECKING:
    from collections.abc import AsyncIterator

    from miniraft.local.layout import WebPort
    from miniraft.view.sources.source import Source


@contextlib.asynccontextmanager
async def served_page(source: Source, where: WebPort, *, has_keys: bool = True) -> AsyncIterator[str]:
    """Serves the web UI while the body runs. Yields a notice if it is not on its usual port, or else "".

    Raises ClusterError if the port was set by the user and cannot be used. `has_keys` enables the key
    browser.
    """
    if where.port is None:
        yield ""
        return
    notice = ""
    try:
        listener = listen(where.port)
    except OSError as error:
        if where.chosen:
            raise web_port_taken(where.port, str(error.strerror)) from None
        listener = listen(0)
        notice = f"port {where.port} is in use: this cluster's web UI is on port {listener.getsockname()[1]}"
    async with serving(source, listener, has_keys=has_keys):
        yield notice
