"""Finds and kills a command together with the processes that it has started. Not for Windows.

A process group would be simpler, but only the terminal's foreground group may read from it. So a command in a
group of its own could not ask for a password, or it would take the terminal from the rest of a pipeline.

As a program, this is the guard of a locked command. Each line of its input lists the command's processes. The
input ends when `lock` dies, for whatever reason, and the guard then kills those of the last line.
"""

from __future__ import annotations

import os
import signal
import subprocess
import sys
from contextlib import suppress
from pathlib import Path

from miniraft.common.system import IS_LINUX

_MAX_ROUNDS = 20  # a process of another user cannot be stopped, and may go on starting others


def with_descendants(roots: set[int], *, apart_from: frozenset[int] = frozenset()) -> set[int]:
    """Returns those of these processes that still run, with their children, grandchildren and so on.

    The processes in `apart_from` are left out, with their descendants.
    """
    parents = _parents() if roots else {}
    for process in apart_from:
        parents.pop(process, None)
    found: set[int] = set()
    generation = roots & parents.keys()
    while generation:
        found |= generation
        generation = {child for child, parent in parents.items() if parent in generation} - found
    return found


def exists(process: int) -> bool:
    """Whether a process exists that this user may signal. This costs far less than `with_descendants`."""
    try:
        os.kill(process, 0)
    except (ProcessLookupError, PermissionError):
        return False
    return True


def is_in_our_group(process: int) -> bool:
    """Whether a process gets the signals that are sent to this one's process group."""
    try:
        return os.getpgid(process) == os.getpgrp()
    except (ProcessLookupError, PermissionError):
        return False


def reap_children(started: list[subprocess.Popen[bytes]]) -> None:
    """Removes the zombies among this process's children. Those in `started` keep their exit codes."""
    owners = {process.pid: process for process in started if process.returncode is None}
    with suppress(ChildProcessError):  # there are no children
        while ended := os.waitid(os.P_ALL, 0, os.WEXITED | os.WNOHANG | os.WNOWAIT):
            if owner := owners.pop(ended.si_pid, None):
                owner.poll()
            else:
                os.waitpid(ended.si_pid, 0)


def send(processes: set[int], number: int) -> None:
    """Sends a signal to those of the processes that still exist, and that this user may signal."""
    for process in processes:
        with suppress(ProcessLookupError, PermissionError):
            os.kill(process, number)


def kill(roots: set[int]) -> None:
    """Kills processes and their descendants. All are stopped first, so that none starts another unseen."""
    stopped: set[int] = set()
    for _ in range(_MAX_ROUNDS):
        running = with_descendants(roots | stopped) - stopped
        if not running:
            break
        send(running, signal.SIGSTOP)
        stopped |= running
    send(stopped, signal.SIGKILL)


def _parents() -> dict[int, int]:
    """Returns the parent of each process, except for zombies, which have ended."""
    if IS_LINUX:  # a container may have no `ps`
        rows = []
        for name in filter(str.isdigit, os.listdir("/proc")):  # noqa: PTH208 (only the names are needed)
            with suppress(OSError):  # it has just ended
                after_name = Path("/proc", name, "stat").read_bytes().rpartition(b")")[2]
                rows.append([name.encode(), *after_name.split()[:2]])
    else:
        words = ["/bin/ps", "-A", "-o", "pid=", "-o", "state=", "-o", "ppid="]
        rows = [line.split() for line in subprocess.check_output(words).splitlines()]
    return {int(row[0]): int(row[2]) for row in rows if len(row) == 3 and not row[1].startswith(b"Z")}


def _guard() -> None:
    latest: set[int] = set()
    for line in sys.stdin:
        latest = set(map(int, line.split()))
    kill(latest)


if __name__ == "__main__":
    _guard()
