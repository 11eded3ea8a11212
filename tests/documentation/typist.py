"""Runs the commands of a documentation page in order, as a reader would type them.

    python -m tests.documentation.typist PAGE FOLDER [SECTION]

The variable MINIRAFT_SHELL names the shell, bash or zsh. FOLDER is a clone of the repository. With a SECTION,
only that section and the text before the first section are run. A page that links to "A local cluster" in
install.md begins with the commands of that section.

Programs that occupy their terminal (a cluster, a member) run in a separate one until the end, and
are stopped by the same key as by a user. Exits with 1 and a report if a result differs from the page.
"""

import contextlib
import fcntl
import os
import re
import select
import signal
import struct
import subprocess
import sys
import termios
import threading
import time
from pathlib import Path

from tests.documentation.pages import blocks, is_transcript, matches
from tests.support.patience import PATIENCE_SECONDS
from tests.support.terminal import IN_TERMINAL

TIMEOUT_SECONDS = 500  # an image may have to be built
_INSTALL = Path(__file__).parents[2] / "docs" / "install.md"
_CLUSTER = re.compile(r"make cluster\b|miniraft cluster( -.*)?$")
_MEMBER = re.compile(r"(.*; |set -a; .* && )?(miniraft|etcd)( -.*| gateway .*)?$", re.DOTALL)
_WATCHER = re.compile(r"etcdctl(-py)? (watch|elect|lock \S+$)|docker compose logs -f")
_NORMAL_EXITS = (
    "has been removed from cluster",
    "github.com/docker/compose/pkg/compose.(*monitor).Start(",  # its `logs -f` may crash when containers end
)
_READY = ("ready to serve client requests", "ready to proxy client requests")
_WITHOUT_SETTINGS = {"bash": ("bash", "--noprofile", "--norc", "--noediting"), "zsh": ("zsh", "--no-rcs")}
_WITHOUT_PROMPT = {
    "bash": "PS1= PS2=; unset HISTFILE PROMPT_COMMAND",
    "zsh": "PS1= PS2=; unsetopt zle prompt_cr prompt_sp",
}


def chosen_shell(default):
    """Returns the shell to type into; MINIRAFT_SHELL chooses one for all pages."""
    return os.environ.get("MINIRAFT_SHELL", default)


class Broken(Exception):
    """A result differs from the page."""


class Shell:
    """The shell of one terminal, which keeps its variables.

    It is interactive, because a prompt reads `#` and `!` otherwise than a script does. Commands get no input.
    """

    def __init__(self, directory, environment, default="bash"):
        self.name = chosen_shell(default)
        self._mark = f"--- {os.getpid()} ended with"
        self._process = subprocess.Popen(
            [*_WITHOUT_SETTINGS[self.name], "-i", "-s"],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            cwd=directory,
            env=environment,
            start_new_session=True,  # or it would take over the terminal of the tests
        )
        self.run(f"{_WITHOUT_PROMPT[self.name]}; VIRTUAL_ENV_DISABLE_PROMPT=1")

    def run(self, command, timeout_seconds=TIMEOUT_SECONDS):
        """Runs a command; returns its exit code and output."""
        line = f"{{ {command}\n}} </dev/null\ncode=$?; echo; echo '{self._mark}' $code\n"
        self._process.stdin.write(line.encode())
        self._process.stdin.flush()
        output, deadline = b"", time.monotonic() + timeout_seconds
        end = re.compile(rf"\n{self._mark} (\d+)\n$".encode())
        while not (found := end.search(output)):
            left = deadline - time.monotonic()
            if left <= 0 or not select.select([self._process.stdout], [], [], left)[0]:
                raise Broken(f"not finished within {timeout_seconds} s:\n{output.decode(errors='replace')}")
            if not (more := os.read(self._process.stdout.fileno(), 65536)):
                raise Broken(f"the shell has exited:\n{output.decode(errors='replace')}")
            output += more
        return int(found[1]), output[: found.start()].decode(errors="replace")

    def close(self):
        """Exits the shell."""
        self._process.stdin.close()
        self._process.wait(TIMEOUT_SECONDS)
        self._process.stdout.close()


class OccupiedTerminal:
    """A terminal that is occupied by a program. Its output is read continuously."""

    def __init__(self, shell, words, environment, directory, leave, rows=24):
        self.words = words
        self._leave = leave  # the key that stops the program
        self._master, slave = os.openpty()
        fcntl.ioctl(slave, termios.TIOCSWINSZ, struct.pack("HHHH", rows, 80, 0, 0))
        self._process = subprocess.Popen(
            [sys.executable, "-c", IN_TERMINAL, *_WITHOUT_SETTINGS[shell], "-c", words],
            stdin=slave,
            stdout=slave,
            stderr=slave,
            env=environment,
            cwd=directory,
            start_new_session=True,
        )
        os.close(slave)
        self._shown = b""
        self._reader = threading.Thread(target=self._read, daemon=True)
        self._reader.start()

    def _read(self):
        with contextlib.suppress(OSError):  # EIO: the program has exited
            while data := os.read(self._master, 65536):
                self._shown = (self._shown + data)[-200_000:]

    @property
    def shown(self):
        """The end of the output."""
        return self._shown.decode(errors="replace")

    def wait_until(self, ready):
        """Waits until the output contains one of the texts."""
        deadline = time.monotonic() + TIMEOUT_SECONDS
        while ready and not any(text in self.shown for text in ready):
            if self._process.poll() is not None or time.monotonic() > deadline:
                raise Broken(f"{self.words}\nis not ready:\n{self.shown[-3000:]}")
            time.sleep(0.1)

    def close(self):
        """Stops the program. Returns a description if it did not exit normally."""
        try:
            if self._process.poll() is None:
                os.write(self._master, self._leave)
            code = self._process.wait(TIMEOUT_SECONDS)
        except subprocess.TimeoutExpired:
            os.killpg(self._process.pid, signal.SIGKILL)
            code = self._process.wait()
        self._reader.join(TIMEOUT_SECONDS)
        os.close(self._master)
        is_well = code in (0, 130, -signal.SIGINT) or any(text in self.shown for text in _NORMAL_EXITS)
        return "" if is_well else f"{self.words}\nended with {code}:\n{self.shown[-3000:]}"


