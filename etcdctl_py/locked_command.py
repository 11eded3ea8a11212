"""Runs the command of `lock`, and ends it before another holder of the lock can begin.

With the default TTL of 10 s, suppose that the last successful renewal was sent at 0 s. The lease is then
certain to last until 10 s. So the command gets SIGTERM at 8 s, and SIGKILL at 9.5 s.

While the lock is safe, `signal_rule.py` decides who gets a signal, and when the command has ended.
"""

from __future__ import annotations

import os
import signal
import subprocess
import time
from contextlib import ExitStack, closing, contextmanager, suppress
from typing import TYPE_CHECKING

from etcdctl_py import process_tree
from etcdctl_py.group_signals import GroupListener
from etcdctl_py.signal_rule import GroupSignal, SignalRule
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
# `timeout` and systemd signal `lock` first, and the other processes a moment later. `timeout` then signals
# `lock` again. Whatever arrives within this time counts as one signal.
_SAME_SIGNAL_SECONDS = 0.1
_IGNORED_LOOK_SECONDS = 0.25
_PASSED_ON = ("SIGINT", "SIGQUIT", "SIGTERM", "SIGHUP", "SIGUSR1", "SIGUSR2")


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
            if command.follow(signals):
                return command.exit_code
        reason = place.trouble or "no member has renewed it in time"
        if grace_seconds := max(ticket.remaining - _KILL_SHARE * ticket.ttl, 0):
            command.terminate()
            command.wait_for_all(grace_seconds)
        command.kill()
        outcome = "was stopped" if command.wait_for_all(_AFTER_KILL_SECONDS) else "could not be stopped"
    raise CommandError("session expired", notes=(f"The lock is lost ({reason}), and the command {outcome}.",))


class _Helpers:
    """What keeps track of a command if `lock` has a process of its own. Create it before the command."""

    def __init__(self, cleanup: ExitStack) -> None:
        self.guard = cleanup.enter_context(_guarding())
        self._adopts = adopt_orphans()
        # A shell may have left children to this process, such as the `tee` of `lock ... > >(tee log)`.
        self._strangers = frozenset(process_tree.with_descendants({os.getpid()}) if self._adopts else ())
        self.listener = cleanup.enter_context(closing(GroupListener()))

    def with_orphans(self, processes: set[int]) -> dict[int, int]:
        """Returns the tree of the command's running processes, including the adopted ones."""
        if not self._adopts:
            return process_tree.tree_of(processes)
        strangers = (self._strangers - {os.getpid()}) | {self.listener.process.pid}
        tree = process_tree.tree_of({os.getpid()}, apart_from=strangers)
        tree.pop(os.getpid(), None)
        return tree

    def reap_orphans(self, command: subprocess.Popen[bytes]) -> None:
        """Removes the adopted processes that have ended, which would otherwise stay as zombies."""
        if self._adopts:
            process_tree.reap_children([command, self.guard, self.listener.process])


class _Command:
    """A running command, with the processes that it has started.

    Ctrl-C may end the shell of `sh -c 'backup; report'` before `lock` can look for its children, so `lock`
    adopts orphans.
    """

    def __init__(self, console: Console, process: subprocess.Popen[bytes], helpers: _Helpers | None) -> None:
        self._console = console
        self._process = process
        self._helpers = helpers
        self._rule = SignalRule(process.pid)
        self._processes: set[int] = set()  # those that are killed if `lock` ends now
        self._has_exited = False
        self._exited_at = 0.0
        self._ignored_earlier: dict[int, set[int]] = {}  # the signals, by process
        self._next_look_seconds = 0.0
        self._remember({process.pid})

    @property
    def exit_code(self) -> int:
        """The exit code, or the negative number of the signal that has ended it."""
        return self._process.returncode

    def follow(self, signals: list[int]) -> bool:
        """Waits a moment, and acts on the `signals`; returns whether the lock can be released."""
        self._wait(_POLL_SECONDS)
        if IS_WINDOWS:  # where Ctrl-C reaches all programs of a console
            return self._has_exited
        if signals:  # before the exit is judged, which one of them may have caused
            self._pass_on(signals)
        if not self._has_exited:
            self._note_ignored_signals(signals)
            return False
        self._rule.command_ended(self.exit_code)
        running = self._refresh()
        process_tree.send(*self._rule.tell_the_unaware(running, clock() - self._exited_at))
        self._remember(self._rule.awaited(running))
        return not self._processes

    def terminate(self) -> None:
        """Asks all of its processes to end."""
        if IS_WINDOWS:
            self._process.terminate()
        else:
            process_tree.send(set(self._refresh()), signal.SIGTERM)

    def kill(self) -> None:
        """Kills those of its processes that are left."""
        if IS_WINDOWS:
            self._process.kill()
        elif self._processes:
            process_tree.kill(set(self._refresh()))

    def wait_for_all(self, seconds: float) -> bool:
        """Waits at most `seconds` for the end of all of its processes; returns whether it has come."""
        deadline = clock() + seconds
        while not self._has_exited or (not IS_WINDOWS and self._refresh()):
            if clock() >= deadline:
                return False
            self._wait(min(_POLL_SECONDS, deadline - clock()))
        return True

    def _pass_on(self, signals: list[int]) -> None:
        time.sleep(_SAME_SIGNAL_SECONDS)
        numbers = dict.fromkeys(signals.pop(0) for _ in range(len(signals)))
        sent_to_group = self._helpers.listener.take_signals() if self._helpers else set()
        running = self._refresh()
        in_group = frozenset(filter(process_tree.is_in_our_group, running))
        in_session = set(filter(process_tree.is_in_our_session, running))
        for number in numbers:
            group = self._reach_of(number, in_group) if number in sent_to_group else GroupSignal()
            process_tree.send(*self._rule.pass_on(number, running, group, in_session))

    def _reach_of(self, number: int, in_group: frozenset[int]) -> GroupSignal:
        """Returns what a signal to the process group has done."""
        ignoring = (
            process
            for process, ignored in process_tree.ignored_in_our_group().items()
            if number in ignored and number in self._ignored_earlier.get(process, ignored)
        )
        return GroupSignal(in_group, frozenset(ignoring))

    def _note_ignored_signals(self, signals: list[int]) -> None:
        """Looks at what is ignored before a signal comes, since a cleanup often begins by ignoring it."""
        if self._helpers and clock() >= self._next_look_seconds:
            self._next_look_seconds = clock() + _IGNORED_LOOK_SECONDS
            ignored = process_tree.ignored_in_our_group()
            if not signals:
                self._ignored_earlier = ignored

    def _wait(self, seconds: float) -> None:
        """Lets `seconds` pass, or fewer if the command itself exits meanwhile."""
        if self._helpers:
            self._helpers.reap_orphans(self._process)
        if self._has_exited:
            time.sleep(max(seconds, 0))
            return
        try:
            output = self._process.communicate(timeout=seconds)
        except subprocess.TimeoutExpired:
            # The id of a child that has ended may soon be that of an unrelated process.
            children = self._processes - {self._process.pid}
            self._remember({self._process.pid, *filter(process_tree.exists, children)})
            return
        self._has_exited = True
        self._exited_at = clock()
        self._remember(self._processes - {self._process.pid})
        self._console.pass_on(*output)

    def _refresh(self) -> dict[int, int]:
        """Finds its running processes, and returns the parent of each."""
        find = self._helpers.with_orphans if self._helpers else process_tree.tree_of
        running = find(self._processes)
        self._remember(set(running))
        return running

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
