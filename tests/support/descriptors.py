"""The open file descriptors of this process."""

import contextlib
from pathlib import Path


def open_sockets():
    """Returns the number of open sockets."""
    count = 0
    for entry in Path("/dev/fd").iterdir():
        with contextlib.suppress(OSError):
            count += str(entry.readlink()).startswith("socket:")
    return count
