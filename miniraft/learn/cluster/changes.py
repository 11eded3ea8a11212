"""Carries out the steps of a membership change (add, remove, replace) on `miniraft cluster`'s processes."""

from __future__ import annotations

import asyncio
import shutil
import time
from typing import TYPE_CHECKING, Any

from miniraft.local import layout as layouts
from miniraft.local.membership import Owner
from miniraft.local.state import ClusterError

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Sequence

    from google.protobuf.message import Message

    from miniraft.client.rpcs import Rpc
    from miniraft.learn.cluster.supervisor import Supervisor
    from miniraft.local.layout import MemberLayout
    from miniraft.local.membership import MemberStanding, Standing
    from miniraft.local.state import ProcessState


class ProcessOwner(Owner):
    """The `Owner` of members that are local processes. `report` gets each step as a shell line."""

    prefix = "miniraft cluster "
    etcdctl = "etcdctl-py"

    def __init__(self, supervisor: Supervisor, report: Callable[[str], None]) -> None:
        self._supervisor = supervisor
        self._cluster = supervisor.cluster
        self._source = supervisor.source
        self._report = report

    def standing(self) -> Standing:
        return self._source.model.standing()

    def states(self) -> dict[str, ProcessState]:
        return {name: process.state for name, process in self._cluster.processes.items()}

    def place(self, text: str, joined: Collection[str], waiting: Sequence[MemberStanding]) -> tuple[str, str]:
        """Returns the name and peer URL for a new member. The names are n1 to n7, each with its ports.

        `text` is the requested name, or empty. `joined` has the names in use, and `waiting` the members whose
        join is unfinished.
        """
        layout = self._cluster.layout
        free = {place.name: place for place in layout.places() if place.name not in joined}
        for pending in waiting:
            if pending.name == text or not text:
                text = pending.name if pending.name in free else ""
        if not free or (text and text not in free):
            advice = f"leave out the name, or use {next(iter(free))}" if free else "remove one first"
            raise ClusterError(f"a new member cannot be called {text!r}; {advice}")
        member = free[text or next(iter(free))]
        for pending in waiting if member not in layout.members else ():
            if (
                pending.name not in free
                and not pending.has_started
                and pending.peer_urls
                and layout.port_in(pending.peer_urls[0])
            ):
                return member.name, pending.peer_urls[0]  # it was added by hand, with a port of its own
        if not waiting and member not in layout.members:
            member = layouts.avoid_taken_ports(member)
        return member.name, layout.peer_url(member)

    def prepare(self, name: str, peer_url: str) -> None:
        """Checks that a new member's ports are free, and creates its certificates."""
        layout, member = self._cluster.layout, self._member(name, peer_url)
        process = self._cluster.processes.get(name)
        if not (process and process.state.is_alive):
            layouts.check_member_ports(member, "stop what uses it, or add a member of another name")
        if layout.tls:
            layouts.make_certificates(layout.with_member(member))

    async def start(self, name: str, peer_url: str, listed: MemberStanding) -> None:
        if name not in self._cluster.processes:
            peers = (
                f"{name if member.id == listed.id else member.name}={url}"
                for member in self.standing().members
                for url in member.peer_urls
            )
            self._supervisor.take_in(self._member(name, peer_url), ",".join(peers))
        if not self._cluster.processes[name].state.is_alive:
            self._report(self._supervisor.start_line(name))
            await self._supervisor.execute("restart", name)

    def why_exited(self, name: str) -> str:
        return f"{self._cluster.processes[name].state_text}: {self._supervisor.why_exited(name)}"

    async def retire(self, name: str, *, keeps_data: bool) -> None:
        """Stops a removed member, and deletes its data or, with `keeps_data`, moves it to NAME.old."""
        layout = self._cluster.layout
        member = next((place for place in layout.places() if place.name == name), None)
        if member is None:
            return
        await self._supervisor.drop(name)
        if keeps_data:
            layouts.set_data_aside(layout, member, self._report)
        else:
            shutil.rmtree(layout.data_directory(member), ignore_errors=True)

    async def call(self, name: str, rpc: Rpc[Any], request: Message) -> None:
        await self._source.caller.call(self._source.view().member(name).client_url, rpc, request)

    def now(self) -> float:
        return time.monotonic()

    async def sleep(self, seconds: float) -> None:
        await asyncio.sleep(seconds)

    def _member(self, name: str, peer_url: str) -> MemberLayout:
        layout = self._cluster.layout
        member = next(place for place in layout.places() if place.name == name)
        if layout.peer_url(member.with_spare_ports()) == peer_url:
            return member.with_spare_ports()
        return member._replace(peer_port=layout.port_in(peer_url) or member.peer_port)
