"""Processes that outlive the one that starts them."""

from __future__ import annotations

import subprocess
import tempfile
import threading
from pathlib import Path
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Sequence

# Waits for a line or for the parent's exit. Retries, because exiting servers may still be writing.
_REMOVE_AFTERWARDS = 'read -r _; for _ in 1 2 3 4 5 6 7 8 9; do rm -rf "$0" && break; sleep 0.2; done'


def start_detached(command: Sequence[str], log_file: Path, directory: Path, lock: int) -> None:
    """Starts a program in the background, in a directory. It holds the open file `lock` until it ends."""
    with log_file.open("a") as log:
        process = subprocess.Popen(
            command,
            stdin=subprocess.DEVNULL,
            stdout=log,
            stderr=log,
            cwd=directory,
            pass_fds=(lock,),
            start_new_session=True,
        )
    threading.Thread(target=process.wait, daemon=True).start()  # no zombie, if this process lives longer


class ScratchDirectory:
    """A new directory that exists until `remove` is called or this process ends, even by kill -9."""

    def __init__(self) -> None:
        self.path = Path(tempfile.mkdtemp(prefix="miniraft-"))
        self._remover = subprocess.Popen(
            ["/bin/sh", "-c", _REMOVE_AFTERWARDS, self.path],
            stdin=subprocess.PIPE,
            stdout=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
            start_new_session=True,  # so that Ctrl-C does not reach it
        )

    def remove(self) -> None:
        """Removes the directory and its contents. Further calls do nothing."""
        if self._remover.returncode is None:
            self._remover.communicate(b"\n")
