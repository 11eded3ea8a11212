"""Starts a local cluster, shows it until it is stopped, and shuts it down."""

from __future__ import annotations

import asyncio
import contextlib
import fcntl
import os
import shlex
import shutil
import sys
from typing import TYPE_CHECKING, Any, NamedTuple

from miniraft.common.stopping import stop_signals
from miniraft.learn.cluster.control import control_server
from miniraft.learn.cluster.directory import cluster_command
from miniraft.local import layout as layouts
from miniraft.local.cluster import LocalCluster
from miniraft.local.fork_server import ForkServer
from miniraft.local.layout import WebPort
from miniraft.local.state import ClusterError
from miniraft.view.terminal.plain import PlainOutput
from miniraft.view.terminal.render import HELP
from miniraft.view.terminal.screen import Screen

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping, Sequence
    from pathlib import Path

    from miniraft.learn.cluster.extension import Extension, Running
    from miniraft.learn.cluster.supervisor import Supervisor
    from miniraft.local.layout import ClusterLayout


class Options(NamedTuple):
    """The options of the command line; None where an option was not given."""

    directory: Path
    nodes: int | None = None
    base_port: int | None = None
    tls: bool | None = None
    fresh: bool = False
    web_port: int | None = None
    has_page: bool = True
    has_keys: bool = True


def run(
    options: Options,
    *,
    interactive: bool,
    extensions: Sequence[Extension] = (),
    values: Mapping[str, Any] | None = None,
) -> int:
    """Runs the cluster until it is stopped. Returns the exit code. Raises ClusterError.

    `values` are those of the extensions' options. `interactive` shows the live view instead of plain lines.
    """
    with locked(options.directory), contextlib.closing(ForkServer()) as forks:
        layout = prepare(options, extensions, values)
        page = page_place(layout, options)
        cluster = LocalCluster(layout, forks)
        parts = [part for extension in extensions if (part := extension.prepare(cluster, values or {}))]
        return asyncio.run(_run(cluster, page, parts, interactive=interactive, has_keys=options.has_keys))


def prepare(
    options: Options, extensions: Sequence[Extension] = (), values: Mapping[str, Any] | None = None
) -> ClusterLayout:
    """Returns the layout of the cluster in the directory, first creating one if there is none.

    Checks the ports, and only then deletes a cluster for --fresh. Writes the certificates.
    Raises ClusterError.
    """
    saved = layouts.load(options.directory)
    existing = None if options.fresh else saved
    nodes = layouts.DEFAULT_NODES if options.nodes is None else options.nodes
    layout = existing or layouts.plan(
        options.directory, nodes, options.base_port, tls=options.tls is not False
    )
    if existing and (found := difference(existing, options)):
        # Do not replace an existing cluster by accident.
        raise ClusterError(
            f"{found}; leave out the options to run that cluster, "
            "choose another --data-dir, or add --fresh to delete it"
        )
    if not existing and options.base_port is None:
        layout = layout._replace(members=tuple(map(layouts.avoid_taken_ports, layout.members)))
    layouts.check_ports(layout)  # before the layout is saved, which the next start would use
    page_place(layout, options)  # likewise
    if saved and options.fresh:
        for extension in extensions:
            extension.check_fresh(layout, values or {})
        _wipe(saved, extensions)
    layouts.save(layout)  # first, so that the next start recognizes the directory if this one is interrupted
    if layout.tls:
        layouts.make_certificates(layout)
    return layout


def difference(existing: ClusterLayout, options: Options) -> str:
    """Describes the existing cluster if the options ask for another one, else "". Raises ClusterError."""
    nodes = len(existing.members) if options.nodes is None else options.nodes
    layouts.plan(options.directory, nodes, options.base_port, tls=existing.tls)  # checks both
    has_ports = options.base_port is None or all(
        member.client_port == options.base_port + 2 * (member.number - 1) for member in existing.members
    )
    if nodes == len(existing.members) and has_ports and options.tls in (None, existing.tls):
        return ""
    ports = ", ".join(str(member.client_port) for member in existing.members)
    return (
        f"{options.directory} holds a cluster of {len(existing.members)} members on ports {ports}, "
        f"{'with' if existing.tls else 'without'} TLS"
    )


def page_place(layout: ClusterLayout, options: Options) -> WebPort:
    """Returns the web UI's port. Raises ClusterError if --web-port cannot be used."""
    if not options.has_page or options.web_port == 0:
        return WebPort(None)
    web_port = options.web_port
    if web_port is None:
        return WebPort(layout.page_port or None)
    taken = [port for member in layout.members for port in (member.client_port, member.peer_port)]
    if not 0 < web_port <= layouts.MAX_PORT or web_port in taken:
        why = "a member has it" if web_port in taken else "that is no port"
        raise ClusterError(f"--web-port {web_port}: {why}; write another one, or --no-web")
    if why := layouts.why_taken(web_port):
        raise layouts.web_port_taken(web_port, why)
    return WebPort(web_port, chosen=True)


