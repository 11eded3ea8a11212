"""Creates a snapshot of a running member for a client, in the blobs that Maintenance.Snapshot sends.

- Another process, `migrate/snapshot/export.py`, writes the bbolt file. Converting a million pairs takes a
  Python interpreter about a second. In a thread of the member, this would block the event loop, and with it
  heartbeats and puts.
- That process reads the store's own file. The state committed when it started stays in the file as long as
  the member holds a `CommittedState`, however many commits follow.
- The file is sent while it is being written. The export does not wait for a slow client, because the store
  must keep all old pages, and cannot grow its map, until the export has finished reading.
"""

from __future__ import annotations

import asyncio
import contextlib
import hashlib
import os
import sys
from pathlib import Path
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from collections.abc import AsyncGenerator

    from miniraft.datadir.committed_state import CommittedState
    from miniraft.datadir.store_committer import StoreCommitter

BLOB_BYTES = 256 << 10  # etcd uses 32 KiB; clients accept at least 4 MiB
_READY = -1  # reported instead of a number of bytes: the process has started and is waiting
_READ_BLOBS = 4  # at a time, because switching to a thread takes longer than reading a blob


async def snapshot_blobs(
    committer: StoreCommitter, export: Path, blob_bytes: int = BLOB_BYTES
) -> AsyncGenerator[tuple[bytes, int]]:
    """Yields (blob, remaining bytes) for each SnapshotResponse; all work is done off the event loop.

    The snapshot includes all previous writes. `export` is the path of a temporary file on the disk of the
    data folder, which may become slightly larger than the store. It is removed when the generator ends: use
    `contextlib.aclosing`, because a client may disconnect during the transfer.

    As in etcd, the last blob is the SHA-256 hash of the others and is not included in the remaining bytes.
    Raises OSError, possibly after part of the snapshot has been sent.
    """
    process = _Export(await _start(committer.store.name, export))
    try:
        await committer.flush()  # while the process starts
        await process.wait_for(_READY)
        async with committer.exclusive():
            process.begin(committer.store.committed_state())
            await process.wait_for(0)
        try:
            descriptor = os.open(export, os.O_RDONLY | os.O_CLOEXEC)
        except FileNotFoundError:  # the process has already failed; `wait_for` raises its error
            await process.wait_for(process.total_bytes)
            raise
        digest = hashlib.sha256()
        with os.fdopen(descriptor, "rb", buffering=0):
            start = 0
            while start < process.total_bytes:
                await process.wait_for(start + 1)
                end = min(process.done_bytes, start + _READ_BLOBS * blob_bytes)
                for blob in await _read(descriptor, range(start, end, blob_bytes), digest):
                    start += len(blob)
                    yield blob, process.total_bytes - start
        await process.wait_for(process.total_bytes)
        yield digest.digest(), 0
    finally:
        await process.end()
        await asyncio.to_thread(export.unlink, missing_ok=True)  # slow for a large file


async def _start(store: str, export: Path) -> Any:
    paths = [str(Path(__file__).parents[2]), *sys.path]
    return await asyncio.create_subprocess_exec(
        sys.executable,
        # -S: PYTHONPATH has all paths, so the slow `site` module is not needed.
        *("-P", "-S", "-m", "miniraft.migrate.snapshot.export", store, str(export)),
        stdin=asyncio.subprocess.PIPE,
        stdout=asyncio.subprocess.PIPE,
        stderr=asyncio.subprocess.PIPE,
        env={**os.environ, "PYTHONPATH": os.pathsep.join(filter(None, paths))},
    )


class _Export:
    """The process that writes the file, and its progress."""

    def __init__(self, process: Any) -> None:
        self.done_bytes = _READY - 1
        self.total_bytes = 0
        self._process = process
        self._progress = asyncio.Event()
        self._following = asyncio.create_task(self._follow())

    def begin(self, state: CommittedState) -> None:
        """Tells the process to start reading the store's file; releases the state when it has finished."""
        self._process.stdin.write(b"\n")
        self._following.add_done_callback(lambda _: state.abandon())

    async def _follow(self) -> None:
        try:
            async for line in self._process.stdout:
                self.done_bytes, self.total_bytes = map(int, line.split())
                self._progress.set()
            error = (await self._process.stderr.read()).decode(errors="replace").strip()
            if await self._process.wait() or self.done_bytes != self.total_bytes:
                raise OSError(f"the snapshot could not be created: {error}")
        finally:
            self._progress.set()

    async def wait_for(self, done_bytes: int) -> None:
        """Waits until `done_bytes` of the file are written. Raises OSError if the process has failed."""
        while self.done_bytes < done_bytes:
            if self._following.done():
                self._following.result()
            self._progress.clear()
            await self._progress.wait()

    async def end(self) -> None:
        """Kills the process if it is still running."""
        with contextlib.suppress(ProcessLookupError):
            self._process.kill()
        await self._process.wait()
        await asyncio.gather(self._following, return_exceptions=True)


async def _read(descriptor: int, starts: range, digest: hashlib._Hash) -> list[bytes]:
    """Reads and hashes a part of the file in a thread.

    Waits for the thread even when cancelled: otherwise the descriptor could be closed, and reused for another
    file, while the thread reads from it.
    """

    def work() -> list[bytes]:
        blobs = [os.pread(descriptor, min(starts.step, starts.stop - start), start) for start in starts]
        for blob in blobs:
            digest.update(blob)
        return blobs

    reading = asyncio.ensure_future(asyncio.to_thread(work))
    try:
        return await asyncio.shield(reading)
    except asyncio.CancelledError:
        await asyncio.wait([reading])
        raise
