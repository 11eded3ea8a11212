"""Runs one load against one cluster, and measures its CPU time."""

from __future__ import annotations

import subprocess
import tempfile
import threading
import time
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, NamedTuple

from benchmarks import machine
from benchmarks.clusters import spawn
from benchmarks.loads import LoadError, Run

if TYPE_CHECKING:
    from collections.abc import Sequence

    from benchmarks.clusters import Cluster
    from benchmarks.loads import Load

OVERTIME_SECONDS = 300.0  # for startup and shutdown of a load generator
QUIET = 0.2  # share of one CPU that all members may use when the next load starts
QUIET_TIMEOUT_SECONDS = 10.0


class Sample(NamedTuple):
    """One load on one system in one round."""

    per_second: float  # requests that succeeded
    errors: int
    p50_ms: float
    p99_ms: float
    cpu_us: float  # CPU time of all members per success, minus their idle usage
    client_busy: float  # CPU time of the load generator, in seconds per second
    other_load: float  # share of the machine used by other programs and the host, 0 to 1


def measure(load: Load, cluster: Cluster, members: Sequence[int], idle: float, seconds: float) -> Sample:
    """Runs the load for about `seconds`. Raises LoadError.

    `members` are the processes of all clusters; `idle` is the CPU time of this cluster without load,
    in seconds per second.
    """
    leader = cluster.leader()
    member = (leader + 1) % 3 if load.through_follower else leader
    with tempfile.TemporaryDirectory(prefix="benchmark-load-") as name:
        directory = Path(name)
        revision = cluster.revision()
        with load.needs(cluster, member) as metadata:
            command = replace(load, metadata=metadata).command(cluster.ports[member], seconds, directory)
            calls = cluster.calls(member)
            output, usage, client = _observe(load, command, members, seconds)
            outcome = load.outcome(Run(output, directory, cluster.calls(member) - calls))
    if load.raises_revision:
        outcome = outcome.without(outcome.succeeded - (cluster.revision() - revision))
    cpu = sum(usage.processes[member] for member in cluster.process_ids()) - idle * usage.elapsed_seconds
    return Sample(
        outcome.per_second,
        outcome.errors,
        outcome.p50_ms,
        outcome.p99_ms,
        max(0.0, cpu) * 1e6 / outcome.succeeded if outcome.succeeded else 0.0,
        usage.processes[client] / usage.elapsed_seconds,
        usage.other_load,
    )


def _observe(
    load: Load, command: Sequence[str], members: Sequence[int], seconds: float
) -> tuple[str, machine.Usage, int]:
    """Runs the load generator; returns its output, the usage while measuring, and its process id."""
    process = spawn(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT)
    timer = threading.Timer(seconds + OVERTIME_SECONDS, process.kill)
    timer.start()
    processes = [*members, process.pid]
    before, after = machine.read(processes), None
    lines = []
    try:
        for line in process.stdout or ():
            lines.append(line)
            if load.begins and line.startswith(load.begins):
                before = machine.read(processes)
            elif load.ends and line.startswith(load.ends):
                after = machine.read(processes)
        after = after or machine.read(processes)  # possible until the process is waited for
        status = process.wait()
    finally:
        timer.cancel()
        process.kill()
        process.communicate()  # waits, and closes the pipe
    output = "".join(lines)
    if status:
        raise LoadError(f"{command[0]} ended with {status}:\n{output[-2000:]}")
    return output, machine.between(before, after), process.pid


def idle_share(processes: Sequence[int], seconds: float) -> float:
    """Returns the CPU time of processes, in seconds per second, measured for `seconds`."""
    before = machine.read(processes)
    time.sleep(seconds)
    usage = machine.between(before, machine.read(processes))
    return sum(usage.processes.values()) / usage.elapsed_seconds


def wait_until_quiet(members: Sequence[int], timeout_seconds: float = QUIET_TIMEOUT_SECONDS) -> None:
    """Waits until the members have finished the work of the last load, with a timeout."""
    limit = time.monotonic() + timeout_seconds
    while idle_share(members, 0.25) > QUIET and time.monotonic() < limit:
        pass
