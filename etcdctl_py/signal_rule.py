"""Decides which processes of a locked command get a signal, and which `lock` waits for. Does no I/O.

The rule: the command gets each signal exactly once, and the lock is held until the processes that have been
interrupted have ended. `lock` sends a SIGTERM of its own only to a process that would otherwise never hear of
the interruption, or if the user insists with a second signal. (It also does if the lock is being lost, which
`locked_command.py` handles.) A command that handles a signal and then succeeds has not been interrupted.

For example, Ctrl-C ends the shell of `sh -c 'upload & convert'` at once. `convert` has got the same Ctrl-C,
so it is left to clean up. But a background job ignores Ctrl-C, so `upload` gets SIGTERM. The lock is released
when both have ended.

A script that handles a request to end, and exits with 0, may leave workers that have not heard of it. After
`trap 'kill $!; exit 0' TERM` the worker is cleaning up, whereas after `trap 'exit 0' TERM` it would run for
ever. `lock` cannot see which it is. So it waits for such workers, and sends SIGTERM to those that still run
after `WORKERS_GRACE_SECONDS`.
"""

from __future__ import annotations

import signal
from collections import defaultdict
from typing import TYPE_CHECKING, NamedTuple

from etcdctl_py.process_tree import family_of

if TYPE_CHECKING:
    from collections.abc import Mapping, Set

# By name, because Windows lacks some of them.
_REQUESTS_TO_STOP = {
    number for number in signal.Signals if number.name in ("SIGINT", "SIGQUIT", "SIGTERM", "SIGHUP")
}
_REQUESTS_TO_END = {number for number in _REQUESTS_TO_STOP if number.name != "SIGHUP"}  # which also reloads
WORKERS_GRACE_SECONDS = 5.0  # half of the time after which `docker stop` would kill them


class Sending(NamedTuple):
    """A signal, and the processes to which `lock` has to send it."""

    receivers: set[int]
    number: int


class GroupSignal(NamedTuple):
    """The processes that a signal to the whole process group has reached, and those that ignore it."""

    reached: frozenset[int] = frozenset()
    ignoring: frozenset[int] = frozenset()


class SignalRule:
    """Remembers who has heard which signal.

    In all methods, `running` maps each running process of the command to its parent.
    """

    def __init__(self, command: int) -> None:
        self._command = command
        self._exit_code: int | None = None
        self._heard: defaultdict[int, set[int]] = defaultdict(set)  # the processes, by signal
        self._was_asked_to_stop = False
        self._workers: set[int] = set()  # those to which the command may have passed on a request to end

    def pass_on(
        self, number: int, running: Mapping[int, int], group: GroupSignal, in_session: Set[int]
    ) -> Sending:
        """Returns what to send for a signal that `lock` has got. `group` is empty if only `lock` has.

        `in_session` are the processes in the session of `lock`, which a daemon leaves. A worker may have a
        process group of its own, as under `timeout`.
        """
        if self._exit_code is None and number in _REQUESTS_TO_END:
            self._workers |= in_session - (group.reached - group.ignoring)
        if self._exit_code is None:
            sending = Sending(({self._command} & running.keys()) - group.reached, number)
        elif number in _REQUESTS_TO_STOP and number != signal.SIGTERM:  # the user insists
            sending = Sending(self.awaited(running), signal.SIGTERM)
        else:
            sending = Sending(self.awaited(running) - group.reached, number)
        self._was_asked_to_stop |= number in _REQUESTS_TO_STOP
        self._heard[number] |= group.reached - group.ignoring
        self._heard[sending.number] |= sending.receivers
        return sending

    def command_ended(self, exit_code: int) -> None:
        """Records the command's exit code, or the negative number of the signal that has killed it."""
        self._exit_code = exit_code

    def awaited(self, running: Mapping[int, int]) -> set[int]:
        """Returns the processes for which the lock is still held, once the command itself has ended."""
        if self._is_interrupted:
            return set(running)
        return self._stopping(running) | family_of(self._workers, running)

    def tell_the_unaware(self, running: Mapping[int, int], seconds_since_exit: float) -> Sending:
        """Returns the SIGTERM for those awaited processes that nothing else is going to stop."""
        unaware: set[int] = set()
        if self._is_interrupted:
            unaware = running.keys() - self._stopping(running)
        elif seconds_since_exit >= WORKERS_GRACE_SECONDS:
            unaware = (self._workers & running.keys()) - self._stopping(running)
            # What a worker has started since the request may be its cleanup. It is told if it is left behind.
            self._workers = family_of(self._workers, running)
        self._heard[signal.SIGTERM] |= unaware
        return Sending(unaware, signal.SIGTERM)

    @property
    def _is_interrupted(self) -> bool:
        """Whether a signal has killed the command, or it has failed after a request to stop."""
        code = self._exit_code or 0
        return code < 0 or (code > 0 and self._was_asked_to_stop)

    def _stopping(self, running: Mapping[int, int]) -> set[int]:
        """Returns the processes that have heard a request to stop, or the signal that killed the command.

        Their descendants count too, because a cleanup may run other programs.
        """
        numbers = _REQUESTS_TO_STOP | {-(self._exit_code or 0)}
        return family_of({process for number in numbers for process in self._heard[number]}, running)
