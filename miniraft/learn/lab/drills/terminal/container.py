"""Stands in for `kubectl exec` and `crictl exec` in etcd's pod.

There is no container to enter. The command runs in /bin/sh, whose PATH has only what etcd's image has. Those
programs replace each path in their arguments by the place that the container would see there.
"""

from __future__ import annotations

import json
import os
import re
import signal
import subprocess
import sys
from pathlib import Path, PurePosixPath
from typing import TYPE_CHECKING

from miniraft.learn.lab.drills import control
from miniraft.learn.lab.drills.site import USUAL_ETCD_PORT
from miniraft.learn.lab.drills.terminal.command import CONTAINER_PATH, NODE_VARIABLE
from miniraft.learn.lab.drills.terminal.console import Parser
from miniraft.local.layout import HOST
from miniraft.local.state import ClusterError

if TYPE_CHECKING:
    from miniraft.learn.lab.drills.site import EtcdNode, Site

_KUBECTL = Parser(
    "a drill has exec for etcd's pods, as in: kubectl exec -n kube-system etcd-cp1 -- etcdctl version",
    ("-i --stdin", "-t --tty", "-q --quiet"),
    ("-n --namespace", "-c --container", "--kubeconfig", "--context"),
)
_MOUNTS_VARIABLE = "MINIRAFT_DRILL_MOUNTS"  # JSON: the place on this machine for each mountPath
_SHELLS = ("sh", "/bin/sh", "bash", "/bin/bash")
_PROGRAMS = ("etcd", "etcdctl", "etcdutl")
_FUNCTIONS = """\
cd() { command cd "$(locate "${1:-/}")"; }
ls() { echo "etcd's image has no ls: cd there and type echo *, or use ls on the node" >&2; return 127; }
"""
_FILE_FLAGS = ("--cacert", "--cert", "--key", "--data-dir", "--wal-dir")
_FILE_VARIABLES = ("ETCDCTL_CACERT", "ETCDCTL_CERT", "ETCDCTL_KEY")
_USUAL_ADDRESS = re.compile(rf"(\[?127\.0\.0\.1\]?|localhost):{USUAL_ETCD_PORT}\b")


def run_kubectl(site: Site, node: EtcdNode, words: list[str]) -> int:
    """Runs `kubectl exec`, and returns the command's exit code. Raises ClusterError."""
    if "--" not in words[:-1]:
        raise ClusterError("write -- before the command, as in: kubectl exec -n kube-system etcd-cp1 -- sh")
    dashes = words.index("--")
    flags = _KUBECTL.parse_intermixed_args(words[:dashes])
    if len(flags.words) != 2:
        _KUBECTL.error()
    node = _node_of(site, node, re.sub(r"^pods?/", "", flags.words[1]))
    if site.version:  # so that it fails as the real one does, above all while the API server is down
        given = {name: getattr(flags, name) for name in ("namespace", "kubeconfig", "context")}
        ask = [f"--{name}={value}" for name, value in given.items() if value]
        line = [str(site.tools / "kubectl"), "get", "pod", f"etcd-{node.name}", *ask]
        if code := subprocess.run(line, stdout=subprocess.DEVNULL, check=False).returncode:
            return code
    elif flags.namespace != "kube-system":
        raise ClusterError(f"etcd-{node.name} is in another namespace; add: -n kube-system")
    return run_in_container(site, node, words[dashes + 1 :], has_input=flags.stdin)


def _node_of(site: Site, current: EtcdNode, pod: str) -> EtcdNode:
    """Returns the node that runs the etcd pod of this name.

    A name copied from a course, such as etcd-master, means the current node.
    """
    if not pod.startswith("etcd-"):
        _KUBECTL.error()
    nodes = {f"etcd-{node.name}": node for node in site.nodes if node.root.exists()}
    if pod in nodes:
        return nodes[pod]
    if re.fullmatch(r"etcd-(cp|etcd)\d+", pod):
        raise ClusterError(f"there is no pod {pod}; use one of {', '.join(nodes)}")
    sys.stderr.write(f"kubectl: etcd-{current.name} stands in for {pod}\n")
    return current


def run_in_container(site: Site, node: EtcdNode, command: list[str], *, has_input: bool) -> int:
    """Runs a command in a node's etcd container, and returns its exit code. Raises ClusterError.

    With `has_input`, the command gets this process's standard input.
    """
    name = command[0].removeprefix("/usr/local/bin/")
    if name not in (*_SHELLS, *_PROGRAMS):
        remedy = "leave out the variables, or write them after sh -c" if name == "env" or "=" in name else ""
        raise ClusterError(
            f"etcd's image has no {name!r}, only sh, etcdctl and etcdutl; {remedy or 'run it on the node'}"
        )
    mounts = _mounts(site, node)
    scratch, programs = site.scratch(node.name), site.stand_ins / CONTAINER_PATH
    (scratch / "tmp").mkdir(parents=True, exist_ok=True)
    (start := scratch / ".shrc").write_text(_FUNCTIONS)
    variables = {name: value for name, value in os.environ.items() if not name.startswith("ETCD")} | {
        "PATH": str(programs),
        "ENV": str(start),
        "PS1": f"etcd-{node.name}# ",
        NODE_VARIABLE: node.name,
        _MOUNTS_VARIABLE: json.dumps(mounts),
    }
    line = [str(programs / name), *command[1:]]
    if name in _SHELLS:
        has_script = len(command) > 2 and re.fullmatch(r"-\w*c\w*", command[1])
        line = ["/bin/sh", *command[1:]]
        if has_script:  # only an interactive shell reads $ENV
            line[2] = _FUNCTIONS + line[2]
    return _run(line, variables, scratch, None if has_input else subprocess.DEVNULL)


