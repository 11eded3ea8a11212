"""The command line of `miniraft drill`."""

from __future__ import annotations

import itertools
import os
import re
import shlex
import shutil
import sys
import textwrap
from pathlib import Path
from typing import TYPE_CHECKING

import click

from miniraft.common.judgement import Judgement
from miniraft.common.program import run_command
from miniraft.common.progress import show_step
from miniraft.common.stopping import cleaning_up_before_stopping
from miniraft.learn.lab.drills import control
from miniraft.learn.lab.drills import site as sites
from miniraft.learn.lab.drills.terminal.command import ENDPOINT_VARIABLE, FUNCTIONS_FILE, NODE_VARIABLE
from miniraft.local.layout import HOST, as_typed
from miniraft.local.state import ClusterError

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence
    from contextlib import AbstractContextManager

    from miniraft.learn.lab.drills.drill import Drill
    from miniraft.learn.lab.drills.site import Site

_WIDTH = 100
# From `miniraft cluster env`, or an earlier drill: they would lead etcdctl to another cluster.
_STALE_VARIABLES = "ETCDCTL_ENDPOINTS ETCDCTL_CACERT ETCDCTL_CERT ETCDCTL_KEY ETCDCTL_USER ETCDCTL_PASSWORD"
_COMMAND = re.compile(r"`[^`]+`|(?<=: )miniraft drill .*")
_data_dir = click.option(
    "--data-dir",
    help=f"The drill's directory.  [default: ${sites.DIRECTORY_VARIABLE}, the drill that you are in, or "
    f"{sites.DEFAULT_DIRECTORY}]",
    envvar=sites.DIRECTORY_VARIABLE,
)


@click.group(invoke_without_command=True, context_settings={"help_option_names": ["-h", "--help"]})
@click.pass_context
def command(context: click.Context) -> None:
    """Practise repairing and extending a real local control plane. Without a command, lists the drills.

    Each is marked with its topic in the curriculum of the CKA exam.

    An emulated kubelet starts each manifest's program with its flags and volumes, restarts it on a change or
    exit, and stops it when the file is removed or invalid. It reads YAML as Kubernetes does: for example, it
    accepts aliases and a tab after a value, and ignores a second document.

    A manifest can start only etcd or one of the three components, on loopback and with paths in the drill's
    directory. `env`, `subPath`, and flags that read further settings or reach other hosts are refused;
    `miniraft drill status` lists them. `readOnly` is refused for etcd, and has no effect for the others.

    Common mistakes in a manifest have their usual effects:

    If you change --data-dir but not `mountPath`, or the other way round, etcd starts empty, in a directory
    that is lost at each restart. If you change both, but not `hostPath`, etcd serves the old data.

    If you change the manifest before the restore, etcd starts empty, and the restore refuses the directory,
    which is no longer empty.

    A copy such as etcd.yaml.bak counts as a manifest too. In a drill, the file whose name sorts last is used.

    If you take pki/ca.crt for pki/etcd/ca.crt, the client rejects the member's certificate.
    """
    if context.invoked_subcommand is None:
        from miniraft.learn.lab.drills.drill import all_drills

        for topic, drills in itertools.groupby(all_drills().items(), lambda item: item[1].topic):
            click.echo(click.style(topic, bold=True))
            for name, kind in drills:
                needs = " (needs Kubernetes)" if kind.needs_kubernetes else ""
                click.echo(f"  {name:16}{kind.title}{needs}")
        click.echo(f"\nBegin one with: {_program()} drill start NAME")


