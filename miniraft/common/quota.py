"""The commands that free space, as errors and the log spell them."""

from __future__ import annotations

from miniraft.common.advice import Task

LONG = "30m"  # their --command-timeout: the default of five seconds is too short
LONG_TASKS = {
    Task.COMPACT: "etcdctl-py compaction <revision> --physical --cluster",
    Task.DEFRAGMENT: "etcdctl-py defrag --cluster",
}
DISARM = "etcdctl-py alarm disarm"


def long_command(task: Task, revision: int | str = "<revision>") -> str:
    """Returns the command for one of LONG_TASKS, with its timeout."""
    line = LONG_TASKS[task].replace("<revision>", str(revision))
    return f"{line} --command-timeout={LONG}"
