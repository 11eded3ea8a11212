"""How long does the first `docker compose up -d --wait` take? `python -m benchmarks.compose`.

The image is built beforehand, and every start has new volumes. The floor is what Docker itself needs:
`up -d` for the same containers, if they only sleep and have no health checks to wait for. The two take turns.
The project has a name and ports of its own, so a cluster that is already running is left alone.
"""

from __future__ import annotations

import argparse
import json
import os
import shutil
import statistics
import subprocess
import sys
import tempfile
import time
from contextlib import closing
from pathlib import Path

from benchmarks.clusters import REPOSITORY
from benchmarks.environment import interrupt_on_signals, print_progress
from benchmarks.table import short, table_lines
from miniraft.testing.resources import HeldPorts

_LASTING_SERVICES = ("n1", "n2", "n3", "view")
_WAIT_SECONDS = 300


class Project:
    """docker-compose.yml under a name of its own."""

    def __init__(self, *overrides: Path) -> None:
        """`overrides` are further Compose files."""
        files = (REPOSITORY / "docker-compose.yml", *overrides)
        self._command = ["docker", "compose", f"--project-name=miniraft-benchmark-{os.getpid()}"]
        self._command += [f"--file={file}" for file in files]
        with closing(HeldPorts(len(_LASTING_SERVICES))) as ports:
            numbers = zip(_LASTING_SERVICES, ports.numbers, strict=True)
        self._environment = os.environ | {f"PORT_{name.upper()}": str(port) for name, port in numbers}

    def run(self, *words: str) -> None:
        """Runs a command of Compose. Raises SystemExit with its output if it fails."""
        done = subprocess.run([*self._command, *words], env=self._environment, capture_output=True, text=True)
        if done.returncode:
            raise SystemExit(f"docker compose {' '.join(words)} has failed:\n{done.stdout}{done.stderr}")

    def time_first_start(self, *flags: str) -> float:
        """Returns the seconds that `up -d` takes with these flags, and deletes containers and volumes."""
        began = time.monotonic()
        try:
            self.run("up", "--detach", *flags)
            return time.monotonic() - began
        finally:
            self.run("down", "--volumes", "--timeout=1")


def write_floor(file: Path) -> None:
    """Writes a Compose file in which `certs` exits at once, and the other services sleep."""
    sleeping = {"command": "sleep infinity", "healthcheck": {"disable": True}}
    services = {"certs": {"command": "true"}, **dict.fromkeys(_LASTING_SERVICES, sleeping)}
    file.write_text(json.dumps({"services": services}))


def main() -> int:
    """Measures both kinds of start, prints a Markdown table, and returns the exit status."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--rounds", type=int, default=3, help="starts of each kind (default 3)")
    arguments = parser.parse_args()
    if arguments.rounds < 1:
        parser.error("--rounds must be at least 1")
    if shutil.which("docker") is None:
        print_progress("To run this benchmark, install Docker Engine and its Compose plugin.")
        return 1
    interrupt_on_signals()
    starts, floors = [], []
    with tempfile.TemporaryDirectory(prefix="benchmark-compose-") as directory:
        floor_file = Path(directory, "floor.json")
        write_floor(floor_file)
        cluster, floor = Project(), Project(floor_file)
        print_progress("building the image")
        cluster.run("build", "certs")
        for number in range(1, arguments.rounds + 1):
            floors.append(floor.time_first_start())
            starts.append(cluster.time_first_start("--wait", f"--wait-timeout={_WAIT_SECONDS}"))
            print_progress(f"round {number}: {starts[-1]:.1f} s, and {floors[-1]:.1f} s for the floor")
    start_seconds, floor_seconds = statistics.median(starts), statistics.median(floors)
    cells = [short(start_seconds), short(floor_seconds), f"{start_seconds / floor_seconds:.2f}"]
    print("\n".join(table_lines(["the cluster, s", "containers that only sleep, s", "ratio"], [cells])))
    return 0


if __name__ == "__main__":
    sys.exit(main())
