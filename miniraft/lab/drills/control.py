"""Starts and ends a drill's kubelet, and asks it for the state of the containers.

They talk through files in the drill's private folder:

lock            locked as long as the kubelet runs
request.json    the latest request. The kubelet ends when the file is gone, or older than IDLE_SECONDS.
report.json     the containers' state, and the latest request that it takes into account
programs.json   the commands to keep running besides the static pods
"""

from __future__ import annotations

import contextlib
import fcntl
import json
import os
import secrets
import subprocess
import time
from typing import TYPE_CHECKING, NamedTuple

from miniraft.cluster.layout import ClusterError
from miniraft.lab.drills.site import PRIVATE, write_json
from miniraft.program import python_command

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping, Sequence
    from pathlib import Path

    from miniraft.lab.drills.site import Site

IDLE_SECONDS = 2 * 3600
PATIENCE_SECONDS = 120.0  # for what takes a second on a machine with nothing else to do
POLL_SECONDS = 0.05
LOCK_FILE = "lock"
REPORT_FILE = "report.json"
NOTE = "kubelet: "  # begins the kubelet's own lines in a container's log
RUNNING, CHANGING, FAILING, ABSENT = "Running", "Changing", "CrashLoopBackOff", "NoPod"
_REQUEST_FILE = "request.json"
_PROGRAMS_FILE = "programs.json"


class Request(NamedTuple):
    """What a command wants of the kubelet, besides a fresh report."""

    id: str
    restart: Sequence[str] = ()
    retry: bool = False  # start failed containers now


class ContainerStatus(NamedTuple):
    """The state of a node's member, or of one of Kubernetes' programs."""

    state: str
    pid: int | None
    exits: int  # how often it has failed since its manifest last changed
    error: str  # how it failed last
    manifest: str = ""  # the name of the file in use
    hidden: str = ""  # the name of another valid one
    warnings: Sequence[str] = ()
    data_inode: int = 0  # `pod.data_inode` when the process was new


@contextlib.contextmanager
def claim(folder: Path) -> Iterator[int]:
    """Locks a drill's folder, and yields the lock for `start_kubelet`. Raises ClusterError."""
    with (folder / PRIVATE / LOCK_FILE).open("a") as lock:
        try:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            raise ClusterError(f"a drill is running in {folder}; end it first: miniraft drill stop") from None
        yield lock.fileno()


def start_kubelet(site: Site, lock: int) -> None:
    """Starts the kubelet in the background. It keeps the lock until it ends."""
    write_json(site.private / _REQUEST_FILE, Request("")._asdict())
    main = "from miniraft.lab.drills.kubelet import main; main(sys.argv[1])"
    with site.log_file("kubelet").open("a") as log:
        subprocess.Popen(
            python_command(main, str(site.folder)),
            stdin=subprocess.DEVNULL,
            stdout=log,
            stderr=log,
            cwd=site.private,
            pass_fds=(lock,),
            start_new_session=True,
        )


def is_running(folder: Path) -> bool:
    """Returns whether a drill runs in a folder, or is being prepared."""
    try:
        with (folder / PRIVATE / LOCK_FILE).open() as lock:
            fcntl.flock(lock, fcntl.LOCK_SH | fcntl.LOCK_NB)
    except BlockingIOError:
        return True
    except (FileNotFoundError, NotADirectoryError):
        pass
    return False


def stop_kubelet(folder: Path) -> None:
    """Ends the kubelet and all its processes, and waits for that. Raises ClusterError."""
    deadline = time.monotonic() + PATIENCE_SECONDS
    while is_running(folder):
        (folder / PRIVATE / _REQUEST_FILE).unlink(missing_ok=True)
        if time.monotonic() > deadline:
            raise ClusterError(
                f"the drill does not end; kill the process `miniraft drill: kubelet of {folder}`"
            )
        time.sleep(POLL_SECONDS)


def ask(site: Site, *, restart: Sequence[str] = (), retry: bool = False) -> dict[str, ContainerStatus]:
    """Waits until the kubelet has acted on the manifests as they are now. Raises ClusterError."""
    request = Request(secrets.token_hex(8), restart, retry)
    awaited = None
    deadline = time.monotonic() + PATIENCE_SECONDS
    while is_running(site.folder):
        if awaited is None:
            write_json(site.private / _REQUEST_FILE, request._asdict())
        if (latest := read_request(site)) is None:
            break
        awaited = latest.id  # a later request from another terminal does as well
        with contextlib.suppress(FileNotFoundError):
            report = json.loads((site.private / REPORT_FILE).read_text())
            found = {name: ContainerStatus(**fields) for name, fields in report["containers"].items()}
            if report["request"] == awaited and all(one.state != CHANGING for one in found.values()):
                return found
        if time.monotonic() > deadline:
            raise ClusterError(f"the drill's kubelet does not answer; see {site.log_file('kubelet')}")
        time.sleep(POLL_SECONDS)
    raise ClusterError(f"the drill has ended; begin it again: miniraft drill start {site.drill}")


def read_request(site: Site) -> Request | None:
    """Returns the latest request, or None if the kubelet is to end."""
    try:
        with (site.private / _REQUEST_FILE).open() as file:
            is_stale = time.time() - os.fstat(file.fileno()).st_mtime > IDLE_SECONDS
            return None if is_stale else Request(**json.load(file))
    except OSError:
        return None


def add_program(site: Site, name: str, command: Sequence[str], environment: Mapping[str, str]) -> None:
    """Lets the kubelet keep a program running, with exactly this environment."""
    arguments = [json.dumps(environment), *command]
    write_json(site.private / _PROGRAMS_FILE, {**read_programs(site), name: arguments})
    ask(site)


def read_programs(site: Site) -> dict[str, list[str]]:
    """Returns the arguments of `lab/launch.py` for each program."""
    try:
        return dict(json.loads((site.private / _PROGRAMS_FILE).read_text()))
    except FileNotFoundError:
        return {}
