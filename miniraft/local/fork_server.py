"""Starts processes by forking a prepared one, because starting Python takes longer than starting a member.

The fork server answers each line of JSON with a line of JSON. When its input is closed, it kills all its
children and exits, so that none survives the process that asked for it.
"""

from __future__ import annotations

import contextlib
import gc
import importlib
import json
import os
import runpy
import signal
import subprocess
import sys
import threading
import traceback
from typing import TYPE_CHECKING, Any

from miniraft.common import system
from miniraft.common.child_python import python_command
from miniraft.local.state import ClusterError

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence
    from pathlib import Path

MINIRAFT = (sys.executable, "-m", "miniraft")
# Imported before forking. Members would otherwise import some of them only if their flags need them.
_MEMBER_NEEDS = (
    "cryptography.x509",
    "cryptography.hazmat.primitives.serialization",
    "encodings.idna",
    "miniraft.server.config.load",
    "miniraft.server.start.statefulset_heal",
    "miniraft.server.server",
    "uvloop",
)
_MAX_TITLE_BYTES = 4000  # space for a member's command line, as shown by `ps`
# Blocked in the fork server. If they are sent to all processes, the members should shut down cleanly, and not
# be killed because their parent has exited.
_FOR_MEMBERS = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)


class ForkServer:
    """Starts and controls the fork server. Process ids remain valid until `exit_code` has returned a code.

    `ended` is a non-blocking file descriptor that becomes readable whenever a process may have exited.
    """

    def __init__(self) -> None:
        environment = {name: value for name, value in os.environ.items() if not name.startswith("ETCD_")}
        self._lock = threading.Lock()
        self._has_children = False
        self.ended, notify = os.pipe()
        os.set_blocking(self.ended, False)
        main = f"from {__name__} import main; main({notify})"
        self._process = subprocess.Popen(
            python_command(main, " " * _MAX_TITLE_BYTES),
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            env=environment | {"PYTHONUNBUFFERED": "1"},
            pass_fds=(notify,),
            start_new_session=True,  # Ctrl-C goes to the calling process only, not to each member
        )
        os.close(notify)

    def start(
        self, command: Sequence[str], log_file: Path, environment: Mapping[str, str] | None = None
    ) -> int:
        """Starts a program that appends its output to a file; returns its process id. Raises ClusterError.

        Without an `environment`, it gets the one that the fork server was started in, less etcd's variables,
        and a module of this Python, such as MINIRAFT, runs in the forked process itself.
        """
        self._has_children = True
        try:
            answer = self._ask(
                "start", [*map(str, command)], str(log_file), environment and dict(environment)
            )
        except (OSError, ValueError):
            raise ClusterError("the process that starts the others has exited; restart the cluster") from None
        if isinstance(answer, str):
            raise ClusterError(f"cannot start a process: {answer}")
        return int(answer)

    def send(self, pid: int, number: signal.Signals) -> None:
        """Sends a signal, unless the process has exited."""
        with contextlib.suppress(OSError, ValueError):
            self._ask("send", pid, int(number))

    def exit_code(self, pid: int) -> int | None:
        """Returns the exit code of a process, or the negative signal that killed it; None while it runs."""
        try:
            code = self._ask("exit_code", pid)
        except (OSError, ValueError):
            return -signal.SIGKILL  # its processes are killed when the fork server exits
        return None if code is None else int(code)

    def close(self) -> None:
        """Kills every process."""
        if not self._has_children:
            self._process.kill()  # it may still be importing modules
        self._process.communicate()
        os.close(self.ended)

    def _ask(self, *request: object) -> Any:
        """Sends a request, returns the reply. Raises OSError or ValueError if the fork server has exited."""
        if self._process.stdin is None or self._process.stdout is None:
            raise RuntimeError("the fork server was started without pipes")
        with self._lock:
            self._process.stdin.write(json.dumps(request).encode() + b"\n")
            self._process.stdin.flush()
            return json.loads(self._process.stdout.readline())


