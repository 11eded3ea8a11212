"""Three members in one process, over real gRPC and real disks."""

import asyncio
import shutil
import socket

import grpc
import pytest

from miniraft.member.identity.ids import added_member_id
from miniraft.member.member import REMOVED
from miniraft.pb.log_pb2 import ConfigChange
from miniraft.pb.rpc_pb2 import PutRequest, PutResponse
from miniraft.raft.message import AppendEntries, InstallSnapshot
from miniraft.server.reporting import log
from miniraft.server.server import RunningServer, StartError
from tests.support.certificates import CertificateAuthority
from tests.support.free_ports import free_ports
from tests.support.patience import PATIENCE_SECONDS
from tests.support.servers import TestCluster, as_asyncio, get, linearizable_get, put
from tests.support.waiting import eventually

pytestmark = pytest.mark.real_time


async def wait_until_replicated(cluster, key, value):
    """Waits until every running member has the value."""

    def is_replicated():
        return all(get(server, key) == value for server in cluster.servers.values())

    await eventually(is_replicated)


def accepts(address):
    """Whether the address accepts connections."""
    host, port = address.split(":")
    with socket.socket() as caller:
        return caller.connect_ex((host, int(port))) == 0


def test_a_write_to_any_member_reaches_all(tmp_path):
    async def scenario():
        async with TestCluster(tmp_path) as cluster:
            for name, server in cluster.servers.items():
                await put(server, name, "written")
                assert get(server, name) == "written"  # the member that answered has applied it
            for name in cluster.servers:
                for server in cluster.servers.values():
                    assert await linearizable_get(server, name) == "written"

    asyncio.run(scenario())


def test_a_stopping_leader_transfers_leadership_first(tmp_path, capfd):
    log.configure()  # an earlier test may have reconfigured logging

    async def scenario():
        async with TestCluster(tmp_path) as cluster:
            leader = await cluster.wait_for_leader()
            term = cluster.servers[leader].node.member.raft.term
            await put(cluster.servers[leader], "a", "1")
            await cluster.stop(leader, hand_over=True)
            successor = await cluster.wait_for_leader()
            assert cluster.servers[successor].node.member.raft.term == term + 1
            await put(cluster.servers[successor], "a", "2")
            await wait_until_replicated(cluster, "a", "2")

    asyncio.run(scenario())
    assert "the leader asked it to take over" in capfd.readouterr().err


def test_pending_requests_are_answered_before_a_member_stops(tmp_path):
    """The leader is stopped while a put waits for a quorum. The followers return, and the put succeeds."""

    async def scenario():
        async with TestCluster(tmp_path, election_timeout_ms=1000) as cluster:
            leader = await cluster.wait_for_leader()
            server = cluster.servers[leader]
            others = [other.node for other in cluster.servers.values() if other is not server]
            before = server.node.member.raft.log.last_index
            for node in others:
                node.member.receive = lambda _messages: None
            address = server.client_urls[0].removeprefix("http://")
            async with grpc.aio.insecure_channel(address) as channel:
                call = channel.unary_unary(
                    "/etcdserverpb.KV/Put", PutRequest.SerializeToString, PutResponse.FromString
                )
                response = asyncio.ensure_future(call(PutRequest(key=b"k", value=b"v")))
                await eventually(lambda: server.node.member.raft.log.last_index > before)
                stopping = asyncio.create_task(cluster.stop(leader, hand_over=True))
                await eventually(lambda: not accepts(address))
                for node in others:
                    del node.member.receive
                assert (await response).header.revision == 2
                await stopping

    asyncio.run(scenario())


def test_a_leader_that_is_gone_is_replaced_without_waiting_for_the_timeout(tmp_path, capfd):
    log.configure()

    async def scenario():
        async with TestCluster(tmp_path, election_timeout_ms=1000) as cluster:
            leader = await cluster.wait_for_leader()
            await put(cluster.servers[leader], "a", "1")
            await cluster.stop(leader)
            successor = await cluster.wait_for_leader()
            assert successor != leader
            await put(cluster.servers[successor], "a", "2")

    asyncio.run(scenario())
    assert "the leader's connection closed" in capfd.readouterr().err


