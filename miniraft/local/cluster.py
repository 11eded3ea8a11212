"""The members of a cluster on this machine: their layout, and a process for each."""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING

from miniraft.local import layout as layouts
from miniraft.local.fork_server import MINIRAFT
from miniraft.local.process import Process
from miniraft.local.state import ClusterError

if TYPE_CHECKING:
    from collections.abc import Sequence

    from miniraft.local.fork_server import ForkServer
    from miniraft.local.layout import ClusterLayout, MemberLayout

_ONLY_MINIRAFT = ("--log-format=json", "--allow-partitions")


class LocalCluster:
    """A local cluster's layout, and a `Process` for each member. It starts nothing by itself.

    `layout` and `processes` change as members are added and removed.
    `program` is the command that runs a member: miniraft, or any other that takes etcd's flags. `flags` are
    for every member, and override those of the layout.
    """

    def __init__(
        self,
        layout: ClusterLayout,
        forks: ForkServer,
        program: Sequence[str] = MINIRAFT,
        flags: Sequence[str] = (),
    ) -> None:
        self.layout = layout
        self.forks = forks
        self.is_miniraft = tuple(program) == MINIRAFT
        self.processes: dict[str, Process] = {}
        self._program = program
        self._flags = (*_ONLY_MINIRAFT, *flags) if self.is_miniraft else flags
        self._newcomer = ("", "")  # the member that was taken in last, and its --initial-cluster
        for member in layout.members:
            self._declare(member)

    def flags(self, name: str) -> list[str]:
        """Returns the flags of a member's next start."""
        newcomer, peers = self._newcomer
        initial_cluster = peers if name == newcomer else ""
        return [*self.layout.member_flags(self.layout.member(name), initial_cluster), *self._flags]

    def process(self, name: str) -> Process:
        """Returns a member's process. Raises ClusterError."""
        if name not in self.processes:
            raise ClusterError(f"there is no member {name!r}; the members are {', '.join(self.processes)}")
        return self.processes[name]

    def poll(self) -> None:
        """Lets each member's `Process` notice an exit, and do a kill or start that is due."""
        for process in self.processes.values():
            process.poll()

    def take_in(self, member: MemberLayout, initial_cluster: str) -> Process:
        """Adds a member to the layout, and returns its process, not yet started. Raises ClusterError.

        `initial_cluster` has all that the cluster lists, also members that run elsewhere.
        """
        self._save(self.layout.with_member(member))
        self._newcomer = member.name, initial_cluster
        return self._declare(member)

    def drop(self, name: str) -> None:
        """Removes a stopped member from the layout, and keeps its data. Raises ClusterError."""
        self._save(self.layout.without(name))
        self._newcomer = "", ""
        del self.processes[name]

    def _save(self, layout: ClusterLayout) -> None:
        layouts.save(layout)
        self.layout = layout

    def _declare(self, member: MemberLayout) -> Process:
        name = member.name
        process = Process(name, partial(self._command, name), self.layout.log_file(member), self.forks)
        self.processes[name] = process
        return process

    def _command(self, name: str) -> list[str]:
        return [*self._program, *self.flags(name)]
