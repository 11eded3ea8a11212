"""Takes snapshots of a filled store, and reads them."""

import asyncio

import pytest

from miniraft.datadir.keyspace.store_committer import CommitPolicy, StoreCommitter
from miniraft.etcd_files.snapshot.contents import BoltContents
from miniraft.raft.state import ConfigState, SnapshotMetadata
from tests.support.patience import PATIENCE_SECONDS
from tests.tools.migrate.snapshot.own_store import filled_store


def committer_of(store):
    position = SnapshotMetadata(1, 1, ConfigState((1,)))
    return StoreCommitter(store, lambda: position, lambda _: None, pytest.fail, CommitPolicy())


def run(directory, scenario, **filling):
    """Runs `scenario(committer, export_path)` on a filled store."""

    async def with_committer():
        async with asyncio.timeout(PATIENCE_SECONDS):
            committer = committer_of(store)
            try:
                return await scenario(committer, directory / "export")
            finally:
                await committer.close()

    store = filled_store(directory / "db", **filling)
    try:
        return asyncio.run(with_committer())
    finally:
        store.close()


def pairs_of(path):
    """Verifies a snapshot's hash and returns the pairs in its bucket `key`."""
    contents = BoltContents(path)
    contents.verify_hash(lambda *_: None)
    buckets = {
        name: [pair for run in runs for pair in zip(*run, strict=True)] for name, runs in contents.walk()
    }
    contents.close()
    return buckets[b"key"]
