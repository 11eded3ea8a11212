"""Real file systems that are small enough to fill."""

import contextlib
import os
import subprocess

from tests.support.requirements import require


@contextlib.contextmanager
def mounted_disk(directory, size_bytes):
    """Yields `directory` as a new file system in memory."""
    require(os.geteuid() == 0, "mounting", "run the tests as root in a machine that allows it")
    directory.mkdir()
    mounted = subprocess.run(
        ["mount", "-t", "tmpfs", "-o", f"size={size_bytes}", "tmpfs", str(directory)],
        capture_output=True,
        text=True,
    )
    require(mounted.returncode == 0, f"mounting a tmpfs ({mounted.stderr.strip()})", "allow it here")
    try:
        yield directory
    finally:
        subprocess.run(["umount", "-l", str(directory)], check=True)


def fill(directory, free_bytes):
    """Grows the file `filler` until only `free_bytes` are left."""
    with (directory / "filler").open("ab", buffering=0) as filler, contextlib.suppress(OSError):
        while True:
            free = os.statvfs(directory)
            excess_bytes = free.f_bavail * free.f_bsize - free_bytes
            if excess_bytes <= 0:
                return
            filler.write(bytes(min(excess_bytes, 8 << 20)))
