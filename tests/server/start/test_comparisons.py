"""With default flags, a real member whose data differs stops serving it, and the others go on."""

import asyncio

import pytest

from miniraft.common.tasks import InlineFuture
from miniraft.datadir.keyspace.lmdb_store import LmdbStore
from miniraft.datadir.layout import keyspace_file
from miniraft.errors import CorruptCluster
from miniraft.member.commands import RequestKind
from miniraft.member.maintenance import corruption_checks
from miniraft.member.maintenance.corruption_checks import DataDiffers
from miniraft.pb.rpc_pb2 import CompactionRequest, PutRequest, PutResponse
from miniraft.server.config.values import DEFAULT_FEATURES
from miniraft.server.peers.transport import PeerTransport
from miniraft.server.start.run import ReplaceKeyspace, RunningServer, StartError
from miniraft.storage.store import Bucket
from tests.support.damage import corrupt_revision
from tests.support.member_processes import Processes, initial_cluster
from tests.support.patience import PATIENCE_SECONDS
from tests.support.servers import TestCluster, as_asyncio, get, put
from tests.support.waiting import eventually, retry_until, run_with_timeout

pytestmark = pytest.mark.real_time


async def diverge(cluster, name):
    """Writes k=v, which the member `name` then holds as k=w."""
    await put(cluster.servers[name], "k", "v")
    await eventually(lambda: all(get(server, "k") for server in cluster.servers.values()))
    corrupt_revision(cluster.servers[name], 2)


async def assert_the_others_write(cluster, odd):
    others = [server for name, server in cluster.servers.items() if name != odd]
    ids = {server.node.member.member_id for server in others}
    await eventually(lambda: all(server.node.member.raft.leader in ids for server in others), "a leader")
    for server in others:
        await put(server, "later", "v")


@pytest.mark.parametrize("role", ["leader", "follower"])
@pytest.mark.parametrize("period", ["compact_hash_check_time_seconds", "corrupt_check_time_seconds"])
def test_a_running_member_that_differs_stops_alone(tmp_path, role, period):
    async def scenario():
        async with TestCluster(tmp_path, unsafe_no_fsync=True, **{period: 0.1}) as cluster:
            leader = await cluster.wait_for_leader()
            odd = leader if role == "leader" else cluster.followers()[0]
            node = cluster.servers[odd].node
            await diverge(cluster, odd)
            if period == "compact_hash_check_time_seconds":
                compaction = CompactionRequest(revision=2).SerializeToString()
                await as_asyncio(node.service.propose(RequestKind.COMPACT, compaction))
            assert "its data differs from that of the majority" in await node.stopped
            assert isinstance(node.damage, DataDiffers)
            await assert_the_others_write(cluster, odd)

    run_with_timeout(scenario())


def test_a_member_that_differs_does_not_start_unless_the_check_is_off(tmp_path):
    async def scenario():
        async with TestCluster(tmp_path, unsafe_no_fsync=True) as cluster:
            await diverge(cluster, "m3")
            await cluster.stop("m3")
            with pytest.raises(StartError, match=r"differs from that of the majority \(m1, m2\)"):
                await cluster.start("m3")
            await assert_the_others_write(cluster, "m3")
            await cluster.start("m3", feature_gates=DEFAULT_FEATURES - {"InitialCorruptCheck"})
            assert get(cluster.servers["m3"], "k") == "w"

    run_with_timeout(scenario())


def test_the_copy_comes_from_the_majority_and_not_from_another_member_that_differs(tmp_path, monkeypatch):
    asked, real_ask = set(), PeerTransport.ask

    def ask(transport, member_id, *arguments):
        asked.add(member_id)
        return real_ask(transport, member_id, *arguments)

    async def scenario():
        async with TestCluster(tmp_path, unsafe_no_fsync=True, feature_gates=frozenset()) as cluster:
            members = cluster.servers["m1"].node.member.cluster.members()
            asked_first, intact, odd = members
            await diverge(cluster, asked_first.name)
            await as_asyncio(cluster.servers[asked_first.name].node.hash_store())  # which commits the change
            await cluster.stop(odd.name)
            difference = DataDiffers("db", "it differs", frozenset({intact.id}))
            server = cluster.servers[odd.name] = RunningServer(
                cluster.config(odd.name), ReplaceKeyspace(difference)
            )
            monkeypatch.setattr(PeerTransport, "ask", ask)
            await server.prepare()
            assert await server.serve()
            assert (asked, get(server, "k")) == ({intact.id}, "v")

    run_with_timeout(scenario())


def test_two_members_that_differ_both_run_under_the_alarm(tmp_path, monkeypatch):
    async def scenario():
        async with TestCluster(tmp_path, 2, unsafe_no_fsync=True) as cluster:
            await diverge(cluster, "m2")
            await cluster.stop("m2")
            await cluster.start("m2")
            for server in cluster.servers.values():
                with pytest.raises(CorruptCluster):
                    await put(server, "k", "refused")
            await cluster.stop("m2")
            keyspace_file(tmp_path / "m2").unlink()
            await cluster.start("m2")
            await eventually(lambda: not cluster.servers["m2"].node.member.alarms.any, "the alarm's end")
            assert get(cluster.servers["m2"], "k") == "v"

    monkeypatch.setattr(corruption_checks, "_ALARM_PATIENCE_MS", 50)
    run_with_timeout(scenario())


def test_a_new_cluster_does_not_wait_for_a_comparison(tmp_path, monkeypatch):
    async def scenario():
        async with TestCluster(tmp_path, unsafe_no_fsync=True) as cluster:
            await asyncio.gather(*(put(server, "k", "v") for server in cluster.servers.values()))

    monkeypatch.setattr(corruption_checks.DataCheck, "compare_data", lambda _: InlineFuture())
    run_with_timeout(scenario())


@pytest.mark.slow
def test_a_process_replaces_a_keyspace_that_differs_and_keeps_the_old_file(tmp_path):
    with Processes(tmp_path) as processes:
        *_, odd = members = [processes.new(f"m{number}") for number in (1, 2, 3)]
        for member in members:
            member.start(initial_cluster(*members))
        odd.call("KV/Put", PutRequest(key=b"k", value=b"the right value"), PutResponse)
        for member in members:
            assert member.keys() == {b"k": b"the right value"}
        odd.process.terminate()
        odd.process.wait(PATIENCE_SECONDS)
        store = LmdbStore(keyspace_file(odd.data))
        ((place, pair),) = store.scan(Bucket.KEY)
        store.put(Bucket.KEY, place, pair.replace(b"right", b"wrong"))
        store.commit_now()
        store.close()

        odd.start(initial_cluster(*members))
        assert retry_until(lambda: odd.keys(serializable=True), odd.log) == {b"k": b"the right value"}
        assert b"the wrong value" in (odd.data / "member/snap/db.differing").read_bytes()
        assert [member.process.poll() for member in members] == [None] * 3
        odd.call("KV/Put", PutRequest(key=b"later"), PutResponse)