class Typist:
    """Runs code blocks in several terminals."""

    def __init__(self, directory, environment, shell="bash"):
        self.directory = directory
        self.environment = environment
        self.shell = Shell(directory, environment, shell)
        self.occupied = []  # terminals
        self.printed = ""

    def run_block(self, block):
        """Runs or checks one code block."""
        if block.kind in ("sh", "console") and not block.title:
            for command in block.commands:
                print(f"$ {command.text}", flush=True)
                self.type(command)
        elif block.kind == "text" and not block.title and not matches(block.text, self.printed):
            raise Broken(f"expected output:\n{block.text}actual output:\n{self.printed}")
        elif block.kind == "python" and (name := re.match(r"# (\S+\.py)\n", block.text)):
            (self.directory / name[1]).write_text(block.text)

    def type(self, command):
        """Runs one command and checks its result."""
        words = command.text.strip()
        if command.is_after_interrupt and (problem := self.occupied.pop().close()):
            raise Broken(problem)
        if _CLUSTER.match(words):
            self._occupy(words, (" leads in term ",), b"q")
        elif _MEMBER.match(words):
            self._occupy(words, _READY, b"\x03")
        elif words.startswith("miniraft open "):
            self._occupy(words, ("Serving read-only",), b"\x03")
        elif words.startswith("curl -sSN "):
            self._occupy(words, ('"events"',), b"\x03")
        elif _WATCHER.match(words):
            self._occupy(words, (), b"\x03")
        else:
            code, self.printed = self._run_patiently(command)
            if bool(code) != command.is_refused:
                raise Broken(f"{command.text}\nended with {code}:\n{self.printed}")
            if missing := [text for text in command.prints if text not in self.printed]:
                raise Broken(f"{command.text}\ndid not print {missing}, but:\n{self.printed}")
            if command.output is not None and not is_transcript(command.output, self.printed):
                raise Broken(f"{command.text}\nshown:\n{command.output}actual output:\n{self.printed}")

    def _run_patiently(self, command):
        """Runs a command once. On a busy machine, etcdctl's five seconds may be too few for an answer."""
        if command.is_refused or "--command-timeout" in command.text:
            return self.shell.run(command.text)
        self.shell.run(f"export ETCDCTL_COMMAND_TIMEOUT={PATIENCE_SECONDS:g}s")
        result = self.shell.run(command.text)
        self.shell.run("unset ETCDCTL_COMMAND_TIMEOUT")
        return result

    def _occupy(self, words, ready, leave):
        _, path = self.shell.run('printf %s "$PATH"')
        _, variables = self.shell.run("env | grep ^ETCDCTL_ || true")
        environment = self.environment | {"PATH": path, "TERM": "xterm"}
        if words.startswith("etcdctl"):
            environment |= dict(line.split("=", 1) for line in variables.splitlines() if "=" in line)
        self.occupied.append(OccupiedTerminal(self.shell.name, words, environment, self.directory, leave))
        self.occupied[-1].wait_until(ready)

    def leave(self):
        """Stops all running programs, newest first. Raises Broken if one does not exit normally."""
        problems = [terminal.close() for terminal in reversed(self.occupied)]
        self.shell.close()
        if any(problems):
            raise Broken("\n".join(filter(None, problems)))


def run_page(page, directory, environment, section=""):
    """Runs a whole page or one section."""
    typist = Typist(directory, environment)
    try:
        if f"{_INSTALL.name}#a-local-cluster)" in page.read_text():
            for block in blocks(_INSTALL.read_text()):
                if block.section == "A local cluster":
                    typist.run_block(block)
        for block in blocks(page.read_text()):
            if block.section in (section or block.section, ""):
                print(f"--- {page.name}:{block.line} {block.section}", flush=True)
                typist.run_block(block)
    finally:
        typist.leave()


def main():
    """Runs the command; returns its exit code."""
    page, directory, *section = sys.argv[1:]
    try:
        environment = {name: value for name, value in os.environ.items() if name != "PYTHONPATH"}
        run_page(Path(page), Path(directory), environment, *section)
    except Broken as problem:
        print(f"BROKEN: {problem}")
        return 1
    return 0


if __name__ == "__main__":
    sys.exit(main())
