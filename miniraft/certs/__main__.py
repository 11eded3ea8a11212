"""The command `miniraft certs`."""

from __future__ import annotations

import os
import shlex
import sys
from collections import Counter
from pathlib import Path
from typing import TYPE_CHECKING

import click

from miniraft.certs import CertificateError, client_environment, member_flags
from miniraft.certs.directory import CertificateDirectory, Owner
from miniraft.certs.explain import explain
from miniraft.certs.leaves import Member, Request
from miniraft.certs.make import Action, make, parse_member
from miniraft.common.program import run_command
from miniraft.common.stopping import cleaning_up_before_stopping
from miniraft.common.system import exit_on_windows

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

    from miniraft.certs.make import Outcome

DEFAULT_DIRECTORY = "certs/out"


def parse_owner(text: str) -> Owner:
    """Parses `uid:gid`. Raises CertificateError."""
    uid, colon, gid = text.partition(":")
    if not (colon and uid.isascii() and uid.isdigit() and gid.isascii() and gid.isdigit()):
        raise CertificateError(f"--owner {text!r}: expected two numbers, as in --owner 1000:1000")
    return Owner(int(uid), int(gid))


def summary(directory: Path, outcomes: list[Outcome]) -> Iterator[str]:
    """Yields one line per certificate, then the totals."""
    for outcome in outcomes:
        until = outcome.not_valid_after.strftime("%Y-%m-%d")
        yield f"{outcome.action:8} {directory / outcome.file}  (until {until})"
    counts = Counter(outcome.action for outcome in outcomes)
    kept = counts.pop(Action.KEPT, 0)
    changes = ", ".join(f"{count} {action}" for action, count in counts.items())
    yield f"{changes}, {kept} kept in {directory}" if changes else f"nothing to do in {directory}"


def instructions(directory: Path, outcomes: list[Outcome]) -> Iterator[str]:
    """Yields the flags for each member and the environment variables for etcdctl."""
    absolute = directory.absolute()
    leaves = [outcome.leaf for outcome in outcomes if outcome.leaf]
    for member_name in dict.fromkeys(leaf.holder for leaf in leaves if leaf.hosts):
        yield ""
        yield f"Flags for {member_name}:"
        for flag, file in member_flags(absolute, member_name).items():
            yield f"  --{flag}" + (f"={shlex.quote(str(file))}" if file else "")
    for client in (leaf for leaf in leaves if not leaf.hosts):
        yield ""
        yield f"etcdctl as {client.common_name or 'the user that you give in --user'}:"
        for name, value in client_environment(absolute, client.file).items():
            yield f"  export {name}={shlex.quote(value)}"


def warn(message: str) -> None:
    """Prints a warning, also with --quiet."""
    click.echo(f"warning: {message}", err=True)


@click.group(invoke_without_command=True, context_settings={"help_option_names": ["-h", "--help"]})
@click.option("--out", default=DEFAULT_DIRECTORY, show_default=True, help="Output directory.")
@click.option(
    "--member",
    "members",
    multiple=True,
    metavar="NAME=HOST,HOST",
    help="A member and the hosts at which it is reached; can be repeated. The certificate also covers "
    "the member's name, localhost, 127.0.0.1 and ::1. If you give no hosts, an existing certificate keeps "
    "the hosts that it has. Default: one member called default; with --renew or --new-key, the members "
    "that have certificates in the directory; with --client, none.",
)
@click.option("--client-cn", help="Common name (the etcd user) of client.crt. Default: as it is, or root.")
@click.option("--client", "clients", multiple=True, metavar="NAME", help="Also create client-NAME.crt.")
@click.option(
    "--no-common-name",
    is_flag=True,
    help="Give the certificates of --client no common name. They then name no user, and their clients log "
    "in with a password. With authentication, the JSON API accepts no other certificate.",
)
@click.option(
    "--days",
    type=int,
    help="Validity of the certificates, in days. Default: 365, or as long as the one that is replaced.",
)
@click.option("--ca-days", default=3650, show_default=True, help="Validity of the two CAs, in days.")
@click.option("--owner", metavar="UID:GID", help="Make this user and group own the files (requires root).")
@click.option(
    "--renew",
    is_flag=True,
    help="Renew the certificates that expire within 30 days, or lack a given host or common name. "
    "Keys, CAs and all other fields are kept. A certificate that a revocation list in the directory names "
    "is not renewed. The exit code is 1 if anything else that is due, such as a CA, could not be renewed.",
)
@click.option(
    "--new-key",
    "new_keys",
    multiple=True,
    metavar="NAME",
    help="Replace the key and certificate of a member, `client` or client-NAME, for example after a leak; "
    "can be repeated. The old certificate stays valid until it expires: revoke it, or rotate the CA.",
)
@click.option("--quiet", is_flag=True, help="Print only errors and warnings.")
@click.pass_context
def command(
    context: click.Context,
    out: str,
    members: tuple[str, ...],
    client_cn: str | None,
    clients: tuple[str, ...],
    no_common_name: bool,
    days: int | None,
    ca_days: int,
    owner: str | None,
    renew: bool,
    new_keys: tuple[str, ...],
    quiet: bool,
) -> None:
    """Create the missing certificates for a cluster. Existing files are kept by default."""
    if context.invoked_subcommand is not None:
        return
    directory = Path(out)
    is_about_existing = renew or new_keys or clients or (client_cn and any(directory.glob("*-server.crt")))
    default_members = () if is_about_existing else (Member("default", ()),)
    request = Request(
        members=tuple(map(parse_member, members)) or default_members,
        client_name=client_cn,
        extra_clients=clients,
        days=days,
        ca_days=ca_days,
        renew=renew,
        new_keys=new_keys,
        no_common_name=no_common_name,
    )
    outcomes = make(CertificateDirectory(directory, parse_owner(owner) if owner else None), request, warn)
    if not quiet:
        click.echo("\n".join((*summary(directory, outcomes), *instructions(directory, outcomes))))


@command.command()
@click.argument("file")
def show(file: str) -> None:
    """Describe a certificate or key."""
    click.echo(explain(Path(file)), nl=False)


def main(words: Sequence[str] | None = None) -> int:
    """Runs the command and returns its exit code. Without `words`, it is the program `miniraft-certs`."""
    name = "miniraft-certs" if words is None else "miniraft certs"
    exit_on_windows(name)
    os.umask(0o077)
    with cleaning_up_before_stopping():  # a temporary file may hold a key
        return run_command(command, name, sys.argv[1:] if words is None else words, CertificateError)


if __name__ == "__main__":
    sys.exit(main())
