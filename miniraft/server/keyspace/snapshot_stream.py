"""Creates a snapshot of a running member for a client, in the blobs that Maintenance.Snapshot sends.

- Another process, `etcd_files/snapshot/export.py`, writes the bbolt file. Converting a million pairs takes a
  Python interpreter about a second. In a thread of the member, this would block the event loop, and with it
  heartbeats and puts.
- That process reads the store's own file. The state committed when it started stays in the file as long as
  the member holds a `CommittedState`, however many commits follow.
- The file is sent while it is being written. The export does not wait for a slow client, because the store
  must keep all old pages, and cannot grow its map, until the export has finished reading.
- A backup is needed most when the disk is full. Without ample space for the file, the process writes to a
  socket instead, at the client's pace, and a client that stops reading is cut off. Changes that the store had
  no space to commit are passed to the process too.

Each backup needs a process, so a member creates at most two at a time. It sends at most four, and four more
on `--listen-client-http-urls`. Further backups wait. While any are waiting, the member ends a backup whose
client has read nothing for 10 seconds.

If somebody compacts with `--physical` or defragments during a backup, the database file can grow by up to
about its own size.
"""

from __future__ import annotations

import asyncio
import contextlib
import hashlib
import marshal
import os
import socket
from asyncio.tasks import sleep
from itertools import chain
from typing import TYPE_CHECKING, Any

from miniraft.common.child_python import module_command
from miniraft.datadir.keyspace.store_committer import MAX_READERS
from miniraft.datadir.space import OutOfSpaceError, free_disk_bytes

if TYPE_CHECKING:
    from collections.abc import AsyncGenerator, Callable, Iterator
    from pathlib import Path

    from miniraft.datadir.keyspace.committed_state import CommittedState
    from miniraft.datadir.keyspace.store_committer import StoreCommitter

    Part = tuple[bytes, dict[bytes, bytes | None]]  # the name of a bucket, and changes to it

BLOB_BYTES = 256 << 10  # etcd uses 32 KiB; clients accept at least 4 MiB
STALL_SECONDS = 30.0  # for a client that the export has to wait for
_SPARE_BYTES = 128 << 20  # of the disk, left for the log and the store
_POLL_SECONDS = 0.01
_READY = -1  # reported instead of a number of bytes: the process has started and is waiting
_READ_BLOBS = 4  # at a time, because switching to a thread takes longer than reading a blob


async def snapshot_blobs(
    committer: StoreCommitter, export: Path, blob_bytes: int = BLOB_BYTES
) -> AsyncGenerator[tuple[bytes, int]]:
    """Yields (blob, remaining bytes) for each SnapshotResponse; all work is done off the event loop.

    The snapshot includes all previous writes. `export` is the path of a temporary file on the disk of the
    data directory, which becomes as large as the unpacked data. It is removed when the generator ends:
    use `contextlib.aclosing`, because a client may disconnect during the transfer.

    As in etcd, the last blob is the SHA-256 hash of the others and is not included in the remaining bytes.
    Raises OSError, possibly after part of the snapshot has been sent.
    """
    digest = hashlib.sha256()
    async with contextlib.AsyncExitStack() as resources:
        slot = resources.enter_context(contextlib.ExitStack())  # given back once the process has ended
        await committer.export_slots.acquire()
        slot.callback(committer.export_slots.release)
        needed_bytes = (MAX_READERS + 1) * committer.store.unpacked_bytes() + _SPARE_BYTES
        if free_disk_bytes(export.parent) >= needed_bytes:
            resources.push_async_callback(asyncio.to_thread, export.unlink, missing_ok=True)  # may be slow
            process = _Export(await _start(committer.store.name, export), slot.close)
            blobs = _from_file(process, export, blob_bytes, digest)
        else:
            ours, theirs = socket.socketpair()
            resources.enter_context(ours).setblocking(False)
            with theirs:
                process = _Export(await _start(committer.store.name, theirs.fileno()), slot.close)
            blobs = _from_socket(process, ours, blob_bytes, digest)
        resources.push_async_callback(process.end)
        resources.push_async_callback(blobs.aclose)
        await _begin(process, committer)
        remaining_bytes = process.total_bytes
        async for blob in blobs:
            remaining_bytes -= len(blob)
            yield blob, remaining_bytes
        await process.wait_for(process.total_bytes)
        yield digest.digest(), 0


async def _begin(process: _Export, committer: StoreCommitter) -> None:
    """Lets the process read a state with all previous writes; returns once it has opened the store."""
    with contextlib.suppress(OutOfSpaceError):
        await committer.flush()  # while the process starts
    await process.wait_for(_READY)
    async with committer.exclusive():
        store, changes = committer.store, []
        if committer.shortage is not None:
            while store.is_changing and store.failure is None:
                await sleep(_POLL_SECONDS)
            changes = store.uncommitted()
        await process.begin(store.committed_state(), changes)
        await process.wait_for(0)


