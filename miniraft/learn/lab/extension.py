"""What Kubernetes adds to the command line of `miniraft cluster`. Heavy modules are imported late."""

from __future__ import annotations

import shutil
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from miniraft.learn.cluster.extension import Extension
from miniraft.learn.lab import settings as lab_settings
from miniraft.learn.lab.programs import PROGRAMS_VARIABLE, find_programs, named_directory
from miniraft.learn.lab.settings import (
    BALANCER,
    COMPONENTS,
    DEFAULT_PORT,
    PORT_OFFSET,
    TOPOLOGIES,
    LabSettings,
    directory_in,
)
from miniraft.local.layout import DEFAULT_DIRECTORY, DIRECTORY_VARIABLE
from miniraft.local.state import ClusterError

if TYPE_CHECKING:
    from collections.abc import Mapping

    from miniraft.learn.cluster.extension import Running
    from miniraft.learn.lab.programs import Programs
    from miniraft.local.cluster import LocalCluster
    from miniraft.local.layout import ClusterLayout


@click.command()
@click.argument("name", type=click.Choice(TOPOLOGIES))
@click.option(
    "--data-dir", help=f"The cluster's directory.  [default: ${DIRECTORY_VARIABLE}, or {DEFAULT_DIRECTORY}]"
)
@click.pass_context
def topology(context: click.Context, name: str, data_dir: str | None) -> None:
    """Change the topology of the running Kubernetes, which restarts its API servers."""
    from miniraft.learn.cluster.control import ask

    directory = Path(data_dir or context.find_root().params["data_dir"] or DEFAULT_DIRECTORY)
    if "kubernetes" not in ask(directory, "status")["status"]:
        raise ClusterError("this cluster runs without Kubernetes; stop it, and start it with --kubernetes")
    click.echo(ask(directory, "topology", name)["message"])


class Kubernetes(Extension):
    """`miniraft cluster --kubernetes`. A start without options continues with those of the last one."""

    commands = (topology,)
    options = (
        click.Option(
            ["--kubernetes/--no-kubernetes"],
            default=None,
            help="Run a Kubernetes control plane on the members, with a node for each. Commands such as kill "
            "then also take node1, node1/scheduler, active, balancer and control-plane.  "
            "[default: as at the last start]",
        ),
        click.Option(
            ["--topology"],
            type=click.Choice(TOPOLOGIES),
            help="stacked: each node has a member, the only one that its API server uses. external: the "
            "members are on no node, and each API server uses all.  [default: stacked]",
        ),
        click.Option(
            ["--programs"],
            type=click.Path(path_type=Path),
            metavar="DIRECTORY",
            help=f"Where kube-apiserver and the others are.  [default: ${PROGRAMS_VARIABLE}, or the PATH]",
        ),
        click.Option(
            ["--kubernetes-port"],
            type=int,
            help="Port of the load balancer; the API servers and HAProxy's page take the next ones.  "
            f"[default: {DEFAULT_PORT}, or {PORT_OFFSET} above --base-port]",
        ),
    )

    def check(self, values: Mapping[str, Any]) -> None:
        given = _given_options(values)
        if given and values["kubernetes"] is False:
            raise ClusterError(f"--{given[0].replace('_', '-')} contradicts --no-kubernetes; leave one out")
        if given or values["kubernetes"]:
            common = click.get_current_context().params
            directory = directory_in(Path(common["data_dir"] or DEFAULT_DIRECTORY))
            _find(values["programs"], None if common["fresh"] else lab_settings.load(directory))

    def check_fresh(self, layout: ClusterLayout, values: Mapping[str, Any]) -> None:
        if values["kubernetes"] or _given_options(values):
            chosen_port = values["kubernetes_port"]
            port = lab_settings.default_port(layout) if chosen_port is None else chosen_port
            lab_settings.check_ports(LabSettings(directory_in(layout.directory), port), layout)

    def prepare(self, cluster: LocalCluster, values: Mapping[str, Any]) -> Running | None:
        layout = cluster.layout
        saved = lab_settings.load(directory_in(layout.directory))
        is_asked_for = bool(_given_options(values))
        is_on = values["kubernetes"]
        if is_on is None:
            is_on = is_asked_for or bool(saved and saved.is_on)
        if not is_on:
            if saved and saved.is_on:
                lab_settings.save(saved._replace(is_on=False))
            return None
        from miniraft.learn.lab.control_plane import ControlPlane

        settings = saved or LabSettings(directory_in(layout.directory), lab_settings.default_port(layout))
        programs, port = _find(values["programs"], saved), values["kubernetes_port"]
        settings = settings._replace(
            port=settings.port if port is None else port,
            topology=values["topology"] or settings.topology,
            programs=named_directory(values["programs"]) or settings.programs,
            is_on=True,
        )
        lab_settings.check_ports(settings, layout)
        lab_settings.save(settings)
        return ControlPlane(settings, programs, cluster)

    def environment(self, layout: ClusterLayout) -> dict[str, str]:
        settings = lab_settings.load(directory_in(layout.directory))
        if settings is None or not settings.is_on:
            return {}
        variables = lab_settings.kubectl_environment(settings.node_directory(1))
        if settings.programs and shutil.which("kubectl") is None:
            variables["PATH"] = str(settings.programs)
        return variables

    def wipe(self, layout: ClusterLayout) -> None:
        # Without settings in it, a directory of this name is the user's.
        if lab_settings.exists(directory_in(layout.directory)):
            shutil.rmtree(directory_in(layout.directory), ignore_errors=True)

    def log_file(self, layout: ClusterLayout, name: str) -> Path | None:
        if name != BALANCER and not name.startswith("node"):
            return None
        settings = lab_settings.load(directory_in(layout.directory))
        if settings is None:
            return None
        node, _, part = name.partition("/")
        if name != BALANCER and not (node[4:].isdecimal() and part in (*COMPONENTS, "audit")):
            parts = ", ".join(f"node1/{kind}" for kind in (*COMPONENTS, "audit"))
            raise ClusterError(f"there is no log {name!r}; use a name like {parts}")
        return settings.log_file(name)


def _given_options(values: Mapping[str, Any]) -> list[str]:
    """Returns the names of the given options that imply --kubernetes."""
    return [name for name in ("topology", "programs", "kubernetes_port") if values[name] is not None]


def _find(given: Path | None, saved: LabSettings | None) -> Programs:
    """Finds the Kubernetes programs in the directory given now, or else in that of the last start."""
    last = saved.programs if saved and saved.programs and saved.programs.is_dir() else None
    return find_programs(given or (None if named_directory() else last))
