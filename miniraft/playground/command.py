"""`miniraft playground`: builds the playground, and serves it or leaves it in a folder."""

from __future__ import annotations

import argparse
import signal
import sys
from contextlib import suppress
from functools import partial
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import TYPE_CHECKING

from miniraft.playground.build import RUNTIME_PACKAGE, BuildError, build

if TYPE_CHECKING:
    from collections.abc import Sequence

PORT = 2377
_MAX_PORT = 65535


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


def _port(text: str) -> int:
    if not (text.isdecimal() and int(text) <= _MAX_PORT):
        raise argparse.ArgumentTypeError(f"{text} is not a valid port: write a number up to {_MAX_PORT}")
    return int(text)


def make_parser() -> argparse.ArgumentParser:
    """Returns the parser of the command line."""
    parser = argparse.ArgumentParser(
        prog="miniraft playground",
        description="Serves a whole cluster that runs in a browser tab, on 127.0.0.1, "
        "or writes it to a folder for any web server.",
    )
    parser.add_argument("--port", type=_port, help=f"where to serve it (default {PORT}; 0: any free port)")
    parser.add_argument("bare_port", nargs="?", type=_port, help=argparse.SUPPRESS)  # make playground ARGS=N
    parser.add_argument(
        "--output", type=Path, metavar="FOLDER", help="write it to this folder; serve it only with --port"
    )
    parser.add_argument(
        "--pyodide",
        default="",
        metavar="FOLDER|URL",
        help=f"the Python for browsers to use (default: that of {RUNTIME_PACKAGE}, a third party's build)",
    )
    return parser


def main(words: Sequence[str]) -> int:
    """Runs the command; returns its exit code."""
    options = make_parser().parse_args(words)
    port = options.port if options.bare_port is None else options.bare_port
    try:
        if port is None and options.output is not None:
            build(options.output, options.pyodide)
            sys.stdout.write(f"the playground is in {options.output}: any web server can serve it\n")
        else:
            _serve(PORT if port is None else port, options.output, options.pyodide)
    except BuildError as error:
        sys.stderr.write(f"miniraft playground: {error}\n")
        return 1
    except OSError as error:
        sys.stderr.write(f"miniraft playground: {error}; name a folder with --output that can be written\n")
        return 1
    return 0


def _serve(port: int, output: Path | None, pyodide: str) -> None:
    with TemporaryDirectory(prefix="miniraft-playground-") as temporary:
        folder = output or Path(temporary)
        try:  # before the build, because another process may be serving this folder
            server = ThreadingHTTPServer(("127.0.0.1", port), partial(Files, directory=folder))
        except OSError as error:
            raise BuildError(
                f"port {port} cannot be used: {error.strerror}. If a playground is already running there, "
                f"open http://127.0.0.1:{port}/; to use any free port: miniraft playground --port 0"
            ) from error
        before = signal.signal(signal.SIGTERM, signal.default_int_handler)  # so that the files are removed
        try:
            with server, suppress(KeyboardInterrupt):
                build(folder, pyodide)
                sys.stdout.write(f"playground: http://127.0.0.1:{server.server_port}/   (Ctrl-C to stop)\n")
                sys.stdout.flush()
                server.serve_forever()
        finally:
            signal.signal(signal.SIGTERM, before)
