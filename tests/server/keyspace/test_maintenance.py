"""Defragmentation, hashes and snapshots of running members."""

import asyncio
import hashlib
from types import SimpleNamespace

import pytest

from miniraft.common.tasks import InlineFuture
from miniraft.member.commands import RequestKind
from miniraft.member.maintenance import hash_questions
from miniraft.member.maintenance.hash_questions import (
    answer_hash,
    ask_hash,
    hash_keyspace,
)
from miniraft.pb.peer_pb2 import HashAnswer, HashQuestion
from miniraft.pb.rpc_pb2 import CompactionRequest, PutRequest
from tests.support.servers import TestCluster, as_asyncio, get, put, single_config, start_server
from tests.support.values import incompressible
from tests.support.waiting import eventually, run_with_timeout

pytestmark = pytest.mark.real_time


BIG = incompressible(20_000).decode()


async def compact(server):
    """Commits the store to its file, then compacts all history."""
    await as_asyncio(server.node.hash_store())
    request = CompactionRequest(revision=server.node.service.revision, physical=True)
    return await as_asyncio(server.node.service.propose(RequestKind.COMPACT, request.SerializeToString()))


def test_defragmentation_frees_space_while_writes_continue(tmp_path):
    async def scenario():
        server = await start_server(single_config(tmp_path))
        node = server.node
        for _ in range(100):
            await put(server, "k", BIG)
        await compact(server)
        before = node.member.status().db_size_bytes
        acknowledged = []

        async def write():
            while True:
                await put(server, f"w{len(acknowledged)}", "v")
                acknowledged.append(f"w{len(acknowledged)}")

        writing = asyncio.create_task(write())
        await asyncio.gather(as_asyncio(node.defragment()), as_asyncio(node.defragment()))
        assert node.member.status().db_size_bytes < before / 4
        more = len(acknowledged) + 50
        await eventually(lambda: len(acknowledged) > more)
        writing.cancel()
        await server.stop()
        restarted = await start_server(single_config(tmp_path))
        assert [key for key in acknowledged if get(restarted, key) != "v"] == []
        assert get(restarted, "k") == BIG
        await restarted.stop()

    run_with_timeout(scenario())


def test_defragmentation_completes_even_if_the_client_cancels(tmp_path):
    async def scenario():
        server = await start_server(single_config(tmp_path))
        for _ in range(50):
            await put(server, "k", BIG)
        await compact(server)
        before = server.node.member.status().db_size_bytes
        as_asyncio(server.node.defragment()).cancel()
        await eventually(lambda: server.node.member.status().db_size_bytes < before / 4)
        as_asyncio(server.node.defragment())
        await server.stop()  # waits for it
        restarted = await start_server(single_config(tmp_path))
        await put(restarted, "after", "v")
        await restarted.stop()

    run_with_timeout(scenario())


def test_defragmentation_runs_at_startup_above_the_threshold(tmp_path):
    async def scenario():
        server = await start_server(single_config(tmp_path))
        for _ in range(150):
            await put(server, "k", BIG)
        await compact(server)
        await put(server, "k", "small")
        before = server.node.member.status().db_size_bytes
        await server.stop()
        server = await start_server(single_config(tmp_path, bootstrap_defrag_threshold_megabytes=1000))
        assert server.node.member.status().db_size_bytes >= before
        await server.stop()
        server = await start_server(single_config(tmp_path, bootstrap_defrag_threshold_megabytes=1))
        assert server.node.member.status().db_size_bytes < before / 4
        await server.stop()

    run_with_timeout(scenario())


def test_a_large_keyspace_is_hashed_in_slices_with_the_same_result(tmp_path, monkeypatch):
    monkeypatch.setattr(hash_questions, "_STEP_REVISIONS", 5)

    async def scenario():
        server = await start_server(single_config(tmp_path))
        node = server.node
        writes = [
            as_asyncio(
                node.service.propose(RequestKind.PUT, PutRequest(key=b"k%d" % number).SerializeToString())
            )
            for number in range(3000)
        ]
        await asyncio.gather(*writes)
        revision = node.service.revision
        expected = node.member.keyspace.hash_kv(revision)
        hashing = as_asyncio(hash_keyspace(node.service, revision))
        await put(server, "in between", "v")
        assert (await hashing)[:3] == expected
        # A compaction waits for the hash.
        compacted = InlineFuture()
        monkeypatch.setattr(node.service, "turns", SimpleNamespace(next=lambda: compacted))
        hashing = as_asyncio(hash_keyspace(node.service, revision))
        compacting = asyncio.ensure_future(compact(server))
        await eventually(lambda: node.member.keyspace.compact_revision > revision)
        monkeypatch.undo()
        compacted.resolve(None)
        assert await hashing == expected
        await compacting
        assert (await as_asyncio(hash_keyspace(node.service, 0)))[:3] == node.member.keyspace.hash_kv(0)
        assert await as_asyncio(node.hash_store()) == await as_asyncio(node.hash_store())
        await server.stop()

    run_with_timeout(scenario())


def test_a_snapshot_holds_what_was_acknowledged_just_before(tmp_path):
    async def scenario():
        server = await start_server(single_config(tmp_path))
        await put(server, "just", "before-the-snapshot")
        snapshot = server.node.open_snapshot()
        pieces = []
        while (piece := await as_asyncio(snapshot.next())) is not None:
            pieces.append(piece)
        snapshot.close()
        data = b"".join(blob for blob, _ in pieces[:-1])
        assert pieces[-1] == (hashlib.sha256(data).digest(), 0)
        assert b"before-the-snapshot" in data
        assert [remaining for _, remaining in pieces] == sorted((r for _, r in pieces), reverse=True)
        assert server.node.storage_metrics.copy_seconds.count == 1
        leftovers = [path.name for path in tmp_path.rglob("outgoing-*")]
        assert leftovers == []
        await server.stop()

    run_with_timeout(scenario())


def test_a_peer_answers_with_its_hash_unless_it_lacks_the_revision(tmp_path):
    async def scenario():
        async with TestCluster(tmp_path, 2) as cluster:
            asker, peer = (server.node.service for server in cluster.servers.values())
            await put(cluster.servers["m1"], "k", "v")
            await eventually(lambda: peer.revision == asker.revision)
            theirs = await as_asyncio(ask_hash(asker, peer.member.member_id, 0))
            assert theirs.testimony.keys == await as_asyncio(hash_keyspace(asker, 0))
            too_new = HashQuestion(revision=999, committed_index=999).SerializeToString()
            refusal = HashAnswer.FromString(await as_asyncio(answer_hash(peer, too_new)))
            assert "future revision" in refusal.error

    run_with_timeout(scenario())
