"""Installs the stand-ins for a node's programs in a drill's directory, and runs them."""

from __future__ import annotations

import importlib
import os
import shlex
import sys
from pathlib import Path
from typing import TYPE_CHECKING

from miniraft.common.child_python import python_command
from miniraft.common.program import report_output_error
from miniraft.learn.lab.drills.site import load
from miniraft.local.launchers import write_launcher
from miniraft.local.state import ClusterError

if TYPE_CHECKING:
    from miniraft.learn.lab.drills.site import EtcdNode, Site

CONTAINER_PATH = "container"  # the directory of stand-ins that is the PATH in etcd's container
FUNCTIONS_FILE = "functions.sh"
ENDPOINT_VARIABLE = "MINIRAFT_DRILL_ENDPOINT"  # what the functions give etcdctl in place of its default
NODE_VARIABLE = "MINIRAFT_DRILL_NODE"  # set by the stand-in for ssh
_KUBELET_FILE = "var/lib/kubelet/config.yaml"  # where one looks for the manifests' directory
_KUBELET_TEXT = """\
# The drill's stand-in for the kubelet has no configuration, and does not read this file.
staticPodPath: /etc/kubernetes/manifests
"""
# The module that has each `run_PROGRAM`. Only that one is imported, so that they answer at once.
_PROGRAMS = {
    "crictl": "crictl",
    "journalctl": "systemd",
    "systemctl": "systemd",
    "service": "systemd",
    "kubeadm": "kubeadm",
}
# The same for those in directories that are not on the terminal's PATH
_HIDDEN = {
    "exec/kubectl": "container",
    "jobs/open": "jobs",
    **{f"{CONTAINER_PATH}/{name}": "container" for name in ("etcd", "etcdctl", "etcdutl", "locate")},
}


def install(site: Site) -> None:
    """Writes the stand-in programs and shell functions into `site.stand_ins`, and each node's extra files.

    The stand-ins are programs, not functions, so that `watch` and `xargs` find them too.
    """
    site.stand_ins.mkdir()
    functions = site.stand_ins / FUNCTIONS_FILE
    functions.write_bytes(Path(__file__).with_name(FUNCTIONS_FILE).read_bytes())
    command = python_command(
        f"from {__name__} import main; sys.exit(main(*sys.argv[1:]))", str(site.directory)
    )
    for name in _PROGRAMS | _HIDDEN:
        (site.stand_ins / name).parent.mkdir(exist_ok=True)
        write_launcher(site.stand_ins / name, [*command, name])
    for name in ("k", "sudo"):
        script = f'#!/usr/bin/env bash\n. {shlex.quote(str(functions))}\n{name} "$@"\n'
        (site.stand_ins / name).write_text(script)
        (site.stand_ins / name).chmod(0o700)
    for node in site.nodes:
        (node.root / "opt").mkdir(parents=True)  # where courses keep their snapshots
        (node.root / _KUBELET_FILE).parent.mkdir(parents=True)
        (node.root / _KUBELET_FILE).write_text(_KUBELET_TEXT)


def _current_node(site: Site) -> EtcdNode:
    name = os.environ.get(NODE_VARIABLE) or site.nodes[0].name
    for node in site.nodes:
        if node.name == name and node.root.exists():
            return node
    raise ClusterError(f"this drill has no node {name}; go to another: ssh {site.nodes[0].name}")


def main(directory: str, name: str, *words: str) -> int:
    """Runs the stand-in `name` with the arguments `words` in a drill's directory; returns its exit code."""
    program = name.rpartition("/")[2]
    try:
        site = load(Path(directory))
        module = importlib.import_module(f"{__package__}.{(_PROGRAMS | _HIDDEN)[name]}")
        code: int | None = getattr(module, f"run_{program}")(site, _current_node(site), list(words))
        sys.stdout.flush()
    except ClusterError as error:
        sys.stderr.write(f"{program}: {error}\n")
        return 1
    except OSError as error:
        return report_output_error(program, error)
    except KeyboardInterrupt:
        return 130
    return code or 0
