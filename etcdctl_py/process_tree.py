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
from typing import TYPE_CHECKING

from miniraft.common.system import IS_LINUX

if TYPE_CHECKING:
    from collections.abc import Mapping

_IGNORED_SIGNALS_FIELD = 30  # of /proc/PID/stat, counted from the state; `man proc` calls it sigignore
_MAX_ROUNDS = 20  # a process of another user cannot be stopped, and may go on starting others


def with_descendants(roots: set[int]) -> set[int]:
    """Returns those of these processes that still run, with their children, grandchildren and so on."""
    return set(tree_of(roots))


def tree_of(roots: set[int], *, apart_from: frozenset[int] = frozenset()) -> dict[int, int]:
    """Returns the parent of each process that `with_descendants` finds.

    The processes in `apart_from` are left out, with their descendants.
    """
    parents = _parents() if roots else {}
    for process in apart_from:
        parents.pop(process, None)
    return {process: parents[process] for process in family_of(roots, parents)}


def family_of(roots: set[int], parents: Mapping[int, int]) -> set[int]:
    """Returns those of `roots` that are in `parents`, with their children, grandchildren and so on."""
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


def is_in_our_session(process: int) -> bool:
    """Whether a process is in this one's session, which a daemon is not."""
    try:
        return os.getsid(process) == os.getsid(0)
    except (ProcessLookupError, PermissionError):
        return False


def ignored_in_our_group() -> dict[int, set[int]]:
    """Returns the signals that each process of this one's group ignores. Only Linux tells."""
    ignored = {}
    for process in filter(is_in_our_group, _listed_in_proc() if IS_LINUX else ()):
        with suppress(OSError, IndexError):  # it has just ended
            mask = int(_status_fields(process)[_IGNORED_SIGNALS_FIELD])
            ignored[process] = {bit + 1 for bit in range(mask.bit_length()) if mask >> bit & 1}
    return ignored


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
        for process in _listed_in_proc():
            with suppress(OSError):  # it has just ended
                rows.append([b"%d" % process, *_status_fields(process)[:2]])
    else:
        words = ["/bin/ps", "-A", "-o", "pid=", "-o", "state=", "-o", "ppid="]
        rows = [line.split() for line in subprocess.check_output(words).splitlines()]
    return {int(row[0]): int(row[2]) for row in rows if len(row) == 3 and not row[1].startswith(b"Z")}


def _listed_in_proc() -> list[int]:
    return [int(name) for name in os.listdir("/proc") if name.isdigit()]  # noqa: PTH208 (only the names)


def _status_fields(process: int) -> list[bytes]:
    """Returns the fields of /proc/PID/stat after the name, which may have spaces. Raises OSError."""
    return Path(f"/proc/{process}/stat").read_bytes().rpartition(b")")[2].split()


def _guard() -> None:
    latest: set[int] = set()
    for line in sys.stdin:
        latest = set(map(int, line.split()))
    kill(latest)


if __name__ == "__main__":
    _guard()
