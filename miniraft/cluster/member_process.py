"""One member as a child process: start, stop, kill, pause, resume. The caller waits for the effect."""

from __future__ import annotations

import signal
import time
from typing import TYPE_CHECKING

from miniraft.view.model.state import ClusterError

if TYPE_CHECKING:
    from collections.abc import Sequence
    from pathlib import Path

    from miniraft.cluster.fork_server import ForkServer

STOP_TIMEOUT_SECONDS = 10.0  # after which a member that does not stop is killed

# The commands for a member, with their help
COMMANDS = {
    "kill": "Kill a member with kill -9, without a clean shutdown.",
    "stop": "Stop a member with SIGTERM. A leader first transfers its leadership.",
    "pause": "Pause a member with SIGSTOP: its connections stay open, but it does not respond.",
    "resume": "Resume a paused member.",
    "restart": "Start a member with its existing data; if it runs, stop it first.",
}
# The commands that change the member list
CHANGES = {
    "add": "Add a member, as a learner until it has caught up. Without a name, the first free one.",
    "remove": "Remove a member from the cluster. Its data is kept in NAME.old.",
    "replace": "Remove a member and add it again without data: for one whose data is lost or damaged.",
}
# What each command has done, for the list of events
DONE = {"kill": "killed", "stop": "stopped", "pause": "paused", "resume": "resumed", "restart": "started"}


def check_command(command: str) -> None:
    """Raises ClusterError if `command` is not one of COMMANDS."""
    if command not in COMMANDS:
        raise ClusterError(f"there is no command {command!r}; use one of {', '.join(COMMANDS)}")


class MemberProcess:
    """A member's process and its state. Call `check_exit` to detect that it has exited.

    `state` is running, paused, stopped (never started, or stopped by a command), killed, or `exited N` if it
    exited on its own. `pid` is None while there is no process. `started_at` is in seconds since the epoch, 0
    before the first start.
    """

    def __init__(self, name: str, flags: Sequence[str], log_file: Path, forks: ForkServer) -> None:
        self.name = name
        self.pid: int | None = None
        self.state = "stopped"
        self.started_at = 0.0
        self.changed_at = 0.0  # when the state began; for a kill, when the signal was sent
        self.flags = flags
        self._log_file = log_file
        self._forks = forks
        self._state_after_exit: str | None = None  # None: it was not told to exit

    @property
    def alive(self) -> bool:
        """Whether there is a process, running or paused."""
        return self.pid is not None

    def start(self) -> None:
        """Starts the member. Raises ClusterError if it is already running."""
        if self.pid is not None:
            raise ClusterError(f"{self.name} is already {self.state}")
        self.started_at = self.changed_at = time.time()
        self.pid = self._forks.start(self.flags, self._log_file)
        self.state, self._state_after_exit = "running", None

    def check_exit(self) -> None:
        """Updates the state if the process has exited."""
        if self.pid is None or (code := self._forks.exit_code(self.pid)) is None:
            return
        self.pid = None
        if self._state_after_exit is None:
            self.changed_at = time.time()
        self.state = self._state_after_exit or f"exited {code}"

    def stop(self) -> None:
        """Tells the member to shut down (SIGTERM)."""
        pid = self._running()
        self._state_after_exit, self.changed_at = "stopped", time.time()
        if self.state == "paused":
            self._forks.send(pid, signal.SIGCONT)
        self._forks.send(pid, signal.SIGTERM)

    def kill(self) -> None:
        """Kills the member without a clean shutdown (SIGKILL)."""
        pid = self._running()
        self._state_after_exit, self.changed_at = "killed", time.time()
        self._forks.send(pid, signal.SIGKILL)

    def pause(self) -> None:
        """Pauses the member (SIGSTOP): its connections stay open, but it does not respond."""
        pid = self._running()
        if self.state == "paused":
            raise ClusterError(f"{self.name} is already paused; resume {self.name}")
        self.changed_at = time.time()
        self._forks.send(pid, signal.SIGSTOP)
        self.state = "paused"

    def resume(self) -> None:
        """Resumes a paused member (SIGCONT)."""
        pid = self._running()
        if self.state != "paused":
            raise ClusterError(f"{self.name} is not paused")
        self.changed_at = time.time()
        self._forks.send(pid, signal.SIGCONT)
        self.state = "running"

    def _running(self) -> int:
        if self.pid is None:
            raise ClusterError(f"{self.name} is not running ({self.state}); restart {self.name}")
        return self.pid
