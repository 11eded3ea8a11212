"""The command line of `miniraft embed`."""

from __future__ import annotations

import shlex
from typing import TYPE_CHECKING

import click

from miniraft.certs import client_environment
from miniraft.embed.folder import EmbedError, Folder
from miniraft.embed.locks import is_free
from miniraft.embed.secret import new_secret
from miniraft.program import run_command

if TYPE_CHECKING:
    from collections.abc import Sequence


@click.group(context_settings={"help_option_names": ["-h", "--help"]})
def command() -> None:
    """Commands for an etcd that a Python program runs with miniraft.embed.EmbeddedEtcd."""


@command.command()
def secret() -> None:
    """Print a new secret, which all instances of a program share."""
    click.echo(new_secret())


@command.command()
@click.argument("folder")
def env(folder: str) -> None:
    """Print the variables that point etcdctl and miniraft view at the member that runs in FOLDER.

    Use it as: eval "$(miniraft embed env FOLDER)". They hold until the member is restarted.
    """
    found = Folder(folder)
    if not found.root.exists():
        raise EmbedError(
            f"{found.root} does not exist: name the folder that the program gives to EmbeddedEtcd"
        )
    try:
        is_running = found.member_lock.exists() and not is_free(found.member_lock)
    except PermissionError:
        raise EmbedError(f"{found.private} belongs to another user: run this as that user") from None
    url = found.read_status().client_url
    if not (is_running and url):
        raise EmbedError(f"no member runs in {found.root}: start the program, or name its folder")
    click.echo(f"export ETCDCTL_ENDPOINTS={shlex.quote(url)}")
    for name, file in client_environment(found.private, "member").items():
        click.echo(f"export {name}={shlex.quote(file)}" if url.startswith("https:") else f"unset {name}")


def main(arguments: Sequence[str]) -> int:
    """Runs `miniraft embed` and returns its exit code, see `run_command`."""
    return run_command(command, "miniraft embed", arguments, EmbedError)
