"""Serves the web UI of a local cluster on 127.0.0.1."""

from __future__ import annotations

import contextlib
import shlex
from typing import TYPE_CHECKING

from miniraft.local.layout import LINK_FILE, web_port_taken
from miniraft.view.web.link import LinkFile
from miniraft.view.web.server import listen, serving

if TYPE_CHECKING:
    from collections.abc import AsyncIterator
    from pathlib import Path

    from miniraft.local.layout import WebPort
    from miniraft.view.sources.source import Source


@contextlib.asynccontextmanager
async def served_page(
    source: Source, directory: Path, where: WebPort, *, has_keys: bool = True
) -> AsyncIterator[str]:
    """Serves the web UI while the body runs. Yields a notice if it is not on its usual port, or else "".

    The link is kept in the cluster's `directory`. `has_keys` enables the key browser. Raises ClusterError,
    for example if the port was set by the user and cannot be used.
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
    file = directory / LINK_FILE
    link_file = LinkFile(file, f"cat {shlex.quote(str(file))}")
    async with serving(source, listener, link_file, has_keys=has_keys):
        yield notice