def test_an_event_is_logged_before_its_messages_are_sent(tmp_path, monkeypatch):
    """This way, causes precede their effects when the members' logs are merged by time."""

    async def scenario():
        async with TestCluster(tmp_path) as cluster:
            leader = await cluster.wait_for_leader()
            seen = []
            monkeypatch.setattr(
                log, "event", lambda *words, **fields: seen.append((fields.get("member"), words[1]))
            )
            for name, server in cluster.servers.items():
                transport = server.node.transport

                def send(messages, name=name, send=transport.send):
                    seen.extend((name, type(message)) for message in messages)
                    send(messages)

                monkeypatch.setattr(transport, "send", send)
            await cluster.stop(leader)
            successor = await cluster.wait_for_leader()
            own = [what for name, what in seen if name == successor]
            elected = next(what for what in own if str(what).startswith("elected"))
            assert own.index(elected) < own.index(AppendEntries)

    asyncio.run(scenario())


def test_the_cluster_survives_a_stopped_leader_which_later_catches_up(tmp_path):
    async def scenario():
        async with TestCluster(tmp_path) as cluster:
            leader = await cluster.wait_for_leader()
            await put(cluster.servers[leader], "a", "1")
            await cluster.stop(leader)
            successor = await cluster.wait_for_leader()
            (other,) = cluster.followers()
            for number in range(20):
                await put(cluster.servers[other], f"k{number}", "x")
            assert cluster.servers[successor].node.member.raft.term > 1
            await cluster.start(leader)
            await wait_until_replicated(cluster, "k19", "x")
            assert get(cluster.servers[leader], "a") == "1"

    asyncio.run(scenario())


def test_data_survives_a_restart_of_all_members(tmp_path):
    async def scenario():
        async with TestCluster(tmp_path) as cluster:
            await put(cluster.servers["m2"], "a", "1")
            names = list(cluster.servers)
            await asyncio.gather(*(cluster.stop(name) for name in names))
            await asyncio.gather(*(cluster.start(name) for name in names))
            await wait_until_replicated(cluster, "a", "1")
            await put(cluster.servers["m3"], "a", "2")
            await wait_until_replicated(cluster, "a", "2")

    asyncio.run(scenario())


def test_a_follower_far_behind_gets_a_snapshot_and_keeps_it(tmp_path):
    async def scenario():
        small = {"snapshot_count": 50, "snapshot_catchup_entries": 5, "backend_batch_interval_seconds": 0.01}
        async with TestCluster(tmp_path, **small) as cluster:
            await cluster.wait_for_leader()
            lagging = cluster.followers()[0]
            await cluster.stop(lagging)
            leader = cluster.servers[await cluster.wait_for_leader()]
            for number in range(300):
                await put(leader, f"k{number}", str(number))
            await eventually(lambda: leader.node.member.raft.first_index > 200)
            server = await cluster.start(lagging)
            await wait_until_replicated(cluster, "k299", "299")
            assert get(server, "k0") == "0"
            assert server.node.member.raft.first_index > 200  # it came by snapshot, not by the log
            assert server.node.member.keyspace.hash_kv(0) == leader.node.member.keyspace.hash_kv(0)
            await put(server, "after", "1")
            await cluster.stop(lagging)
            server = await cluster.start(lagging)
            await wait_until_replicated(cluster, "after", "1")
            assert get(server, "k0") == "0"
            left = [path.name for path in (tmp_path / lagging / "member" / "snap").iterdir()]
            assert left == ["db"]

    asyncio.run(scenario())


def test_the_last_snapshot_received_during_an_installation_is_next_and_no_file_is_left(tmp_path, logged):
    def installed():
        return [fields["index"] for _, text, fields in logged if text.startswith("installed the snapshot")]

    async def snapshot_with(value, sender, receiver):
        await put(sender, "a", value)
        raft, committer = sender.node.member.raft, sender.node._committer
        await eventually(lambda: committer.committed.index == raft.applied)
        path = tmp_path / f"{value}.snapshot"
        metadata = await committer.copy_to(path)
        return InstallSnapshot(raft.member_id, receiver.node.member.member_id, raft.term, metadata), path

    async def scenario():
        async with TestCluster(tmp_path, backend_batch_interval_seconds=0.01) as cluster:
            leader = cluster.servers[await cluster.wait_for_leader()]
            follower = cluster.servers[cluster.followers()[0]]
            # The leader counts a member that has joined late only from its next tick on.
            await eventually(lambda: not leader.node.member.raft.barriers, "the leader counts every voter")
            for server in cluster.servers.values():
                server.node._ticker.stop()  # no elections
            node, receive = follower.node, follower.node.member.receive
            node.member.receive = lambda batch: receive([m for m in batch if type(m) is InstallSnapshot])
            outdated, first, skipped, last = [
                await snapshot_with(label, leader, follower) for label in "1234"
            ]

            for snapshot in (first, skipped, last):
                node.on_snapshot_received(*snapshot)
            await eventually(lambda: get(follower, "a") == "4")
            node.on_snapshot_received(*outdated)
            await eventually(lambda: not list(tmp_path.glob("*.snapshot")))
            assert installed() == [message.snapshot.index for message, _ in (first, last)]
            assert node.member.keyspace.hash_kv(0) == leader.node.member.keyspace.hash_kv(0)
            assert not node.stopped.done()

    asyncio.run(scenario())


