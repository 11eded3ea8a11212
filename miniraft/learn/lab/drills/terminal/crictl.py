"""Stands in for crictl. Each run of a static pod's program is a container, with an id of its own."""

from __future__ import annotations

import re
import sys
from itertools import takewhile
from typing import TYPE_CHECKING, NamedTuple

from miniraft.learn.lab.drills import control
from miniraft.learn.lab.drills.node_logs import LINE_MARK, container_id, run_file
from miniraft.learn.lab.drills.site import COMPONENTS, ETCD, ETCD_IMAGE, image_of
from miniraft.learn.lab.drills.terminal.console import Parser, ago, print_table, read_lines
from miniraft.local.state import ClusterError

if TYPE_CHECKING:
    from argparse import Namespace

    from miniraft.learn.lab.drills.control import ContainerStatus
    from miniraft.learn.lab.drills.site import EtcdNode, Site

_PARSER = Parser(
    "a drill's stand-in has ps [-a], pods, images, logs [-f] [--tail N] ID, exec ID, stop ID and rm ID; in "
    "place of inspect, read the pod's file in /etc/kubernetes/manifests",
    ("-a --all", "-q --quiet", "-l --latest", "-f --follow --force", "-p --previous", "-t --timestamps"),
    ("--name", "--state", "--pod", "--namespace", "--tail", "-r --runtime-endpoint"),
)
_SHORT = 13  # characters of an id
_LISTED_RUNS = 2  # as on a real node, the last one that has exited stays beside the next


class Run(NamedTuple):
    """One run of a static pod's program, which crictl shows as a container."""

    program: str
    pod_id: str
    number: int
    started_at: float
    is_running: bool

    @property
    def id(self) -> str:
        """The container's id. Commands accept any unique prefix."""
        return container_id(self.pod_id, self.number)

    @property
    def state(self) -> str:
        """The state in crictl's words."""
        return "Running" if self.is_running else "Exited"


def run_crictl(site: Site, node: EtcdNode, words: list[str]) -> int:
    """Runs the stand-in for crictl on a node, and returns its exit code. Raises ClusterError."""
    if words[:1] == ["exec"]:
        return _execute(site, node, words[1:])
    flags = _PARSER.parse_intermixed_args(words)
    match flags.words:
        case ["ps"]:
            _list_containers(node, _pods(site, node), flags)
        case ["pods"]:
            _list_pods(node, _pods(site, node), flags)
        case ["images" | "image" | "img"]:
            images = [
                ETCD_IMAGE,
                *(image_of(component, site.version) for component in COMPONENTS if site.version),
            ]
            print_table(("IMAGE", "TAG"), *(image.split(":") for image in images))
        case ["logs", target]:
            _print_log(site, node, target, flags)
        case ["stop" | "rm" as verb, *ids] if ids:
            found = [_find(_pods(site, node), id_prefix) for id_prefix in ids]
            running = [node.container(run.program) for run in found if run.is_running]
            is_forced = flags.follow  # one parser serves all verbs, and -f is --force for rm
            if running and verb == "rm" and not is_forced:
                raise ClusterError("the container is running; stop it first, or use rm -f")
            control.ask(site, restart=running)
            print(*ids, sep="\n")
        case ["stopp" | "rmp", target]:
            pods = _pods(site, node).items()
            names = [node.container(program) for program, pod in pods if pod.pod_id.startswith(target)]
            if len(names) != 1:
                raise ClusterError(f"{target!r} is not the id of one pod; see: crictl pods")
            control.ask(site, restart=names)
            print(target)
        case _:
            _PARSER.error()
    return 0


def _execute(site: Site, node: EtcdNode, words: list[str]) -> int:
    from miniraft.learn.lab.drills.terminal.container import run_in_container

    flags = list(takewhile(lambda word: word.startswith("-"), words))
    if len(words) < len(flags) + 2:
        _PARSER.error()
    id_prefix, *command = words[len(flags) :]
    found = _find(_pods(site, node), id_prefix)
    if found.program != ETCD or not found.is_running:
        raise ClusterError("a drill has exec only for etcd's running container; see: crictl ps --name etcd")
    return run_in_container(site, node, command, has_input=any("i" in flag for flag in flags))


