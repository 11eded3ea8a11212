"""The requests that another terminal sends to a running `miniraft cluster`, and their replies."""

from __future__ import annotations

import time
from functools import partial
from math import inf
from typing import TYPE_CHECKING, Any

from miniraft.learn.cluster.directory import missing_cluster
from miniraft.local import control
from miniraft.local.layout import as_typed
from miniraft.local.state import CHANGES, ClusterError
from miniraft.view.terminal.render import status_text

if TYPE_CHECKING:
    from collections.abc import Callable
    from contextlib import AbstractAsyncContextManager
    from pathlib import Path

    from miniraft.learn.cluster.supervisor import Supervisor

REPLY_TIMEOUT_SECONDS = 30.0
CHANGE_TIMEOUT_SECONDS = 180.0  # between two steps of add, remove or replace
READY_TIMEOUT_SECONDS = 30.0


def control_server(supervisor: Supervisor) -> AbstractAsyncContextManager[None]:
    """Serves commands from other terminals while the body runs."""
    return control.serving(supervisor.cluster.layout.directory, partial(_reply, supervisor))


async def _reply(
    supervisor: Supervisor, request: dict[str, Any], report: Callable[[str], None]
) -> dict[str, Any]:
    from miniraft.view.web.session import carry_out  # the other terminal does not need it

    source = supervisor.source
    command = str(request["command"])
    member = str(request.get("member", ""))
    if command == "status":
        table = status_text(source.view(), float(request.get("width") or inf))
        text = "\n".join((table, *source.offer.lines()))
        return {"status": status_of(supervisor), "message": text}
    if command == "leader":
        return {"message": (await supervisor.find_leader()).name}
    is_for_members = not any(extension.owns(command, member) for extension in supervisor.extensions)
    if is_for_members and command in CHANGES:
        return {"message": await supervisor.change(command, member, report)}
    return {"message": await carry_out(source, command, member), "is_for_members": is_for_members}


def status_of(supervisor: Supervisor) -> dict[str, Any]:
    """Returns what `miniraft cluster status --json` prints: members, leader, quorum and partitions."""
    view = supervisor.source.view()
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
                "refusal": member.refusal,
            }
            for member in view.members
        ],
        "folder": str(supervisor.cluster.layout.directory),
        "page_url": view.page_url,
        "leader": leader.name if leader else "",
        "term": view.term,
        "alive": view.alive,
        "quorum": view.quorum,
        "can_lose": max(view.can_lose, 0),
        "cut_links": view.links,
        "sides": [side._asdict() for side in view.sides],
    } | {extension.name: extension.status() for extension in supervisor.extensions}


def is_running(directory: Path) -> bool:
    """Returns whether a cluster runs in the directory."""
    try:
        ask(directory, "status")
    except ClusterError:
        return False
    return True


def wait_until_ready(directory: Path) -> bool:
    """Waits until all running members answer and there is a leader; returns whether that is so in time.

    A member that refuses the viewer serves clients, and no more can be known of it.
    """
    until = time.monotonic() + READY_TIMEOUT_SECONDS
    while time.monotonic() < until:
        status = ask(directory, "status")["status"]
        running = [member for member in status["members"] if member["state"] == "running"]
        if len(running) < status["quorum"]:
            return False
        is_split = status.get("cut_links")  # then there may be no leader
        seen = [member for member in running if not member.get("refusal")]
        if all(member["answer"] and (member["leader"] or is_split) for member in seen) and (
            status["leader"] or is_split or len(seen) < len(running)
        ):
            return True
        time.sleep(0.1)
    return False


def ask(
    directory: Path, command: str, member: str = "", report: Callable[[str], object] = str, *, width: int = 0
) -> dict[str, Any]:
    """Sends a command to the cluster that runs in `directory`, and returns its reply.

    `report` is called with each step. `width` is that of the terminal for a status, if there is one.
    Raises ClusterError if no cluster runs there, or if the command fails.
    """
    name = as_typed(directory)
    try:
        timeout_seconds = CHANGE_TIMEOUT_SECONDS if command in CHANGES else REPLY_TIMEOUT_SECONDS
        request = {"command": command, "member": member, "width": width}
        return control.send(directory, request, timeout_seconds, report)
    except TimeoutError:
        raise ClusterError(f"the cluster in {name} does not answer; check its terminal") from None
    except PermissionError:
        raise ClusterError(f"the cluster in {name} belongs to another user; run this as that user") from None
    except OSError:
        raise missing_cluster("no cluster runs", directory, name) from None
