"""One component as a process. If it exits by itself, it is started again, as a kubelet would."""

from __future__ import annotations

import asyncio
import json
import re
import time
from typing import TYPE_CHECKING

from miniraft.cluster.layout import ClusterError
from miniraft.cluster.member_process import STOP_TIMEOUT_SECONDS, MemberProcess
from miniraft.lab.tail import Tail

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping
    from pathlib import Path

    from miniraft.cluster.fork_server import ForkServer

LAUNCHER = "miniraft.lab.launch"  # the fork server's program
FIRST_BACK_OFF_SECONDS = 2.0  # a kubelet waits from 10 s to 5 minutes, too long to watch
MAX_BACK_OFF_SECONDS = 16.0
STABLE_SECONDS = 60.0  # a process that ran this long resets the back-off
MAX_LOG_BYTES = 16 << 20  # a larger log is renamed when the process starts
MAX_TEXT = 300
_EXIT_POLL_SECONDS = 0.01
_KLOG_HEADER = re.compile(r"^[IWEF]\d{4} [\d:.]+ +\d+ \S+\] ")
_ERROR = re.compile(r"[EF]\d{4} |Error: |panic: |\[ALERT\]")


def applies(command: str, state: str) -> bool:
    """Returns whether a command for a whole node applies to a component or member in this state."""
    if command == "restart":
        return state != "running"
    if command in ("pause", "resume"):
        return state == ("running" if command == "pause" else "paused")
    return state in ("running", "paused", "waiting", "restarting")


class Component:
    """A component such as `node1/scheduler`. Call `keep_running` regularly.

    `acquired` has the time and the process id of the last log line that says it has acquired its lease.
    """

    def __init__(
        self,
        name: str,
        command: Callable[[], list[str]],
        environment: Mapping[str, str] | None,
        log_file: Path,
        forks: ForkServer,
    ) -> None:
        """`command` is called at each start. An `environment` of None is inherited."""
        self.name = name
        self.restarts = 0  # after exits of its own
        self.acquired: tuple[float, int] | None = None
        self.command = command
        self._environment = environment
        self._log_file = log_file
        self._forks = forks
        self._process = MemberProcess(name, (), log_file, forks)
        self._tail = Tail(log_file)
        self._last_line = self._last_error = ""
        self._start_at: float | None = 0.0  # None: it runs, or the user has ended it
        self._is_ending = False
        self._back_off_seconds = FIRST_BACK_OFF_SECONDS

    @property
    def pid(self) -> int | None:
        """The process id, if there is a process."""
        return self._process.pid

    @property
    def state(self) -> str:
        """running, paused, killed, stopped, waiting (for its first start), or restarting."""
        if self._start_at is None:
            return self._process.state
        return "restarting" if self._process.started_at else "waiting"

    def keep_running(self, *, may_begin: bool = True) -> str:
        """Reads the log, and starts the process when that is due. Returns a text if it has just exited.

        `may_begin` holds back only the first start. Raises ClusterError.
        """
        pid = self.pid
        if pid is not None:
            if not self._is_ending:
                self._process.check_exit()
            self._read_log(pid)
            return "" if self._process.alive else self._plan_restart()
        is_due = self._start_at is not None and time.monotonic() >= self._start_at
        if is_due and (may_begin or self._process.started_at):
            self.restarts += bool(self._process.started_at)
            self._start_at = time.monotonic() + MAX_BACK_OFF_SECONDS  # in case the start fails
            self._start()
        return ""

    async def execute(self, command: str) -> None:
        """Carries out kill, stop, pause, resume or restart. Raises ClusterError."""
        if command == "pause":
            self._process.pause()
        elif command == "resume":
            self._process.resume()
        elif command == "restart":
            if self._process.alive:
                await self._end("stop")
            self._back_off_seconds = FIRST_BACK_OFF_SECONDS
            self._start()
        elif self._start_at is not None:
            self._start_at, self._process.state = None, "killed" if command == "kill" else "stopped"
        elif self._process.alive:
            await self._end(command)
        else:
            raise ClusterError(f"{self.name} is not running ({self.state}); restart {self.name}")

    def _start(self) -> None:
        if self._log_file.exists() and self._log_file.stat().st_size > MAX_LOG_BYTES:
            self._log_file.replace(self._log_file.with_suffix(".log.old"))
        self._tail = Tail(self._log_file)
        self._last_line = self._last_error = ""
        words = [json.dumps(self._environment), *self.command()]
        process = MemberProcess(self.name, words, self._log_file, self._forks)
        process.start()
        self._process, self._start_at = process, None

    async def _end(self, command: str) -> None:
        """Kills or stops the process, and waits until it is gone. A stop that takes too long kills."""
        process, kill_at = self._process, time.monotonic() + STOP_TIMEOUT_SECONDS
        self._is_ending = True
        try:
            (process.kill if command == "kill" else process.stop)()
            while process.alive:
                if time.monotonic() > kill_at:
                    process.kill()
                await asyncio.sleep(_EXIT_POLL_SECONDS)
                process.check_exit()
        finally:
            self._is_ending = False

    def _read_log(self, pid: int) -> None:
        for line in filter(str.strip, self._tail.read()):
            self._last_line = line
            if _ERROR.match(line):
                self._last_error = line
            if "successfully acquired lease" in line.lower():
                self.acquired = (time.time(), pid)

    def _plan_restart(self) -> str:
        if not self._process.state.startswith("exited"):
            return ""  # told to end, by a command that was cancelled
        if time.time() - self._process.started_at > STABLE_SECONDS:
            self._back_off_seconds = FIRST_BACK_OFF_SECONDS
        seconds = self._back_off_seconds
        self._start_at = time.monotonic() + seconds
        self._back_off_seconds = min(2 * seconds, MAX_BACK_OFF_SECONDS)
        code = int(self._process.state.split()[1])
        if code < 0:
            return f"was ended by signal {-code}; it is started again in {seconds:g} s"
        why = _KLOG_HEADER.sub("", self._last_error or self._last_line)[:MAX_TEXT] or "it logged nothing"
        return f"exited {code}, and is started again in {seconds:g} s: {why}"
