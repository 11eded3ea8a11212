"""Defragmentation, hashes, snapshots and the corruption check of running members."""

import asyncio
import hashlib
from types import SimpleNamespace

import pytest

from miniraft.common.tasks import InlineFuture
from miniraft.errors import EtcdError
from miniraft.member.commands import RequestKind
from miniraft.member.maintenance import corruption_checks
from miniraft.member.maintenance.alarms import CORRUPT, Alarm
from miniraft.member.maintenance.corruption_checks import (
    CorruptDataError,
    answer_hash,
    ask_hash,
    check_before_serving,
    check_once,
    find_corrupt,
    hash_keyspace,
)
from miniraft.pb.peer_pb2 import HashAnswer, HashQuestion
from miniraft.pb.rpc_pb2 import CompactionRequest, PutRequest
from miniraft.storage.keyspace.hashes import RevisionHash
from tests.support.damage import corrupt_revision
from tests.support.servers import TestCluster, as_asyncio, get, put, single_config, start_server
from tests.support.values import incompressible
from tests.support.waiting import eventually, run_with_timeout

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
    monkeypatch.setattr(corruption_checks, "_STEP_REVISIONS", 5)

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


def test_a_corrupt_member_is_identified(tmp_path):
    async def scenario():
        async with TestCluster(tmp_path, 3) as cluster:
            leader_name = await cluster.wait_for_leader()
            leader = cluster.servers[leader_name]
            corrupt = cluster.servers[cluster.followers()[0]]
            for number in range(5):
                await put(leader, f"k{number}", "v")
            await eventually(lambda: corrupt.node.service.revision == leader.node.service.revision)
            assert await as_asyncio(check_once(leader.node.service)) == frozenset()
            theirs = await as_asyncio(ask_hash(leader.node.service, corrupt.node.member.member_id, 0))
            assert theirs == await as_asyncio(hash_keyspace(leader.node.service, 0))
            too_new = HashQuestion(revision=999, committed_index=999).SerializeToString()
            refusal = HashAnswer.FromString(await as_asyncio(answer_hash(corrupt.node.service, too_new)))
            assert "future revision" in refusal.error
            corrupt_revision(corrupt, 2)
            assert await as_asyncio(check_once(leader.node.service)) == {corrupt.node.member.member_id}
            assert leader.node.member.alarms.all() == (Alarm(corrupt.node.member.member_id, CORRUPT),)
            with pytest.raises(EtcdError, match="corrupt cluster"):
                await put(leader, "k", "v")
            with pytest.raises(CorruptDataError, match="remove member/snap/db"):
                await as_asyncio(check_before_serving(corrupt.node.service))
            name = next(name for name, server in cluster.servers.items() if server is corrupt)
            await cluster.stop(name)
            (tmp_path / name / "member" / "snap" / "db").unlink()
            restarted = await cluster.start(name)
            assert await as_asyncio(check_before_serving(restarted.node.service)) == 2

    run_with_timeout(scenario())


def test_a_member_with_extra_revisions_at_the_same_index_is_identified(tmp_path):
    async def scenario():
        async with TestCluster(tmp_path, 3) as cluster:
            leader = cluster.servers[await cluster.wait_for_leader()]
            await put(leader, "k", "v")
            committed = leader.node.member.raft.committed
            for server in cluster.servers.values():
                await eventually(
                    lambda server=server: server.node.member.applied_snapshot.index >= committed,
                )
            leader.node.member.keyspace.put(PutRequest(key=b"nobody's"))
            with pytest.raises(CorruptDataError, match="differs from that of"):
                await as_asyncio(check_before_serving(leader.node.service))
            assert await as_asyncio(check_once(leader.node.service)) == {leader.node.member.member_id}

    run_with_timeout(scenario())


def test_the_check_runs_periodically_when_enabled(tmp_path):
    async def scenario():
        async with TestCluster(tmp_path, 3, corrupt_check_time_seconds=0.1) as cluster:
            leader = cluster.servers[await cluster.wait_for_leader()]
            corrupt = cluster.servers[cluster.followers()[0]]
            await put(leader, "k", "v")
            await eventually(lambda: corrupt.node.service.revision == 2)
            corrupt_revision(corrupt, 2)
            await eventually(
                lambda: leader.node.member.alarms.all() == (Alarm(corrupt.node.member.member_id, CORRUPT),),
            )

    run_with_timeout(scenario())


def test_a_corrupt_member_fails_the_initial_check(tmp_path):
    async def scenario():
        async with TestCluster(tmp_path, 3) as cluster:
            await cluster.wait_for_leader()
            follower = cluster.followers()[0]
            await put(cluster.servers[follower], "k", "v")
            corrupt_revision(cluster.servers[follower], 2)
            await cluster.stop(follower)
            gates = cluster.config(follower).feature_gates | {"InitialCorruptCheck"}
            with pytest.raises(Exception, match="the data of this member differs from that of"):
                await cluster.start(follower, feature_gates=gates)
            cluster.servers.pop(follower, None)

    run_with_timeout(scenario())


def hashed(value, compact_revision=-1):
    return RevisionHash(value, compact_revision, 5)


def test_the_majority_decides_which_member_is_corrupt():
    assert find_corrupt(1, {1: hashed(7), 2: hashed(7), 3: hashed(8)}) == {3}
    assert find_corrupt(1, {1: hashed(8), 2: hashed(7), 3: hashed(7)}) == {1}
    assert find_corrupt(1, {1: hashed(7), 2: hashed(8)}) == {2}, "the leader wins a tie"
    assert find_corrupt(1, {1: hashed(7), 2: hashed(8, 3), 3: hashed(7)}) == frozenset()
    assert find_corrupt(1, {1: hashed(7)}) == frozenset()
