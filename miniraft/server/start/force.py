"""Decides whether a start is forced, and makes each request for that act only once.

Suppose that --force-new-cluster is left in n1's unit file, and the cluster grows to three again. If n1 is the
first to boot after a power failure, it finds no other member. Forcing the cluster again would drop the writes
that only the other two have. So a forced start leaves a file, and the flag is ignored while that file exists.
The first start without the flag removes it.

A self-healing member is also forced by FORCE_FILE in its data directory. The start that finds it deletes it.
So does a running member whose cluster has quorum, because then the reason for the file is over.
"""

from __future__ import annotations

import asyncio
from asyncio.tasks import sleep
from enum import Enum
from typing import TYPE_CHECKING

from miniraft.common.deployment import FORCE_FILE
from miniraft.datadir.disk import replace_file, sync_directory
from miniraft.datadir.layout import used_force_flag_file
from miniraft.errors import EtcdError
from miniraft.server.bridge import run
from miniraft.server.reporting import log

if TYPE_CHECKING:
    from pathlib import Path

    from miniraft.member.service import Service

_LOOK_SECONDS = 1.0


class Force(Enum):
    """What forces a start, in the words of a message. Only `decide_force` reads the flag and the file."""

    NONE = ""
    FLAG = "--force-new-cluster"
    FILE = f"the file {FORCE_FILE}"


def decide_force(root: Path, *, has_flag: bool, accepts_file: bool) -> Force:
    """Returns what forces this start on the locked data directory `root`. Raises OSError."""
    has_file = accepts_file and _delete_file(root)  # first, so that a refusal does not last
    used = used_force_flag_file(root)
    if not used.exists():
        if has_flag:
            return Force.FLAG
    elif has_flag:
        log.event(
            "warn",
            "--force-new-cluster is ignored, because it has already forced this cluster",
            cause="force-ignored",
            fix=f"remove the flag. To force the cluster again on purpose, stop this member, delete {used}, "
            "and start it with the flag",
        )
    else:
        used.unlink()
    return Force.FILE if has_file else Force.NONE


async def expire_force_file(root: Path, service: Service) -> None:
    """Deletes FORCE_FILE whenever a majority has confirmed a read that began after the file was seen."""
    while True:
        await sleep(_LOOK_SECONDS)
        if not await asyncio.to_thread((root / FORCE_FILE).exists):
            continue
        try:
            await run(service.read_index())
        except EtcdError:
            continue
        if await asyncio.to_thread(_delete_file, root):
            message = f"{Force.FILE.value} has been deleted, because the cluster has quorum"
            fix = "to force a new cluster, stop the other members before you create the file"
            log.event("warn", message, cause="doubtful-setting", fix=fix)


def _delete_file(root: Path) -> bool:
    """Deletes FORCE_FILE so that no power failure brings it back; returns whether it existed."""
    try:
        (root / FORCE_FILE).unlink()
    except FileNotFoundError:
        return False
    sync_directory(root)
    return True


def record_used_force_flag(root: Path) -> None:
    """Durably records that the flag has forced the cluster. Blocks. Raises OSError.

    Call it when the forced start is complete on disk, so that one that was killed can be repeated, and before
    the member talks to anybody.
    """
    replace_file(used_force_flag_file(root), "While this file exists, --force-new-cluster is ignored.\n")