class _Children:
    """The fork server's side: a method for each request."""

    def __init__(self, notify: int) -> None:
        self._notify = notify
        self._exit_codes: dict[int, int | None] = {}  # None while it runs

    def start(self, command: list[str], log_file: str, environment: dict[str, str] | None) -> int | str:
        """Starts a process, and returns its id, or an error text."""
        parent = os.getpid()
        try:
            log = os.open(log_file, os.O_WRONLY | os.O_APPEND | os.O_CREAT, 0o600)
            try:
                pid = os.fork()
                if pid == 0:
                    os.close(self._notify)
                    _become(parent, command, log, environment)
            finally:
                os.close(log)
        except OSError as error:
            return str(error)
        self._exit_codes[pid] = None
        return pid

    def send(self, pid: int, number: int) -> None:
        if self.exit_code(pid) is None:
            os.kill(pid, number)

    def exit_code(self, pid: int) -> int | None:
        if self._exit_codes[pid] is None:
            ended, status = os.waitpid(pid, os.WNOHANG)
            if ended:
                self._exit_codes[pid] = os.waitstatus_to_exitcode(status)
        return self._exit_codes[pid]

    def end(self) -> None:
        signal.set_wakeup_fd(-1)  # the reading end of the pipe may be closed
        running = [pid for pid, code in self._exit_codes.items() if code is None]
        for pid in running:
            os.kill(pid, signal.SIGKILL)
        for pid in running:
            os.waitpid(pid, 0)


def _become(parent: int, command: list[str], log: int, environment: dict[str, str] | None) -> None:
    """Runs a program in the forked process. Does not return.

    Its output goes to the descriptor `log`, and it ends with the process `parent`.
    """
    code: object = 1
    try:
        signal.set_wakeup_fd(-1)
        signal.signal(signal.SIGCHLD, signal.SIG_DFL)
        signal.pthread_sigmask(signal.SIG_UNBLOCK, _FOR_MEMBERS)
        system.die_with_parent(parent)
        nothing = os.open(os.devnull, os.O_RDONLY)
        for number, file in enumerate((nothing, log, log)):
            os.dup2(file, number)
        for file in (nothing, log):
            os.close(file)
        if environment is None and tuple(command[:2]) == MINIRAFT[:2]:
            sys.argv = command[2:]
            system.set_title(sys.argv)
            runpy.run_module(sys.argv[0], run_name="__main__")
            code = 0
        else:
            code = _execute(command, environment)
    except SystemExit as end:
        code = end.code
    except BaseException:  # noqa: BLE001 (the log gets it)
        traceback.print_exc()
    finally:
        os._exit(code if isinstance(code, int) else 1)


def _execute(command: list[str], environment: dict[str, str] | None) -> int:
    """Replaces this process. Returns only if that fails, with the exit code that a shell would have."""
    for number in (signal.SIGPIPE, signal.SIGXFSZ):  # Python ignores them, and a program would inherit that
        signal.signal(number, signal.SIG_DFL)
    try:
        os.execvpe(command[0], command, os.environ if environment is None else environment)  # noqa: S606
    except OSError as error:
        print(f"cannot run {command[0]}: {error.strerror}", flush=True)
    return 126


def main(notify: int) -> None:
    """Serves requests until standard input is closed. Writes a byte to `notify` whenever a child exits."""
    signal.pthread_sigmask(signal.SIG_BLOCK, _FOR_MEMBERS)
    system.set_title(("miniraft: fork server",))
    os.set_blocking(notify, False)
    signal.signal(signal.SIGCHLD, lambda *_: None)  # without a handler, nothing is written to `notify`
    signal.set_wakeup_fd(notify, warn_on_full_buffer=False)
    gc.disable()  # importing creates hardly any garbage
    for module in _MEMBER_NEEDS:
        importlib.import_module(module)
    gc.freeze()  # keeps the collector from writing to memory that is shared with the members
    gc.enable()
    children = _Children(notify)
    try:
        for line in sys.stdin:
            name, *arguments = json.loads(line)
            print(json.dumps(getattr(children, name)(*arguments)), flush=True)
    finally:
        children.end()
