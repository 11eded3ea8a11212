"""The command line of `miniraft open`."""

from __future__ import annotations

import gc
import os
import shlex
from contextlib import ExitStack, closing
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import TYPE_CHECKING

import click

from miniraft.common.program import run_command
from miniraft.common.redaction import without_logins
from miniraft.common.stopping import cleaning_up_before_stopping
from miniraft.common.terminal import printable
from miniraft.common.urls import parse_url, reach_of
from miniraft.etcd_files import FilesError
from miniraft.tools.open.address import DEFAULT_URL, prepare_default_url
from miniraft.tools.replay import WORDS
from miniraft.tools.replay.command_line import explain, release_of, scratch_option

if TYPE_CHECKING:
    from collections.abc import Sequence

    from miniraft.common.urls import Url
    from miniraft.member.member import Member
    from miniraft.tools.open.opening import OpenRequest

_EXPOSE = "--expose-without-login"


@click.command(context_settings={"help_option_names": ["-h", "--help"]})
@click.argument("path", required=False, type=click.Path(path_type=Path, readable=False))
@click.option(
    "--log",
    metavar="DIRECTORY",
    type=click.Path(path_type=Path, readable=False),
    help="Replay this member's log on PATH, and keep all history: a data directory, its wal directory, or "
    "a copy. The member may be running. Without PATH, a log that was purged gives a partial history.",
)
@click.option(
    "--to-rev",
    metavar="N",
    type=click.IntRange(1, 2**63 - 2),
    help="Leave out everything after this revision; 'snapshot save' then gives a backup of it.",
)
@click.option(
    "--listen-client-urls",
    metavar="URLS",
    help="Where to serve: unix:///PATH, which only you can use, or http:// on loopback, which every user of "
    f"this machine can.  [default: {DEFAULT_URL}]",
)
@scratch_option
@click.option(
    "--etcd-version",
    metavar="3.Y.Z",
    help="The etcd that wrote the log. Asked for only if its releases would apply an entry differently.",
)
@click.option("--skip-check", is_flag=True, help="Do not compare the replay with the member's own database.")
@click.option(
    "--skip-hash-check", is_flag=True, help="Open a snapshot although its hash is wrong or cut off."
)
@click.option(
    _EXPOSE, is_flag=True, help="Allow other addresses than loopback: whoever connects reads it all."
)
@click.option("--host-whitelist", metavar="NAMES", default="", help="More host names for HTTP requests.")
def command(
    *,
    path: Path | None,
    log: Path | None,
    to_rev: int | None,
    listen_client_urls: str | None,
    scratch_dir: Path | None,
    etcd_version: str | None,
    skip_check: bool,
    skip_hash_check: bool,
    expose_without_login: bool,
    host_whitelist: str,
) -> None:
    """Serve a backup or a data directory through etcd's API, read-only, until Ctrl-C.

    PATH is a snapshot, a db file or a data directory, of miniraft or of etcd 3.4 or 3.5. Files of 3.6 and
    3.7 are accepted, but not covered by the tests. PATH may be packed with zip, gzip, bzip2, xz or tar.
    Nothing in it is changed. No login is asked for, so by default it serves on a Unix socket to which only
    you can connect.
    """
    if path is None and log is None:
        raise click.UsageError("name a snapshot, a db file or a data directory, or a log with --log")
    texts = (
        [prepare_default_url()]
        if listen_client_urls is None
        else without_logins(listen_client_urls).split(",")
    )
    urls = [_address(text.strip(), may_expose=expose_without_login) for text in texts]
    hosts = [
        "localhost",
        "127.0.0.1",
        "::1",
        *(url.host for url in urls),
        *filter(None, host_whitelist.split(",")),
    ]
    release = None if etcd_version is None else release_of(etcd_version)
    from miniraft.etcd_files.packed import scratch_directory
    from miniraft.tools.open.opening import OpenRequest

    scratch_dir = scratch_dir or scratch_directory()
    request = OpenRequest(path, log, to_rev, not skip_check, release, checks_hash=not skip_hash_check)
    try:
        _open(request, urls, hosts, scratch_dir)
    except FilesError as error:
        if not error.is_damage:
            raise
        raise FilesError(f"{error}. To see what can be saved: {_rescue_command(path, log)}") from error
    except BrokenPipeError:
        raise
    except OSError as error:
        raise FilesError(explain(error, scratch_dir)) from error