@command.command()
@click.argument("name")
@_data_dir
@click.option(
    "--base-port",
    type=int,
    help="First of the consecutive ports, at most 20.  [default: 2379, and 6443 for the API server, if those "
    "are free; otherwise 13379 or above]",
)
@click.option(
    "--cause", help="What is wrong, to repeat a drill; `check` names it.  [default: chosen at random]"
)
def start(name: str, data_dir: str | None, base_port: int | None, cause: str | None) -> None:
    """Prepare a drill and print its task.

    This deletes all that the last drill left in the directory. The cluster runs in the background until
    `stop`, or until two hours have passed without a `check` or `status`. It also stops when you delete its
    directory, and a `miniraft open` that you have started in the drill's terminal ends with it.

    Spoilers: these drills have the following causes.

    api-server: address, authority, client-certificate, expired-certificate.

    scheduling: scheduler-command, scheduler-image, scheduler-kubeconfig, controller-manager-flag,
    controller-manager-volume, controller-manager-yaml.

    join-nodes: old-member, old-cluster. An earlier attempt has left a member in etcd, or another cluster's
    certificates and data on a node.

    external-etcd: own-authority, old-data. The new hosts have their own CA, or old data.
    """
    from miniraft.learn.lab.drills.session import begin

    directory = sites.find_directory(data_dir)
    is_displaced = _loses_working_directory(directory)
    first_line = _first_line(directory, is_displaced=is_displaced)
    if is_displaced and directory.is_dir():
        os.chdir(directory)
    with cleaning_up_before_stopping(KeyboardInterrupt):  # a half-prepared drill is stopped
        site = begin(name, directory, base_port, show_step, cause)
    click.echo()
    _show_task(site)
    if is_displaced:
        click.echo("\nYour shell's working directory was deleted with the last drill.")
    click.echo(f"\nTo begin:  {first_line}")
    click.echo("To judge:  miniraft drill check")
    click.echo("Its other commands are hint, status, logs, restart, solution, task and stop.")


def _loses_working_directory(directory: Path) -> bool:
    """Whether a start in `directory` deletes the working directory, or an earlier one has done so."""
    try:
        return directory in Path.cwd().parents
    except FileNotFoundError:
        return True


def _first_line(directory: Path, *, is_displaced: bool) -> str:
    """Returns the shell line that leads into a drill. A shell in a deleted directory must leave it first."""
    if is_displaced:
        path = shlex.quote(str(directory))
        return f'cd {path}; eval "$({_program(is_absolute=True)} drill env --data-dir .)"'
    path = shlex.quote(as_typed(directory))
    where = "" if directory == sites.find_directory(None) else f" --data-dir {path}"
    go_there = "" if path == "." else f"; cd {path}"
    return f'eval "$({_program()} drill env{where})"{go_there}'


def _subcommand(function: Callable[..., None]) -> click.Command:
    """Registers a function as a subcommand with --data-dir, and passes it the loaded `Site`."""

    def run(data_dir: str | None, **values: object) -> None:
        site = sites.load(sites.find_directory(data_dir))
        if not site.is_prepared and function.__name__ not in ("status", "logs"):
            raise ClusterError(
                f"the drill is not ready; wait for its start, or repeat: miniraft drill start {site.drill}"
            )
        function(site, **values)

    return command.command(function.__name__, help=function.__doc__)(_data_dir(run))


@_subcommand
def env(site: Site) -> None:
    """Print the variables for a drill's terminal: eval "$(miniraft drill env)".

    They keep etcdctl and kubectl away from your other clusters, and provide etcdctl and etcdutl if you
    have none. Until you close the terminal, /etc/kubernetes and the like mean the node's directories there,
    and k, crictl, journalctl, systemctl, kubeadm, ssh and sudo are the drill's.

    A path below /etc/kubernetes, /var/lib, /var/log or /opt/backup, or /opt/NAME.db, maps to the node's
    directory for cd, ls, cat, grep, sed, cp, mv, rm, vi, nano, openssl, kubectl, etcdctl and the like, and
    for any program after sudo. Tab completion, redirections and scripts use your own machine's files.

    `sudo` runs the command as you.

    `ssh cp2` switches paths and emulated commands to cp2, which the prompt shows until `exit`. On a
    node that has a manifest to begin from, /root maps to the node's directory too. No other host is reached,
    and cp replaces scp.

    `k` and `kubectl` are your kubectl, with the drill's admin.conf. Pods named after a node controlplane or
    master, such as etcd-master, mean those of your node.

    `kubectl exec -n kube-system etcd-cp1 -- ...` runs etcdctl, etcdutl or sh as in etcd's pod, with
    miniraft's tools. Paths map to the pod's volumes, so a snapshot saved elsewhere does not reach the node.

    `etcdctl` and `etcdutl` are etcd's if you have them, and otherwise miniraft's. The default endpoint and
    127.0.0.1:2379 mean cp1's, and you supply the credentials.

    `crictl` emulates ps, pods, images, logs, exec, stop and rm. It keeps the logs of a pod's last five
    containers.

    `journalctl` and `systemctl` are emulated for the units kubelet and haproxy: the log, status and restart.

    `kubeadm` emulates `certs check-expiration` and `certs renew`, without the kubeconfigs' certificates.

    For anything else, an emulated command lists what it supports.
    """
    click.echo(f"unset {_STALE_VARIABLES} {NODE_VARIABLE}")
    click.echo(f'export PATH="$PATH":{shlex.quote(str(site.tools))}')
    for name, value in {
        sites.DIRECTORY_VARIABLE: str(site.directory),
        **site.kubernetes.kubectl_environment,
    }.items():
        click.echo(f"export {name}={shlex.quote(value)}")
    if site.has_stand_ins:
        click.echo(f"export {ENDPOINT_VARIABLE}={HOST}:{site.base_port}")
        click.echo(f'export PATH={shlex.quote(str(site.stand_ins))}:"$PATH"')
        functions = shlex.quote(str(site.stand_ins / FUNCTIONS_FILE))
        click.echo(f'if [ -n "${{BASH_VERSION-}}${{ZSH_VERSION-}}" ]; then . {functions}; fi')


