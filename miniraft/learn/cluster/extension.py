"""How another package adds processes of its own to `miniraft cluster`. `miniraft/__main__.py` passes it in.

A subclass overrides what it needs. Any method may raise ClusterError.
"""
# ruff: noqa: ARG002

from __future__ import annotations

from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Mapping, Sequence
    from pathlib import Path

    import click

    from miniraft.learn.cluster.supervisor import Supervisor
    from miniraft.local.cluster import LocalCluster
    from miniraft.local.layout import ClusterLayout


class Extension:
    """The part that exists whether the cluster runs or not. Every subcommand imports it, so it is light."""

    options: Sequence[click.Option] = ()  # of `miniraft cluster`; `values` has them by name
    commands: Sequence[click.Command] = ()  # further subcommands

    def check(self, values: Mapping[str, Any]) -> None:
        """Checks the options, before anything is deleted or created."""

    def prepare(self, cluster: LocalCluster, values: Mapping[str, Any]) -> Running | None:
        """Returns what is to run with the cluster, if anything. The members have not started yet."""
        return None

    def environment(self, layout: ClusterLayout) -> dict[str, str]:
        """Returns further variables for `miniraft cluster env`. PATH is appended to the shell's."""
        return {}

    def wipe(self, layout: ClusterLayout) -> None:
        """Deletes its files, for --fresh."""

    def log_file(self, layout: ClusterLayout, name: str) -> Path | None:
        """Returns the log for `miniraft cluster logs NAME`, if the name is one of its own."""
        return None

    def restore_flags(self, layout: ClusterLayout) -> list[str]:
        """Returns further flags of `etcdutl-py snapshot restore`."""
        return []


class Running:
    """The part that starts and stops with the cluster."""

    name = ""  # its key in `miniraft cluster status --json`
    # Additions to the page, by the path of their URL; see `Offer`
    files: Mapping[str, Path] = {}
    modules: Sequence[str] = ()
    posts: Mapping[str, Callable[[bytes], Awaitable[dict[str, Any]]]] = {}

    async def start(self, host: Supervisor) -> None:
        """Starts, after the members' processes, without waiting for anything.

        It may use the host's `cluster`, `source`, `execute`, `record` and `line`.
        """

    async def shut_down(self) -> None:
        """Stops, before the members do. It may be called again, and without `start`."""

    def kill_all(self) -> None:
        """Kills its processes, which ends a slow shutdown."""

    def owns(self, command: str, target: str) -> bool:
        """Returns whether a command is for it, and not for a member."""
        return False

    async def execute(self, command: str, target: str) -> str:
        """Carries out a command that it owns, and returns a text with the result."""
        raise NotImplementedError

    def lines(self) -> list[str]:
        """Returns lines for the terminal and for `miniraft cluster status`."""
        return []

    def status(self) -> Any:
        """Returns its status as JSON."""
        return None
