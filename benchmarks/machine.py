"""CPU time from /proc: of processes, of other programs, and of the host."""

from __future__ import annotations

import os
import time
from pathlib import Path
from typing import TYPE_CHECKING, NamedTuple

if TYPE_CHECKING:
    from collections.abc import Iterable

TICKS_PER_SECOND = os.sysconf("SC_CLK_TCK")


class Reading(NamedTuple):
    """The machine's counters at one moment, in seconds since boot."""

    clock: float
    processes: dict[int, float]  # CPU time of each process, by its id
    busy: float  # of all CPUs together
    stolen: float  # CPU time that the host gave to other virtual machines


def process_seconds(stat: str) -> float:
    """Returns utime + stime of a /proc/PID/stat line. Its process name may contain spaces and brackets."""
    fields = stat.rpartition(")")[2].split()
    return (int(fields[11]) + int(fields[12])) / TICKS_PER_SECOND


def exact_seconds(processes: Iterable[int]) -> float:
    """Returns the CPU time of running processes together. Unlike /proc, it is not rounded to ticks."""
    return sum(time.clock_gettime(~process << 3 | 2) for process in processes)  # as clock_getcpuclockid(3)


def machine_seconds(stat: str) -> tuple[float, float]:
    """Parses /proc/stat: returns the busy and the stolen seconds of all CPUs together."""
    user, nice, system, _idle, _iowait, irq, softirq, steal = map(int, stat.splitlines()[0].split()[1:9])
    return (user + nice + system + irq + softirq) / TICKS_PER_SECOND, steal / TICKS_PER_SECOND


def read(processes: Iterable[int]) -> Reading:
    """Reads the current counters. A process that no longer exists counts as zero."""
    seconds = {}
    for process in processes:
        try:
            seconds[process] = process_seconds(Path(f"/proc/{process}/stat").read_text())
        except (FileNotFoundError, ProcessLookupError):
            seconds[process] = 0.0
    busy, stolen = machine_seconds(Path("/proc/stat").read_text())
    return Reading(time.monotonic(), seconds, busy, stolen)


class Usage(NamedTuple):
    """The usage between two readings."""

    elapsed_seconds: float
    processes: dict[int, float]  # CPU seconds of each process
    other_load: float  # share of the machine used by other programs and the host, 0 to 1


def between(before: Reading, after: Reading) -> Usage:
    """Returns the usage between two readings of the same processes."""
    elapsed = after.clock - before.clock
    used = {
        process: max(0.0, after.processes[process] - spent) for process, spent in before.processes.items()
    }
    others = after.busy - before.busy - sum(used.values()) + after.stolen - before.stolen
    capacity = elapsed * (os.cpu_count() or 1)
    return Usage(elapsed, used, min(1.0, max(0.0, others / capacity)) if capacity else 0.0)