def test_members_replicate_over_mutual_tls(tmp_path):
    async def scenario():
        ca = CertificateAuthority(tmp_path / "ca")
        issued = ca.issue("member")
        certificates = {
            "peer_cert_file": issued.cert_file,
            "peer_key_file": issued.key_file,
            "peer_trusted_ca_file": ca.cert_file,
            "peer_client_cert_auth": True,
            "peer_cert_allowed_cn": ("member",),
        }
        async with TestCluster(tmp_path, scheme="https", election_timeout_ms=1000, **certificates) as cluster:
            await put(cluster.servers["m1"], "a", "1")
            await wait_until_replicated(cluster, "a", "1")

    asyncio.run(scenario())


def test_a_leader_without_a_majority_steps_down(tmp_path):
    async def scenario():
        async with TestCluster(tmp_path) as cluster:
            leader = await cluster.wait_for_leader()
            await put(cluster.servers[leader], "a", "1")
            for name in cluster.followers():
                await cluster.stop(name)
            node = cluster.servers[leader].node
            await eventually(lambda: node.member.raft.leader == 0)
            assert get(cluster.servers[leader], "a") == "1"  # local reads still work

    asyncio.run(scenario())


def test_a_member_that_lost_its_data_is_refused_with_recovery_commands(tmp_path):
    async def scenario():
        async with TestCluster(tmp_path) as cluster:
            await cluster.wait_for_leader()
            lost = cluster.followers()[0]
            await cluster.stop(lost)
            shutil.rmtree(tmp_path / lost)
            with pytest.raises(StartError) as refused:
                await cluster.start(lost)
            text = str(refused.value)
            assert "has already been bootstrapped" in text
            assert "etcdctl-py member remove" in text
            assert f"etcdctl-py member add {lost} --learner --peer-urls={cluster.peer_urls[lost]}" in text
            assert [path.name for path in (tmp_path / lost).iterdir()] == ["lock"]

    asyncio.run(scenario())


def test_a_member_that_lost_its_data_is_refused_once_its_peers_are_up(tmp_path):
    async def scenario():
        async with TestCluster(tmp_path) as cluster:
            names = list(cluster.servers)
            await put(cluster.servers["m1"], "a", "1")
            await asyncio.gather(*(cluster.stop(name) for name in names))
            shutil.rmtree(tmp_path / "m3")
            # No peer is running when m3 starts.
            starting = asyncio.ensure_future(cluster.start("m3"))
            await eventually(lambda: list(tmp_path.glob("m3/member/wal/*.wal")))
            await asyncio.gather(cluster.start("m1"), cluster.start("m2"))
            with pytest.raises(StartError, match="has already been bootstrapped"):
                await asyncio.wait_for(starting, PATIENCE_SECONDS)
            assert [path.name for path in (tmp_path / "m3").iterdir()] == ["lock"]
            with pytest.raises(StartError, match="has already been bootstrapped"):
                await cluster.start("m3")  # with a leftover log, it would restart normally and vote

    asyncio.run(scenario())


def test_a_member_that_lost_its_data_is_still_refused_after_it_was_stopped_while_waiting(tmp_path):
    async def scenario():
        async with TestCluster(tmp_path) as cluster:
            for server in cluster.servers.values():
                await put(server, "a", "1")
            await asyncio.gather(*(cluster.stop(name) for name in list(cluster.servers)))
            shutil.rmtree(tmp_path / "m3")
            waiting = RunningServer(cluster.config("m3"))
            await waiting.prepare()
            await waiting.stop()
            await asyncio.gather(cluster.start("m1"), cluster.start("m2"))
            for _ in range(2):
                with pytest.raises(StartError, match="has already been bootstrapped"):
                    await cluster.start("m3")

    asyncio.run(scenario())


def test_a_new_member_that_was_stopped_while_waiting_still_forms_its_cluster(tmp_path):
    async def scenario():
        cluster = TestCluster(tmp_path)
        waiting = RunningServer(cluster.config("m3"))
        await waiting.prepare()
        await waiting.stop()
        async with cluster:
            await cluster.stop("m3")
            await put(await cluster.start("m3"), "a", "1")

    asyncio.run(scenario())


