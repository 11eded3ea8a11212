"""The command line of `miniraft cluster`."""

from __future__ import annotations

import copy
import os
import shlex
import shutil
import sys
import time
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click
from click.core import ParameterSource

from miniraft.common.program import run_command
from miniraft.learn.cluster.directory import (
    hides_running_cluster,
    is_from_variable,
    missing_cluster,
    with_origin,
)
from miniraft.local import layout as layouts
from miniraft.local.control import is_served
from miniraft.local.state import CHANGES, COMMANDS, ClusterError

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from miniraft.learn.cluster.extension import Extension
    from miniraft.local.layout import ClusterLayout

FOLLOW_SECONDS = 0.3
_NOT_READY = "not all members answer yet; see the events in the cluster's terminal"
_CONTEXT = {"help_option_names": ["-h", "--help"]}

_HELP = f"The cluster's directory.  [default: ${layouts.DIRECTORY_VARIABLE}, or {layouts.DEFAULT_DIRECTORY}]"
_data_dir = click.option("--data-dir", help=_HELP)


class _Group(click.Group):
    """Names `resume` for Docker's and the live view's word for it, where click would suggest `pause`."""

    def resolve_command(
        self, ctx: click.Context, args: list[str]
    ) -> tuple[str | None, click.Command | None, list[str]]:
        if args[0] in ("unpause", "continue"):
            ctx.fail(f"No such command '{args[0]}'. Did you mean 'resume'?")
        return super().resolve_command(ctx, args)


@click.group(cls=_Group, invoke_without_command=True, context_settings=_CONTEXT)
@click.option(
    "--nodes", type=int, help="Number of members, 1 to 7.  [default: 3, or that of the existing cluster]"
)
@click.option("--data-dir", envvar=layouts.DIRECTORY_VARIABLE, help=_HELP)
@click.option(
    "--base-port",
    type=int,
    help="First of the consecutive ports, two for each member.  [default: 2379, 22379, 32379, ... as in "
    "etcd's own example of a local cluster, each peer port one higher; n4 to n6 take others if theirs are "
    "in use]",
)
@click.option(
    "--tls/--no-tls", default=None, help="Use TLS, with generated certificates, or not.  [default: --tls]"
)
@click.option(
    "--fresh", is_flag=True, help="Delete the existing cluster in the directory and create a new one."
)
@click.option("--yes", is_flag=True, help="Let --fresh delete without asking for confirmation.")
@click.option("--plain", is_flag=True, help="Print lines instead of the live view, even on a terminal.")
@click.option(
    "--web-port",
    type=int,
    help="Port on 127.0.0.1 of the web UI; 0: no web UI.  "
    "[default: one below the first member's port, so 2378; a free port if that is in use]",
)
@click.option("--no-web", is_flag=True, help="Do not serve the web UI.")
@click.option("--no-keys", is_flag=True, help='Serve the web UI without "Keys", which lists keys and values.')
@click.pass_context
def command(
    context: click.Context,
    /,
    nodes: int | None,
    data_dir: str | None,
    base_port: int | None,
    tls: bool | None,
    fresh: bool,
    yes: bool,
    plain: bool,
    web_port: int | None,
    no_web: bool,
    no_keys: bool,
    **values: Any,
) -> None:
    """Run a local cluster, and see how it reacts to failures.

    The data is kept when the cluster is stopped, and the next start continues with it. On a
    terminal, a live view shows the members and reacts to single keys; otherwise, lines are
    printed until SIGTERM or SIGINT. Both show the link to the web UI, which has a picture of
    the members, a timeline, puts and gets, and scenarios to try. The link has a secret, and
    is also in the file `link` in the cluster's directory.
    """
    if context.invoked_subcommand is not None:
        return
    from miniraft.learn.cluster.run import Options, difference, locked, run

    directory = Path(data_dir or layouts.DEFAULT_DIRECTORY)
    if not _is_chosen(context, None) and is_from_variable(directory):
        _note(with_origin(f"this is the cluster in {layouts.as_typed(directory)}", directory))
    interactive = sys.stdin.isatty() and sys.stdout.isatty() and not plain
    options = Options(directory, nodes, base_port, tls, fresh, web_port, not no_web, not no_keys)
    for extension in _extensions(context):
        extension.check(values)
    existing = layouts.load(directory)
    if existing and interactive and not fresh and (found := difference(existing, options)):
        click.echo(f"{found}. To run that cluster, answer no, and leave out the options.")
        options = options._replace(fresh=True)
    if existing and options.fresh and not yes:
        with locked(directory):  # a running cluster cannot be deleted
            _confirm(directory)
    context.exit(run(options, interactive=interactive, extensions=_extensions(context), values=values))