def _pods(site: Site, node: EtcdNode) -> dict[str, ContainerStatus]:
    """Returns the node's pods by program."""
    found = control.ask(site)
    containers = site.containers.items()
    return {program: found[name] for name, (on, program) in containers if on == node and found[name].pod_id}


def _runs(program: str, pod: ContainerStatus) -> list[Run]:
    """Returns the runs whose logs are kept, oldest first."""
    return [
        Run(program, pod.pod_id, number, started_at, bool(pod.pid) and number == pod.runs[-1][0])
        for number, started_at in pod.runs
    ]


def _matches(pattern: str | None, text: str) -> bool:
    try:
        return re.search(pattern or "", text) is not None
    except re.error as error:
        raise ClusterError(f"{pattern!r} is no regular expression: {error}") from None


def _list_containers(node: EtcdNode, pods: dict[str, ContainerStatus], flags: Namespace) -> None:
    state = (flags.state or ("" if flags.all else "running")).lower()
    found = [
        run
        for program, pod in pods.items()
        for run in _runs(program, pod)[-_LISTED_RUNS if pod.pid else -1 :]
        if state in ("", run.state.lower())
        and _matches(flags.name, program)
        and _matches(flags.namespace, "kube-system")
        and run.pod_id.startswith(flags.pod or "")
    ]
    found = sorted(found, key=lambda run: -run.started_at)[: 1 if flags.latest else None]
    if flags.quiet:
        sys.stdout.writelines(f"{run.id}\n" for run in found)
        return
    print_table(
        ("CONTAINER", "IMAGE", "CREATED", "STATE", "NAME", "ATTEMPT", "POD ID", "POD", "NAMESPACE"),
        *(
            (
                *(run.id[:_SHORT], container_id(run.program, 0)[:_SHORT], ago(run.started_at), run.state),
                *(run.program, run.number, run.pod_id[:_SHORT], f"{run.program}-{node.name}", "kube-system"),
            )
            for run in found
        ),
    )


def _list_pods(node: EtcdNode, pods: dict[str, ContainerStatus], flags: Namespace) -> None:
    named = {f"{program}-{node.name}": pod for program, pod in pods.items()}
    found = {
        name: pod
        for name, pod in named.items()
        if _matches(flags.name, name) and _matches(flags.namespace, "kube-system")
    }
    if flags.quiet:
        sys.stdout.writelines(f"{pod.pod_id}\n" for pod in found.values())
        return
    print_table(
        ("POD ID", "CREATED", "STATE", "NAME", "NAMESPACE", "ATTEMPT", "RUNTIME"),
        *(
            (pod.pod_id[:_SHORT], ago(pod.pod_created_at), "Ready", name, "kube-system", 0, "(default)")
            for name, pod in found.items()
        ),
    )


def _find(pods: dict[str, ContainerStatus], id_prefix: str) -> Run:
    """Returns the container with this id prefix; if its log is gone, the oldest kept run of its pod."""
    found = []
    for program, pod in pods.items():
        kept = {run.number: run for run in _runs(program, pod)}
        numbers = range(max(kept, default=-1) + 1)
        found += [
            kept.get(number, kept[min(kept)])
            for number in numbers
            if container_id(pod.pod_id, number).startswith(id_prefix)
        ]
    if len(found) != 1:
        raise ClusterError(
            f"{id_prefix!r} is not the id of one container; see the first column of: crictl ps -a"
        )
    return found[0]


def _print_log(site: Site, node: EtcdNode, id_prefix: str, flags: Namespace) -> None:
    found = _find(_pods(site, node), id_prefix)
    if not found.id.startswith(id_prefix):
        sys.stderr.write(f"crictl: {id_prefix} has been removed; this is the log of attempt {found.number}\n")
    run_number = found.number - 1 if flags.previous else found.number
    file = run_file(node, found.program, found.pod_id, run_number)
    if not file.exists():
        raise ClusterError(f"there is no log {node.as_in_manifest(file)}; see: ls /var/log/pods")

    def goes_on() -> bool:
        sys.stdout.flush()
        pod = _pods(site, node).get(found.program) if flags.follow and not flags.previous else None
        return bool(pod and found.is_running and found in _runs(found.program, pod))

    for line in read_lines(file, _PARSER.count(flags.tail), goes_on):
        moment, _, text = line.partition(LINE_MARK)
        sys.stdout.write(f"{moment} {text}" if flags.timestamps else text)
