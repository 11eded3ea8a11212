"""A disk for each member, which can be filled without root.

Where Linux allows `unshare -rm`, it is a tmpfs. Elsewhere it is a directory, and a limit on the size of the
member's files stands in for the full disk.
"""

import contextlib
import ctypes
import functools
import os
import resource
import shutil
import subprocess
import tempfile

_UNSHARE = ("unshare", "--map-root-user", "--mount")
_SIZE_BYTES = 2 << 30  # only what is used takes memory
_MARGIN_BYTES = 8 << 20
_MS_REMOUNT = 32


@functools.cache
def namespace_command():
    """Returns the words before a command that let it mount a tmpfs; none if that is not possible here."""
    if not shutil.which("unshare"):
        return ()
    with tempfile.TemporaryDirectory() as directory:
        trial = subprocess.run([*_UNSHARE, "mount", "-t", "tmpfs", "tmpfs", directory], capture_output=True)
    return () if trial.returncode else _UNSHARE


class Tmpfs:
    def __init__(self, path):
        path.mkdir()
        self.path = path
        self._mount(0, _SIZE_BYTES)

    def fill(self, free_bytes):
        """Shrinks the disk first, so that a small file fills it."""
        self._mount(_MS_REMOUNT, shutil.disk_usage(self.path).used + _MARGIN_BYTES)
        with (self.path / "filler").open("wb", buffering=0) as filler:
            filler.write(bytes(max(0, shutil.disk_usage(self.path).free - free_bytes)))

    def free(self):
        self._mount(_MS_REMOUNT, _SIZE_BYTES)
        (self.path / "filler").unlink()

    def apply_to(self, pid):
        """Nothing to do: the disk is the same for every process."""

    def _mount(self, flags, size_bytes):
        mount = ctypes.CDLL(None, use_errno=True).mount
        if mount(b"tmpfs", bytes(self.path), b"tmpfs", ctypes.c_ulong(flags), b"size=%d" % size_bytes):
            raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()), self.path)


class LimitedDirectory:
    """While it is full, no file can be written beyond the size that the keyspace's file had."""

    def __init__(self, path):
        path.mkdir()
        self.path = path
        self._limit_bytes = resource.RLIM_INFINITY

    def fill(self, free_bytes):
        self._limit_bytes = (self.path / "data/member/snap/db").stat().st_blocks * 512 + free_bytes

    def free(self):
        self._limit_bytes = resource.RLIM_INFINITY

    def apply_to(self, pid):
        """Only Linux can change the limit of another process."""
        if hasattr(resource, "prlimit"):
            with contextlib.suppress(ProcessLookupError):
                resource.prlimit(pid, resource.RLIMIT_FSIZE, (self._limit_bytes, resource.RLIM_INFINITY))