def _rescue_command(path: Path | None, log: Path | None) -> str:
    words = ["miniraft", "rescue", str(log or path)]
    if path and log:
        words += ["--backup", str(path)] if path.is_file() else [str(path)]
    return shlex.join(words)


def _address(text: str, *, may_expose: bool) -> Url:
    try:
        url = parse_url(text)
    except ValueError as error:
        raise click.BadParameter(str(error), param_hint="--listen-client-urls") from None
    if url.is_secure:
        raise click.UsageError(f"{text}: TLS is not served here; use http:// on loopback, or unix://")
    if not (reach_of(text).stays_on_machine or may_expose):
        raise click.UsageError(
            f"{text} is not a loopback address, and no login is asked for: everyone who reaches it could "
            f"read every secret. Use 127.0.0.1 and a tunnel (ssh -L), or insist with {_EXPOSE}"
        )
    return url


def _open(request: OpenRequest, urls: Sequence[Url], hosts: Sequence[str], scratch_dir: Path) -> None:
    import uvloop
    from google.protobuf.message import DecodeError

    from miniraft.datadir.directory import DataDirectory, DataDirectoryError
    from miniraft.server.network.listener import Listener
    from miniraft.server.network.sockets import ListenError
    from miniraft.server.reporting import log
    from miniraft.tools.open.opening import fill
    from miniraft.tools.open.serving import frozen_member, serve

    os.umask(0o077)  # for a Unix socket, and the copies
    gc.set_threshold(100_000)  # rare collections: a replay creates no cycles
    log.configure("console", "error")
    with cleaning_up_before_stopping(KeyboardInterrupt), ExitStack() as resources:
        try:
            listener = Listener(None, [url.text for url in urls])
            listener.bind()  # before the long work
            resources.callback(listener.close_sockets)
            scratch = Path(
                resources.enter_context(TemporaryDirectory(prefix="miniraft-open-", dir=scratch_dir))
            )
            directory = DataDirectory(scratch, unsafe_no_fsync=True)
        except (DataDirectoryError, ListenError) as error:
            raise FilesError(WORDS.render(str(error))) from error
        resources.callback(directory.release)
        store = resources.enter_context(closing(directory.open_keyspace()))
        opened = fill(store, request, scratch)
        try:
            member = frozen_member(store, opened.applied_index, listener.urls, is_partial=opened.is_partial)
        except (DecodeError, IndexError, ValueError) as error:
            raise FilesError(
                f"{request.path} is damaged: {error}. Use another copy or backup", is_damage=True
            ) from error
        lines = [*opened.lines, *_describe(member, scratch, urls)]
        uvloop.run(serve(member, directory, store, listener, hosts, lambda: _announce(lines, listener.urls)))


def _describe(member: Member, scratch: Path, urls: Sequence[Url]) -> list[tuple[str, str]]:
    keyspace = member.keyspace
    readers = "only you" if all(url.path for url in urls) else "every user of this machine"
    if not all(reach_of(url.text).stays_on_machine for url in urls):
        readers = "EVERYONE who reaches this address"
    first, keys = max(1, keyspace.compact_revision), keyspace.key_count
    return [
        ("Revisions", f"{first} to {keyspace.revision}; keys at the last one: {keys}"),
        ("Scratch", f"{scratch} ({member.store.size_bytes() / 1e6:.1f} MB), removed at the end"),
        ("Login", f"none is asked for: {readers} can read all keys"),
    ]


def _announce(lines: Sequence[tuple[str, str]], urls: Sequence[str]) -> None:
    text = "".join(f"{heading + ':':<11}{printable(sentence)}\n" for heading, sentence in lines)
    # The terminal of an operator has variables for the live cluster, with which flags would conflict.
    has_variables = any(name.startswith("ETCDCTL_") for name in os.environ)
    alone = 'env -i PATH="$PATH" ' if has_variables else ""
    click.echo(
        f"{text}\nServing read-only at {', '.join(urls)} until Ctrl-C. Try:\n"
        f"  {alone}etcdctl-py --endpoints {shlex.quote(urls[0])} get '' --prefix --keys-only --limit 20"
    )


def main(words: Sequence[str]) -> int:
    """Runs the command; returns the exit code."""
    return run_command(command, "miniraft open", words, FilesError)
