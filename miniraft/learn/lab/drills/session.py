"""Begins a drill in a directory, and opens the one that is there."""

from __future__ import annotations

import contextlib
import random
import re
import shutil
import subprocess
from typing import TYPE_CHECKING

from miniraft.certs import CertificateError
from miniraft.errors import EtcdError
from miniraft.learn.lab.drills import control
from miniraft.learn.lab.drills.drill import Drill, find_drill
from miniraft.learn.lab.drills.judge import Judge, Unsolved
from miniraft.learn.lab.drills.pki import write_api_credentials, write_pki
from miniraft.learn.lab.drills.site import (
    API_SERVER,
    BALANCER,
    CONTROLLER_MANAGER,
    PRIVATE,
    SCHEDULER,
    Site,
    choose_api_port,
    choose_base_port,
)
from miniraft.learn.lab.drills.terminal.command import install
from miniraft.learn.lab.programs import Programs, find_programs
from miniraft.local.launchers import ETCDS_TOOLS, write_launchers
from miniraft.local.state import ClusterError

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator
    from pathlib import Path

# The programs that tasks and solutions name, and the modules that stand in for them
_TOOLS = ETCDS_TOOLS | {"etcdctl-py": "etcdctl_py", "miniraft": "miniraft"}


def begin(
    name: str,
    directory: Path,
    base_port: int | None,
    progress: Callable[[str], None],
    cause: str | None = None,
) -> Site:
    """Prepares a drill in place of the directory's last one, and leaves it running. Raises ClusterError.

    `cause` is the fault to inject; None picks one at random. Without a `base_port`, free ports are chosen.
    """
    kind = find_drill(name)
    if cause is not None and cause not in kind.causes:
        remedy = f"use one of {', '.join(kind.causes)}" if kind.causes else "leave --cause out"
        raise ClusterError(f"the drill {name} has no cause {cause!r}; {remedy}")
    programs = find_programs() if kind.needs_kubernetes else None
    if kind.needs_haproxy and not (programs and programs.haproxy):
        raise ClusterError("haproxy: not found on the PATH; install it, as with: sudo apt install haproxy")
    if (
        directory.exists()
        and not (directory / PRIVATE).is_dir()
        and (directory.is_file() or any(directory.iterdir()))
    ):
        raise ClusterError(f"{directory} is in use for something else than drills; choose another --data-dir")
    if control.is_running(directory):
        raise ClusterError(f"a drill is running in {directory}; end it first: miniraft drill stop")
    site = Site(directory, name, 0, kind.node_count, etcd_host_count=kind.etcd_host_count)
    site.cause = cause or random.choice(kind.causes or [""])
    site.version = _version(programs) if programs else ""
    site.base_port = choose_base_port(base_port, site.port_count)
    site.api_port = choose_api_port(base_port) if programs else 0
    directory.mkdir(mode=0o700, parents=True, exist_ok=True)
    site.private.mkdir(mode=0o700, exist_ok=True)
    with contextlib.ExitStack() as on_failure:
        with control.claim(directory) as lock:
            _clear(site)
            _write_tools(site, programs)
            install(site)
            site.save()
            on_failure.push(lambda failed, *_: control.stop_kubelet(directory) if failed else None)
            control.start_kubelet(site, lock)
        try:
            progress("writing certificates")
            write_pki(site)
            if programs:
                write_api_credentials(site)
            with opened(site, progress) as drill:
                drill.prepare()
                drill.apply_cause()
        except (Unsolved, EtcdError, CertificateError) as error:
            raise ClusterError(f"the drill could not be prepared; try again. {error}") from None
        site.is_prepared = True
        site.save()
    return site


@contextlib.contextmanager
def opened(site: Site, progress: Callable[[str], None]) -> Iterator[Drill]:
    """Yields the `Drill` object of a site, with a `Judge` that is closed afterwards. Raises ClusterError."""
    with contextlib.closing(Judge(site, progress)) as judge:
        yield find_drill(site.drill)(site, judge, progress)


def _clear(site: Site) -> None:
    """Deletes the last drill. The directory itself stays, because a shell may be in it."""
    for path in (*site.directory.iterdir(), *site.private.iterdir()):
        if path.is_dir() and not path.is_symlink():
            if path != site.private:
                shutil.rmtree(path)
        elif path != site.private / control.LOCK_FILE:
            path.unlink()
    site.log_file("kubelet").parent.mkdir()


def _version(programs: Programs) -> str:
    try:
        said = subprocess.run([programs.scheduler, "--version"], capture_output=True, text=True, check=False)
    except OSError as error:
        raise ClusterError(
            f"cannot run {programs.scheduler}: {error.strerror}; get it for this system"
        ) from None
    if not (found := re.search(r"v\d+\.\d+\.\d+", said.stdout)):
        raise ClusterError(f"{programs.scheduler} --version names no version; install Kubernetes again")
    return found[0]


def _write_tools(site: Site, programs: Programs | None) -> None:
    write_launchers(site.tools, _TOOLS)
    if programs:
        (site.tools / "kubectl").symlink_to(programs.kubectl)
        (site.private / "programs").mkdir()
        for name, file in {
            API_SERVER: programs.api_server,
            CONTROLLER_MANAGER: programs.controller_manager,
            SCHEDULER: programs.scheduler,
            BALANCER: programs.haproxy,
        }.items():
            if file:
                (site.private / "programs" / name).symlink_to(file)
