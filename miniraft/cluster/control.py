"""Controls a running cluster from another terminal, over a Unix socket.

A request is one JSON line, and so is its reply. Before that, long work sends a line {"step"} for each step.
The socket is in the cluster's folder, which only its owner can access. If the path would be too long for a
socket, it is in a private temporary folder instead. The file `control` in the cluster's folder has its path.
"""

from __future__ import annotations

import contextlib
import json
import socket
import tempfile
import time
from pathlib import Path
from typing import TYPE_CHECKING, Any

from miniraft.cluster.layout import ClusterError, as_typed
from miniraft.cluster.member_process import CHANGES, COMMANDS
from miniraft.view.terminal.render import status_text

if TYPE_CHECKING:
    import asyncio  # slower to import than everything else that the other terminal needs
    from collections.abc import AsyncIterator, Callable

    from miniraft.cluster.supervisor import Supervisor

MAX_LINE_BYTES = 1 << 16
MAX_SOCKET_PATH = 100  # bytes; the kernel takes 107
REPLY_TIMEOUT_SECONDS = 30.0
CHANGE_TIMEOUT_SECONDS = 180.0  # between two steps of add, remove or replace
READY_TIMEOUT_SECONDS = 30.0
LAST_REPLIES_SECONDS = 1.0
_NAME_FILE = "control"


@contextlib.asynccontextmanager
async def control_server(supervisor: Supervisor) -> AsyncIterator[None]:
    """Serves commands from other terminals while the body runs."""
    import asyncio

    folder = supervisor.layout.folder
    with contextlib.ExitStack() as stack:
        path = folder / "control.sock"
        if len(bytes(path)) > MAX_SOCKET_PATH:
            path = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="miniraft-"))) / "control.sock"
        path.unlink(missing_ok=True)
        answers: set[asyncio.Task[None]] = set()

        def answer(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            task = asyncio.get_running_loop().create_task(_answer(supervisor, reader, writer))
            answers.add(task)
            task.add_done_callback(answers.discard)

        server = await asyncio.start_unix_server(answer, path, limit=MAX_LINE_BYTES)
        (folder / _NAME_FILE).write_text(str(path))
        try:
            yield
        finally:
            server.close()
            if answers:  # for example, why the last member has exited, which ends the cluster
                await asyncio.wait(answers, timeout=LAST_REPLIES_SECONDS)
            path.unlink(missing_ok=True)
            (folder / _NAME_FILE).unlink(missing_ok=True)


async def _answer(supervisor: Supervisor, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    import asyncio

    def send(message: dict[str, Any]) -> None:
        if not writer.is_closing():
            writer.write(json.dumps(message).encode() + b"\n")

    try:
        line = await asyncio.wait_for(reader.readline(), REPLY_TIMEOUT_SECONDS)
        send(await _reply(supervisor, line, lambda step: send({"step": step})))
        await writer.drain()
    except (OSError, ValueError, TimeoutError):
        pass  # the other terminal has disconnected, or was not `miniraft cluster`
    finally:
        writer.close()


async def _reply(supervisor: Supervisor, line: bytes, report: Callable[[str], None]) -> dict[str, Any]:
    from miniraft.view.web.session import carry_out  # the other terminal does not need it

    try:
        request = json.loads(line)
        command, member = str(request["command"]), str(request.get("member", ""))
        if command == "status":
            text = "\n".join((status_text(supervisor.view()), *supervisor.lines()))
            return {"ok": True, "status": status_of(supervisor), "message": text}
        if command == "leader":
            return {"ok": True, "message": (await supervisor.find_leader()).name}
        is_for_members = not any(extension.owns(command, member) for extension in supervisor.extensions)
        if is_for_members and command in CHANGES:
            return {"ok": True, "message": await supervisor.change(command, member, report)}
        message = await carry_out(supervisor, command, member)
    except ClusterError as error:
        return {"ok": False, "message": str(error)}
    except (ValueError, KeyError, TypeError, AttributeError):
        return {"ok": False, "message": f"unknown request; use one of status, {', '.join(COMMANDS)}"}
    return {"ok": True, "message": message, "is_for_members": is_for_members}


def status_of(supervisor: Supervisor) -> dict[str, Any]:
    """Returns the cluster's status as JSON."""
    view = supervisor.view()
    leader = view.leader
    return {
        "members": [
            {
                "number": member.number,
                "name": member.name,
                "client_url": member.client_url,
                "pid": member.pid,
                "state": member.state,
                "answer": member.answer._asdict() if member.answer else None,
                "leader": member.leader,
                "learner": member.is_learner,
                "listed": member.is_listed,
            }
            for member in view.members
        ],
        "folder": str(supervisor.layout.folder),
        "page_url": view.page_url,
        "leader": leader.name if leader else "",
        "term": view.term,
        "alive": view.alive,
        "quorum": view.quorum,
        "can_lose": max(view.can_lose, 0),
        "cut_links": view.links,
        "sides": [side._asdict() for side in view.sides],
    } | {extension.name: extension.status() for extension in supervisor.extensions}


def is_running(folder: Path) -> bool:
    """Returns whether a cluster runs in the folder."""
    try:
        ask(folder, "status")
    except ClusterError:
        return False
    return True


def wait_until_ready(folder: Path) -> bool:
    """Waits until all running members answer and there is a leader; returns whether that is so in time."""
    until = time.monotonic() + READY_TIMEOUT_SECONDS
    while time.monotonic() < until:
        status = ask(folder, "status")["status"]
        running = [member for member in status["members"] if member["state"] == "running"]
        if len(running) < status["quorum"]:
            return False
        is_split = status.get("cut_links")  # then there may be no leader
        if all(member["answer"] and (member["leader"] or is_split) for member in running) and (
            status["leader"] or is_split
        ):
            return True
        time.sleep(0.1)
    return False


def ask(
    folder: Path, command: str, member: str = "", report: Callable[[str], object] = str
) -> dict[str, Any]:
    """Sends a command to the cluster that runs in `folder`, and returns its reply. `report` gets each step.

    Raises ClusterError if no cluster runs there, or if the command fails.
    """
    name = as_typed(folder)
    try:
        path = (folder / _NAME_FILE).read_text().strip()
        with socket.socket(socket.AF_UNIX) as connection:
            connection.settimeout(CHANGE_TIMEOUT_SECONDS if command in CHANGES else REPLY_TIMEOUT_SECONDS)
            connection.connect(path)
            connection.sendall(json.dumps({"command": command, "member": member}).encode() + b"\n")
            with connection.makefile("rb") as lines:
                while True:
                    reply: dict[str, Any] = json.loads(lines.readline(1 << 20))
                    if "step" not in reply:
                        break
                    report(reply["step"])
    except TimeoutError:
        raise ClusterError(f"the cluster in {name} does not answer; check its terminal") from None
    except PermissionError:
        raise ClusterError(f"the cluster in {name} belongs to another user; run this as that user") from None
    except (OSError, ValueError):
        raise ClusterError(
            f"no cluster runs in {name}; start one with: miniraft cluster --data-dir {name}"
        ) from None
    if not reply.get("ok"):
        raise ClusterError(str(reply.get("message", "refused")))
    return reply
