"""Empties a data directory that its cluster has gone on without, and keeps the last copies of its data."""

from __future__ import annotations

from shutil import rmtree
from typing import TYPE_CHECKING

from miniraft.datadir.directory import new_directory

if TYPE_CHECKING:
    from pathlib import Path

MAX_COPIES = 2
_PREFIX = "member.removed-"


def set_aside(root: Path, wal: Path | None, *, keep: bool = True) -> Path | None:
    """Renames `member` to `member.removed-N` and returns that, or deletes it. Atomic, also with a --wal-dir.

    The directory must not be open. Blocks. Raises OSError, DataDirectoryError.
    """
    folders = [root] if wal is None else [root, wal]
    endings = {path.name.removeprefix(_PREFIX) for folder in folders for path in folder.glob(f"{_PREFIX}*")}
    numbers = sorted(int(ending) for ending in endings if ending.isdecimal())
    numbers.append(max(numbers, default=0) + 1)
    with new_directory(root, wal, set_aside=f"{_PREFIX}{numbers[-1]}"):
        pass
    for number in numbers[:-MAX_COPIES] if keep else numbers[-1:]:
        for folder in folders:
            rmtree(folder / f"{_PREFIX}{number}", ignore_errors=True)
    return root / f"{_PREFIX}{numbers[-1]}" if keep else None
