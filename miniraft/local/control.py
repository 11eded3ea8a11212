"""Controls a program that runs in a directory from another terminal, over a Unix socket.

A request is one JSON line, and so is its reply. Before that, long work sends a line {"step"} for each step.
The socket is in the directory, and only its owner can connect to it. If the path would be too long for a
socket, or the file system holds none, as a Windows drive in WSL, it is in a private temporary directory
instead. The file `control` in the directory has its path.
"""

from __future__ import annotations

import contextlib
import json
import socket
import tempfile
from pathlib import Path
from typing import TYPE_CHECKING, Any

from miniraft.local.state import ClusterError

if TYPE_CHECKING:
    import asyncio  # slower to import than everything else that the other terminal needs
    from collections.abc import AsyncIterator, Awaitable, Callable

    # Takes a request and what reports a step; returns the fields of the reply, or raises ClusterError.
    Answer = Callable[[dict[str, Any], Callable[[str], None]], Awaitable[dict[str, Any]]]

ADDRESS_FILE = "control"
_SOCKET_FILE = "control.sock"
MAX_LINE_BYTES = 1 << 16
MAX_SOCKET_PATH = 100  # bytes; the kernel takes 107
REQUEST_TIMEOUT_SECONDS = 30.0
LAST_REPLIES_SECONDS = 1.0


@contextlib.asynccontextmanager
async def serving(directory: Path, answer: Answer) -> AsyncIterator[None]:
    """Serves requests from other terminals while the body runs.

    `answer` gets each request and a function that reports a step, and returns the reply.
    """
    import asyncio

    with contextlib.ExitStack() as stack:
        listener = stack.enter_context(socket.socket(socket.AF_UNIX))
        path = directory / _SOCKET_FILE
        path.unlink(missing_ok=True)
        if len(bytes(path)) > MAX_SOCKET_PATH or not _binds(listener, path):
            path = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="miniraft-"))) / _SOCKET_FILE
            listener.bind(str(path))
        # The directory may be one that the user has created, and the umask may be 002. Nobody can connect
        # before this line, because the socket does not listen yet.
        path.chmod(0o600)
        calls: set[asyncio.Task[None]] = set()

        def accept(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            task = asyncio.get_running_loop().create_task(_serve(answer, reader, writer))
            calls.add(task)
            task.add_done_callback(calls.discard)

        server = await asyncio.start_unix_server(accept, sock=listener, limit=MAX_LINE_BYTES)
        (directory / ADDRESS_FILE).write_text(str(path))
        try:
            yield
        finally:
            server.close()
            if calls:  # for example, why the last member has exited, which ends the cluster
                await asyncio.wait(calls, timeout=LAST_REPLIES_SECONDS)
            path.unlink(missing_ok=True)
            (directory / ADDRESS_FILE).unlink(missing_ok=True)


def _binds(listener: socket.socket, path: Path) -> bool:
    try:
        listener.bind(str(path))
    except OSError:  # file systems differ in their error
        return False
    return True


async def _serve(answer: Answer, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    import asyncio

    def send(message: dict[str, Any]) -> None:
        if not writer.is_closing():
            writer.write(json.dumps(message).encode() + b"\n")

    try:
        line = await asyncio.wait_for(reader.readline(), REQUEST_TIMEOUT_SECONDS)
        try:
            send({"ok": True} | await answer(json.loads(line), lambda step: send({"step": step})))
        except ClusterError as error:
            send({"ok": False, "message": str(error)})
        except (ValueError, KeyError, TypeError, AttributeError):
            send({"ok": False, "message": "unknown request; send it with the release that runs here"})
        await writer.drain()
    except (OSError, ValueError, TimeoutError):
        pass  # the other terminal has disconnected, or was not miniraft
    finally:
        writer.close()


def is_served(directory: Path) -> bool:
    """Returns whether a program takes requests in `directory`. It does not wait for one that is suspended."""
    try:
        with socket.socket(socket.AF_UNIX) as connection:
            connection.setblocking(False)
            connection.connect(_address(directory))
    except (OSError, ValueError):
        return False
    return True


def _address(directory: Path) -> str:
    return (directory / ADDRESS_FILE).read_text(errors="replace").strip()


def send(
    directory: Path, request: dict[str, Any], timeout_seconds: float, report: Callable[[str], object] = str
) -> dict[str, Any]:
    """Sends a request to the program that runs in `directory`, and returns its reply.

    `report` gets each step.
    Raises ClusterError if the request fails, TimeoutError after `timeout_seconds` without a line,
    PermissionError if the program is another user's, and another OSError if none runs there.
    """
    with socket.socket(socket.AF_UNIX) as connection:
        connection.settimeout(timeout_seconds)
        connection.connect(_address(directory))
        connection.sendall(json.dumps(request).encode() + b"\n")
        with connection.makefile("rb") as lines:
            try:
                while "step" in (reply := dict(json.loads(lines.readline(1 << 20)))):
                    report(reply["step"])
            except ValueError:
                raise ConnectionResetError("the program has ended without a reply") from None
    if not reply.get("ok"):
        raise ClusterError(str(reply.get("message", "refused")))
    return reply
