"""Begins a drill in a folder, and opens the one that is there."""

from __future__ import annotations

import contextlib
import shlex
import shutil
from typing import TYPE_CHECKING

from miniraft.certs import CertificateError
from miniraft.errors import EtcdError
from miniraft.lab.drills import control
from miniraft.lab.drills.drill import Drill, find_drill
from miniraft.lab.drills.judge import Judge, Unsolved
from miniraft.lab.drills.pki import write_pki
from miniraft.lab.drills.site import PORTS_PER_NODE, PRIVATE, Site, choose_base_port
from miniraft.lab.programs import find_programs
from miniraft.local.state import ClusterError
from miniraft.program import module_command

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator
    from pathlib import Path

# The programs that tasks and solutions name, and the modules that stand in for them
_TOOLS = {
    "etcdctl": "etcdctl_py",
    "etcdctl-py": "etcdctl_py",
    "etcdutl": "miniraft.migrate.etcdutl",
    "miniraft": "miniraft",
}


def begin(name: str, folder: Path, base_port: int | None, progress: Callable[[str], None]) -> Site:
    """Prepares a drill in place of the folder's last one, and leaves it running. Raises ClusterError."""
    kind = find_drill(name)
    kubectl = find_programs().kubectl if kind.needs_kubernetes else None
    if folder.exists() and not (folder / PRIVATE).is_dir() and (folder.is_file() or any(folder.iterdir())):
        raise ClusterError(f"{folder} is in use for something else than drills; choose another --data-dir")
    if control.is_running(folder):
        raise ClusterError(f"a drill is running in {folder}; end it first: miniraft drill stop")
    port_count = PORTS_PER_NODE * kind.node_count + kind.needs_kubernetes
    site = Site(folder, name, choose_base_port(base_port, port_count), kind.node_count)
    folder.mkdir(mode=0o700, parents=True, exist_ok=True)
    site.private.mkdir(mode=0o700, exist_ok=True)
    with contextlib.ExitStack() as on_failure:
        with control.claim(folder) as lock:
            _clear(site)
            _write_tools(site, kubectl)
            site.save()
            on_failure.push(lambda failed, *_: control.stop_kubelet(folder) if failed else None)
            control.start_kubelet(site, lock)
        try:
            progress("writing certificates")
            write_pki(site)
            with opened(site, progress) as drill:
                drill.prepare()
        except (Unsolved, EtcdError, CertificateError) as error:
            raise ClusterError(f"the drill could not be prepared; try again. {error}") from None
        site.is_prepared = True
        site.save()
    return site


@contextlib.contextmanager
def opened(site: Site, progress: Callable[[str], None]) -> Iterator[Drill]:
    """Yields the drill of a site. Raises ClusterError."""
    with contextlib.closing(Judge(site, progress)) as judge:
        yield find_drill(site.drill)(site, judge, progress)


def _clear(site: Site) -> None:
    """Deletes the last drill. The folder itself stays, because a shell may be in it."""
    for path in (*site.folder.iterdir(), *site.private.iterdir()):
        if path.is_dir() and not path.is_symlink():
            if path != site.private:
                shutil.rmtree(path)
        elif path != site.private / control.LOCK_FILE:
            path.unlink()
    site.log_file("kubelet").parent.mkdir()


def _write_tools(site: Site, kubectl: Path | None) -> None:
    site.tools.mkdir()
    for name, module in _TOOLS.items():
        (site.tools / name).write_text(f'#!/bin/sh\nexec {shlex.join(module_command(module))} "$@"\n')
        (site.tools / name).chmod(0o700)
    if kubectl:
        (site.tools / "kubectl").symlink_to(kubectl)