def _extensions(context: click.Context) -> Sequence[Extension]:
    return context.obj or ()


def _confirm(directory: Path) -> None:
    if not sys.stdin.isatty():
        raise ClusterError(f"--fresh would delete the cluster in {directory}; to confirm that, add --yes")
    question = f"Delete the cluster in {directory} with all its keys? Type 'delete' to confirm: "
    if input(question) != "delete":
        raise ClusterError(
            f"nothing was deleted; for a second cluster, choose another --data-dir than {directory}"
        )


def _directory(context: click.Context, data_dir: str | None) -> Path:
    """Returns the --data-dir given after the subcommand (`data_dir`) or before it, or the default."""
    outer = context.parent.params.get("data_dir") if context.parent else None
    return Path(data_dir or outer or layouts.DEFAULT_DIRECTORY)


def _is_chosen(context: click.Context, data_dir: str | None) -> bool:
    """Returns whether --data-dir was given, after or before the subcommand."""
    outer = context.find_root().get_parameter_source("data_dir")
    return bool(data_dir) or outer is ParameterSource.COMMANDLINE


def _note(text: str) -> None:
    click.echo(f"miniraft cluster: {text}", err=True)


def _terminal_width() -> int:
    """Returns the number of columns, or 0 if the output goes to no terminal."""
    return shutil.get_terminal_size().columns if sys.stdout.isatty() else 0


def _show_step(step: str) -> None:
    """Prints a step of a change. On a terminal, a member's long command line continues between its flags."""
    width = _terminal_width()
    if not width or not step.startswith("miniraft --"):
        click.echo(step)
        return
    lines = ["miniraft"]
    for word in map(shlex.quote, shlex.split(step)[1:]):
        if len(f"{lines[-1]} {word} \\") > width:
            lines.append(" ")
        lines[-1] += f" {word}"
    click.echo(" \\\n".join(lines))


def _layout(directory: Path) -> ClusterLayout:
    layout = layouts.load(directory)
    if layout is None:
        raise missing_cluster("there is no cluster", directory, str(directory))
    return layout


def _note_if_stopped(directory: Path) -> None:
    if not is_served(directory):
        name = layouts.as_typed(directory)
        start = f"miniraft cluster --data-dir {shlex.quote(name)}"
        _note(with_origin(f"the cluster in {name} is not running; start it with: {start}", directory))


def _member_command(name: str, words: str) -> Callable[..., None]:
    @command.command(name, help=words)
    @click.argument("member")
    @_data_dir
    @click.pass_context
    def act(context: click.Context, member: str, data_dir: str | None) -> None:
        from miniraft.learn.cluster.control import ask, wait_until_ready

        directory = _directory(context, data_dir)
        reply = ask(directory, name, member)
        click.echo(reply["message"])
        if name == "restart" and reply.get("is_for_members", True) and not wait_until_ready(directory):
            click.echo(_NOT_READY)

    return act


_MEMBER_HELP = "MEMBER is a name, a number, `leader`, or `all`, which skips members already in that state."
for _name, _words in COMMANDS.items():
    _member_command(_name, f"{_words} {_MEMBER_HELP}")


