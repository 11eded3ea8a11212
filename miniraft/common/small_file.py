"""Replaces a small file atomically: a reader finds either the earlier content or all of the new one."""

from __future__ import annotations

import os
from contextlib import suppress
from typing import TYPE_CHECKING

from miniraft.common import system

if TYPE_CHECKING:
    from pathlib import Path


def replace_small_file(
    path: Path, content: bytes, *, mode: int, is_synced: bool, draft: Path | None = None
) -> None:
    """Writes `content` under a temporary name, and renames it to `path`. Blocks. Raises OSError.

    The file gets `mode`, less the umask. If `is_synced`, it also survives a power loss.

    By default each call has a temporary name of its own, so several processes may write at once. The only
    writer of a file can give a fixed name as `draft`, so that it knows what a crash may leave behind.
    """
    draft = draft or path.with_name(f".{path.name}.{os.urandom(8).hex()}.tmp")
    draft.unlink(missing_ok=True)
    try:
        # It is created with its mode and opened once: some volumes refuse chmod, or a second open to write.
        with open(draft, "xb", opener=lambda name, flags: os.open(name, flags, mode)) as file:
            file.write(content)
            if is_synced:
                file.flush()
                system.sync(file.fileno())
        draft.replace(path)
    except BaseException:
        with suppress(OSError):
            draft.unlink()
        raise
    if is_synced:
        system.sync_name(path)