@_subcommand
def task(site: Site) -> None:
    """Print the task again."""
    _show_task(site)


@_subcommand
def hint(site: Site) -> None:
    """Print one more hint than last time."""
    with _opened(site) as drill:
        hints = drill.hints()
        begin_again = drill.judge.begin_again
    site.hints_shown = min(site.hints_shown + 1, len(hints))
    site.save()
    for number, text in enumerate(hints[: site.hints_shown], 1):
        click.echo(_wrapped(f"Hint {number} of {len(hints)}: {text}"))
    if site.hints_shown == len(hints):
        click.echo("That was the last one. `miniraft drill solution` shows the commands.")
        click.echo(_wrapped(f"If your own changes are in their way, {begin_again}"))


@_subcommand
def solution(site: Site) -> None:
    """Print one way to solve the task, as commands for bash or zsh. It runs nothing."""
    with _opened(site) as drill:
        click.echo(f"cd {shlex.quote(str(site.directory))}\n{textwrap.dedent(drill.solution()).strip()}")


@_subcommand
def check(site: Site) -> None:
    """Judge the cluster's state. Exits with 1 if the task is not solved, and with 3 if it cannot tell."""
    from miniraft.errors import EtcdError
    from miniraft.learn.lab.drills.judge import CannotTell, Unsolved

    control.ask(site)
    with _opened(site) as drill:
        drill.judge.is_advising = True
        try:
            achieved = drill.check()
        except CannotTell as doubt:
            click.echo(f"{click.style('Cannot tell.', fg='yellow')}\n{_wrapped(str(doubt))}")
            raise click.exceptions.Exit(Judgement.CANNOT_TELL.value) from None
        except (Unsolved, EtcdError) as missing:
            click.echo(f"{click.style('Not solved.', fg='red')}\n{_wrapped(str(missing))}")
            click.echo("For a hint: miniraft drill hint")
            raise click.exceptions.Exit(Judgement.NO.value) from None
    click.echo(f"{click.style('Solved.', fg='green')}\n{_wrapped(achieved)}")
    if site.cause:
        click.echo(f"This cause comes again with: miniraft drill start {site.drill} --cause {site.cause}")
    click.echo("End the drill with: miniraft drill stop")


@_subcommand
def status(site: Site) -> None:
    """Show the containers of all nodes, like `crictl ps -a`, and what is wrong with them.

    It waits until the kubelet has acted on the manifests as they are now.
    """
    from miniraft.learn.lab.drills.logs import last_words

    containers = control.ask(site)
    lost = [node.name for node in site.nodes if not node.root.exists()]
    click.echo(f"{'NAME':30}{'STATE':18}{'FAILURES':10}{'PID':9}MANIFEST")
    for name, container in containers.items():
        state = "NodeLost" if name in lost else container.reason or container.state
        click.echo(
            f"{name:30}{state:18}{container.exits:<10}{container.pid or '-':<9}{container.manifest or '-'}"
        )
    for name, container in containers.items():
        is_failing = container.state == control.FAILING
        failure = [f"{container.error}. {last_words(site, name, of_failure=True)}"] if is_failing else []
        for text in (*container.warnings, *failure):
            click.echo(_wrapped(f"{name}: {text}"))


@click.option("--tail", type=click.IntRange(1, 1_000_000), default=30, help="Number of lines.  [default: 30]")
@click.argument("name")
@_subcommand
def logs(site: Site, name: str, tail: int) -> None:
    """Print the end of a container's log, like `crictl logs`. NAME is as in `status`."""
    from miniraft.learn.lab.drills.logs import last_lines

    name = _container(site, name)
    click.echo("\n".join(last_lines(site, name, tail)) or f"{name} has not been started")