@contextlib.contextmanager
def locked(directory: Path) -> Iterator[None]:
    """Creates the directory and locks it, so that only one cluster can run in it. Raises ClusterError."""
    known = (directory / layouts.LAYOUT_FILE).exists()
    try:
        directory.mkdir(mode=0o700, parents=True, exist_ok=True)
        own = {"lock", layouts.UNFINISHED_FILE, layouts.TOOLS_DIRECTORY}
        if not known and {path.name for path in directory.iterdir()} - own:
            raise ClusterError(
                f"{directory} contains files that are not a cluster's; choose another --data-dir"
            )
        handle = os.open(directory / "lock", os.O_RDWR | os.O_CREAT, 0o600)
    except OSError as error:
        raise ClusterError(f"cannot use {directory}: {error.strerror}; choose another --data-dir") from None
    try:
        try:
            fcntl.flock(handle, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except OSError:
            raise ClusterError(
                f"a cluster is already running in {directory}; "
                f"see: miniraft cluster status --data-dir {shlex.quote(str(directory))}"
            ) from None
        yield
    finally:
        os.close(handle)


def _wipe(layout: ClusterLayout, extensions: Sequence[Extension]) -> None:
    """Deletes the files of the cluster, but no other files in the directory.

    The layout stays until the next one replaces it, because it marks the directory as a cluster's.
    """
    for extension in extensions:
        extension.wipe(layout)
    for member in layout.places() if layout.has_changed else layout.members:
        shutil.rmtree(layout.data_directory(member), ignore_errors=True)
        for old in layout.existing_old_data_directories(member):
            shutil.rmtree(old, ignore_errors=True)
        layout.log_file(member).unlink(missing_ok=True)
        layout.log_file(member).with_suffix(".log.old").unlink(missing_ok=True)
    shutil.rmtree(layout.certificates, ignore_errors=True)


async def _run(
    cluster: LocalCluster, place: WebPort, parts: Sequence[Running], *, interactive: bool, has_keys: bool
) -> int:
    # Imported while the fork server starts
    from miniraft.learn.cluster.page import served_page
    from miniraft.learn.cluster.supervisor import Supervisor, env_command

    supervisor = Supervisor(cluster, parts)
    source = supervisor.source
    help_ = (f"in another terminal: {env_command(cluster.layout.directory)}", *HELP)
    stop = asyncio.Event()
    loop = asyncio.get_running_loop()

    def ask_to_stop() -> None:
        if stop.is_set():
            supervisor.kill_all()  # second signal: do not wait for a clean shutdown
        stop.set()

    for number in stop_signals():
        loop.add_signal_handler(number, ask_to_stop)
    page = served_page(source, cluster.layout.directory, place, has_keys=has_keys)
    async with control_server(supervisor), page as notice:
        try:
            view: Screen | PlainOutput = (
                Screen(source, ask_to_stop, notice, help_) if interactive else PlainOutput(source)
            )
            await supervisor.start()
            source.observers.append(view.changed)
            if isinstance(view, PlainOutput):
                supervisor.line = view.line
            with view.shown():
                await supervisor.start_extensions()
                await _until_stopped(supervisor, stop)
                await supervisor.shut_down()
        finally:
            source.observers.clear()
            await supervisor.shut_down()
    if not stop.is_set():
        _print_problems(supervisor)
        return 1
    if interactive:
        _print_how_to_continue(cluster.layout.directory)
    return 0


async def _until_stopped(supervisor: Supervisor, stop: asyncio.Event) -> None:
    """Waits until `stop` is set, or until every member has failed."""
    while not stop.is_set() and not supervisor.has_failed:
        with contextlib.suppress(TimeoutError):
            await asyncio.wait_for(stop.wait(), 0.2)


def _print_how_to_continue(directory: Path) -> None:
    name = layouts.as_typed(directory)
    with contextlib.suppress(OSError):  # the terminal may be gone
        sys.stdout.write(
            f"The cluster has stopped. Its data is kept in {name} for the next start.\n"
            f"To start it again: {cluster_command(directory)}\n"
            f"To delete it instead: rm -r {shlex.quote(name)}\n"
        )


def _print_problems(supervisor: Supervisor) -> None:
    for event in supervisor.source.view().events:
        if event.kind == "problem":
            sys.stderr.write(f"{event.member}: {event.text}\n")
    logs = ", ".join(str(process.log_file) for process in supervisor.cluster.processes.values())
    directory = supervisor.cluster.layout.directory
    sys.stderr.write(
        f"miniraft cluster: all members have exited; see their logs: {logs}\n"
        f"Their data is kept. Correct the cause, and start the cluster again: {cluster_command(directory)}\n"
        "Only if their data is the cause and is not needed, delete it: --fresh (make cluster ARGS=--fresh)\n"
    )
