"""The command `miniraft-compose`."""

from __future__ import annotations

import sys
from pathlib import Path

import click

from miniraft.certs import CertificateError
from miniraft.common.program import run_command
from miniraft.common.stopping import cleaning_up_before_stopping
from miniraft.compose import size

# The volumes of docker-compose.yml
_CERTS = Path("/certs")
_CA_KEYS = Path("/ca-keys")
_SHARED = Path("/cluster")


@click.group()
def command() -> None:
    """The steps of docker-compose.yml."""


@command.command()
@click.argument("retired", nargs=-1, envvar="RETIRE")
@click.pass_context
def prepare(context: click.Context, retired: tuple[str, ...]) -> None:
    """Retire the members in $RETIRE unless they run, and create the missing certificates."""
    for name in retired:
        size.retire(_SHARED, name)
    context.invoke(certs, clients=(), renew=False)


@command.command()
@click.option("--client", "clients", multiple=True, metavar="NAME", help="Also create client-NAME.crt.")
@click.option("--renew", is_flag=True, help="Replace certificates that expire within 30 days.")
def certs(clients: tuple[str, ...], renew: bool) -> None:
    """Create the missing certificates."""
    from miniraft.compose.certificates import issue  # slow to import

    with cleaning_up_before_stopping():  # a temporary file may hold a key
        issue(_CERTS, _CA_KEYS, clients=clients, renew=renew)


@command.command()
@click.option("--endpoints", envvar="ETCDCTL_ENDPOINTS", required=True, help="The members to ask.")
def check_size(endpoints: str) -> None:
    """Heal the network if the size has yet to change, and fail until the retired members are removed."""
    retired = size.retired_names(_SHARED)
    member_lists = size.read_member_lists(endpoints.split(","))
    if retired and (reason := size.reason_to_wait(retired, member_lists)):
        raise click.ClickException(reason)


if __name__ == "__main__":
    sys.exit(run_command(command, "miniraft-compose", sys.argv[1:], CertificateError))
