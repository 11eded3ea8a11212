"""How a member bootstraps, depending on its data directory, its flags and its peers' replies."""

import asyncio
import dataclasses
from contextlib import AsyncExitStack

import pytest

from miniraft.datadir.directory import DataDirectory
from miniraft.datadir.keyspace.lmdb_store import LmdbStore
from miniraft.member.position import load_position, store_config, store_position
from miniraft.member.start.bootstrap import BootstrapError
from miniraft.pb import peer_pb2
from miniraft.raft.entry import Entry
from miniraft.raft.state import ConfigState, HardState, SnapshotMetadata
from miniraft.server.start.run import RunningServer
from miniraft.server.tls.context import TlsOptions
from miniraft.storage.store import Bucket
from tests.server.start.starting_member import StartingMember
from tests.support.certificates import CertificateAuthority
from tests.support.free_ports import free_ports
from tests.support.patience import PATIENCE_SECONDS
from tests.support.servers import TestCluster, single_config
from tests.support.slow_peers import busy_peer, fake_peer, paused_process
from tests.support.store_commits import commit_all
from tests.support.waiting import eventually, run_with_timeout

pytestmark = pytest.mark.real_time


def test_a_new_cluster_is_formed_while_no_peer_is_up(tmp_path):
    async def scenario():
        m1 = StartingMember(tmp_path)
        started = await m1.start()
        assert (started.cluster_id, started.member_id) == (m1.initial.cluster_id, m1.initial.member_id)
        assert started.recovered.snapshot == m1.initial.snapshot
        assert load_position(started.store) == m1.initial.snapshot
        assert started.identity == m1.directory.read_identity()
        assert (started.identity.lineage, started.identity.is_established) == (0, False)
        m1.close(started)

    asyncio.run(scenario())


def test_a_wiped_member_forms_no_cluster_beside_a_peer_that_answers_late(
    tmp_path, short_first_attempt, logged
):
    async def scenario():
        m1 = StartingMember(tmp_path)
        async with busy_peer(m1.urls["m2"], m1.description(started=("m1", "m2")), logged):
            with pytest.raises(BootstrapError, match="has already been bootstrapped"):
                await m1.start()
        m1.close()

    asyncio.run(scenario())


def test_the_own_peer_url_may_be_spelled_differently(tmp_path):
    async def scenario():
        m1 = StartingMember(tmp_path)
        advertised = m1.urls["m1"].replace("127.0.0.1", "localhost")
        m1.config = dataclasses.replace(m1.config, initial_advertise_peer_urls=(advertised,))
        started = await m1.start()
        assert (started.cluster_id, started.member_id) == (m1.initial.cluster_id, m1.initial.member_id)
        m1.close(started)

    asyncio.run(scenario())


def test_an_interrupted_bootstrap_is_repeated(tmp_path):
    async def scenario():
        m1 = StartingMember(tmp_path)
        started = await m1.start()
        m1.close(started)
        for path in m1.directory.wal.iterdir():  # the crash came before the log was made
            path.unlink()
        m1.directory = DataDirectory(tmp_path / "m1")
        restarted = await m1.start()
        assert restarted.recovered.snapshot == m1.initial.snapshot
        m1.close(restarted)

    asyncio.run(scenario())


def test_a_restart_ignores_the_flags(tmp_path):
    async def scenario():
        m1 = StartingMember(tmp_path)
        first = await m1.start()
        m1.close(first)
        changed = StartingMember(tmp_path, initial_cluster_token="another")  # with other peer URLs too
        started = await changed.start()
        assert started.cluster_id == m1.initial.cluster_id
        assert started.identity == first.identity
        changed.close(started)

    asyncio.run(scenario())


def test_peers_that_are_also_starting_do_not_prevent_bootstrap(tmp_path):
    async def scenario():
        m1 = StartingMember(tmp_path)
        async with fake_peer(m1.urls["m2"], peer_pb2.DescribeReply(member_name="m2")):
            started = await m1.start()
        m1.close(started)

    asyncio.run(scenario())


