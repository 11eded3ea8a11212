"""Runs the command of `lock`, and ends it before another holder of the lock can begin.

With the default TTL of 10 s, suppose that the last successful renewal was sent at 0 s. The lease is then
certain to last until 10 s. So the command gets SIGTERM at 8 s, and SIGKILL at 9.5 s.
"""

from __future__ import annotations

import os
import signal
import subprocess
import time
from contextlib import ExitStack, closing, contextmanager, suppress
from typing import TYPE_CHECKING

from etcdctl_py import process_tree
from etcdctl_py.group_signals import Witness
from miniraft.cli.failure import CommandError
from miniraft.common.child_python import module_command
from miniraft.common.system import IS_WINDOWS, adopt_orphans, clock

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
            helpers = _Helpers(cleanup) if console.uses_process_streams and not IS_WINDOWS else None
            command = _Command(console, subprocess.Popen(**arguments), helpers)
        cleanup.callback(command.kill)
        ticket = place._ticket
        while ticket.remaining > _TERMINATE_SHARE * ticket.ttl:
            while signals:
                command.pass_on(signals.pop(0))
            if command.wait(_POLL_SECONDS) and not signals:  # a signal to the group may have ended it first
                return command.exit_code
        reason = place.trouble or "no member has renewed it in time"
        if grace_seconds := max(ticket.remaining - _KILL_SHARE * ticket.ttl, 0):
            command.terminate()
            command.wait(grace_seconds)
        command.kill()
        outcome = "was stopped" if command.wait(_AFTER_KILL_SECONDS) else "could not be stopped"
    raise CommandError("session expired", notes=(f"The lock is lost ({reason}), and the command {outcome}.",))


class _Helpers:
    """What keeps track of a command if `lock` has a process of its own. Create it before the command."""

    def __init__(self, cleanup: ExitStack) -> None:
        self.guard = cleanup.enter_context(_guarding())
        self._adopts = adopt_orphans()
        # A shell may have left children to this process, such as the `tee` of `lock ... > >(tee log)`.
        self._strangers = frozenset(process_tree.with_descendants({os.getpid()}) if self._adopts else ())
        self.witness = cleanup.enter_context(closing(Witness()))

    def with_orphans(self, processes: set[int]) -> set[int]:
        """Returns those of the command's processes that run, their descendants, and the adopted ones."""
        if not self._adopts:
            return process_tree.with_descendants(processes)
        strangers = (self._strangers - {os.getpid()}) | {self.witness.process.pid}
        return process_tree.with_descendants({os.getpid()}, apart_from=strangers) - {os.getpid()}

    def reap_orphans(self, command: subprocess.Popen[bytes]) -> None:
        """Removes the adopted processes that have ended, which would otherwise stay as zombies."""
        if self._adopts:
            process_tree.reap_children([command, self.guard, self.witness.process])


class _Command:
    """A running command. After a signal, it has ended only once all of its processes have ended.

    Otherwise SIGTERM would end only the shell of `sh -c 'backup; report'`, and the backup would run on.
    Ctrl-C may even end that shell before `lock` can look for its children, so `lock` adopts orphans.
    A command that ends by itself may leave processes behind, such as a daemon that it has started.
    """

    def __init__(self, console: Console, process: subprocess.Popen[bytes], helpers: _Helpers | None) -> None:
        self._console = console
        self._process = process
        self._helpers = helpers
        self._processes: set[int] = set()  # those that are waited for
        self._is_signalled = False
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
        self._is_signalled = True
        if self._has_exited and not self._is_terminated:
            self.terminate()
            return
        receivers = self._processes if self._has_exited else {self._process.pid}
        is_from_keyboard = signal.Signals(number).name in _FROM_KEYBOARD
        if is_from_keyboard and self._helpers and number in self._helpers.witness.take_signals():
            receivers = {process for process in receivers if not process_tree.is_in_our_group(process)}
        process_tree.send(receivers, number)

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
        elif self._processes:
            self._is_signalled = True
            process_tree.kill(self._refresh())

    def wait(self, seconds: float) -> bool:
        """Waits at most `seconds` for the end; returns whether it has come."""
        deadline = clock() + seconds
        if self._helpers:
            self._helpers.reap_orphans(self._process)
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
            if self._is_signalled or self._is_terminated or self.exit_code < 0:
                self.terminate()
                self._refresh()
        while self._processes and self._refresh() and clock() < deadline:
            time.sleep(_POLL_SECONDS)
        return not self._processes

    def _refresh(self) -> set[int]:
        find = self._helpers.with_orphans if self._helpers else process_tree.with_descendants
        self._remember(find(self._processes))
        return self._processes

    def _remember(self, processes: set[int]) -> None:
        if processes != self._processes and self._helpers and self._helpers.guard.stdin:
            with suppress(BrokenPipeError):  # somebody has killed the guard
                self._helpers.guard.stdin.write(f"{' '.join(map(str, processes))}\n".encode())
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
