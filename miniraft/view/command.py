"""The command line of `miniraft view`."""

from __future__ import annotations

import ipaddress
import os
import sys
from typing import TYPE_CHECKING, Any, TypeVar

import click

from miniraft.cli.console import Console
from miniraft.cli.failure import CommandError
from miniraft.cli.flags import FlagError
from miniraft.cli.options import GLOBAL_FLAGS, gather, variable
from miniraft.common.program import run_command
from miniraft.local.state import ClusterError

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from miniraft.view.sources.caller import Access

Function = TypeVar("Function", bound="Callable[..., Any]")

DEFAULT_LISTEN = "127.0.0.1:2378"
_SHARED = (  # with etcdctl
    *("endpoints", "cacert", "cert", "key", "user", "password", "auth-jwt-token", "insecure-transport"),
    *("insecure-skip-tls-verify", "discovery-srv", "discovery-srv-name", "insecure-discovery"),
)
_FLAGS = {flag.long.replace("-", "_"): flag for flag in GLOBAL_FLAGS if flag.long in _SHARED}


def _etcdctl_options(function: Function) -> Function:
    for flag in reversed(_FLAGS.values()):
        words = "client URLs of one member or more" if flag.long == "endpoints" else flag.help
        # As in etcdctl, a switch may have a value.
        kind: dict[str, Any] = (
            {} if flag.takes_value else {"is_flag": False, "flag_value": "true", "metavar": "[BOOL]"}
        )
        names = [f"--{flag.long}", *([f"-{flag.shorthand}"] if flag.shorthand else [])]
        function = click.option(*names, help=f"{words}  [${variable(flag.long)}]", **kind)(function)
    return function


@click.group(invoke_without_command=True, context_settings={"help_option_names": ["-h", "--help"]})
@click.option("--plain", is_flag=True, help="Print lines instead of the live view, even on a terminal.")
@click.option(
    "--listen",
    metavar="[IP:]PORT",
    help="Address of the web UI. Whoever has its link acts with the viewer's permissions.  "
    f"[default: {DEFAULT_LISTEN}, or a free port if that is in use]",
)
@click.option(
    "--keys/--no-keys",
    default=None,
    help="Let the web UI list all keys, and show their values and history.  [default: only on loopback]",
)
@click.option("--no-web", is_flag=True, help="Do not serve the web UI.")
@click.option(
    "--compose", is_flag=True, help="Docker Compose runs the members: show its commands in the web UI."
)
@click.option("--compose-file", metavar="FILE", help="The -f of those commands; implies --compose.")
@_etcdctl_options
@click.pass_context
def command(
    context: click.Context,
    /,
    plain: bool,
    listen: str | None,
    keys: bool | None,
    no_web: bool,
    compose: bool,
    compose_file: str | None,
    **_flags: str | None,
) -> None:
    """Show a running cluster in the terminal and in a web UI.

    It connects as etcdctl does, with the same flags and variables, and finds the other members in the member
    list. Of a real etcd, and to a user other than root, it shows what Status and MemberList tell.

    It prints the link to the web UI. That link has a secret, which is new at each start, unless the
    variable MINIRAFT_LINK_FILE names a file that keeps it. If the output is a pipe, it prints the name of
    a private file that has the link.
    """
    if context.invoked_subcommand is not None:
        return
    if no_web and listen:
        raise click.UsageError("--no-web serves no web UI; leave out --listen")
    host, port = _address(listen or DEFAULT_LISTEN)
    has_keys = ipaddress.ip_address(host).is_loopback if keys is None else keys
    from miniraft.view.run import Page, show

    words = ["docker", "compose", *(["-f", compose_file] if compose_file else [])]
    show(
        *_connection(context),
        None if no_web else Page(host, port, is_chosen=bool(listen), has_keys=has_keys),
        words if compose or compose_file else (),
        interactive=sys.stdin.isatty() and sys.stdout.isatty() and not plain,
    )


@command.command()
@click.argument("groups", nargs=-1, required=True)
@_etcdctl_options
@click.pass_context
def partition(context: click.Context, /, groups: tuple[str, ...], **_flags: str | None) -> None:
    """Split the network between groups of members: partition n1,n2 n3,n4,n5.

    The members must run with --allow-partitions. Those that are not named form one more group, so
    `partition leader` cuts off the leader. Clients still reach every member.
    """
    from miniraft.view.run import cut

    click.echo(cut(*_connection(context), groups))


@command.command()
@_etcdctl_options
@click.pass_context
def heal(context: click.Context, /, **_flags: str | None) -> None:
    """Restore every link that was cut."""
    from miniraft.view.run import cut

    click.echo(cut(*_connection(context), ()))


def _address(text: str) -> tuple[str, int]:
    """Parses the `[IP:]PORT` of --listen into an IP address and a port. Raises click.BadParameter."""
    host, _, port = text.rpartition(":")
    host = "127.0.0.1" if host in ("", "localhost") else host.strip("[]")
    try:
        if not 0 <= int(port) <= 65535:
            raise ValueError(port)  # noqa: TRY301
        return str(ipaddress.ip_address(host)), int(port)
    except ValueError:
        advice = f"write a port up to 65535, or an IP address and a port, such as {DEFAULT_LISTEN}"
        raise click.BadParameter(f"{text!r}: {advice}", param_hint="--listen") from None


def _connection(context: click.Context) -> tuple[list[str], Access]:
    """Returns the URLs and credentials, from flags before or after the subcommand and from variables."""
    from miniraft.cli.cluster import credentials
    from miniraft.cli.endpoints import check_tls_flags, tls_files, urls_of
    from miniraft.view.sources.caller import Access

    texts = [*(context.parent.params if context.parent else {}).items(), *context.params.items()]
    console = Console(sys.stdin.buffer, sys.stdout.buffer, sys.stderr.buffer, dict(os.environ))
    try:
        given = {
            _FLAGS[name].long: _FLAGS[name].read(text)
            for name, text in texts
            if name in _FLAGS and text is not None
        }
        options = gather(given, console)
        check_tls_flags(options)
        urls, token = list(dict.fromkeys(urls_of(options, console).values())), options["auth-jwt-token"]
        user, password = (
            credentials(options, console, "Password: ") if options["user"] and not token else ("", "")
        )
        return urls, Access(tls_files(options), user if password else "", password, token, options)
    except FlagError as error:
        raise click.UsageError(str(error)) from None
    except CommandError as error:
        raise ClusterError("\n  ".join((error.message, *error.notes))) from None


def main(arguments: Sequence[str]) -> int:
    """Runs `miniraft view`. Returns 0 for success, 1 for failure, 2 for wrong usage, 130 on Ctrl-C."""
    return run_command(command, "miniraft view", arguments, ClusterError)