@command.command()
@click.argument("members", nargs=-1)
@_data_dir
@click.pass_context
def start(context: click.Context, members: tuple[str, ...], data_dir: str | None) -> None:
    """Start these members, or all, if they are down. Those that run are left alone."""
    from miniraft.learn.cluster.control import ask, wait_until_ready

    directory = _directory(context, data_dir)
    layout = _layout(directory)
    chosen = layout.members if members in ((), ("all",)) else [layout.member(text) for text in members]
    states = {member["name"]: member["state"] for member in ask(directory, "status")["status"]["members"]}
    down = [member.name for member in chosen if states.get(member.name) not in ("running", "paused")]
    for name in dict.fromkeys(down):
        click.echo(ask(directory, "restart", name)["message"])
    if not down:
        click.echo("nothing to start")
    elif not wait_until_ready(directory):
        click.echo(_NOT_READY)


def _change_command(name: str, words: str) -> Callable[..., None]:
    @command.command(name, help=f"{words} Prints the equivalent commands.")
    @click.argument("member", required=name != "add")
    @_data_dir
    @click.pass_context
    def act(context: click.Context, member: str | None, data_dir: str | None) -> None:
        from miniraft.learn.cluster.control import ask

        click.echo(ask(_directory(context, data_dir), name, member or "", _show_step)["message"])

    return act


for _name, _words in CHANGES.items():
    _change_command(_name, _words)


@command.command()
@click.argument("groups", nargs=-1, required=True)
@_data_dir
@click.pass_context
def partition(context: click.Context, groups: tuple[str, ...], data_dir: str | None) -> None:
    """Split the network between groups of members: partition n1,n2 n3,n4,n5.

    Members that are not named form one more group, so `partition leader` cuts off the leader. Clients still
    reach every member. It replaces an earlier partition, and lasts until `heal` or until the cluster stops.
    """
    from miniraft.learn.cluster.control import ask

    click.echo(ask(_directory(context, data_dir), "partition", " ".join(groups))["message"])


@command.command()
@_data_dir
@click.pass_context
def heal(context: click.Context, data_dir: str | None) -> None:
    """Restore every link that was cut."""
    from miniraft.learn.cluster.control import ask

    click.echo(ask(_directory(context, data_dir), "heal")["message"])


@command.command()
@_data_dir
@click.option("--json", "as_json", is_flag=True, help="As JSON.")
@click.pass_context
def status(context: click.Context, data_dir: str | None, as_json: bool) -> None:
    """Show the members of the running cluster, the leader, and how many more members may fail."""
    import json

    from miniraft.learn.cluster.control import ask

    found = ask(_directory(context, data_dir), "status", width=_terminal_width())
    click.echo(json.dumps(found["status"]) if as_json else found["message"])


@command.command()
@click.argument("snapshot", type=click.Path(path_type=Path))
@_data_dir
@click.pass_context
def restore(context: click.Context, snapshot: Path, data_dir: str | None) -> None:
    """Restore a snapshot on all members, whether the cluster is running or not.

    Prints the equivalent commands. The previous data of each member is kept in NAME.old.
    """
    from miniraft.learn.cluster.restore import restore as restore_all

    layout = _layout(_directory(context, data_dir))
    if not _is_chosen(context, data_dir) and hides_running_cluster(layout.directory):
        name = layouts.as_typed(layout.directory)
        text = f"nothing was changed: {name} is stopped; to restore it, add --data-dir {shlex.quote(name)}"
        raise ClusterError(with_origin(text, layout.directory))
    restore_all(layout, snapshot, click.echo)


