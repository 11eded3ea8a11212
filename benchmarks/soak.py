"""A soak: do a member's memory, descriptors, threads and disk level off?

Three members get Kubernetes's traffic, with its watches, leases and compactions. Each interval also has a
backup, and leases that expire. Every few intervals, one of two members is killed or stopped, and started
again. The third runs throughout, so that a leak can show. The exit status is 1 if a resource of any member
keeps growing, or if a result was wrong.
"""

from __future__ import annotations

import argparse
import signal
import subprocess
import sys
import tempfile
import time
from contextlib import closing
from pathlib import Path
from random import Random
from statistics import median
from typing import TYPE_CHECKING, NamedTuple

from benchmarks.clusters import make_certificate, spawn
from benchmarks.environment import interrupt_on_signals, systems
from benchmarks.kubernetes.report import Report
from benchmarks.kubernetes.run import CHECKS, FLAGS, RunError, Subject, memory_bytes
from benchmarks.kubernetes.schedule import WARM_UP, Schedule, Size
from benchmarks.results import MINIRAFT

if TYPE_CHECKING:
    from collections.abc import Sequence

    from benchmarks.clusters import Cluster

_INTERVAL_SECONDS = 20
_MIN_INTERVALS = 6
_RESTART_EVERY = 4  # intervals
_EXPIRING_LEASES = 20  # in each interval
_FLAGS = (*FLAGS, "--max-wals=1")  # so that the log reaches its size early
_ALLOWED_GROWTH = 1.1


class Usage(NamedTuple):
    """What a member holds. The memory leaves out mapped files."""

    memory_mb: float
    descriptors: float
    threads: float
    database_mb: float
    log_mb: float


# Allowed besides `_ALLOWED_GROWTH`. The log grows and shrinks by files of 64 MB.
_SLACK = Usage(memory_mb=10, descriptors=4, threads=2, database_mb=2, log_mb=140)


def usage_of(process_id: int, directory: Path) -> Usage:
    """Measures one member."""
    process = Path(f"/proc/{process_id}")

    def megabytes(name: str) -> float:
        listed = subprocess.run(["du", "-sk", directory / "member" / name], capture_output=True, text=True)
        return int(listed.stdout.split()[0]) * 1024 / 1e6

    return Usage(
        memory_bytes((process / "status").read_text())[1] / 1e6,
        len([*(process / "fd").iterdir()]),
        len([*(process / "task").iterdir()]),
        megabytes("snap"),
        megabytes("wal"),
    )


def thirds(samples: Sequence[Usage]) -> list[Usage]:
    """Returns the medians of each third of a member's samples."""
    parts = [samples[number * len(samples) // 3 : (number + 1) * len(samples) // 3] for number in range(3)]
    return [Usage(*map(median, zip(*part, strict=True))) for part in parts]


def growing(samples: Sequence[Usage]) -> list[str]:
    """Returns the resources whose usage is clearly higher in the last third than in the one before."""
    _, middle, last = thirds(samples)
    values = zip(Usage._fields, middle, last, _SLACK, strict=True)
    return [name for name, before, after, slack in values if after > _ALLOWED_GROWTH * before + slack]


def _interval(cluster: Cluster, subject: Subject, schedule: Schedule, random: Random) -> None:
    member = random.randrange(3)
    for _ in range(_EXPIRING_LEASES):
        cluster.post(member, "/v3/lease/grant", {"TTL": random.randint(2, 2 * _INTERVAL_SECONDS)}, 60)
    flags = f"--endpoints=http://127.0.0.1:{cluster.ports[member].grpc}", "--dial-timeout=60s"
    command = [sys.executable, "-m", "etcdctl_py", *flags, "snapshot", "save", f"{cluster.directory}/backup"]
    with spawn(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT) as backup:
        subject.run(schedule.take(_INTERVAL_SECONDS), is_paced=True)
        output, _ = backup.communicate(timeout=600)
    if backup.returncode:
        raise RunError(f"a backup failed: {output}")


def soak(cluster: Cluster, size: Size, minutes: int, random: Random) -> int:
    """Loads a cluster for at least `minutes`, restarting members, and prints each member's resource usage.

    Returns 1 if a resource keeps growing or a result was wrong, else 0. Raises RunError.
    """
    report, schedule = Report("", ""), Schedule(size)
    samples: list[list[Usage]] = [[], [], []]
    with closing(Subject(cluster, size, report)) as subject:
        subject.run(schedule.take(WARM_UP * _INTERVAL_SECONDS), is_paced=False)
        began, number = time.monotonic(), 0
        while time.monotonic() - began < 60 * minutes or number < _MIN_INTERVALS:
            number += 1
            _interval(cluster, subject, schedule, random)
            for member, process_id in enumerate(cluster.process_ids()):
                samples[member].append(usage_of(process_id, cluster.directory / f"m{member}"))
            minute = int(time.monotonic() - began) // 60
            print(f"minute {minute} of {minutes}: m0 has {_described([samples[0][-1]])}", flush=True)
            if number % _RESTART_EVERY == 0:
                subject.restart_member(random.choice((1, 2)), is_killed=random.random() < 0.5)
        subject.run(CHECKS, is_paced=False)
    faults = report.faults[cluster.name]
    print(f"The medians of each third, after {number} intervals; {faults}")
    for member, own in enumerate(samples):
        print(f"m{member}: {_described(thirds(own))}; still growing: {', '.join(growing(own)) or 'nothing'}")
    return int(bool(faults.wrong) or any(map(growing, samples)))


def _described(usages: Sequence[Usage]) -> str:
    columns = zip(Usage._fields, zip(*usages, strict=True), strict=True)
    return ", ".join(f"{name} {' '.join(f'{value:.0f}' for value in values)}" for name, values in columns)


def main() -> int:
    """Runs the command; returns its exit status."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks.soak", description=__doc__)
    parser.add_argument("--minutes", type=int, default=60, help="how long (default 60)")
    parser.add_argument("--scale", type=float, default=0.1, help="of 5,000 nodes, 0.001 to 1 (default 0.1)")
    parser.add_argument("--seed", type=int, default=0, help="chooses the members for backups and restarts")
    options = parser.parse_args()
    if options.minutes < 1 or not 0.001 <= options.scale <= 1:
        parser.error("--minutes must be at least 1, and --scale from 0.001 to 1")
    size = Size(options.scale, _INTERVAL_SECONDS)
    interrupt_on_signals()
    with tempfile.TemporaryDirectory(prefix="benchmark-certificate-") as directory:
        make = systems(None, make_certificate(Path(directory)), flags=_FLAGS)[MINIRAFT]
        try:
            with make() as cluster:
                return soak(cluster, size, options.minutes, Random(options.seed))
        except RunError as error:
            raise SystemExit(str(error)) from None
        except KeyboardInterrupt:
            return 128 + signal.SIGINT


if __name__ == "__main__":
    sys.exit(main())
