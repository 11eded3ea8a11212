"""A program as a child process: a member, a component of Kubernetes, or a drill's static pod."""

from __future__ import annotations

import contextlib
import math
import signal
import time
from asyncio.tasks import sleep
from typing import TYPE_CHECKING, NamedTuple

from miniraft.common.system import pause_thread
from miniraft.local.state import ClusterError, ProcessState

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping, Sequence
    from pathlib import Path

    from miniraft.local.fork_server import ForkServer

STOP_TIMEOUT_SECONDS = 10.0  # after which a process that does not stop is killed
MAX_LOG_BYTES = 16 << 20  # a larger log is renamed when the process starts
_POLL_SECONDS = 0.005


class RestartPolicy(NamedTuple):
    """Starts a process again after each failure, with a delay that doubles."""

    first_delay_seconds: float
    max_delay_seconds: float
    stable_seconds: float = 60.0  # after a run this long, the delay begins anew


class Failure(NamedTuple):
    """Why a process with a restart policy does not run, and for how long."""

    exit_code: int | None  # negative for a signal; None if it could not be started
    error: str  # why it could not be started
    delay_seconds: float


class Process:
    """One program, over all its starts. Only `wait`, `ended` and `carry_out` wait for an effect.

    The owner calls `poll` regularly. `command` is called at each start, and may raise ClusterError. For
    `environment`, see `ForkServer.start`. Times are in seconds since the epoch.
    """

    def __init__(
        self,
        name: str,
        command: Callable[[], Sequence[str]],
        log_file: Path,
        forks: ForkServer,
        *,
        environment: Mapping[str, str] | None = None,
        policy: RestartPolicy | None = None,
    ) -> None:
        self.name = name
        self.command = command
        self.log_file = log_file
        self.state = ProcessState.STOPPED
        self.pid: int | None = None  # None while there is no process
        self.exit_code: int | None = None  # of the last process
        self.started_at = 0.0  # 0 before the first start
        self.changed_at = 0.0  # when the state began; for a stop or kill, when the signal was sent
        self.restarts = 0  # after failures
        self.on_change: Callable[[Process], None] = lambda _process: None
        self._forks = forks
        self._environment = environment
        self._policy = policy
        self._state_after_exit: ProcessState | None = None  # None: it was not told to exit
        self._kill_at = self._start_at = math.inf  # on the monotonic clock
        self._delay_seconds = 0.0  # after the last of the failures in a row

    @property
    def state_text(self) -> str:
        """The state as it is shown."""
        return self.state.text(self.exit_code)

    @property
    def is_ending(self) -> bool:
        """Whether the process was told to exit, and has not yet."""
        return self._state_after_exit is not None

    @property
    def was_stopped(self) -> bool:
        """Whether the last process ended as it does when anybody stops or kills it, and not by a failure."""
        return self.exit_code in (0, -signal.SIGTERM, -signal.SIGINT, -signal.SIGKILL)

    # Commands. All raise ClusterError if the state does not allow them. -------------------------
    def start(self) -> None:
        """Starts the process now."""
        self._start()
        self._delay_seconds = 0.0

    def schedule(self) -> None:
        """Lets the next `poll` start the process, so that the restart policy covers a failure to start."""
        self._expect_none()
        self._start_at = 0.0
        if not self.state.is_scheduled:
            self._change(ProcessState.WAITING)

    def stop(self) -> None:
        """Tells the process to shut down (SIGTERM). If that takes too long, `poll` kills it."""
        if self._end(ProcessState.STOPPED, signal.SIGTERM):
            self._kill_at = min(self._kill_at, time.monotonic() + STOP_TIMEOUT_SECONDS)
            self._send(signal.SIGCONT)  # a paused process would not see the signal

    def kill(self) -> None:
        """Kills the process without a clean shutdown (SIGKILL)."""
        self._end(ProcessState.KILLED, signal.SIGKILL)

    def pause(self) -> None:
        """Pauses the process (SIGSTOP): its connections stay open, but it does not respond."""
        if self.state is ProcessState.PAUSED:
            raise ClusterError(f"{self.name} is already paused; resume {self.name}")
        self._send(signal.SIGSTOP)
        self._change(ProcessState.PAUSED)

    def resume(self) -> None:
        """Resumes a paused process (SIGCONT)."""
        if self.state is ProcessState.RUNNING:
            raise ClusterError(f"{self.name} is not paused")
        self._send(signal.SIGCONT)
        self._change(ProcessState.RUNNING)

    async def carry_out(self, command: str) -> None:
        """Carries out kill, stop, pause, resume or restart, and waits for the effect."""
        if command == "pause":
            self.pause()
        elif command == "resume":
            self.resume()
        elif command == "kill":
            self.kill()
            await self.ended()
        elif command == "stop" or self.state.is_alive:
            self.stop()
            await self.ended()
        if command == "restart":
            self.start()

    # Time --------------------------------------------------------------------------------------
    def poll(self) -> Failure | None:
        """Notices an exit, and kills or starts the process when that is due.

        Returns a `Failure` if the process has just failed and will be restarted; otherwise None.
        """
        if self.pid is not None:
            return self._check_exit(self.pid)
        if not self.state.is_scheduled or time.monotonic() < self._start_at:
            return None
        is_restart = self.state is ProcessState.RESTARTING
        try:
            self._start()
        except ClusterError as error:
            return self._fail(None, str(error))
        self.restarts += is_restart
        return None

    def wait(self) -> None:
        """Blocks until the process has exited."""
        pid = self.pid
        while self._still_runs(pid):
            pause_thread(_POLL_SECONDS)

    async def ended(self) -> None:
        """Waits until the process has exited."""
        pid = self.pid
        while self._still_runs(pid):
            await sleep(_POLL_SECONDS)

    # Internals ---------------------------------------------------------------------------------
    def _still_runs(self, pid: int | None) -> bool:
        if pid is None or self.pid != pid:
            return False
        self._check_exit(pid)
        return self.pid == pid

    def _start(self) -> None:
        self._expect_none()
        with contextlib.suppress(OSError):
            if self.log_file.stat().st_size > MAX_LOG_BYTES:
                self.log_file.replace(self.log_file.with_suffix(".log.old"))
        now = time.time()  # before the process can log anything
        self.pid = self._forks.start(self.command(), self.log_file, self._environment)
        self.started_at = now
        self._change(ProcessState.RUNNING, now)

    def _end(self, state: ProcessState, number: signal.Signals) -> bool:
        """Signals the process to end, or cancels a scheduled start. Returns whether a signal was sent.

        `state` is the one that it has afterwards.
        """
        self._delay_seconds = 0.0
        if self.state.is_scheduled:
            self._change(state)
            return False
        now = time.time()
        self._send(number)
        self._state_after_exit = state
        self.changed_at = now
        return True

    def _check_exit(self, pid: int) -> Failure | None:
        if (code := self._forks.exit_code(pid)) is None:
            if time.monotonic() > self._kill_at:
                self.kill()
            return None
        next_state, self._state_after_exit = self._state_after_exit, None
        self.pid = None
        self.exit_code = code
        self._kill_at = math.inf
        if next_state is not None:
            self._change(next_state, self.changed_at)
            return None
        if self._policy is None:
            self._change(ProcessState.EXITED)
            return None
        if time.time() - self.started_at > self._policy.stable_seconds:
            self._delay_seconds = 0.0
        return self._fail(code)

    def _fail(self, exit_code: int | None, error: str = "") -> Failure:
        first, most, _ = self._policy or RestartPolicy(math.inf, math.inf)
        self._delay_seconds = min(2 * self._delay_seconds or first, most)
        self._start_at = time.monotonic() + self._delay_seconds
        self._change(ProcessState.RESTARTING)
        return Failure(exit_code, error, self._delay_seconds)

    def _change(self, state: ProcessState, since: float = 0.0) -> None:
        self.state = state
        self.changed_at = since or time.time()
        self.on_change(self)

    def _expect_none(self) -> None:
        if self.pid is not None:
            raise ClusterError(f"{self.name} is already {self.state}")

    def _send(self, number: signal.Signals) -> None:
        if self.pid is None:
            raise ClusterError(f"{self.name} is not running ({self.state_text}); restart {self.name}")
        self._forks.send(self.pid, number)
