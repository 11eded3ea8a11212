"""Stops a member whose data directory is deleted, moved or replaced while it runs.

Writes to its open files still succeed, so it would go on acknowledging what its next start cannot find. If
another directory has taken the place, such as a restored one, the member would also put its next files there.

Stopping a healthy member is the worse mistake, so a check that fails for any other reason has no effect.
"""

from __future__ import annotations

import os
from asyncio.tasks import sleep
from asyncio.threads import to_thread
from contextlib import ExitStack
from functools import partial
from typing import TYPE_CHECKING

from miniraft.common.advice import Advice, Cause, Fix
from miniraft.common.background import restarting

if TYPE_CHECKING:
    from collections.abc import Callable
    from pathlib import Path

    from miniraft.datadir.directory import DataDirectory

DIRECTORY_CHECK = "the check of the data directory"
_CHECK_SECONDS = 10.0  # etcd notices it within 30 s
# A member may run inside a user's test, which may fake the file system by replacing `os.stat`. pyfakefs also
# replaces the function wherever a module has imported it, but does not look into a `partial`.
_stat = partial(os.stat)


async def stop_when_missing(directory: DataDirectory, stop: Callable[[str], None]) -> None:
    """Calls `stop` with the reason once the directory of the log or of the keyspace is not at its path."""
    with ExitStack() as opened:
        watched = [
            (path, path.absolute(), _hold_open(path, opened)) for path in (directory.wal, directory.snapshots)
        ]
        # The descriptors outlast an error: new ones might be those of a directory that has taken the place.
        await restarting(DIRECTORY_CHECK, partial(_check_regularly, watched, stop))


async def _check_regularly(watched: list[tuple[Path, Path, int | None]], stop: Callable[[str], None]) -> None:
    while True:
        await sleep(_CHECK_SECONDS)
        for given, absolute, descriptor in watched:
            # Either form of the path is enough: a program that runs a member may change its working
            # directory, or that may be renamed. The checks run in a thread, because a disk may hang.
            if all([await to_thread(_is_missing, descriptor, path) for path in (given, absolute)]):
                stop(_reason(absolute))
                return


def _hold_open(path: Path, opened: ExitStack) -> int | None:
    """Returns a descriptor of the directory, or None if it cannot be opened.

    Remembering the inode number would not be enough. Unless the directory is open, a new one may get the same
    number, and some network and overlay file systems give the same directory a new number.
    """
    try:
        descriptor = os.open(path, os.O_RDONLY | os.O_DIRECTORY)
    except OSError:
        return None
    opened.callback(os.close, descriptor)
    return descriptor


def _is_missing(descriptor: int | None, path: Path) -> bool:
    """Whether `path` leads nowhere, or to another directory than the one that `descriptor` holds open."""
    try:
        found = _stat(path)
        original = found if descriptor is None else _stat(descriptor)
    except OSError as error:
        return isinstance(error, FileNotFoundError)  # if the disk fails, a write reports that
    return (found.st_dev, found.st_ino) != (original.st_dev, original.st_ino)


def _reason(path: Path) -> str:
    return Advice(
        Cause("directory-missing"),
        f"{path} was deleted or moved while the member ran",
        Fix(". "),
        "If it was moved by mistake, put it back before the next start. Otherwise see "
        "docs/operating/recovery.md",
    )
