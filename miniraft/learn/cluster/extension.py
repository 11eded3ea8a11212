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
    """Adds options, subcommands and files to `miniraft cluster`. Its processes are a `Running` object.

    Every subcommand imports it, so it must be quick to import.
    """

    options: Sequence[click.Option] = ()  # of `miniraft cluster`; `values` has them by name
    commands: Sequence[click.Command] = ()  # further subcommands

    def check(self, values: Mapping[str, Any]) -> None:
        """Checks the options, before anything is deleted or created."""

    def check_fresh(self, layout: ClusterLayout, values: Mapping[str, Any]) -> None:
        """Checks that the extension can run beside this new cluster, before --fresh deletes the old one."""

    def prepare(self, cluster: LocalCluster, values: Mapping[str, Any]) -> Running | None:
        """Returns the extension's processes for this start, or None. The members have not started yet."""
        return None

    def environment(self, layout: ClusterLayout) -> dict[str, str]:
        """Returns further variables for `miniraft cluster env`. PATH is appended to the shell's."""
        return {}

    def wipe(self, layout: ClusterLayout) -> None:
        """Deletes the extension's files, for --fresh."""

    def log_file(self, layout: ClusterLayout, name: str) -> Path | None:
        """Returns the log file for `miniraft cluster logs NAME`, or None if NAME is not the extension's."""
        return None


class Running:
    """The processes of an extension, which start and stop with the cluster."""

    name = ""  # its key in `miniraft cluster status --json`
    # Additions to the web UI, by the path of their URL; see `Offer`
    files: Mapping[str, Path] = {}
    modules: Sequence[str] = ()
    posts: Mapping[str, Callable[[bytes], Awaitable[dict[str, Any]]]] = {}

    async def start(self, host: Supervisor) -> None:
        """Starts the extension's processes after the members', without waiting until they are ready.

        It may use the host's `cluster`, `source`, `execute`, `record` and `line`.
        """

    async def shut_down(self) -> None:
        """Stops the extension's processes, before the members. May be called again, or without `start`."""

    def kill_all(self) -> None:
        """Kills the extension's processes, which ends a slow shutdown."""

    def owns(self, command: str, target: str) -> bool:
        """Returns whether a command such as `kill node1` is for this extension, and not for a member."""
        return False

    async def execute(self, command: str, target: str) -> str:
        """Carries out a command that `owns` has accepted, and returns a text with the result."""
        raise NotImplementedError

    def lines(self) -> list[str]:
        """Returns lines for the terminal and for `miniraft cluster status`."""
        return []

    def status(self) -> Any:
        """Returns the extension's part of `miniraft cluster status --json`."""
        return None
