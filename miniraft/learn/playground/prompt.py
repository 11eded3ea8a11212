"""The web UI's command line: the real etcdctl-py for the simulated members, and `miniraft cluster`."""

from __future__ import annotations

import re
import shlex
from functools import partial
from io import BytesIO, RawIOBase
from random import Random
from typing import TYPE_CHECKING, Any, cast

from etcdctl_py.cli import run
from miniraft.cli.console import Console, to_bytes, to_text
from miniraft.cli.failure import ExitCode
from miniraft.cli.invocation import TOOLS, run_tool
from miniraft.common.tasks import InlineFuture, InlineTask
from miniraft.learn.playground.other_programs import CLUSTER_COMMANDS, PROGRAMS, run_other
from miniraft.learn.playground.rerun import MAX_ANSWERS, Program
from miniraft.local.state import ClusterError
from miniraft.sim.programs.client_network import ClientNetwork

if TYPE_CHECKING:
    from collections.abc import Callable
    from typing import BinaryIO

    from miniraft.learn.playground.cluster import TabCluster
    from miniraft.learn.playground.rerun import Attempt

_PROGRAMS = ("etcdctl", "etcdctl-py")
_SHELL_PROMPT = re.compile(r"^\$ ", re.MULTILINE)  # pasted with a command
_NEXT_COMMAND = re.compile(r'\n(?=(?:\S*/)?(?:etcd[cu]tl(?:-py)? |miniraft |eval "))')
_OWN_MACHINE = re.compile(r"(--endpoints[= ]|ETCDCTL_ENDPOINTS=)(https?://)?(127\.0\.0\.1|localhost)")
_UNSUPPORTED = (ImportError, OSError, RuntimeError)  # compiled modules, files and processes, threads
_MAX_OUTPUT_CHARACTERS = 20_000
_NO_FILES = (
    "snapshots need files, which a browser tab does not have; use a cluster on your machine: miniraft cluster"
)
_NO_SHELL = "this is no shell, so it keeps no variable; run the command alone, and copy what it prints"
_TOO_LONG = f"stopped after {MAX_ANSWERS:,} answers, the most that a command gets in a tab; run it again\n"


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
    """Runs command lines, one at a time."""

    def __init__(self, cluster: TabCluster) -> None:
        self.output = ""  # the end of all that was typed and printed
        self.printed = ""  # the same, since the web UI last took it
        self._cluster = cluster
        self._world = cluster.world
        self._interrupt: Callable[[], None] | None = None  # for the running command
        self._is_interrupted = False
        self._random = Random("prompt")

    @property
    def is_running(self) -> bool:
        """Whether a command is running."""
        return self._interrupt is not None

    def print(self, text: str) -> None:
        """Adds to the output."""
        self.output = (self.output + text)[-_MAX_OUTPUT_CHARACTERS:]
        self.printed = (self.printed + text)[-_MAX_OUTPUT_CHARACTERS:]

    async def run(self, text: str) -> int:
        """Runs a line such as `etcdctl get greeting` or `get greeting`. Returns the last exit code.

        Further lines are its standard input, up to one that begins with a program, as in a pasted block.
        Variables may be set before a command, as in a shell.
        """
        code = 0
        self._is_interrupted = False
        for command in _NEXT_COMMAND.split(_SHELL_PROMPT.sub("", text) if text.startswith("$ ") else text):
            if not self._is_interrupted:
                code = await self._run_one(command)
        return code

    async def _run_one(self, text: str) -> int:
        self.print(f"$ {text}\n")
        line, _, rest = text.partition("\n")
        names = [member.name for member in self._cluster.source.view().members if member.is_voter]
        environment = {"ETCDCTL_ENDPOINTS": ",".join(f"{name}:2379" for name in names)}
        try:
            words = shlex.split(line)
        except ValueError as error:
            return self._refuse(f"{error}: a quote is not closed")
        while words and "=" in words[0]:
            name, _, value = words.pop(0).partition("=")
            if value.startswith(("$(", "(")):
                return self._refuse(_NO_SHELL)
            environment[name] = value
        if words and words[0] in CLUSTER_COMMANDS:
            words = ["miniraft", "cluster", *words]
        program = words[0].rpartition("/")[2] if words else ""  # of .venv/bin/miniraft
        is_tool = program == "miniraft" and any(word in TOOLS for word in words[1:2])
        if program in PROGRAMS and not is_tool:
            return await self._run_other(program, words[1:])
        if program in _PROGRAMS or is_tool:
            del words[0]
        if next((word for word in words if not word.startswith("-")), "") == "snapshot":
            return self._refuse(_NO_FILES)
        if _OWN_MACHINE.search(line):
            return self._refuse("the members of this tab have names, and no TLS; write --endpoints=n1")
        if any(word.startswith("--endpoints") for word in words):
            del environment["ETCDCTL_ENDPOINTS"]  # because etcdctl refuses to have both
        return await self._execute(partial(self._main, words, rest, environment))

    def interrupt(self) -> None:
        """Interrupts the running command, like Ctrl-C."""
        if self._interrupt is not None:
            self._is_interrupted = True
            self._interrupt()

    async def _run_other(self, program: str, words: list[str]) -> int:
        """Runs a command other than etcdctl, prints its output, and returns its exit code.

        As in a real shell, an interrupt ends only the waiting: the cluster finishes what it has begun.
        """
        result: InlineFuture[str | None] = InlineFuture()
        self._interrupt = partial(result.resolve, None)
        InlineTask(
            run_other(self._cluster, program, words),
            lambda text, error: result.fail(error) if error else result.resolve(text),
        )
        try:
            text = await result
        except ClusterError as error:
            return self._refuse(str(error))
        finally:
            self._interrupt = None
        if text is None:
            return int(ExitCode.CTRL_C)
        self.print(f"{text}\n")
        return 0

    async def _execute(self, main: Callable[[Attempt], int]) -> int:
        network, exhausted = ClientNetwork(self._world, self._random), partial(self.print, _TOO_LONG)
        program = Program(main, self._world.scheduler, network, self._random.random(), exhausted)
        self._interrupt = program.interrupt
        program.run()
        code = await program.ended
        self._interrupt = None
        await network.close()
        return code

    def _main(self, words: list[str], stdin: str, environment: dict[str, str], attempt: Attempt) -> int:
        output = cast("BinaryIO", _Printed(lambda text: attempt.once(partial(self.print, text))))
        console = Console(BytesIO(to_bytes(stdin)), output, output, dict(environment), attempt.connect)
        try:
            start = run_tool if words and words[0] in TOOLS else run
            return int(start([to_text(word.encode()) for word in words], console))
        except KeyboardInterrupt:
            return int(ExitCode.CTRL_C)
        except _UNSUPPORTED as error:
            console.error_line(f"this command does not work in a browser: {error}")
            return int(ExitCode.ERROR)

    def _refuse(self, reason: str) -> int:
        self.print(f"{reason}\n")
        return int(ExitCode.ERROR)
