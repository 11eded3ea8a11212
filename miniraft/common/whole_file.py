"""Writes a large file, such as a snapshot, atomically.

The content goes into a temporary file in the same directory, which is renamed once it is complete and on
disk. So a reader finds either the earlier file or the whole new one, even after a crash.

Each run has a temporary file of its own, so two runs can write to the same name at the same time.
"""

from __future__ import annotations

import errno
import os
import re
import time
from contextlib import contextmanager, suppress
from typing import TYPE_CHECKING, BinaryIO

from miniraft.common import system

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

_ABANDONED_SECONDS = 6 * 3600  # without a write: no other run is still saving, verifying or uploading it
_MAX_PREFIX_CHARACTERS = 50  # a name has at most 255 bytes
_FILE_MODE = 0o600  # a snapshot holds every secret of the store


@contextmanager
def whole_file(path: Path, *, replace: bool) -> Iterator[BinaryIO]:
    """Yields a file to write, which durably gets the name `path` if the block ends without an error.

    Raises OSError; FileExistsError if `path` exists, unless `replace`.
    """

    def check_name() -> None:
        if not replace and os.path.lexists(path):
            raise FileExistsError(errno.EEXIST, os.strerror(errno.EEXIST), str(path))

    check_name()
    with partial_path(path.parent, f"{path.name[:_MAX_PREFIX_CHARACTERS]}.") as partial:
        try:
            with synced_file(partial) as file:
                yield file
        except OSError as error:
            if error.filename == str(partial):
                error.filename = str(path)  # the name that the user knows
            raise
        check_name()  # another run may have finished meanwhile
        system.rename_durably(partial, path)


@contextmanager
def partial_path(directory: Path, prefix: str) -> Iterator[Path]:
    """Yields a new temporary path, and deletes its file afterwards, unless the block has renamed it.

    SIGKILL or a crash leaves the file behind, as does SIGTERM or SIGHUP in a command without `stopping.py`.
    So this also deletes the files with this prefix that have not been written to for six hours.
    """
    own_names = re.compile(re.escape(prefix) + r"[0-9a-f]{16}\.part")
    for old in directory.glob("*.part"):
        with suppress(OSError):  # another run's, or another user's
            if own_names.fullmatch(old.name) and time.time() - old.stat().st_mtime > _ABANDONED_SECONDS:
                old.unlink()
    partial = directory / f"{prefix}{os.urandom(8).hex()}.part"
    try:
        yield partial
    finally:
        with suppress(OSError):
            partial.unlink()


@contextmanager
def synced_file(path: Path) -> Iterator[BinaryIO]:
    """Yields a new file that only its owner can read, and syncs it after the block. Raises OSError."""
    with open(path, "xb", opener=lambda name, flags: os.open(name, flags, _FILE_MODE)) as file:
        yield file
        file.flush()
        system.sync(file.fileno())  # now, because a mounted bucket refuses a second open for writing
