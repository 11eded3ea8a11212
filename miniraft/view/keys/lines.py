"""The commands that the page offers to copy. They reach the same cluster in a new terminal too."""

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
    """Returns the viewer's options. A local cluster's are variables, as `miniraft cluster env` sets them."""
    if access.options is not None:
        return access.options
    files = zip(("cacert", "cert", "key"), access.tls.files, strict=True)
    given = {"endpoints": list(urls)} | {name: str(file) for name, file in files if file}
    return Options(_INITIAL | given, frozenset(given), frozenset(given))


class Lines:
    """`container` is the command that runs a program in the viewer's container, if it is in one."""

    def __init__(self, options: Options, container: str, *, is_backup: bool) -> None:
        self.is_backup = is_backup
        self._options, self._container = options, container
        # Its streams tell whether the program must be found on this machine's PATH.
        is_local = not container and sys.stdout is not None
        self._console = Console(BytesIO(), sys.stdout.buffer if is_local else BytesIO(), BytesIO(), {})

    def command(self, selection: Selection, name: str, *flags: str) -> str:
        """Returns a command for some keys; empty if no shell can name them."""
        return self._line(self._options, selection, name, *flags)

    def revert(self, selection: Selection, revision: int, *flags: str) -> str:
        """Returns the command that goes back. A backup is only its source: the target is the shell's."""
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
        """Returns the command that examines the cluster."""
        return self._placed(command_line(self._console, self._options, ["doctor"]))

    def remedy(self, command: Command) -> str:
        """Returns a command of one of doctor's findings."""
        from miniraft.tools.doctor.command import line_of

        line = line_of(self._console, self._options, command)
        return self._placed(line) if command.endpoints else line

    def _line(self, options: Options, selection: Selection, name: str, *flags: str) -> str:
        if b"\0" in selection.name:  # bash would cut the word there, and name other keys
            return ""
        return self._placed(command_line(self._console, options, selection.words(name, *flags)))

    def _placed(self, line: str) -> str:
        return f"{self._container} env {line}" if self._container else line
