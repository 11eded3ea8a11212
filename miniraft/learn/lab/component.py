"""Runs one Kubernetes component as a process, and restarts it when it exits, as a kubelet would."""

from __future__ import annotations

import re
import time
from typing import TYPE_CHECKING

from miniraft.local.logs import Tail
from miniraft.local.process import Process, RestartPolicy
from miniraft.local.state import ProcessState

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping
    from pathlib import Path

    from miniraft.local.fork_server import ForkServer
    from miniraft.local.process import Failure

RESTART = RestartPolicy(2.0, 16.0)  # a kubelet waits from 10 s to 5 minutes, too long to watch
MAX_TEXT = 300
_KLOG_HEADER = re.compile(r"^[IWEF]\d{4} [\d:.]+ +\d+ \S+\] ")
_ERROR = re.compile(r"[EF]\d{4} |Error: |panic: |\[ALERT\]")


class Component(Process):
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

        def start_anew() -> list[str]:
            self._tail = Tail(log_file)
            self._last_line = ""
            self._last_error = ""
            return command()

        super().__init__(name, start_anew, log_file, forks, environment=environment, policy=RESTART)
        self.acquired: tuple[float, int] | None = None
        self._tail = Tail(log_file)
        self._last_line = self._last_error = ""
        self.schedule()

    def keep_running(self, *, may_begin: bool = True) -> str:
        """Starts or restarts the process when that is due, and reads its new log lines.

        Returns a description of the failure if it has just failed, else "". Without `may_begin`, the first
        start is postponed.
        """
        pid = self.pid
        failure = self.poll() if may_begin or self.state is not ProcessState.WAITING else None
        if pid is not None:
            self._read_log(pid)
        return self._describe(failure) if failure else ""

    def _read_log(self, pid: int) -> None:
        for line in filter(str.strip, self._tail.read()):
            self._last_line = line
            if _ERROR.match(line):
                self._last_error = line
            if "successfully acquired lease" in line.lower():
                self.acquired = (time.time(), pid)

    def _describe(self, failure: Failure) -> str:
        code, error, seconds = failure
        if code is None:
            return f"cannot be started: {error}"
        if code < 0:
            return f"was ended by signal {-code}; it is started again in {seconds:g} s"
        why = _KLOG_HEADER.sub("", self._last_error or self._last_line)[:MAX_TEXT] or "it logged nothing"
        return f"exited {code}, and is started again in {seconds:g} s: {why}"
