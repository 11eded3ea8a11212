"""`miniraft playground`: builds the playground, and serves it or leaves it in a directory."""

from __future__ import annotations

from contextlib import suppress
from functools import partial
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import TYPE_CHECKING

import click

from miniraft.common.program import run_command
from miniraft.common.stopping import cleaning_up_before_stopping
from miniraft.learn.playground.build import RUNTIME_PACKAGE, BuildError, build

if TYPE_CHECKING:
    from collections.abc import Sequence

PORT = 2377
_PORTS = click.IntRange(0, 65535)


class Files(SimpleHTTPRequestHandler):
    """Serves files without logging."""

    # Browsers insist on these types, and the system's table may lack them.
    extensions_map = {".js": "text/javascript", ".mjs": "text/javascript", ".wasm": "application/wasm"}  # noqa: RUF012

    def handle(self) -> None:
        """Answers the requests of one connection, which a tab may close at any time."""
        with suppress(ConnectionError):
            super().handle()

    def end_headers(self) -> None:
        """Ends the headers. Browsers must ask again, because the next build may differ."""
        self.send_header("Cache-Control", "no-cache")
        super().end_headers()

    def log_message(self, *_: object) -> None:
        """Logs nothing."""


@click.command()
@click.option("--port", type=_PORTS, help=f"Where to serve it. Default: {PORT}; 0: any free port.")
@click.option(
    "--output",
    type=Path,
    metavar="DIRECTORY",
    help="Write it to this directory, for any web server. It is then served only if a port is given.",
)
@click.option(
    "--pyodide",
    default="",
    metavar="DIRECTORY|URL",
    help=f"The Python for browsers to use. Default: {RUNTIME_PACKAGE}, a third party's build of Pyodide.",
)
@click.argument("bare_port", type=_PORTS, required=False, metavar="[PORT]")  # for `make playground ARGS=N`
def command(port: int | None, output: Path | None, pyodide: str, bare_port: int | None) -> None:
    """Serves a whole cluster that runs in a browser tab, on 127.0.0.1."""
    port = port if bare_port is None else bare_port
    if port is None and output is not None:
        _build(output, pyodide)
        click.echo(f"the playground is in {output}: any web server can serve it")
    else:
        _serve(PORT if port is None else port, output, pyodide)


def main(words: Sequence[str]) -> int:
    """Runs the command; returns its exit code."""
    return run_command(command, "miniraft playground", words, BuildError)


def _build(directory: Path, pyodide: str) -> None:
    try:
        build(directory, pyodide)
    except OSError as error:
        raise BuildError(f"{error}: give --output a directory that can be written") from error


def _serve(port: int, output: Path | None, pyodide: str) -> None:
    with TemporaryDirectory(prefix="miniraft-playground-") as temporary:
        directory = output or Path(temporary)
        try:  # before the build, because another process may be serving this directory
            server = ThreadingHTTPServer(("127.0.0.1", port), partial(Files, directory=directory))
        except OSError as error:
            raise BuildError(
                f"port {port} cannot be used: {error.strerror}. If a playground is already running there, "
                f"open http://127.0.0.1:{port}/; to use any free port: miniraft playground --port 0"
            ) from error
        with server, suppress(KeyboardInterrupt), cleaning_up_before_stopping(KeyboardInterrupt):
            _build(directory, pyodide)
            click.echo(f"playground: http://127.0.0.1:{server.server_port}/   (Ctrl-C to stop)")
            server.serve_forever()