@command.command()
@click.argument("member", required=False)
@_data_dir
@click.pass_context
def env(context: click.Context, member: str | None, data_dir: str | None) -> None:
    """Print the environment variables for etcdctl: eval "$(miniraft cluster env)".

    If you have no etcdctl or etcdutl, these names then start etcdctl-py and etcdutl-py.

    With MEMBER, a name or `leader`, etcdctl uses only that member, as needed for a snapshot.

    If the cluster in $MINIRAFT_CLUSTER is stopped and the one in cluster-data runs, it takes that one.
    """
    directory = _directory(context, data_dir)
    if not _is_chosen(context, data_dir) and hides_running_cluster(directory):
        _note(f"using {layouts.DEFAULT_DIRECTORY}, as no cluster runs in {layouts.as_typed(directory)}")
        directory = Path(layouts.DEFAULT_DIRECTORY)
    layout = _layout(directory)
    if member == "leader":
        from miniraft.learn.cluster.control import ask

        member = str(ask(layout.directory, "leader")["message"])
    only = None if member is None else layout.member(member)
    _note_if_stopped(layout.directory)
    programs = str(Path(sys.argv[0]).absolute().parent)
    if shutil.which("etcdctl-py") is None and Path(programs, "etcdctl-py").exists():
        click.echo(f'export PATH={shlex.quote(programs)}:"$PATH"')
    _offer_etcds_tools(layout.directory / layouts.TOOLS_DIRECTORY)
    click.echo(f"export {layouts.DIRECTORY_VARIABLE}={shlex.quote(str(layout.directory.absolute()))}")
    if not layout.tls:
        click.echo("unset ETCDCTL_CACERT ETCDCTL_CERT ETCDCTL_KEY")
    variables = layout.client_environment(only)
    for extension in _extensions(context):
        variables |= extension.environment(layout)
    for name, value in variables.items():
        before = '"$PATH":' if name == "PATH" else ""
        click.echo(f"export {name}={before}{shlex.quote(value)}")


def _offer_etcds_tools(directory: Path) -> None:
    """Writes launchers named etcdctl and etcdutl, and prints the line that appends them to the PATH.

    Does nothing if the user has both programs.
    """
    from miniraft.local.launchers import ETCDS_TOOLS, write_launchers

    is_on_path = str(directory) in os.get_exec_path()
    if not is_on_path and all(map(shutil.which, ETCDS_TOOLS)):
        return
    try:
        write_launchers(directory, ETCDS_TOOLS)
    except OSError as error:
        _note(f"cannot write to {directory}: {error.strerror}; type etcdctl-py in place of etcdctl")
        return
    if not is_on_path:
        click.echo(f'export PATH="$PATH":{shlex.quote(str(directory))}')


@command.command()
@click.argument("member")
@_data_dir
@click.option("-f", "--follow", is_flag=True, help="Keep printing new lines until interrupted.")
@click.pass_context
def logs(context: click.Context, member: str, data_dir: str | None, follow: bool) -> None:
    """Print a member's log in readable form."""
    from miniraft.local.logs import Tail
    from miniraft.server.reporting.log import readable

    layout = _layout(_directory(context, data_dir))
    others = (extension.log_file(layout, member) for extension in _extensions(context))
    file = next(filter(None, others), None) or layout.log_file(layout.member(member))
    if not file.exists():
        raise ClusterError(f"{file} does not exist: {member} was never started")
    if not _is_chosen(context, data_dir) and is_from_variable(layout.directory):
        _note_if_stopped(layout.directory)
    file.open().close()  # raises if it cannot be read, which a Tail would wait out
    tail = Tail(file, from_start=True)
    while (lines := tail.read()) or follow:
        for line in lines:
            click.echo(readable(f"{line}\n"), nl=False)
        if not lines:
            time.sleep(FOLLOW_SECONDS)
    click.echo(tail.unfinished, nl=False)


def extended(extensions: Sequence[Extension]) -> click.Group:
    """Returns a copy of the `miniraft cluster` command with the extensions' options and subcommands added."""
    group = copy.copy(command)
    group.context_settings = {**command.context_settings, "obj": extensions}
    group.params = [*command.params, *(option for extension in extensions for option in extension.options)]
    group.commands = {
        **command.commands,
        **{str(sub.name): sub for extension in extensions for sub in extension.commands},
    }
    return group


def main(arguments: Sequence[str], extensions: Sequence[Extension] = ()) -> int:
    """Runs `miniraft cluster`. Returns 0 for success, 1 for failure, 2 for wrong usage, 130 on Ctrl-C."""
    return run_command(extended(extensions), "miniraft cluster", arguments, ClusterError)