@pytest.mark.parametrize("obstacle", ["another CA", "paused"])
def test_no_cluster_is_formed_while_a_peer_cannot_be_asked(
    tmp_path, short_first_attempt, monkeypatch, logged, obstacle
):
    def warnings():
        return [fields for level, message, fields in logged if level == "warn" and "m2 is running" in message]

    async def scenario():
        m1 = StartingMember(tmp_path, scheme_of_m2="https")
        issued = CertificateAuthority(tmp_path).issue("m2", ("127.0.0.1",))
        async with AsyncExitStack() as peer:
            if obstacle == "paused":
                peer.enter_context(paused_process(m1.urls["m2"]))
            else:
                monkeypatch.setattr("miniraft.server.start.presence._FIRST_TIMEOUT_MS", 60_000)
                tls = TlsOptions(cert_file=issued.cert_file, key_file=issued.key_file)
                await peer.enter_async_context(fake_peer(m1.urls["m2"], m1.description(), tls))
            starting = asyncio.create_task(m1.start())
            await eventually(warnings)
            assert not starting.done()
            assert not m1.directory.has_log()
        m1.close(await starting)

    monkeypatch.setattr("miniraft.server.start.presence._REMINDER_SECONDS", 0.01)
    monkeypatch.setattr("miniraft.server.start.presence._PAUSE_SECONDS", 0.01)
    asyncio.run(scenario())
    assert warnings()[0]["cause"] == ("peer-unreachable" if obstacle == "paused" else "unknown-ca")
    assert "stop whatever listens" in warnings()[0]["fix"]


def test_a_late_member_is_not_kept_out_of_a_cluster_with_a_leader_by_a_paused_peer(tmp_path):
    async def scenario():
        cluster = TestCluster(tmp_path, 5, unsafe_no_fsync=True)
        try:
            await asyncio.gather(*map(cluster.start, ("m1", "m2", "m3")))
            with paused_process(cluster.peer_urls["m4"]):
                assert (await cluster.start("m5")).node.member.raft.leader
        finally:
            await cluster.__aexit__()

    run_with_timeout(scenario(), PATIENCE_SECONDS)


def test_a_slow_member_may_still_form_the_cluster_that_the_others_have_formed(tmp_path):
    async def scenario():
        m1 = StartingMember(tmp_path)
        async with fake_peer(m1.urls["m2"], m1.description(started=("m2",))):
            started = await m1.start()
        m1.close(started)

    asyncio.run(scenario())


def test_a_member_that_was_already_bootstrapped_is_refused(tmp_path):
    async def scenario():
        m1 = StartingMember(tmp_path)
        async with fake_peer(m1.urls["m2"], m1.description(started=("m1", "m2"))):
            with pytest.raises(BootstrapError) as refused:
                await m1.start()
        text = str(refused.value)
        assert f"member m1 ({m1.initial.member_id:x}) has already been bootstrapped" in text
        assert f"etcdctl-py member remove {m1.initial.member_id:x}" in text
        assert f"etcdctl-py member add m1 --learner --peer-urls={m1.urls['m1']}" in text
        assert list(m1.directory.wal.iterdir()) == []
        m1.close()

    asyncio.run(scenario())


def test_a_member_left_out_of_a_restore_is_refused_and_its_directory_stays_empty(tmp_path):
    async def scenario():
        m1 = StartingMember(tmp_path)
        async with fake_peer(m1.urls["m2"], m1.description(cluster_id=0xABC)):
            with pytest.raises(BootstrapError, match="a snapshot, restore the same snapshot file for this m"):
                await m1.start()
        m1.close()
        assert [path.name for path in m1.directory.root.iterdir()] == ["lock"]

    asyncio.run(scenario())


def test_a_member_that_was_removed_is_refused(tmp_path):
    async def scenario():
        m1 = StartingMember(tmp_path)
        reply = m1.description(without="m1")
        async with fake_peer(m1.urls["m2"], reply):
            with pytest.raises(BootstrapError, match="has been removed from cluster"):
                await m1.start()
        m1.close()

    asyncio.run(scenario())


def test_joining_takes_the_ids_from_the_others(tmp_path):
    async def scenario():
        m1 = StartingMember(tmp_path, initial_cluster_state="existing")
        reply = m1.description(cluster_id=0xABC)
        own = next(member for member in reply.members if member.name == "m1")
        own.name, own.id = "", 0x123
        async with fake_peer(m1.urls["m2"], reply):
            started = await m1.start()
            assert (started.cluster_id, started.member_id) == (0xABC, 0x123)
            assert load_position(started.store).index == 0
            assert {member.name for member in started.assumed_members} == {"", "m2"}
            m1.close(started)
            # It stopped before the leader's first message, so it has to fetch the member list again.
            m1.directory = DataDirectory(tmp_path / "m1")
            restarted = await m1.start()
            assert restarted.member_id == 0x123
            assert len(restarted.assumed_members) == 2
        m1.close(restarted)

    asyncio.run(scenario())


def test_a_member_that_joins_a_restored_cluster_takes_its_lineage(tmp_path):
    async def scenario():
        m1 = StartingMember(tmp_path, initial_cluster_state="existing")
        async with fake_peer(m1.urls["m2"], m1.description(introduction={"lineage": 7})):
            started = await m1.start()
        assert started.identity.lineage == m1.directory.read_identity().lineage == 7
        m1.close(started)

    asyncio.run(scenario())


