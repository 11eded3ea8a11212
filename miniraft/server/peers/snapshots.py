"""Transfers a copy of the keyspace between members: one call, the file in chunks, then its hash.

Files are read and written in threads; flow control limits the memory to SNAPSHOT_WINDOW_BYTES.

Only the receiver judges progress: buffers along the path can block the sender for long while data still
arrives. The sender notices a dead receiver by its pings.
"""

from __future__ import annotations

import asyncio
import hashlib
import os
import time
from concurrent.futures import ThreadPoolExecutor
from typing import TYPE_CHECKING

from google.protobuf.message import DecodeError

from miniraft.common import system
from miniraft.datadir.layout import next_incoming_file
from miniraft.errors import Code, EtcdError
from miniraft.pb import peer_pb2
from miniraft.server.network.calls import OutgoingCall
from miniraft.server.peers.codec import snapshot_to_pb
from miniraft.server.peers.dialing import INSTALL_SNAPSHOT, SERVICE

if TYPE_CHECKING:
    from collections.abc import Iterator
    from io import FileIO
    from pathlib import Path

    from miniraft.common.histogram import Histogram
    from miniraft.raft.message import InstallSnapshot
    from miniraft.server.network.calls import ClientConnection, ServedCall

_CHUNK_BYTES = 128 * 1024
_STALL_SECONDS = 30.0  # a transfer without progress for this long has failed
_SPARE_BYTES = 16 * 1024 * 1024  # reserved for the log during a transfer


# Sending --------------------------------------------------------------------------------------
async def send_snapshot_file(
    connection: ClientConnection, hello: peer_pb2.Hello, message: InstallSnapshot, path: Path
) -> None:
    """Sends `message` and the data in `path`; returns once the receiver has synced all of it to disk.

    Raises OSError if the file or the connection fails, EtcdError if the receiver reports an error.
    """
    loop = asyncio.get_running_loop()
    thread = ThreadPoolExecutor(1, "snapshot-read")
    file = path.open("rb", buffering=0)
    chunks = _chunks(file)
    call = OutgoingCall(connection.http, SERVICE + INSTALL_SNAPSHOT)
    try:
        first = peer_pb2.SnapshotChunk(
            hello=hello,
            term=message.term,
            snapshot=snapshot_to_pb(message.snapshot),
            total_bytes=os.fstat(file.fileno()).st_size,
        )
        call.send_message(first.SerializeToString())
        async with asyncio.timeout(_STALL_SECONDS):
            await call.read()
        while chunk := await loop.run_in_executor(thread, next, chunks, b""):
            call.send_message(chunk)
            await call.drain()
            call.check()
        call.end_requests()
        reply = peer_pb2.InstallSnapshotReply.FromString(await call.read() or b"")
        if not reply.is_durable:
            raise ConnectionError("the receiver did not confirm that it has stored the snapshot")
    finally:
        thread.submit(file.close)  # after the read that may still be running
        thread.shutdown(wait=False)


def _chunks(file: FileIO) -> Iterator[bytes]:
    """Yields the encoded chunks of a file, and last its hash."""
    digest = hashlib.sha256()
    while data := file.read(_CHUNK_BYTES):
        digest.update(data)
        yield peer_pb2.SnapshotChunk(data=data).SerializeToString()
    yield peer_pb2.SnapshotChunk(sha256=digest.digest()).SerializeToString()


# Receiving ------------------------------------------------------------------------------------
async def receive_snapshot_file(
    call: ServedCall, directory: Path, sender_id: int, total_bytes: int, sync_seconds: Histogram
) -> Path:
    """Writes the chunks of a call to a temporary file; returns its path once it is complete and synced.

    `sync_seconds` records how long the sync took. Raises EtcdError, whose message goes to the sender. If
    the call ends early, however that happens, the file is removed.
    """
    loop = asyncio.get_running_loop()
    thread = ThreadPoolExecutor(1, "snapshot-write")
    path = next_incoming_file(directory, sender_id)
    file = _SnapshotWriter(path, total_bytes, sync_seconds)
    is_whole = False
    try:
        await loop.run_in_executor(thread, file.open)
        while True:
            async with asyncio.timeout(_STALL_SECONDS):
                encoded = await call.read()
            if encoded is None:
                break
            await loop.run_in_executor(thread, file.add, encoded)
        await loop.run_in_executor(thread, file.finish)
        is_whole = True
    except TimeoutError:
        raise EtcdError(Code.DEADLINE_EXCEEDED, "the snapshot transfer stalled") from None
    except OSError as error:
        raise EtcdError(Code.RESOURCE_EXHAUSTED, f"cannot store the snapshot: {error}") from error
    finally:
        if not is_whole:
            thread.submit(file.discard)  # after the write that may still be running
        thread.shutdown(wait=False)
    return path


class _SnapshotWriter:
    """The file being received. Used in one thread at a time; its methods raise OSError and EtcdError."""

    def __init__(self, path: Path, total_bytes: int, sync_seconds: Histogram) -> None:
        self._path = path
        self._sync_seconds = sync_seconds
        self._total_bytes = total_bytes
        self._written_bytes = 0
        self._hash = hashlib.sha256()
        self._announced_hash = b""
        self._descriptor = -1

    def open(self) -> None:
        disk = os.statvfs(self._path.parent)
        free_bytes = disk.f_bavail * disk.f_frsize
        if free_bytes < self._total_bytes + _SPARE_BYTES:
            raise OSError(
                f"a snapshot of {self._total_bytes} bytes does not fit on the disk of {self._path.parent}: "
                f"{free_bytes} bytes are free; free more space there"
            )
        flags = os.O_WRONLY | os.O_CREAT | os.O_TRUNC | os.O_CLOEXEC
        self._descriptor = os.open(self._path, flags, 0o600)

    def add(self, encoded: bytes) -> None:
        try:
            chunk = peer_pb2.SnapshotChunk.FromString(encoded)
        except DecodeError as error:
            raise _damaged(f"invalid chunk: {error}") from error
        if self._announced_hash:
            raise _damaged("data after the hash at the end of the snapshot")
        self._announced_hash = chunk.sha256
        data = memoryview(chunk.data)
        self._hash.update(data)
        self._written_bytes += len(data)
        if self._written_bytes > self._total_bytes:
            raise _damaged(f"more data than the {self._total_bytes} bytes announced")
        while data:
            data = data[os.write(self._descriptor, data) :]

    def finish(self) -> None:
        if self._written_bytes != self._total_bytes or not self._announced_hash:
            raise _damaged(f"the stream ended after {self._written_bytes} of {self._total_bytes} bytes")
        if self._hash.digest() != self._announced_hash:
            raise _damaged("SHA-256 mismatch: the snapshot was damaged in transit")
        began = time.perf_counter()
        system.sync(self._descriptor)
        self._sync_seconds.observe(time.perf_counter() - began)
        os.close(self._descriptor)
        self._descriptor = -1

    def discard(self) -> None:
        if self._descriptor >= 0:
            os.close(self._descriptor)
        self._path.unlink(missing_ok=True)


def _damaged(text: str) -> EtcdError:
    return EtcdError(Code.DATA_LOSS, text)
