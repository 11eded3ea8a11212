"""The options and messages that `miniraft open` and `miniraft rescue` share."""

from __future__ import annotations

import errno
from pathlib import Path

import click

from miniraft.etcd_files.versions import Release, parse_release

scratch_option = click.option(
    "--scratch-dir",
    metavar="DIRECTORY",
    type=click.Path(path_type=Path, exists=True, file_okay=False, writable=True),
    help="Where to keep a copy of the data until the end.  [default: $TMPDIR, or /var/tmp]",
)


def release_of(text: str) -> Release:
    """Returns the release in --etcd-version. Raises UsageError."""
    try:
        return parse_release(text)
    except ValueError as error:
        raise click.UsageError(f"--etcd-version {error}") from None


def explain(error: OSError, scratch_dir: Path) -> str:
    """Returns the message for a file system error, with its remedy. A full disk is `scratch_dir`'s."""
    reason = error.strerror or str(error)
    if error.errno in (errno.ENOSPC, errno.EDQUOT):
        return f"{scratch_dir}: {reason}. Name a disk with more free space with --scratch-dir"
    remedy = ". Run this as the user that owns it, or on a copy" if isinstance(error, PermissionError) else ""
    return f"{error.filename}: {reason}{remedy}" if error.filename else reason