def test_a_joining_member_knows_its_peers_before_it_has_received_anything(tmp_path):
    async def scenario():
        m1 = StartingMember(tmp_path, initial_cluster_state="existing", unsafe_no_fsync=True)
        m1.close()
        async with fake_peer(m1.urls["m2"], m1.description()):
            server = RunningServer(m1.config)
            await server.prepare()
            await server.stop(hand_over=False)
        assert [peer.name for peer in server.node.transport.local.peers.values()] == ["m2"]

    asyncio.run(scenario())


def test_a_joining_member_learns_who_is_a_learner(tmp_path):
    async def scenario():
        m1 = StartingMember(tmp_path, initial_cluster_state="existing")
        description = m1.description()
        description.members[0].is_learner = True
        async with fake_peer(m1.urls["m2"], description):
            started = await m1.start()
        assert [member.is_learner for member in started.assumed_members] == [True, False]
        m1.close(started)

    asyncio.run(scenario())


def test_joining_without_being_added_suggests_member_add(tmp_path):
    async def scenario():
        m1 = StartingMember(tmp_path, initial_cluster_state="existing")
        reply = m1.description(without="m1")
        async with fake_peer(m1.urls["m2"], reply):
            with pytest.raises(BootstrapError, match="etcdctl-py member add m1"):
                await m1.start()
        m1.close()

    asyncio.run(scenario())


def test_joining_asks_the_next_peer_if_one_has_not_applied_the_addition(tmp_path):
    async def scenario():
        m1 = StartingMember(tmp_path, initial_cluster_state="existing")
        (port,) = free_ports(1)
        url = f"http://127.0.0.1:{port}"
        initial_cluster = f"m1={m1.urls['m1']},m2={m1.urls['m2']},m3={url}"
        m1.config = dataclasses.replace(m1.config, initial_cluster=initial_cluster)
        current, lagging = m1.description(without="m1"), m1.description(without="m1")
        current.members.add(id=0x123, peer_urls=[m1.urls["m1"]])
        async with fake_peer(m1.urls["m2"], lagging), fake_peer(url, current):
            started = await m1.start()
        assert started.member_id == 0x123
        m1.close(started)

    asyncio.run(scenario())


def test_joining_without_peers_is_refused(tmp_path):
    async def scenario():
        m1 = StartingMember(tmp_path, initial_cluster_state="existing")
        m1.config = single_config(tmp_path, initial_cluster_state="existing")
        with pytest.raises(BootstrapError, match="needs the other members"):
            await m1.start()
        m1.close()

    asyncio.run(scenario())


def test_a_name_that_is_not_in_the_cluster_is_refused(tmp_path):
    async def scenario():
        m1 = StartingMember(tmp_path, name="m9")
        with pytest.raises(BootstrapError, match='couldn\'t find local name "m9"'):
            await m1.start()
        m1.close()

    asyncio.run(scenario())


def test_a_keyspace_without_its_log_is_refused(tmp_path):
    async def scenario():
        m1 = StartingMember(tmp_path)
        store = LmdbStore(m1.directory.store_file)
        store_position(store, 7, 2)
        commit_all(store)
        store.close()
        with pytest.raises(BootstrapError, match=r"up to log entry 7, but there is no log.*--wal-dir"):
            await m1.start()
        m1.close()

    asyncio.run(scenario())


def test_a_snapshot_installation_interrupted_by_a_crash_is_completed(tmp_path):
    async def scenario():
        m1 = StartingMember(tmp_path)
        started = await m1.start()
        config = ConfigState((m1.initial.member_id,))
        snapshot = SnapshotMetadata(9, 3, config)
        # The log has the snapshot's record; its file has not replaced the store yet.
        started.wal.append(HardState(3, 0, 9), (), snapshot)
        started.wal.append(None, [Entry(3, 10, 0, b"")])
        started.wal.sync()
        received = LmdbStore(m1.directory.received_file(snapshot))
        store_config(received, config)
        store_position(received, 9, 3)
        received.put(Bucket.KEY, b"k", b"v")
        commit_all(received)
        received.close()
        m1.close(started)

        m1.directory = DataDirectory(tmp_path / "m1")
        restarted = await m1.start()
        assert load_position(restarted.store) == snapshot
        assert restarted.store.get(Bucket.KEY, b"k") == b"v"
        assert not m1.directory.received_file(snapshot).exists()
        m1.close(restarted)

    asyncio.run(scenario())
