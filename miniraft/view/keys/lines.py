"""Builds the shell commands that the key browser offers to copy.

They include the connection settings, so they reach the same cluster from a new terminal.
"""

from __future__ import annotations

import sys
from io import BytesIO
from typing import TYPE_CHECKING, Any

from miniraft.cli.command_lines import command_line, settings
from miniraft.cli.console import Console
from miniraft.cli.options import GLOBAL_FLAGS, Options

if TYPE_CHECKING:
    from collections.abc import Sequence

    from miniraft.cli.keys.selection import Selection
    from miniraft.tools.doctor import Command
    from miniraft.view.sources.caller import Access

_INITIAL: dict[str, Any] = {flag.long: flag.initial for flag in GLOBAL_FLAGS}


def options_of(access: Access, urls: Sequence[str]) -> Options:
    """Returns the viewer's etcdctl options.

    A local cluster has none, so they are built as the variables that `miniraft cluster env` would set.
    """
    if access.options is not None:
        return access.options
    files = zip(("cacert", "cert", "key"), access.tls.files, strict=True)
    given = {"endpoints": list(urls)} | {name: str(file) for name, file in files if file}
    return Options(_INITIAL | given, frozenset(given), frozenset(given))


class Lines:
    """Builds command lines for the viewed cluster.

    `container` is the command prefix that runs a program in the viewer's container, if it is in one.
    """

    def __init__(self, options: Options, container: str, *, is_backup: bool) -> None:
        self.is_backup = is_backup
        self._options = options
        self._container = container
        # Its streams tell whether the program must be found on this machine's PATH.
        is_local = not container and sys.stdout is not None
        self._console = Console(BytesIO(), sys.stdout.buffer if is_local else BytesIO(), BytesIO(), {})

    def command(self, selection: Selection, name: str, *flags: str) -> str:
        """Returns the command line that runs the command `name` on the selected keys.

        Returns "" if the key contains a NUL byte, which no shell can pass.
        """
        return self._line(self._options, selection, name, *flags)

    def revert(self, selection: Selection, revision: int, *flags: str) -> str:
        """Returns the `revert` command line that restores the selected keys to a revision.

        If a backup is viewed, the command reads from it (`--from`) and writes to the shell's own endpoints.
        `flags` are appended to it.
        """
        words = ("revert", "--to-rev", str(revision), *flags)
        if not self.is_backup:
            return self.command(selection, *words)
        found = settings(self._options)
        source = [f"--from={found.get('endpoints', '')}"]
        source += [
            f"--from-{name}={found[name]}" for name in ("cacert", "cert", "key", "user") if name in found
        ]
        return self._line(Options(_INITIAL | {"endpoints": []}), selection, *words, *source)

    def doctor(self) -> str:
        """Returns the `miniraft doctor` command line for the cluster."""
        return self._placed(command_line(self._console, self._options, ["doctor"]))

    def remedy(self, command: Command) -> str:
        """Returns the shell line for a command that one of doctor's findings recommends."""
        from miniraft.tools.doctor.command import line_of

        line = line_of(self._console, self._options, command)
        return self._placed(line) if command.endpoints else line

    def _line(self, options: Options, selection: Selection, name: str, *flags: str) -> str:
        if b"\0" in selection.name:  # bash would cut the word there, and name other keys
            return ""
        return self._placed(command_line(self._console, options, selection.words(name, *flags)))

    def _placed(self, line: str) -> str:
        return f"{self._container} env {line}" if self._container else line
