"""How much disk and address space is left, and the errors for too little of either."""

from __future__ import annotations

import errno
import mmap
import os
import resource
import sys
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from pathlib import Path

_FULL_BYTES = 64 << 10


class OutOfSpaceError(OSError):
    """There is too little disk or address space. Nothing was changed, so another attempt is safe."""


def free_disk_bytes(directory: Path) -> int:
    """Returns the space that this process can use on a directory's disk; `sys.maxsize` if unknown."""
    try:
        space = os.statvfs(directory)
    except OSError:
        return sys.maxsize
    if not space.f_blocks:  # some file systems report no size
        return sys.maxsize
    return (space.f_bfree if os.geteuid() == 0 else space.f_bavail) * space.f_frsize


def is_disk_full(directory: Path) -> bool:
    """Whether a failed write can be blamed on the disk being full."""
    try:
        space = os.statvfs(directory)
    except OSError:
        return False
    return space.f_bavail * space.f_frsize < _FULL_BYTES


def require_disk(directory: Path, needed_bytes: int, purpose: str) -> None:
    """Raises OutOfSpaceError unless that much is free, so that work that must fail does not fill the disk.

    `purpose` names that work in the message.
    """
    free_bytes = free_disk_bytes(directory)
    if free_bytes < needed_bytes:
        reason = f"{purpose} needs {_shown(needed_bytes)}, and {_shown(free_bytes)} are free"
        raise OutOfSpaceError(errno.ENOSPC, f"{os.strerror(errno.ENOSPC)}: {reason}", str(directory))


def is_address_space_limited() -> bool:
    """Whether this process runs under `ulimit -v`, or systemd's LimitAS."""
    return resource.getrlimit(resource.RLIMIT_AS)[0] != resource.RLIM_INFINITY


def has_address_space(size_bytes: int) -> bool:
    """Whether that much more can be mapped. Uses no memory."""
    try:
        mmap.mmap(-1, size_bytes, flags=mmap.MAP_PRIVATE, prot=0).close()
    except OSError:
        return False
    return True


def no_address_space(path: Path, needed_bytes: int) -> OutOfSpaceError:
    """Returns the error for a keyspace that cannot be mapped."""
    return OutOfSpaceError(
        errno.ENOMEM,
        f"no address space is left to map {_shown(needed_bytes)} for the keyspace: raise the limit "
        "(ulimit -v, or LimitAS in a systemd unit) and start the member again",
        str(path),
    )


def _shown(size_bytes: int) -> str:
    return f"{size_bytes / (1 << 20):.1f} MiB" if size_bytes >= 1 << 20 else f"{size_bytes >> 10} KiB"
