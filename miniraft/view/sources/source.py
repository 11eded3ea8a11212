"""Where a view comes from: local processes, any running cluster, or the simulator."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from miniraft.view.model.events import moment
from miniraft.view.model.state import ClusterError, ViewEvent

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable
    from pathlib import Path

    from miniraft.view.model.model import Model
    from miniraft.view.model.partitions import Links
    from miniraft.view.model.requests import KeyAnswer, KeyRequest
    from miniraft.view.model.state import ClusterView, MemberView


class Source:
    """Feeds a model, and carries out what the user asks for. A subclass overrides what it can do."""

    kind = "view"  # cluster, compose, view or playground
    # Of kill, stop, pause, resume, restart, add, remove, replace, partition, key and writer
    can: tuple[str, ...] = ()

    def __init__(self, model: Model) -> None:
        self.model = model
        self.observers: list[Callable[[list[ViewEvent]], None]] = []  # `advance` passes them the new events
        self.commands: dict[str, str] = {}  # what to type for each: a shell line with {name}
        self.page_url = ""
        # Additions to the page, by the path of their URL
        self.files: dict[str, Path] = {}
        self.modules: list[str] = []  # the files that the page imports
        self.posts: dict[str, Callable[[bytes], Awaitable[dict[str, Any]]]] = {}

    def now_ms(self) -> float:
        """Returns the time of the model, in milliseconds since the epoch."""
        raise NotImplementedError

    def advance(self) -> None:
        """Lets the model record what has changed, and calls the observers."""
        events = self.model.advance(self.now_ms())
        for observer in self.observers:
            observer(events)

    def say(self, member: str, text: str, kind: str = "event") -> None:
        """Adds an event that happens now."""
        self.model.note(ViewEvent(moment(self.now_ms() / 1000), member, text, kind))

    def view(self) -> ClusterView:
        """Returns the current state of the cluster."""
        return self.model.view()._replace(page_url=self.page_url)

    def facts(self) -> dict[str, Any]:
        """Returns fields for the page's first message, see `Session.hello`."""
        return {}

    def start_line(self, name: str) -> str:  # noqa: ARG002
        """Returns the shell line that runs a member, if known."""
        return ""

    def lines(self) -> list[str]:
        """Returns further lines for the terminal, shown below the members."""
        return []

    def opening_lines(self) -> list[str]:
        """Returns the first lines of the plain output."""
        return []

    async def execute(self, command: str, name: str) -> str:
        """Carries out a command for a member, and returns a text with the result. Raises ClusterError."""
        if command in self.commands:
            line = self.commands[command].replace("{name}", self.view().member(name).name)
            raise ClusterError(f"the view does not run the members; type this in a shell: {line}")
        raise ClusterError(f"the view does not run the members, so it cannot {command!r} one")

    async def cut(self, links: Links) -> None:  # noqa: ARG002
        """Cuts these links and mends all others. Returns when the model shows it. Raises ClusterError."""
        raise ClusterError("this cluster cannot be partitioned")

    async def exchange(
        self, member: MemberView, request: KeyRequest, dial_timeout_seconds: float | None
    ) -> KeyAnswer:
        """Sends a put or get, see `Exchange` in members.py."""
        raise NotImplementedError
