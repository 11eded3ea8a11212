"""The snapshot stream that a running member sends to a client."""

import asyncio
import hashlib
import os
from contextlib import aclosing

import pytest

from miniraft.server.keyspace.snapshot_stream import snapshot_blobs
from miniraft.storage.store import Bucket
from tests.server.keyspace.snapshots import pairs_of, run
from tests.support.waiting import eventually

pytestmark = pytest.mark.real_time


def names(directory):
    return {path.name for path in directory.iterdir()}


def test_blobs_are_a_database_and_its_hash(tmp_path):
    async def collect(committer, export):
        async with aclosing(snapshot_blobs(committer, export, blob_bytes=5000)) as blobs:
            return [blob async for blob in blobs]

    blobs = run(tmp_path, collect)
    data = b"".join(blob for blob, _ in blobs)
    assert blobs[-1] == (hashlib.sha256(data[:-32]).digest(), 0)
    total = len(data) - 32
    for blob, remaining in blobs[:-1]:
        total -= len(blob)
        assert remaining == total
    assert total == 0
    assert names(tmp_path) == {"db"}


def test_a_snapshot_contains_the_state_at_the_time_of_the_request(tmp_path):
    """It includes writes that were still uncommitted, and none of those made while it is streamed."""
    before = []

    async def keep_writing(committer, export):
        store, data = committer.store, b""
        store.put(Bucket.KEY, b"%017d" % 1, b"not committed yet")
        before.extend(store.scan(Bucket.KEY))
        async with aclosing(snapshot_blobs(committer, export)) as blobs:
            async for blob, _ in blobs:
                data += blob
                for key, _ in before:
                    store.put(Bucket.KEY, key, bytes(3000))
                await committer.flush()
        return data

    (tmp_path / "got").write_bytes(run(tmp_path, keep_writing, keys=3000, value=bytes(2000)))
    assert pairs_of(tmp_path / "got") == before


def test_the_store_can_be_defragmented_during_a_snapshot(tmp_path):
    before = []

    async def defragment(committer, export):
        before.extend(committer.store.scan(Bucket.KEY))
        async with aclosing(snapshot_blobs(committer, export)) as blobs:
            data, _ = await anext(blobs)
            async with committer.exclusive():
                await committer.in_thread(lambda: committer.store.prepare_defragmented(tmp_path / "new"))
                (tmp_path / "new").replace(tmp_path / "db")
                old = committer.store.use_defragmented()
            await asyncio.to_thread(old.close_when_unused)
            return data + b"".join([blob async for blob, _ in blobs])

    (tmp_path / "got").write_bytes(run(tmp_path, defragment, keys=3000, value=bytes(2000)))
    assert pairs_of(tmp_path / "got") == before


def test_the_store_grows_while_a_client_does_not_read(tmp_path):
    async def stall(committer, export):
        async with aclosing(snapshot_blobs(committer, export, blob_bytes=512)) as blobs:
            await anext(blobs)
            await eventually(lambda: not committer.store.has_active_readers())

    run(tmp_path, stall)


def test_a_client_that_goes_away_leaves_no_files(tmp_path):
    async def leave_early(committer, export):
        async with aclosing(snapshot_blobs(committer, export, blob_bytes=512)) as blobs:
            async for _ in blobs:
                assert export.exists()
                break

    run(tmp_path, leave_early)
    assert names(tmp_path) == {"db"}


@pytest.mark.executes_tmp_path
def test_cancelling_kills_the_export_process(tmp_path, monkeypatch):
    program = tmp_path / "program"
    program.write_text('#!/bin/sh\necho $$ > "${0%/*}/started"\nexec sleep 60\n')
    program.chmod(0o700)
    monkeypatch.setattr("sys.executable", str(program))
    started = tmp_path / "started"

    async def cancel(committer, export):
        task = asyncio.create_task(anext(snapshot_blobs(committer, export)))
        await eventually(lambda: started.exists() and started.read_text().endswith("\n"))
        task.cancel()
        with pytest.raises(asyncio.CancelledError):
            await task
        with pytest.raises(ProcessLookupError):
            os.kill(int(started.read_text()), 0)

    run(tmp_path, cancel)
    assert names(tmp_path) == {"db", "program", "started"}


def test_a_store_that_is_damaged_ends_the_stream_with_an_error(tmp_path):
    """The data sent before the error has no hash and is shorter than announced."""
    value = b"a value that is found again"

    async def read(committer, export):
        path = tmp_path / "db"
        data = path.read_bytes()
        path.write_bytes(data.replace(value, value.upper()))
        with pytest.raises(OSError, match=r"could not be created: .*the checksum of .* is wrong"):
            async for _ in snapshot_blobs(committer, export):
                pass

    run(tmp_path, read, value=value)
    assert names(tmp_path) == {"db"}
