"""The page's command line: the real etcdctl-py, with a client for the simulated members."""

from __future__ import annotations

import shlex
from io import BytesIO, RawIOBase
from random import Random
from typing import TYPE_CHECKING, Any, cast

from etcdctl_py.cli import run
from etcdctl_py.console import Console, to_bytes, to_text
from etcdctl_py.failure import ExitCode
from miniraft.sim.client_network import ClientNetwork
from miniraft.sim.virtual_thread import VirtualThread

if TYPE_CHECKING:
    from collections.abc import Callable
    from typing import BinaryIO

    from miniraft.client.transport import Runtime, Transport
    from miniraft.playground.cluster import TabCluster

_PROGRAMS = ("etcdctl", "etcdctl-py")
_UNSUPPORTED = (ImportError, OSError, RuntimeError)  # compiled modules, files and processes, threads
_MAX_OUTPUT_CHARACTERS = 20_000
_NO_FILES = (
    "snapshots need files, which a browser tab does not have; use a cluster on your machine: miniraft cluster"
)


class _Printed(RawIOBase):
    """Standard output and error."""

    def __init__(self, show: Callable[[str], None]) -> None:
        self._show = show

    def writable(self) -> bool:
        return True

    def write(self, data: Any) -> int:
        self._show(bytes(data).decode("utf-8", "replace"))
        return len(data)


class Prompt:
    """Runs command lines, one at a time. `wait` lets the run make one step."""

    def __init__(self, cluster: TabCluster, wait: Callable[[], None]) -> None:
        self.is_running = False
        self.started_us = 0  # of the last command
        self.output = ""  # the end of all that was typed and printed
        self.printed = ""  # the same, since the page last took it
        self._cluster = cluster
        self._world = cluster.world
        self._wait = wait
        self._is_interrupted = False
        self._output = cast("BinaryIO", _Printed(self.print))
        self._random = Random("prompt")

    def print(self, text: str) -> None:
        """Adds to the output."""
        self.output = (self.output + text)[-_MAX_OUTPUT_CHARACTERS:]
        self.printed = (self.printed + text)[-_MAX_OUTPUT_CHARACTERS:]

    def run(self, text: str) -> int:
        """Runs a line such as `etcdctl get greeting` or `get greeting`. Further lines are its standard input.

        Variables may be set before the command, as in a shell. Returns its exit code.
        """
        self.print(f"$ {text}\n")
        self.is_running, self._is_interrupted, self.started_us = True, False, self._world.scheduler.now_us
        try:
            return self._run(text)
        finally:
            self.is_running = False

    def _run(self, text: str) -> int:
        line, _, rest = text.partition("\n")
        names = [member.name for member in self._cluster.view().members if member.is_voter]
        environment = {"ETCDCTL_ENDPOINTS": ",".join(f"{name}:2379" for name in names)}
        try:
            words = shlex.split(line)
        except ValueError as error:
            return self._refuse(f"{error}: a quote is not closed")
        while words and "=" in words[0]:
            name, _, value = words.pop(0).partition("=")
            environment[name] = value
        if words and words[0] in _PROGRAMS:
            del words[0]
        if next((word for word in words if not word.startswith("-")), "") == "snapshot":
            return self._refuse(_NO_FILES)
        if any(word.startswith("--endpoints") for word in words):
            del environment["ETCDCTL_ENDPOINTS"]  # because etcdctl refuses to have both
        console = Console(BytesIO(to_bytes(rest)), self._output, self._output, environment, self._connect)
        try:
            return int(run([to_text(word.encode()) for word in words], console))
        except KeyboardInterrupt:
            return int(ExitCode.CTRL_C)
        except _UNSUPPORTED as error:
            return self._refuse(f"this command does not work in a browser: {error}")

    def interrupt(self) -> None:
        """Interrupts the running command, like Ctrl-C."""
        self._is_interrupted = True

    def _wait_or_interrupt(self) -> None:
        self._wait()
        if self._is_interrupted:
            raise KeyboardInterrupt

    def _refuse(self, reason: str) -> int:
        self._output.write(to_bytes(f"{reason}\n"))
        return int(ExitCode.ERROR)

    def _connect(self) -> tuple[Transport, Runtime]:
        runtime = VirtualThread(self._world.scheduler, self._random, self._wait_or_interrupt)
        return ClientNetwork(self._world, self._random), runtime
