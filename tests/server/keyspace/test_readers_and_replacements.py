"""Everything that reads the keyspace for long outlasts everything that replaces its file."""

import asyncio
import hashlib
import threading
from contextlib import asynccontextmanager, closing
from itertools import islice

import pytest

from miniraft.client import Client, prefix
from miniraft.client import put as put_operation
from miniraft.datadir.keyspace.committed_state import CommittedState
from miniraft.datadir.keyspace.lmdb_store import LmdbStore
from miniraft.server.keyspace import snapshot_stream
from miniraft.storage.store import Bucket
from tests.server.keyspace.lagging_follower import SMALL
from tests.support.patience import PATIENCE_SECONDS
from tests.support.servers import TestCluster, as_asyncio, get, put
from tests.support.values import incompressible
from tests.support.waiting import eventually, run_with_timeout

PAIRS = {b"key/%04d" % number: incompressible(1000, number) for number in range(1500)}


def hold_threads(monkeypatch):
    """Makes hashes and copies wait, with their state of the file, until the returned event is set."""
    go_on, waiting, real = threading.Event(), [], CommittedState._hash

    def held(state, **options):
        waiting.append(state)
        go_on.wait(60)
        return real(state, **options)

    monkeypatch.setattr(CommittedState, "_hash", held)
    return go_on, waiting


def read_again_and_again(url, stop):
    """A long range and a watch that replays its history, each in many steps."""
    with Client(url, timeout=PATIENCE_SECONDS) as client:
        while not stop.is_set():
            assert {
                pair.key: pair.value for pair in client.get_range(prefix("key/"), serializable=True)
            } == PAIRS
            with client.watch(prefix("key/"), start=2) as events:
                assert {event.key: event.value for event in islice(events, len(PAIRS))} == PAIRS


@asynccontextmanager
async def defragmentation(cluster, server):
    await as_asyncio(server.node.defragment())
    yield


@asynccontextmanager
async def snapshot_from_the_leader(cluster, server):
    others = [other.node.member.member_id for other in cluster.servers.values() if other is not server]
    leader, behind = cluster.servers[cluster.leader()], server.node.member.raft.log.last_index
    server.node.cut(others)
    for number in range(100):
        await put(leader, f"later{number}", "v")
    await eventually(lambda: leader.node.member.raft.first_index > behind + 10)
    server.node.cut([])
    await eventually(lambda: server.node.storage_metrics.is_installing_snapshot)
    yield
    await eventually(lambda: get(server, "later99"))


@pytest.mark.real_time
@pytest.mark.parametrize("replacement", [defragmentation, snapshot_from_the_leader])
def test_all_readers_get_their_answers(tmp_path, monkeypatch, replacement):
    # Without disk space for a file, the backup reads the keyspace for as long as its client takes.
    monkeypatch.setattr(snapshot_stream, "free_disk_bytes", lambda _directory: 0)

    def fill(url):
        with Client(url, timeout=PATIENCE_SECONDS) as client:
            puts = [put_operation(key, value) for key, value in PAIRS.items()]
            for first in range(0, len(puts), 100):
                client.transaction(then=puts[first : first + 100])

    async def scenario():
        async with TestCluster(tmp_path, **SMALL, election_timeout_ms=2000, allow_partitions=True) as cluster:
            await cluster.wait_for_leader()
            server = cluster.servers[cluster.followers()[0]]
            node, stop = server.node, threading.Event()
            await asyncio.to_thread(fill, server.client_urls[0])
            await as_asyncio(node.hash_store())

            backup = node.open_snapshot()
            saved, _ = await as_asyncio(backup.next())
            with monkeypatch.context() as patches:
                go_on, waiting = hold_threads(patches)
                copy = node._committer.copy_to(tmp_path / "for a follower", check=True)
                readers = [as_asyncio(node.hash_store()), asyncio.ensure_future(copy)]
                await eventually(lambda: len(waiting) == 2)
            reading = asyncio.to_thread(read_again_and_again, server.client_urls[0], stop)
            readers.append(asyncio.ensure_future(reading))
            try:
                async with replacement(cluster, server):
                    readers += [as_asyncio(node.hash_store()), as_asyncio(node.defragment())]
                    await asyncio.sleep(0)
                    go_on.set()
            finally:
                go_on.set()
                stop.set()
            await asyncio.gather(*readers)
            while piece := await as_asyncio(backup.next()):
                saved += piece[0]

        assert hashlib.sha256(saved[:-32]).digest() == saved[-32:]
        assert PAIRS[b"key/1499"] in saved
        with closing(LmdbStore(tmp_path / "for a follower")) as copied:
            assert len([*copied.scan(Bucket.KEY)]) == len(PAIRS)

    run_with_timeout(scenario())
