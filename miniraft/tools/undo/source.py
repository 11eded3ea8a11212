"""`--from`: another server that has a cluster's past, such as a backup that `miniraft open` serves."""

from __future__ import annotations

import os
from contextlib import contextmanager
from typing import TYPE_CHECKING

from miniraft.cli.cluster import connect
from miniraft.cli.command_lines import settings
from miniraft.cli.failure import CommandError, bad_arguments
from miniraft.cli.flags import string
from miniraft.client import UnavailableError

if TYPE_CHECKING:
    from collections.abc import Iterator

    from miniraft.cli.cluster import Cluster
    from miniraft.cli.invocation import Invocation
    from miniraft.client import Client, Keys

SOURCE = (
    string("from", "read the past from this endpoint, such as that of 'miniraft open'"),
    string("from-cacert", "CA certificate file to verify that endpoint's certificate"),
    string("from-cert", "client certificate file for that endpoint"),
    string("from-key", "key file of that certificate"),
    string("from-user", "name[:password] at that endpoint"),
)
_OWN_FLAGS = {"--endpoints": "--from"} | {
    f"--{name}": f"--from-{name}" for name in ("cacert", "cert", "key", "user")
}


def where_to_look(call: Invocation) -> tuple[str, ...]:
    """Returns the advice on where to find a revision that the cluster has compacted."""
    if call.flags["from"]:
        return ("For earlier revisions, open an older backup: miniraft open BACKUP --log COPY",)
    return (
        "Earlier revisions are in backups and in the members' logs. Logs are purged as they grow, so:",
        "  1. Now, make a COPY of member/wal in one member's data directory. It can keep running.",
        "  2. Open the backup: miniraft open BACKUP --log COPY",
        "  3. Run this command again, with --from unix:///tmp/miniraft-$UID/open.sock",
        'More, also on what to do without a backup, is in "I deleted something" (docs/operating/undo.md).',
    )


def source_words(call: Invocation) -> list[str]:
    """Returns the flags that name the same source again, without a password."""
    if not call.flags["from"]:
        return []
    found = settings(call.options.for_other(call.flags["from"], call.flags, "from-"))
    return [f"--from={found.pop('endpoints')}", *(f"--from-{name}={value}" for name, value in found.items())]


@contextmanager
def open_source(call: Invocation, keys: Keys) -> Iterator[Client | None]:
    """Yields a client that can read `keys` at --from, or None without that flag. Raises CommandError."""
    if not call.flags["from"]:
        for name in call.given:
            if name.startswith("from"):
                raise bad_arguments("--from is empty" if name == "from" else f"--{name} is only for --from")
        yield None
        return
    with _as_errors_of_source(call):
        if ":" not in call.flags["from"] and os.path.exists(call.flags["from"]):  # noqa: PTH110
            raise bad_arguments(f"{call.flags['from']} is a file or directory")
        options = call.options.for_other(call.flags["from"], call.flags, "from-")
        source = connect(options, call.console, prompt="Password for --from: ")
    with source.client:
        _check(call, source, keys)
        try:
            yield source.client.within(options.start_timeout_seconds, wait_for_ready=False)
        except UnavailableError:  # of either server
            _check(call, source, keys)
            raise


def _check(call: Invocation, source: Cluster, keys: Keys) -> None:
    with _as_errors_of_source(call), source.requesting() as client:
        client.get_range(keys, limit=1, keys_only=True)


@contextmanager
def _as_errors_of_source(call: Invocation) -> Iterator[None]:
    try:
        yield
    except CommandError as error:
        notes = map(call.options.words(_OWN_FLAGS).render, error.notes)
        last = "--from takes the address of a server. To serve a backup: miniraft open BACKUP"
        raise CommandError(f"--from: {error.message}", error.code, (*notes, last)) from None
