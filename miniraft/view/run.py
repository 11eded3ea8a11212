"""Runs `miniraft view`: shows a cluster until it is told to stop, or partitions it and ends."""

from __future__ import annotations

import asyncio
import contextlib
import ipaddress
import os
import shlex
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import TYPE_CHECKING, NamedTuple

from miniraft.common.stopping import stop_signals
from miniraft.local.state import ClusterError
from miniraft.view.cutter import ViewCutter
from miniraft.view.model import partitions
from miniraft.view.model.state import partition_words
from miniraft.view.sources.remote import Remote
from miniraft.view.sources.tracker import MAX_FOLLOWED
from miniraft.view.terminal.plain import PlainOutput, make_private
from miniraft.view.terminal.screen import Screen
from miniraft.view.web.link import LinkFile

if TYPE_CHECKING:
    import socket
    from collections.abc import AsyncIterator, Sequence

    from miniraft.view.sources.caller import Access


class Page(NamedTuple):
    """The web UI's address. `is_chosen`: the user set it. `has_keys`: the key browser is enabled."""

    host: str
    port: int
    is_chosen: bool
    has_keys: bool


def show(
    urls: Sequence[str], access: Access, page: Page | None, compose: Sequence[str], *, interactive: bool
) -> None:
    """Shows the cluster until a signal or the user ends it. Raises ClusterError.

    `page` None serves no web UI. `compose` begins a Docker Compose command line, if Compose runs the members.
    `interactive` shows the live screen instead of plain lines.
    """
    asyncio.run(_show(Remote(urls, access, compose), page, interactive=interactive))


def cut(urls: Sequence[str], access: Access, groups: Sequence[str]) -> str:
    """Partitions the cluster into groups such as "n1,n2", or without groups heals it.

    Returns a description of the sides. Raises ClusterError.
    """
    return asyncio.run(_cut(Remote(urls, access), groups))


@contextlib.asynccontextmanager
async def _started(source: Remote) -> AsyncIterator[None]:
    # Connecting takes a thread, for seconds if an advertised name or address leads nowhere from here.
    asyncio.get_running_loop().set_default_executor(ThreadPoolExecutor(MAX_FOLLOWED))
    await source.start()
    try:
        yield
    finally:
        await source.shut_down()


async def _show(source: Remote, page: Page | None, *, interactive: bool) -> None:
    ViewCutter(source).attach()
    stop, loop = asyncio.Event(), asyncio.get_running_loop()
    for number in stop_signals():
        loop.add_signal_handler(number, stop.set)
    async with contextlib.AsyncExitStack() as stack:
        warning = ""
        link_file = _link_file(source.container)
        if page and not make_private(sys.stdout):
            if link_file:  # as under Compose, whose log is where people look for a lost link
                sys.stderr.write(f"miniraft view: for the link to the web UI, run: {link_file.command}\n")
            else:
                link_file = _file_at(_private_directory(stack) / "link", source.container)
        if page:
            from miniraft.view.web.server import serving

            await stack.enter_async_context(serving(source, _listen(page), link_file, has_keys=page.has_keys))
            warning = _warning(page, link_file, is_compose=source.offer.kind == "compose")
        elif link_file:  # another view serves the web UI, as under Compose
            source.page_url, source.link_path = link_file.read(), link_file.path
        if warning:
            sys.stderr.write(f"miniraft view: {warning}\n")
        output = Screen(source, stop.set, warning) if interactive else PlainOutput(source)
        source.observers.append(output.changed)
        stack.enter_context(output.shown())
        await stack.enter_async_context(_started(source))
        looking, stopping = loop.create_task(source.look(may_wait=True)), loop.create_task(stop.wait())
        try:
            await asyncio.wait((looking, stopping), return_when=asyncio.FIRST_COMPLETED)
            if looking.done():
                looking.result()
            await stopping
        finally:
            looking.cancel()
            stopping.cancel()


def _link_file(container: str) -> LinkFile | None:
    """Returns the file for the link that the variables name, if any. `container` runs a command there."""
    path = os.environ.get("MINIRAFT_LINK_FILE")
    return _file_at(Path(path).absolute(), container) if path else None


def _private_directory(stack: contextlib.AsyncExitStack) -> Path:
    """Returns a directory that only this user can read, and that is removed when the view ends."""
    try:
        return Path(stack.enter_context(TemporaryDirectory(prefix="miniraft-view-")))
    except OSError as error:
        raise ClusterError(
            f"cannot create a file for the web UI's link: {error.strerror}; name one in MINIRAFT_LINK_FILE"
        ) from None


def _file_at(file: Path, container: str) -> LinkFile:
    command = os.environ.get("MINIRAFT_LINK_COMMAND") or f"{container} cat {shlex.quote(str(file))}".lstrip()
    return LinkFile(file, command, os.environ.get("MINIRAFT_LINK_ADDRESS", ""))


def _listen(page: Page) -> socket.socket:
    from miniraft.view.web.server import listen

    try:
        return listen(page.port, page.host)
    except OSError as error:
        if not page.is_chosen:  # for example, `miniraft cluster` has the default
            return listen(0, page.host)
        raise ClusterError(
            f"cannot listen on port {page.port} of {page.host}: {error.strerror}; "
            "choose another --listen, or --no-web"
        ) from None


def _warning(page: Page, link_file: LinkFile | None, *, is_compose: bool) -> str:
    # A container must listen on all its addresses. The link's address says where its port is published.
    is_published_locally = is_compose and link_file is not None and link_file.address.startswith("127.0.0.1:")
    if is_published_locally or ipaddress.ip_address(page.host).is_loopback:
        return ""
    advice = "publish the port on 127.0.0.1 only" if is_compose else "prefer 127.0.0.1 and an SSH tunnel"
    danger = f"the web UI has no TLS, so whoever can read the traffic of port {page.port} learns its secret"
    keys = "" if page.has_keys else '. The view "Keys" is off; --keys turns it on'
    return f"warning: {danger}; {advice}{keys}"


async def _cut(source: Remote, groups: Sequence[str]) -> str:
    cutter = ViewCutter(source)
    cutter.attach()
    async with _started(source):
        await source.look(may_wait=False)
        view = source.view()
        links = partitions.between_groups(view, partitions.parse_groups(groups)) if groups else frozenset()
        if not links and not source.model.is_detailed:
            raise ClusterError(
                "the members report only their status, so none can be healed; view miniraft as root"
            )
        await cutter.cut(links, stays=False)
        if not links and cutter.cutter.behind:
            names = ", ".join(sorted(cutter.cutter.behind))
            if refusing := source.view().refusing:
                return f"healed, except at {names}: {refusing[0].refusal}. A restart heals a member too"
            return (
                f"healed, except at {names}: no answer. A restart heals a member too; else heal again later"
            )
        return partition_words(source.view()) or "healed: no link is cut"