def test_a_new_member_joins(tmp_path):
    async def scenario():
        async with TestCluster(tmp_path, strict_reconfig_check=False) as cluster:
            leader = cluster.servers[await cluster.wait_for_leader()]
            await put(leader, "a", "1")
            (port,) = free_ports(1)
            url = f"http://127.0.0.1:{port}"
            change = ConfigChange(
                kind=ConfigChange.ADD_VOTER, member_id=added_member_id([url], 1_700_000_000), peer_urls=[url]
            )
            await as_asyncio(leader.node.service.propose_config_change(change.SerializeToString()))
            cluster.peer_urls["m4"] = url
            server = await cluster.start("m4", initial_cluster_state="existing")
            assert get(server, "a") == "1"
            await put(server, "b", "2")
            await wait_until_replicated(cluster, "b", "2")
            assert [
                member.name
                for member in leader.node.member.cluster.members()
                if member.id == change.member_id
            ] == ["m4"]
            await cluster.stop("m4")
            server = await cluster.start("m4")
            assert get(server, "b") == "2"

    asyncio.run(scenario())


def test_a_returning_member_is_found_by_a_member_added_in_its_absence(tmp_path):
    """All members that it knows have been removed, and the new member needs its vote."""

    async def scenario():
        async with TestCluster(tmp_path, strict_reconfig_check=False) as cluster:
            await put(cluster.servers["m1"], "a", "1")
            await cluster.stop("m2")
            ids = {name: server.node.member.member_id for name, server in cluster.servers.items()}
            changes = cluster.servers[await cluster.wait_for_leader()].node.service.changes
            (port,) = free_ports(1)
            cluster.peer_urls["m4"] = f"http://127.0.0.1:{port}"
            await as_asyncio(changes.add((cluster.peer_urls["m4"],), is_learner=False))
            known = [server.node.member.cluster.members for server in cluster.servers.values()]
            await eventually(lambda: all(len(members()) == 4 for members in known))
            newcomer = await cluster.start("m4", initial_cluster_state="existing")
            for name, member_id in ids.items():
                await as_asyncio(newcomer.node.service.changes.remove(member_id))
                await asyncio.wait_for(asyncio.shield(cluster.servers[name].node.stopped), PATIENCE_SECONDS)
                await cluster.stop(name)
            returned = await cluster.start("m2")
            await put(returned, "b", "2")
            await wait_until_replicated(cluster, "b", "2")

    asyncio.run(scenario())


def test_a_removed_member_stops_with_the_reason(tmp_path):
    async def scenario():
        async with TestCluster(tmp_path, strict_reconfig_check=False) as cluster:
            leader = cluster.servers[await cluster.wait_for_leader()]
            name = cluster.followers()[0]
            removed = cluster.servers[name].node
            change = ConfigChange(kind=ConfigChange.REMOVE, member_id=removed.member.member_id)
            await as_asyncio(leader.node.service.propose_config_change(change.SerializeToString()))
            reason = await asyncio.wait_for(asyncio.shield(removed.stopped), PATIENCE_SECONDS)
            assert "removed from" in reason
            await put(leader, "a", "1")

    asyncio.run(scenario())


def test_peers_do_not_cut_short_the_grace_period_of_a_leader_that_removes_itself(tmp_path):
    """A peer may not know of the removal yet, and still need the leader's vote."""

    async def scenario():
        async with TestCluster(tmp_path, strict_reconfig_check=False) as cluster:
            leader = cluster.servers[await cluster.wait_for_leader()].node
            change = ConfigChange(kind=ConfigChange.REMOVE, member_id=leader.member.member_id)
            await as_asyncio(leader.service.propose_config_change(change.SerializeToString()))
            assert leader.member.is_leaving
            reason = await asyncio.wait_for(asyncio.shield(leader.stopped), PATIENCE_SECONDS)
            assert reason == REMOVED

    asyncio.run(scenario())


def test_a_member_of_another_cluster_is_refused(tmp_path):
    async def scenario():
        async with TestCluster(tmp_path) as cluster:
            name = (await cluster.wait_for_leader()) and cluster.followers()[0]
            await cluster.stop(name)
            shutil.rmtree(tmp_path / name)
            with pytest.raises(
                StartError, match=r"would form a new cluster, but cluster .* is already running"
            ):
                await cluster.start(name, initial_cluster_token="another")

    asyncio.run(scenario())
