"""The programs that a benchmark needs, and a description of the machine."""

from __future__ import annotations

import os
import platform
import shutil
import signal
import subprocess
import sys
import tempfile
from contextlib import ExitStack, contextmanager
from datetime import UTC, datetime
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

from benchmarks.clusters import REPOSITORY, Cluster
from benchmarks.results import ETCD, MINIRAFT

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Mapping, Sequence

TOOLS = {"h2load": "nghttp2-client", "wrk": "wrk"}  # by program: its Debian package
RELEASES = "github.com/etcd-io/etcd/releases"


def print_progress(text: str) -> None:
    """Prints a progress message to stderr."""
    print(text, file=sys.stderr, flush=True)


def interrupt_on_signals() -> None:
    """Treats SIGTERM and SIGHUP like Ctrl-C, so that the servers are always stopped."""
    for ending in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        signal.signal(ending, signal.default_int_handler)


def find_etcd() -> Path | None:
    """Finds the real etcd, in the directory MINIRAFT_REAL_ETCD or on the PATH."""
    program = shutil.which("etcd", path=os.environ.get("MINIRAFT_REAL_ETCD") or None)
    return Path(program) if program else None


def missing(etcd: Path | None, *, alone: bool = False, tools: bool = True) -> str:
    """Returns one line that says how to install missing programs, or an empty string."""
    packages = [package for tool, package in TOOLS.items() if tools and shutil.which(tool) is None]
    steps = [f"apt-get install {' '.join(packages)}"] if packages else []
    if etcd is None and not alone:
        steps.append(f"put etcd on the PATH, or its directory in MINIRAFT_REAL_ETCD ({RELEASES})")
    return f"To run the benchmarks: {'; '.join(steps)}" if steps else ""


def systems(
    etcd: Path | None,
    certificate: Path,
    *,
    shared_ports: bool = False,
    flags: Sequence[str] = (),
    size: int = 3,
    against: str | None = None,
) -> dict[str, Callable[[], Cluster]]:
    """Returns a function for each system that creates a cluster. All use the same flags.

    The commit `against` is a further system. It is unpacked beside the certificate, and comes first, so that
    today's code is measured right next to each of the others.
    """
    commands = {MINIRAFT: [sys.executable, "-m", "miniraft"]} | ({ETCD: [str(etcd)]} if etcd else {})
    if against is not None:
        try:
            name, command = unpack(against, certificate.parent / "earlier")
        except ValueError as error:
            raise SystemExit(f"--against: {error}") from error
        commands = {name: command, **commands}
    return {
        system: partial(
            Cluster, system, command, certificate, shared_ports=shared_ports, flags=flags, size=size
        )
        for system, command in commands.items()
    }


@contextmanager
def started(make: Mapping[str, Callable[[], Cluster]]) -> Iterator[list[Cluster]]:
    """Starts a cluster of each system, and deletes them afterwards."""
    with ExitStack() as stack:
        clusters = [stack.enter_context(create()) for create in make.values()]
        for cluster in clusters:
            cluster.start()
        yield clusters


def unpack(commit: str, directory: Path) -> tuple[str, list[str]]:
    """Copies a commit of miniraft into a directory; returns its short hash and the command that runs it.

    Raises ValueError if the repository has no such commit.
    """
    git = ("git", "-C", str(REPOSITORY))
    name = _output(*git, "rev-parse", "--short", "--verify", "--end-of-options", f"{commit}^{{commit}}")
    archive = (
        subprocess.run([*git, "archive", name, "miniraft", "etcdctl_py"], capture_output=True)
        if name
        else None
    )
    if archive is None or archive.returncode:
        raise ValueError(f"{REPOSITORY} has no commit {commit!r} with the package miniraft; see `git log`")
    directory.mkdir()
    subprocess.run(["tar", "-x", "-C", str(directory)], input=archive.stdout, check=True)
    # `python -m` prefers the package in its working directory, or with PYTHONSAFEPATH that on PYTHONPATH.
    return name, ["env", "-C", str(directory), f"PYTHONPATH={directory}", sys.executable, "-m", "miniraft"]


def about(etcd: Path | None, extent: str, *, is_one_member: bool = False) -> str:
    """Describes the compared versions, the machine and the date. `extent` describes the duration."""
    commit = _output("git", "-C", str(REPOSITORY), "rev-parse", "--short", "HEAD")
    version = _output(str(etcd), "--version").partition("\n")[0].rpartition(" ")[2] if etcd else ""
    file_system = _output("df", "--output=fstype", tempfile.gettempdir()).rpartition("\n")[2]
    members, likewise = ("One member", "one") if is_one_member else ("Three members", "three")
    return (
        f"{members} of {MINIRAFT} ({f'{commit}, ' if commit else ''}Python {platform.python_version()})"
        f"{f' and {likewise} of {ETCD} {version}' if etcd else ''} on {os.cpu_count()} CPUs, "
        f"data on {file_system}; {extent}; {datetime.now(UTC):%Y-%m-%d}."
    )


def _output(*command: str) -> str:
    return subprocess.run(command, capture_output=True, text=True).stdout.strip()