async def _from_file(
    process: _Export, export: Path, blob_bytes: int, digest: hashlib._Hash
) -> AsyncGenerator[bytes]:
    try:
        descriptor = os.open(export, os.O_RDONLY | os.O_CLOEXEC)
    except FileNotFoundError:  # the process has already failed; `wait_for` raises its error
        await process.wait_for(process.total_bytes)
        raise
    with os.fdopen(descriptor, "rb", buffering=0):
        start = 0
        while start < process.total_bytes:
            await process.wait_for(start + 1)
            end = min(process.done_bytes, start + _READ_BLOBS * blob_bytes)
            for blob in await _read(descriptor, range(start, end, blob_bytes), digest):
                start += len(blob)
                yield blob


async def _from_socket(
    process: _Export, ours: socket.socket, blob_bytes: int, digest: hashlib._Hash
) -> AsyncGenerator[bytes]:
    loop = asyncio.get_running_loop()
    while blob := await loop.sock_recv(ours, blob_bytes):
        digest.update(blob)
        reason = f"the client read nothing for {STALL_SECONDS:g} s, and the disk has no space to keep it"
        stall = loop.call_later(STALL_SECONDS, process.kill, reason)
        try:
            yield blob
        finally:
            stall.cancel()


def _in_small_parts(changes: list[Part]) -> Iterator[Part]:
    """Splits uncommitted changes into parts of about BLOB_BYTES.

    Serializing a part copies it, and the member may be short of memory.
    """
    for bucket, values in changes:
        some: dict[bytes, bytes | None] = {}
        some_bytes = 0
        for key, value in values.items():
            some[key] = value
            some_bytes += len(key) + len(value or b"")
            if some_bytes >= BLOB_BYTES:
                yield bucket, some
                some, some_bytes = {}, 0
        yield bucket, some


async def _start(store: str, export: Path | int) -> Any:
    return await asyncio.create_subprocess_exec(
        *module_command("miniraft.etcd_files.snapshot.export", store, str(export)),
        pass_fds=(export,) if isinstance(export, int) else (),
        stdin=asyncio.subprocess.PIPE,
        stdout=asyncio.subprocess.PIPE,
        stderr=asyncio.subprocess.PIPE,
    )


class _Export:
    """The process that writes the file, and its progress."""

    def __init__(self, process: Any, on_end: Callable[[], None]) -> None:
        self.done_bytes = _READY - 1
        self.total_bytes = 0
        self._process = process
        self._progress = asyncio.Event()
        self._kill_reason = ""
        self._state: CommittedState | None = None
        self._following = asyncio.create_task(self._follow())
        self._following.add_done_callback(lambda _: on_end())

    async def begin(self, state: CommittedState, changes: list[Part]) -> None:
        """Tells the process to start reading the store's file; releases the state when it has finished.

        `changes` are the uncommitted ones that it must include, by bucket.
        """
        self._state = state
        stdin = self._process.stdin
        stdin.write(b"\n")
        with contextlib.suppress(ConnectionError):  # it has failed; `wait_for` raises its error
            for part in chain(_in_small_parts(changes), [None]):
                if stdin.is_closing():
                    return
                stdin.write(marshal.dumps(part))
                await stdin.drain()

    async def _follow(self) -> None:
        try:
            async for line in self._process.stdout:
                self.done_bytes, self.total_bytes = map(int, line.split())
                self._progress.set()
            error = (await self._process.stderr.read()).decode(errors="replace").strip()
            if await self._process.wait() or self.done_bytes != self.total_bytes:
                raise OSError(f"the snapshot could not be created: {self._kill_reason or error}")
        finally:
            await self._release_state()
            self._progress.set()

    async def _release_state(self) -> None:
        if self._state is not None:
            await asyncio.to_thread(self._state.abandon)  # which may close a large file that was replaced

    async def wait_for(self, done_bytes: int) -> None:
        """Waits until `done_bytes` of the file are written. Raises OSError if the process has failed."""
        while self.done_bytes < done_bytes:
            if self._following.done():
                self._following.result()
            self._progress.clear()
            await self._progress.wait()

    def kill(self, reason: str = "") -> None:
        """Kills the process if it is still running."""
        self._kill_reason = self._kill_reason or reason
        with contextlib.suppress(ProcessLookupError):
            self._process.kill()

    async def end(self) -> None:
        """Kills the process, and waits until it has ended."""
        self.kill()
        await self._process.wait()
        await asyncio.gather(self._following, return_exceptions=True)
        await self._release_state()  # if the process had ended before it got one


async def _read(descriptor: int, starts: range, digest: hashlib._Hash) -> list[bytes]:
    """Reads and hashes a part of the file in a thread.

    Waits for the thread even when cancelled: otherwise the descriptor could be closed, and reused for another
    file, while the thread reads from it.
    `starts` are the offsets of the blobs, which it returns.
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
        reading.exception()  # or asyncio would log it
        raise
