"""Opens a Compose volume of release 0.8.0 or earlier, which may hold two clusters: `data/` and `five/`.

All members must continue the same one. The first to start picks the one that it wrote last, and records that
in the shared directory. If that is `five/`, each member renames its `data/` to `three/`, and `five/` to
`data/`. A start after a crash finishes the renames. Nothing is deleted.
"""

from __future__ import annotations

from asyncio.tasks import sleep
from contextlib import suppress
from typing import TYPE_CHECKING

from miniraft.datadir.disk import sync_directory
from miniraft.datadir.layout import default_log_directory
from miniraft.server.reporting import log

if TYPE_CHECKING:
    from pathlib import Path

_POLL_SECONDS = 0.2
_MANUAL = "docs/operating/upgrade.md#steps-for-old-data"


async def choose_directory(data: Path, shared: Path, *, may_decide: bool) -> None:
    """Renames directories so that `data` holds the cluster that the members have chosen. Raises OSError.

    `may_decide`: False for n4 and n5, which have never seen the three-member cluster.
    """
    five = data.with_name("five")
    three = data.with_name("three")
    choice = shared / "continued"  # a symbolic link, which is created atomically with its text
    newest = max(data, five, key=_last_write_ns)
    if may_decide and _last_write_ns(newest):
        with suppress(FileExistsError):
            choice.symlink_to(newest.name)
        sync_directory(shared)
    if _last_write_ns(five):
        await _wait_for(choice)
    is_five = choice.is_symlink() and choice.readlink().name == five.name
    if is_five and five.exists():
        _rename(data, three)
        _rename(five, data)
    if is_five:
        log.event("info", f"using {data}, which has the five-member cluster that was in {five}")
    for unused in filter(_last_write_ns, (three, five)):
        log.event(
            "warn",
            f"using {data}; {unused} has another cluster, which is kept: see {_MANUAL}",
            cause="unused-data",
        )


async def _wait_for(choice: Path) -> None:
    if not choice.is_symlink():  # noqa: ASYNC240 (a local directory)
        log.event("info", f"waiting for n1, n2 or n3 to choose between data/ and five/: see {_MANUAL}")
    while not choice.is_symlink():  # noqa: ASYNC240 (another container creates it)
        await sleep(_POLL_SECONDS)


def _rename(directory: Path, target: Path) -> None:
    if directory.exists():
        directory.rename(target)
        sync_directory(target.parent)


def _last_write_ns(directory: Path) -> int:
    """Returns when the directory's Raft log was last written; 0 if it has none."""
    return max((file.stat().st_mtime_ns for file in default_log_directory(directory).glob("*")), default=0)
