"""The states of a process, real or simulated, and the commands that change them."""

from __future__ import annotations

from enum import StrEnum


class ClusterError(Exception):
    """An error of a command for a cluster. The message says what is wrong and what to do."""


class ProcessState(StrEnum):
    """What a process does, or why there is none."""

    RUNNING = "running"
    PAUSED = "paused"
    STOPPED = "stopped"  # by a command, or never started
    KILLED = "killed"  # by a command
    EXITED = "exited"  # on its own
    WAITING = "waiting"  # for its first start
    RESTARTING = "restarting"  # it has failed, and waits for its next start

    @property
    def is_alive(self) -> bool:
        """Whether there is a process."""
        return self in (ProcessState.RUNNING, ProcessState.PAUSED)

    @property
    def is_scheduled(self) -> bool:
        """Whether a process will be started without a command."""
        return self in (ProcessState.WAITING, ProcessState.RESTARTING)

    def text(self, exit_code: int | None) -> str:
        """Returns the state as it is shown, such as `running` or `exited 1`."""
        return f"{self} {exit_code}" if self is ProcessState.EXITED else self.value

    def is_changed_by(self, command: str) -> bool:
        """Whether a command for many processes at once, such as `pause`, applies to one in this state."""
        if command == "restart":
            return self is not ProcessState.RUNNING
        if command == "pause":
            return self is ProcessState.RUNNING
        if command == "resume":
            return self is ProcessState.PAUSED
        return self.is_alive or self.is_scheduled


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
MAX_NODES = 7  # members of a local cluster, real or simulated