def _mounts(site: Site, node: EtcdNode) -> dict[str, str]:
    from miniraft.learn.lab.drills.pod import ManifestError, read_manifest

    status = control.ask(site)[node.name]
    if not (status.pid and status.manifest):
        raise ClusterError(
            f"etcd does not run on {node.name}, so nothing can run in its pod; type etcdctl or etcdutl on "
            "the node, and see: crictl ps -a"
        )
    try:
        manifest = read_manifest(node.manifest.with_name(status.manifest).read_bytes(), node)
    except (OSError, ManifestError):
        raise ClusterError(f"the manifest of {node.name} has just changed; try again") from None
    return {str(mount.inside): str(mount.host) for mount in manifest.mounts}


def _run(line: list[str], variables: dict[str, str], directory: Path | None, stdin: int | None) -> int:
    signal.signal(signal.SIGINT, lambda *_: None)  # the command gets it too, and decides
    code = subprocess.run(line, env=variables, cwd=directory, stdin=stdin, check=False).returncode
    return code if code >= 0 else 128 - code


# The programs in the container -------------------------------------------------------------
def run_etcd(_site: Site, _node: EtcdNode, _words: list[str]) -> None:
    """Stands in for `etcd` in the container. Always raises ClusterError, with how to see the version."""
    raise ClusterError("a drill's pod runs miniraft; for a version, see: etcdctl version, or crictl images")


def run_etcdctl(site: Site, node: EtcdNode, words: list[str]) -> int:
    """Runs etcdctl as if in the container, with its paths translated, and returns the exit code.

    Port 2379 means the node's own member, unless a member of the drill really has that port.
    """
    variables, own = dict(os.environ), f"{HOST}:{node.client_port}"
    usual = r"\g<0>" if USUAL_ETCD_PORT in site.ports else own
    words = _with_paths(site, node, words)
    for name in filter(variables.get, _FILE_VARIABLES):
        variables[name] = _locate(site, node, variables[name])
    given = [number for number, word in enumerate(words) if word.partition("=")[0] == "--endpoints"]
    for number in given:
        value_at = number if "=" in words[number] else number + 1
        if value_at < len(words):
            words[value_at] = _USUAL_ADDRESS.sub(usual, words[value_at])
    if not given:
        variables["ETCDCTL_ENDPOINTS"] = _USUAL_ADDRESS.sub(usual, variables.get("ETCDCTL_ENDPOINTS") or own)
    return _run([str(site.tools / "etcdctl"), *words], variables, None, None)


def run_etcdutl(site: Site, node: EtcdNode, words: list[str]) -> int:
    """Runs etcdutl as if in the container, with its paths translated, and returns the exit code."""
    return _run([str(site.tools / "etcdutl"), *_with_paths(site, node, words)], dict(os.environ), None, None)


def run_locate(site: Site, node: EtcdNode, words: list[str]) -> None:
    """Prints the path on this machine for a path in the container. The container shell's `cd` uses it."""
    print(_locate(site, node, "".join(words)))


def _with_paths(site: Site, node: EtcdNode, words: list[str]) -> list[str]:
    """Returns the arguments with container paths replaced by paths on this machine.

    Keys look like paths too, so it replaces only the values of file flags, and any path after `snapshot`.
    """
    found = []
    for last, word in zip(["", *words], words, strict=False):
        flag, equals, value = word.partition("=")
        if equals and flag in _FILE_FLAGS:
            found.append(f"{flag}={_locate(site, node, value)}")
        else:
            found.append(_locate(site, node, word) if last in _FILE_FLAGS or "snapshot" in words else word)
    return found


def _locate(site: Site, node: EtcdNode, text: str) -> str:
    """Translates an absolute path in the container to this machine's. Returns other text unchanged."""
    if not text.startswith("/") or Path(text).is_relative_to(site.directory):
        return text
    path = PurePosixPath(os.path.normpath("/" + text.lstrip("/")))
    mounts: dict[str, str] = json.loads(os.environ[_MOUNTS_VARIABLE])
    if inside := max(filter(path.is_relative_to, mounts), key=len, default=""):
        return str(mounts[inside] / path.relative_to(inside))
    if path.name:
        sys.stderr.write(
            f"Note: the container and the node do not share {path}; use a path below "
            f"{' or '.join(mounts) or 'a volume'}, or type the command on the node.\n"
        )
    return str(site.scratch(node.name) / path.relative_to("/"))
