"""Compares an embedded member with PySyncObj, as it comes and tuned: `python -m benchmarks.embed`.

In each round the systems take turns, each with three new instances. miniraft syncs every write and uses TLS;
PySyncObj has its journal on, which it does not sync, and no encryption.
"""

from __future__ import annotations

import argparse
import contextlib
import json
import os
import signal
import statistics
import subprocess
import sys
import tempfile
import time
from importlib import metadata
from pathlib import Path
from typing import Any

from benchmarks import machine
from benchmarks.embed.instance import IN_FLIGHT
from benchmarks.environment import interrupt_on_signals
from miniraft.common.shell_commands import install_command
from miniraft.embed import new_secret
from miniraft.testing.resources import HeldPorts

SYSTEMS = ("miniraft", "PySyncObj", "PySyncObj, tuned")
_SETTLE_SECONDS = 3.0  # for the last instance to join, and for a paused one to catch up


class Instance:
    """A process of instance.py, and its member if it has one."""

    def __init__(self, system: str, directory: Path, name: str, members: dict[str, str]) -> None:
        self.name = name
        self._member_lock = directory / name / "lock"
        arguments = [system, str(directory / name), name, json.dumps(members)]
        with (directory / "log").open("a") as log:
            self._process = subprocess.Popen(
                [sys.executable, "-m", "benchmarks.embed.instance", *arguments],
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=log,
                text=True,
                start_new_session=True,  # like a member: Linux divides a busy CPU between sessions
            )
        self._log = directory / "log"
        self.start_seconds: float = self._read()

    @property
    def processes(self) -> list[int]:
        """The process ids of the instance and of its member, if it has one."""
        member = [int(self._member_lock.read_text())] if self._member_lock.exists() else []
        return [*member, self._process.pid]

    def ask(self, *request: object) -> Any:
        """Sends the instance a method name and arguments (see `instance.py`), and returns the result."""
        print(json.dumps(request), file=self._process.stdin, flush=True)
        return self._read()

    def send(self, number: signal.Signals) -> float:
        """Sends a signal to all processes of the instance; returns the monotonic time of sending."""
        for process in self.processes:
            os.kill(process, number)
        return time.monotonic()

    def end(self) -> None:
        """Kills the instance's processes and waits for its exit. Does nothing the second time."""
        if self._process.returncode is None:
            with contextlib.suppress(ProcessLookupError):
                self.send(signal.SIGKILL)
            self._process.kill()
            self._process.communicate()

    def _read(self) -> Any:
        line = self._process.stdout.readline() if self._process.stdout else ""
        if not line:
            raise RuntimeError(f"{self.name} has failed: {self._log.read_text()[-2000:]}")
        return json.loads(line)


def roles(instances: list[Instance]) -> tuple[Instance, Instance]:
    """Waits until all instances can write. Returns the leader and a follower."""
    while True:
        time.sleep(_SETTLE_SECONDS)
        for instance in instances:
            instance.ask("first_write")
        leaders = [instance for instance in instances if instance.ask("leads")]
        if len(leaders) == 1:
            return leaders[0], next(instance for instance in instances if instance is not leaders[0])


def measure(system: str, seconds: float) -> dict[str, float]:
    """Starts three instances of a system, and measures write latency, throughput, failover and restart.

    Returns the results by the title of their row.
    """
    with contextlib.ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="miniraft-bench-")))
        ports = stack.enter_context(contextlib.closing(HeldPorts(3)))
        members = {name: f"127.0.0.1:{port}" for name, port in zip("abc", ports.numbers, strict=True)}

        def start(name: str) -> Instance:
            instance = Instance(system, directory, name, members)
            stack.callback(instance.end)
            return instance

        instances = [start(name) for name in members]
        leader, follower = roles(instances)
        processes = [process for instance in instances for process in instance.processes]
        before, results = machine.read(processes), {}
        for role, instance in (("the leader", leader), ("a follower", follower)):
            results[f"one write at {role}, ms"] = 1000 * instance.ask("latency", seconds)
            rate = instance.ask("count_writes", seconds) / seconds
            results[f"writes a second at {role}, {IN_FLIGHT} in flight"] = rate
        other_load = machine.between(before, machine.read(processes)).other_load

        leader, follower = roles(instances)
        paused_at = leader.send(signal.SIGSTOP)
        results["no write after the leader is paused, s"] = follower.ask("first_write") - paused_at
        leader.send(signal.SIGCONT)

        leader, follower = roles(instances)
        killed_at = leader.send(signal.SIGKILL)
        results["no write after the leader is killed, s"] = follower.ask("first_write") - killed_at
        leader.end()
        results["start on existing data, with imports, s"] = start(leader.name).start_seconds
        return results | {"other programs' share of the machine, %": 100 * other_load}


def main() -> int:
    """Runs the command; returns its exit code."""
    parser = argparse.ArgumentParser("python -m benchmarks.embed", description=__doc__)
    parser.add_argument("--rounds", type=int, default=5, help="(default: 5)")
    parser.add_argument("--seconds", type=float, default=2, help="of each load (default: 2)")
    options = parser.parse_args()
    try:
        version = metadata.version("pysyncobj")
    except metadata.PackageNotFoundError:
        parser.error(f"PySyncObj is missing: {install_command('pysyncobj')}")
    interrupt_on_signals()
    os.environ["SECRET"] = new_secret()
    rounds: dict[str, list[dict[str, float]]] = {system: [] for system in SYSTEMS}
    for number in range(options.rounds):
        for system in SYSTEMS:
            print(f"round {number + 1} of {options.rounds}: {system}", file=sys.stderr)
            rounds[system].append(measure(system, options.seconds))
    print(f"PySyncObj {version}, Python {sys.version.split()[0]}; median (lowest to highest) of the rounds\n")
    print(f"| | {' | '.join(SYSTEMS)} |\n|---|---|---|---|")
    for row in rounds[SYSTEMS[0]][0]:
        cells = (_cell([sample[row] for sample in rounds[system]]) for system in SYSTEMS)
        print(f"| {row} | {' | '.join(cells)} |")
    return 0


def _cell(values: list[float]) -> str:
    median = statistics.median(values)
    form = ",.0f" if median >= 20 else ".2f"
    return f"{median:{form}} ({min(values):{form}} to {max(values):{form}})"


if __name__ == "__main__":
    try:
        sys.exit(main())
    except KeyboardInterrupt:
        sys.exit(130)
