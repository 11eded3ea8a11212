"""Stands in for systemctl, service and journalctl. The only units are the kubelet and HAProxy."""

from __future__ import annotations

import sys
from typing import TYPE_CHECKING

from miniraft.learn.lab.drills import control
from miniraft.learn.lab.drills.node_logs import journal_file
from miniraft.learn.lab.drills.site import BALANCER
from miniraft.learn.lab.drills.terminal.console import Parser, read_lines
from miniraft.local.state import ClusterError

if TYPE_CHECKING:
    from collections.abc import Iterator

    from miniraft.learn.lab.drills.site import EtcdNode, Site

_KUBELET = "kubelet"
_SYSTEMCTL = Parser(
    "a drill's stand-in has status, is-active, start and restart; its kubelet has no configuration and "
    "cannot be stopped, so to stop a pod, move its file out of /etc/kubernetes/manifests",
    ("--no-pager", "-l --full", "--now"),
    ("-n --lines",),
)
_JOURNALCTL = Parser(
    "a drill's stand-in has: journalctl -u kubelet [-f] [-r] [-n N]; filter its output with grep",
    ("-f --follow", "-r --reverse", "-e --pager-end", "-x", "-b", "-l", "-a", "-q", "--no-pager"),
    ("-u --unit", "-n --lines", "-S --since", "-o --output"),
)
_STATUS_LINES = 10


def run_systemctl(site: Site, node: EtcdNode, words: list[str]) -> None:
    """Runs the stand-in for systemctl on a node. Raises ClusterError."""
    flags = _SYSTEMCTL.parse_intermixed_args(words)
    match flags.words:
        case ["daemon-reload"]:
            pass
        case ["status", name]:
            unit = _unit(site, name)
            state = "active (running)" if _is_active(site, unit) else "failed"
            print(f"* {unit}.service - {'a stand-in for the kubelet' if unit == _KUBELET else 'HAProxy'}")
            print(f"     Loaded: loaded (enabled)\n     Active: {state}\n")
            count = _SYSTEMCTL.count(flags.lines or str(_STATUS_LINES))
            sys.stdout.writelines(_journal(site, node, unit, count, follows=False))
        case ["is-active", name]:
            if not _is_active(site, _unit(site, name)):
                raise ClusterError(f"{name} has failed; see: journalctl -u {name}")
            print("active")
        case ["is-enabled", name]:
            _unit(site, name)
            print("enabled")
        case ["start" | "enable" | "restart" | "reload" as verb, name]:
            # A new kubelet leaves running containers alone, and forgets how long the failed ones are to wait.
            is_restart = _unit(site, name) == BALANCER and verb.startswith("re")
            control.ask(site, restart=[BALANCER] if is_restart else [], retry=True)
        case _:
            _SYSTEMCTL.error()


def run_service(site: Site, node: EtcdNode, words: list[str]) -> None:
    """Runs `service UNIT VERB`. Raises ClusterError."""
    run_systemctl(site, node, words[::-1])


def run_journalctl(site: Site, node: EtcdNode, words: list[str]) -> None:
    """Prints the log of the kubelet or HAProxy, as journalctl would. Raises ClusterError."""
    flags = _JOURNALCTL.parse_intermixed_args(words)
    if flags.words:
        _JOURNALCTL.error()
    unit, count = _unit(site, flags.unit or _KUBELET), _JOURNALCTL.count(flags.lines)
    if flags.since:
        sys.stderr.write("journalctl: a drill's stand-in ignores --since; -n N shows the last lines\n")
    lines = _journal(site, node, unit, count, follows=flags.follow and not flags.reverse)
    sys.stdout.writelines(reversed(list(lines)) if flags.reverse else lines)


def _unit(site: Site, name: str) -> str:
    units, unit = [_KUBELET, *control.read_programs(site).keys() & {BALANCER}], name.removesuffix(".service")
    if unit not in units:
        raise ClusterError(
            f"this drill has no unit {name!r}, only {' and '.join(units)}; for etcd and the components of "
            "Kubernetes, which are static pods, see: crictl ps -a"
        )
    return unit


def _is_active(site: Site, unit: str) -> bool:
    containers = control.ask(site)
    return unit == _KUBELET or containers[unit].state == control.RUNNING


def _journal(site: Site, node: EtcdNode, unit: str, count: int | None, *, follows: bool) -> Iterator[str]:
    def goes_on() -> bool:
        sys.stdout.flush()
        return follows and control.is_running(site.directory)

    control.ask(site)  # so that it has acted on the last edit
    file = journal_file(node) if unit == _KUBELET else site.log_file(unit)
    return read_lines(file, count, goes_on) if file.exists() else iter(["-- No entries --\n"])
