"""Operations on the whole store: defragmentation, hashes, snapshots for clients.

Unlike etcd, a member continues to serve clients during a defragmentation. The keyspace is written anew,
into full pages, and that copy replaces the file. Meanwhile writes accumulate in memory, as
between two commits, and are acknowledged: the log makes them durable.
"""

from __future__ import annotations

import asyncio
import errno
import time
from asyncio.tasks import sleep
from contextlib import aclosing, suppress
from typing import TYPE_CHECKING, TypeVar

from miniraft.datadir.space import OutOfSpaceError
from miniraft.errors import Code, EtcdError
from miniraft.member.host import SnapshotFile
from miniraft.server.bridge import Background
from miniraft.server.keyspace.snapshot_stream import snapshot_blobs
from miniraft.server.reporting import log

if TYPE_CHECKING:
    from collections.abc import AsyncGenerator, Awaitable

    from miniraft.common.tasks import InlineFuture
    from miniraft.datadir.directory import DataDirectory
    from miniraft.datadir.keyspace.store_committer import StoreCommitter
    from miniraft.member.member import Member
    from miniraft.member.monitoring.counters import StorageMetrics

Result = TypeVar("Result")

_POLL_SECONDS = 0.02


class Maintenance:
    """Implements the methods of `Host` that concern the store. Work continues if the caller stops waiting."""

    def __init__(
        self, member: Member, committer: StoreCommitter, directory: DataDirectory, metrics: StorageMetrics
    ) -> None:
        self._member = member
        self._committer = committer
        self._directory = directory
        self._metrics = metrics
        self._background = Background()
        self._is_closing = False

    async def close(self) -> None:
        """Waits for a running defragmentation or hash, and cancels other work."""
        self._is_closing = True
        await self._background.close()

    def defragment(self) -> InlineFuture[None]:
        """Rewrites the keyspace file without its unused space, in the background; resolves when done.

        A call during a defragmentation starts another one afterwards.
        """
        return self._background.run(_with_client_errors(self._defragment()), finish_on_close=True)

    def hash_store(self) -> InlineFuture[int]:
        """Commits the store and hashes all of it, in the background; resolves to the hash."""
        return self._background.run(_with_client_errors(self._hash_store()), finish_on_close=True)

    def open_snapshot(self) -> ClientSnapshot:
        """Returns a snapshot in etcd's format for a client, which is created as it is read."""
        return ClientSnapshot(self._snapshot(), self._background)

    async def _defragment(self) -> None:
        """Frees unused space. Raises OSError; the store is unchanged then."""
        await self._wait_for_compaction()
        began = time.monotonic()
        with suppress(OutOfSpaceError):  # a smaller file may be what the commit needs
            await self._committer.flush()  # so that recent deletions free space too
        async with self._committer.exclusive():
            store = self._committer.store
            before_bytes, in_use_bytes = store.size_bytes(), store.size_in_use_bytes()
            log.event("info", "defragmenting", size_bytes=before_bytes, in_use_bytes=in_use_bytes)
            self._metrics.is_defragmenting = True
            try:
                await self._committer.in_thread(lambda: self._directory.write_defragmented(store))
                old = store.use_defragmented()
            finally:
                self._metrics.is_defragmenting = False
        await asyncio.to_thread(old.close_when_unused)
        self._metrics.defragment_seconds.observe(time.monotonic() - began)
        log.event(
            "info",
            "finished defragmenting",
            size_bytes=store.size_bytes(),
            freed_bytes=before_bytes - store.size_bytes(),
            took_seconds=round(time.monotonic() - began, 3),
        )

    async def _wait_for_compaction(self) -> None:
        """Waits for a running compaction, which is about to free more space.

        Stops waiting if the disk is full, because the compaction cannot continue then.
        """
        member, revision = self._member, self._member.keyspace.compact_revision
        if member.keyspace.finished_compaction < revision:
            member.store.is_drop_awaited = True
            log.event("info", "the defragmentation waits for a compaction to finish", revision=revision)
        while member.keyspace.finished_compaction < revision and self._committer.shortage is None:
            if self._is_closing:
                raise OSError("the member is stopping")
            await sleep(_POLL_SECONDS)

    async def _hash_store(self) -> int:
        began = time.monotonic()
        async with self._committer.hash_slots:
            await self._committer.flush()
            hashed = await self._committer.hash()
        self._metrics.hash_seconds.observe(time.monotonic() - began)
        return hashed

    async def _snapshot(self) -> AsyncGenerator[tuple[bytes, int]]:
        began = time.monotonic()
        log.event("info", "sending a database snapshot to a client")
        async with aclosing(snapshot_blobs(self._committer, self._directory.next_outgoing_file())) as pieces:
            async for piece in pieces:
                yield piece
        self._metrics.copy_seconds.observe(time.monotonic() - began)
        log.event("info", "sent a database snapshot to a client")


class ClientSnapshot(SnapshotFile):
    """A snapshot that is created while it is being sent."""

    def __init__(self, pieces: AsyncGenerator[tuple[bytes, int]], background: Background) -> None:
        self._pieces = pieces
        self._background = background
        self._is_closed = False
        self._is_reading = False

    def next(self) -> InlineFuture[tuple[bytes, int] | None]:
        return self._background.run(self._next())

    async def _next(self) -> tuple[bytes, int] | None:
        self._is_reading = True
        try:
            return await _with_client_errors(anext(self._pieces, None))
        finally:
            self._is_reading = False
            if self._is_closed:
                await self._pieces.aclose()

    def close(self) -> None:
        """Ends the export, whether or not it was read to the end, and removes its temporary file."""
        self._is_closed = True
        if not self._is_reading:
            self._background.run(self._pieces.aclose())


async def _with_client_errors(work: Awaitable[Result]) -> Result:
    """Awaits `work`; logs an OSError and converts it to an EtcdError for the client."""
    try:
        return await work
    except OSError as error:
        log.event("error", "maintenance failed", fallback_cause="maintenance-failed", error=str(error))
        is_full = error.errno in (errno.ENOSPC, errno.EDQUOT)
        advice = "; free some disk space and try again" if is_full else ""
        raise EtcdError(Code.UNKNOWN, f"{error}{advice}") from error
