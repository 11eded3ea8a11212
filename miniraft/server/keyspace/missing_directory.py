"""Stops a member whose data directory is deleted or moved while it runs.

Writes to its open files still succeed, so it would go on acknowledging what its next start cannot find.
"""

from __future__ import annotations

import asyncio
from asyncio.tasks import sleep
from typing import TYPE_CHECKING

from miniraft.common.advice import Advice, Cause, Fix

if TYPE_CHECKING:
    from collections.abc import Callable
    from pathlib import Path

    from miniraft.datadir.directory import DataDirectory

_CHECK_SECONDS = 10.0  # etcd notices it within 30 s


async def stop_when_missing(directory: DataDirectory, stop: Callable[[str], None]) -> None:
    """Calls `stop` with the reason once the directory of the log or of the keyspace is missing."""
    # Both forms: a program that runs a member may change its working directory, or that may be renamed.
    paths = {path: path.absolute() for path in (directory.wal, directory.snapshots)}
    while True:
        await sleep(_CHECK_SECONDS)
        for given, absolute in paths.items():
            if await _is_missing(given) and await _is_missing(absolute):
                stop(_reason(absolute))
                return


async def _is_missing(path: Path) -> bool:
    try:
        await asyncio.to_thread(path.stat)  # a disk may hang
    except OSError as error:
        return isinstance(error, FileNotFoundError)  # if the disk fails, a write reports that
    return False


def _reason(path: Path) -> str:
    return Advice(
        Cause("directory-missing"),
        f"{path} was deleted or moved while the member ran",
        Fix(". "),
        "If it was moved by mistake, put it back before the next start. Otherwise see "
        "docs/operating/recovery.md",
    )
