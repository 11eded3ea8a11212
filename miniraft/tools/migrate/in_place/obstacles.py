"""Refuses an in-place migration that would succeed, but leave a member that does not work as its etcd did."""

from __future__ import annotations

import os
import shlex
from pathlib import Path
from typing import TYPE_CHECKING

from miniraft.common import system
from miniraft.datadir import layout
from miniraft.tools.migrate.in_place import MigrationError

if TYPE_CHECKING:
    from miniraft.tools.migrate.in_place.conversion import Conversion

_REFUSED_SHARE = 0.9  # of the quota
_ADVISED_SHARE = 0.8  # a member warns from here on
_GROWTH = 2  # with its revisions, and in a leaf that is not full, a pair may take twice its entry


def check_movable(root: Path, wal: Path) -> None:
    """Raises MigrationError if a part of the `member` directory is on a disk of its own; OSError.

    The mount or link would move to `member.etcd`. The new data would be on another disk than the operator
    chose, and after the next boot, etcd's files would be mounted over it.
    """
    member, keyspace = root.absolute() / "member", layout.keyspace_file(root.absolute())
    wal = wal.absolute()
    to_log = [path for path in (*reversed(wal.parents), wal) if member in path.parents]
    for path in (member, keyspace.parent, keyspace, *to_log):
        if path.is_symlink():
            kind, place = "a symbolic link", wal.resolve()
            for_log = f"Start with {shlex.quote(f'--wal-dir={place}')}"
            for_rest = "Move what it points to into its place; --data-dir itself may be a link"
        elif path.exists() and _is_mount_point(path):
            kind = "a mount point"
            for_log = (
                f"Mount it outside {member}, also for the next boot, and give the log's path as --wal-dir"
            )
            for_rest = (
                f"Mount the volume at --data-dir instead, with {path.relative_to(member.parent)} inside it"
            )
        else:
            continue
        raise MigrationError(
            f"cannot migrate etcd's data in {root}: {path} is {kind}, so the new data would not be on its "
            f"disk. Nothing was changed. {for_log if path in to_log else for_rest}"
        )


def _is_mount_point(path: Path) -> bool:
    """Whether a path is a mount point. Unlike `Path.is_mount`, it sees bind mounts in one file system."""
    own, parents = _mount_id(path), _mount_id(path.parent)
    return own != parents if own and parents else path.is_dir() and path.is_mount()


def _mount_id(path: Path) -> str:
    """Returns Linux's id of the mount that holds a path; empty if the system does not tell."""
    if not system.IS_LINUX:
        return ""
    descriptor = os.open(path, os.O_RDONLY)
    try:
        lines = Path(f"/proc/self/fdinfo/{descriptor}").read_text().splitlines()
    except OSError:
        return ""
    finally:
        os.close(descriptor)
    return next((line for line in lines if line.startswith("mnt_id:")), "")


def check_quota(root: Path, conversion: Conversion, size_bytes: int, quota_bytes: int) -> None:
    """Raises MigrationError if a new keyspace of this size would leave too little of the quota.

    The advice doubles the quota, so that members of slightly different sizes name the same value.
    """
    unapplied = (entry for entry in conversion.log.entries if entry.index > conversion.position.index)
    size_bytes += _GROWTH * sum(len(entry.data) for entry in unapplied)
    if quota_bytes < 0 or size_bytes <= _REFUSED_SHARE * quota_bytes:
        return
    advised_bytes = 2 * quota_bytes
    while size_bytes >= _ADVISED_SHARE * advised_bytes:
        advised_bytes *= 2
    raise MigrationError(
        f"cannot migrate etcd's data in {root}: in miniraft's format the keyspace takes up to {size_bytes} "
        f"bytes, {100 * size_bytes // quota_bytes}% of the quota, and at 100% writes are rejected. Nothing "
        f"was changed. Start every member with --quota-backend-bytes={advised_bytes}"
    )
