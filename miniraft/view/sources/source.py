"""Where a view comes from: local processes, any running cluster, or the simulator."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any

from miniraft.local.state import ClusterError
from miniraft.view.model.events import moment
from miniraft.view.model.state import ViewEvent

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable
    from pathlib import Path

    from miniraft.local.partitions import Links
    from miniraft.view.model.model import Model
    from miniraft.view.model.state import ClusterView
    from miniraft.view.sources.members import Exchange


@dataclass
class Offer:
    """The actions that a source offers the user, and what it adds to the UIs. By default, puts and gets."""

    kind: str = "view"  # cluster, compose, view or playground
    # Of kill, stop, pause, resume, restart, add, remove, replace, partition, key and writer
    can: tuple[str, ...] = ("key", "writer")
    execute: Callable[[str, str], Awaitable[str]] | None = None  # see `Source.execute`
    cut: Callable[[Links], Awaitable[None]] | None = None  # see `Source.cut`
    commands: dict[str, str] = field(default_factory=dict)  # what to type for each: a shell line with {name}
    directory: str = ""  # with the members' data, as the user would type it
    facts: dict[str, Any] = field(default_factory=dict)  # for the web UI's first message: `Session.hello`
    start_line: Callable[[str], str] | None = None  # the shell line that runs a member
    lines: Callable[[], list[str]] = list  # for the terminal, below the members
    opening_lines: Callable[[], list[str]] = list  # the first of the plain output
    # Additions to the web UI, by the path of their URL
    files: dict[str, Path] = field(default_factory=dict)
    modules: list[str] = field(default_factory=list)  # the files that the web UI imports
    posts: dict[str, Callable[[bytes], Awaitable[dict[str, Any]]]] = field(default_factory=dict)


class Source:
    """The base class of all sources: a model with its clock, its observers and its `Offer`.

    Whoever feeds the model calls `advance`. `now_ms` returns the time in milliseconds since the epoch.
    """

    def __init__(self, model: Model, now_ms: Callable[[], float], exchange: Exchange, offer: Offer) -> None:
        self.model = model
        self.now_ms = now_ms
        self.exchange = exchange
        self.offer = offer
        self.observers: list[Callable[[list[ViewEvent]], None]] = []  # `advance` passes them the new events
        self.page_url = ""
        self.link_path: Path | None = None  # the private file that has `page_url`

    def advance(self) -> None:
        """Lets the model record what has changed, and calls the observers."""
        events = self.model.advance(self.now_ms())
        for observer in self.observers:
            observer(events)

    def say(self, member: str, text: str, kind: str = "event") -> None:
        """Adds an event about `member` ("": the whole cluster) to the view's event log, dated now.

        `kind` is its category, as in `ViewEvent`.
        """
        self.model.note(ViewEvent(moment(self.now_ms() / 1000), member, text, kind))

    def view(self) -> ClusterView:
        """Returns the current state of the cluster."""
        return self.model.view()._replace(directory=self.offer.directory, page_url=self.page_url)

    async def execute(self, command: str, name: str) -> str:
        """Runs a command such as `kill` on the member `name`, and returns its result. Raises ClusterError."""
        if self.offer.execute:
            return await self.offer.execute(command, name)
        if command in self.offer.commands:
            line = self.offer.commands[command].replace("{name}", self.view().member(name).name)
            raise ClusterError(f"the view does not run the members; type this in a shell: {line}")
        raise ClusterError(f"the view does not run the members, so it cannot {command!r} one")

    async def cut(self, links: Links) -> None:
        """Cuts these links and restores all others. Returns when the model shows it. Raises ClusterError."""
        if self.offer.cut is None:
            raise ClusterError("this cluster cannot be partitioned")
        await self.offer.cut(links)