@click.argument("name")
@_subcommand
def restart(site: Site, name: str) -> None:
    """Stop a container, like `crictl stop`; the kubelet starts it again. NAME is as in `status`."""
    name = _container(site, name)
    found = control.ask(site, restart=[name])[name]
    if found.state == control.ABSENT:
        raise ClusterError(f"{name} has no valid manifest, so nothing can start; see: miniraft drill status")
    click.echo(f"{name} was started again")


@click.argument("name")
@_subcommand
def join(site: Site, name: str) -> None:
    """Make the node NAME a control plane node, like `kubeadm join --control-plane` on it.

    The node needs the cluster's CAs and its key for service accounts. This issues the node's own
    certificates, adds its member to etcd, and writes its manifests.
    """
    from miniraft.learn.lab.drills.joining import join_node

    with _opened(site) as drill:
        join_node(drill, name)
    click.echo(f"{name} has joined the control plane")


@command.command()
@_data_dir
def stop(data_dir: str | None) -> None:
    """End the drill and all its processes. Its files stay until the next start."""
    directory = sites.find_directory(data_dir)
    was_running = control.is_running(directory)
    control.stop_kubelet(directory)
    click.echo("the drill has ended" if was_running else f"no drill runs in {directory}")
    if str(directory / sites.PRIVATE / sites.STAND_INS) in os.get_exec_path():
        click.echo("This terminal keeps the drill's sudo, ssh and paths: use it only for drills.")


def _opened(site: Site) -> AbstractContextManager[Drill]:
    from miniraft.learn.lab.drills.session import opened

    return opened(site, show_step)


def _show_task(site: Site) -> None:
    with _opened(site) as drill:
        paragraphs = textwrap.dedent(drill.task()).strip().split("\n\n")
    note = f"Paths are relative to {site.directory}, where a directory stands for each node's disk."
    notes = [note, _what_stands_in(site)] if site.has_stand_ins else [note]
    click.echo(
        "\n\n".join(
            [f"{click.style(drill.title, bold=True)}\n{drill.topic}", *map(_wrapped, (*paragraphs, *notes))]
        )
    )


def _what_stands_in(site: Site) -> str:
    ports = {sites.USUAL_ETCD_PORT: site.base_port}
    if site.version:
        ports[sites.USUAL_API_PORT] = site.kubernetes.port
    moved = "".join(f", port {used} stands in for {usual}" for usual, used in ports.items() if used != usual)
    others = " (`ssh NODE` changes the node)" if site.node_count > 1 else ""
    return (
        f"In the drill's terminal, type as on cp1{others}: /etc/kubernetes, /var/lib and /var/log lead into "
        f"its directory (for Tab or `>`, `cd` there first){moved}, and {'k, ' if site.version else ''}"
        "crictl, journalctl, systemctl, kubeadm and sudo are stand-ins."
    )


def _container(site: Site, name: str) -> str:
    """Resolves a typed name to a container's name. Accepts its pod's name, and on cp1 its program's."""
    names = [*site.containers, *control.read_programs(site)]
    for candidate in (name, f"{name}-cp1", name.removeprefix("etcd-"), f"{name}-cp1".removeprefix("etcd-")):
        if candidate in names:
            return candidate
    raise ClusterError(f"there is no container {name!r}; use one of {', '.join(names)}")


def _wrapped(text: str) -> str:
    """Breaks lines for a terminal, but never inside a path, flag or command."""
    if not sys.stdout.isatty():
        return " ".join(text.splitlines())
    width = min(shutil.get_terminal_size().columns, _WIDTH)
    joined = _COMMAND.sub(lambda found: found[0].replace(" ", "\0"), " ".join(text.splitlines()))
    return textwrap.fill(joined, width, break_long_words=False, break_on_hyphens=False).replace("\0", " ")


def _program(*, is_absolute: bool = False) -> str:
    """Returns how to call miniraft in the user's shell; with `is_absolute`, from any directory."""
    if shutil.which("miniraft"):
        return "miniraft"
    script = Path(sys.argv[0]).absolute() if is_absolute else Path(sys.argv[0])
    return (
        shlex.quote(str(script))
        if script.name == "miniraft"
        else f"{shlex.quote(sys.executable)} -m miniraft"
    )


def main(arguments: Sequence[str]) -> int:
    """Runs `miniraft drill`. Returns 0 for success, 1 for failure, 2 for wrong usage, 130 on Ctrl-C."""
    return run_command(command, "miniraft drill", arguments, ClusterError)
