"""Runs the command of `lock`, and ends it before another holder of the lock can begin.

With the default TTL of 10 s, suppose that the last successful renewal was sent at 0 s. The lease is then
certain to last until 10 s. So the command gets SIGTERM at 8 s, and SIGKILL at 9.5 s.
"""

from __future__ import annotations

import os
import signal
import subprocess
import time
from contextlib import ExitStack, contextmanager, suppress
from typing import TYPE_CHECKING

from etcdctl_py import process_tree
from miniraft.cli.failure import CommandError
from miniraft.common.child_python import module_command
from miniraft.common.system import IS_WINDOWS, clock

if TYPE_CHECKING:
    from collections.abc import Iterator

    from miniraft.cli.console import Console
    from miniraft.client import Sync
    from miniraft.client.leases.lock import Place

_POLL_SECONDS = 0.05
_TERMINATE_SHARE = 0.2  # of the TTL, which is left at that time
_KILL_SHARE = 0.05
_AFTER_KILL_SECONDS = 5.0
_FROM_KEYBOARD = ("SIGINT", "SIGQUIT")
_PASSED_ON = (*_FROM_KEYBOARD, "SIGTERM", "SIGHUP", "SIGUSR1", "SIGUSR2")


def run_locked(console: Console, place: Place[Sync], words: list[str], variables: dict[str, bytes]) -> int:
    """Runs a command while `place` is held, and returns its exit code.

    Raises CommandError if it cannot be started, or had to be stopped.
    """
    with ExitStack() as cleanup:
        signals = _collect_signals() if console.uses_process_streams else []
        with console.starting(words, variables) as arguments:
            has_guard = console.uses_process_streams and not IS_WINDOWS
            guard = cleanup.enter_context(_guarding()) if has_guard else None
            command = _Command(console, subprocess.Popen(**arguments), guard)
        cleanup.callback(command.kill)
        ticket = place._ticket
        while ticket.remaining > _TERMINATE_SHARE * ticket.ttl:
            while signals:
                command.pass_on(signals.pop(0))
            if command.wait(_POLL_SECONDS):
                return command.exit_code
        reason = place.trouble or "no member has renewed it in time"
        if grace_seconds := max(ticket.remaining - _KILL_SHARE * ticket.ttl, 0):
            command.terminate()
            command.wait(grace_seconds)
        command.kill()
        outcome = "was stopped" if command.wait(_AFTER_KILL_SECONDS) else "could not be stopped"
    raise CommandError("session expired", notes=(f"The lock is lost ({reason}), and the command {outcome}.",))


class _Command:
    """A running command. After a signal, it has ended only once the processes that it had then have ended.

    Otherwise SIGTERM would end only the shell of `sh -c 'backup; report'`, and the backup would run on.
    """

    def __init__(
        self, console: Console, process: subprocess.Popen[bytes], guard: subprocess.Popen[bytes] | None
    ) -> None:
        self._console = console
        self._process = process
        self._guard = guard
        self._processes: set[int] = set()  # those that are waited for
        self._is_terminated = False
        self._has_exited = False
        self._remember({process.pid})

    @property
    def exit_code(self) -> int:
        """The exit code, or the negative number of the signal that has ended it."""
        return self._process.returncode

    def pass_on(self, number: int) -> None:
        """Sends a signal to the command, unless it has got that from the terminal too."""
        if IS_WINDOWS:  # where Ctrl-C reaches all programs of a console
            return
        self._refresh()
        if signal.Signals(number).name not in _FROM_KEYBOARD or not _is_in_foreground():
            process_tree.send(self._processes if self._has_exited else {self._process.pid}, number)

    def terminate(self) -> None:
        """Asks all of its processes to end, once."""
        if IS_WINDOWS:
            self._process.terminate()
        elif not self._is_terminated:
            self._is_terminated = True
            self._refresh()
            process_tree.send(self._processes, signal.SIGTERM)

    def kill(self) -> None:
        """Kills those of its processes that are left."""
        if IS_WINDOWS:
            self._process.kill()
        else:
            process_tree.kill(self._processes)

    def wait(self, seconds: float) -> bool:
        """Waits at most `seconds` for the end; returns whether it has come."""
        deadline = clock() + seconds
        if not self._has_exited:
            try:
                output = self._process.communicate(timeout=seconds)
            except subprocess.TimeoutExpired:
                # The id of a child that has ended may soon be that of an unrelated process.
                children = self._processes - {self._process.pid}
                self._remember({self._process.pid, *filter(process_tree.exists, children)})
                return False
            self._has_exited = True
            self._remember(self._processes - {self._process.pid})
            self._console.pass_on(*output)
            self.terminate()
        while self._refresh() and clock() < deadline:
            time.sleep(_POLL_SECONDS)
        return not self._processes

    def _refresh(self) -> set[int]:
        self._remember(process_tree.with_descendants(self._processes))
        return self._processes

    def _remember(self, processes: set[int]) -> None:
        if processes != self._processes and self._guard and self._guard.stdin:
            with suppress(BrokenPipeError):  # somebody has killed the guard
                self._guard.stdin.write(f"{' '.join(map(str, processes))}\n".encode())
        self._processes = processes


@contextmanager
def _guarding() -> Iterator[subprocess.Popen[bytes]]:
    """Yields the process that kills the command if this one dies. The terminal's signals do not reach it."""
    with subprocess.Popen(
        module_command(process_tree.__name__),
        bufsize=0,
        stdin=subprocess.PIPE,
        stdout=subprocess.DEVNULL,
        start_new_session=True,
    ) as guard:
        try:
            yield guard
        finally:
            guard.kill()


def _collect_signals() -> list[int]:
    """Returns a list to which this process's signals are added from now on, instead of ending it."""
    received: list[int] = []
    for number in signal.Signals:
        if number.name in _PASSED_ON and signal.getsignal(number) != signal.SIG_IGN:  # as under `nohup`
            signal.signal(number, lambda number, _frame: received.append(number))
    return received


def _is_in_foreground() -> bool:
    with suppress(OSError), open("/dev/tty", "rb", buffering=0) as terminal:  # noqa: PTH123
        return os.tcgetpgrp(terminal.fileno()) == os.getpgrp()
    return False
