"""Finds the programs of Kubernetes, and HAProxy."""

from __future__ import annotations

import os
import shutil
from pathlib import Path
from typing import NamedTuple

from miniraft.local.state import ClusterError

PROGRAMS_VARIABLE = "MINIRAFT_KUBERNETES"  # the directory of the programs, if they are not on the PATH
TESTED_VERSION = "1.34.3"  # docker-compose.yml has the same one
_NEEDED = ("kube-apiserver", "kube-controller-manager", "kube-scheduler", "kubectl")
_SYSTEM_DIRECTORIES = ("/usr/local/sbin", "/usr/sbin")  # have HAProxy, and are only on root's PATH


class Programs(NamedTuple):
    """The absolute path of each program. HAProxy is optional."""

    api_server: Path
    controller_manager: Path
    scheduler: Path
    kubectl: Path
    haproxy: Path | None


def named_directory(given: Path | None = None) -> Path | None:
    """Returns the given directory or else $MINIRAFT_KUBERNETES, as an absolute path."""
    named = given or os.environ.get(PROGRAMS_VARIABLE)
    return Path(named).absolute() if named else None


def find_programs(directory: Path | None = None) -> Programs:
    """Finds the Kubernetes programs and HAProxy. Raises ClusterError if a required one is missing.

    It searches `directory` or else $MINIRAFT_KUBERNETES, then the PATH.
    """
    named = named_directory(directory)
    if named and not named.is_dir():
        source = "--programs" if directory else PROGRAMS_VARIABLE
        raise ClusterError(
            f"{named} is not a directory; set {source} to the directory that has kube-apiserver"
        )
    directories = [*([str(named)] if named else []), *os.get_exec_path()]
    found = {name: _find(name, directories) for name in _NEEDED}
    paths = [path for path in found.values() if path]
    if missing := [name for name, path in found.items() if path is None]:
        raise ClusterError(_how_to_get(missing, f"in {named} or on the PATH" if named else "on the PATH"))
    api_server, controller_manager, scheduler, kubectl = paths
    haproxy = _find("haproxy", [*directories, *_SYSTEM_DIRECTORIES])
    return Programs(api_server, controller_manager, scheduler, kubectl, haproxy)


def _find(name: str, directories: list[str]) -> Path | None:
    found = shutil.which(name, path=os.pathsep.join(directories))
    return Path(found).absolute() if found else None


def _how_to_get(missing: list[str], where: str) -> str:
    if "MINIRAFT_HEALTH_SOCKET" in os.environ:  # only the image sets it
        return (
            "this image has no Kubernetes. Leave this shell with `exit`, and open one that has it:\n"
            "  docker compose run --rm kubernetes-drills"
        )
    release = TESTED_VERSION.rpartition(".")[0]
    machine = os.uname().machine
    architecture = {"x86_64": "amd64", "aarch64": "arm64"}.get(machine, machine)
    return (
        f"{', '.join(missing)}: not found {where}. Get Kubernetes from conda-forge:\n"
        f"  micromamba create -y -p ~/k8s -c conda-forge kubernetes-server={release} "
        f"kubernetes-client={release}\n"
        "or, on Linux, from its makers:\n"
        f"  for name in {' '.join(missing)}; do\n"
        "    curl -fL --create-dirs -o ~/k8s/bin/$name "
        f"https://dl.k8s.io/release/v{TESTED_VERSION}/bin/linux/{architecture}/$name\n"
        "  done; chmod +x ~/k8s/bin/*\n"
        f"and then: export {PROGRAMS_VARIABLE}=~/k8s/bin"
    )
