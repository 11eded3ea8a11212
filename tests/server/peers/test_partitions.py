"""Observer.Cut, and Observer.Observe over the network: members in one process, with real sockets."""

import asyncio
import contextlib
import json
import logging
import shutil
import urllib.error
import urllib.request
from itertools import permutations

import pytest

from miniraft.client import AsyncClient, PermissionDeniedError
from miniraft.client.rpcs import Rpc
from miniraft.client.transport.async_sockets import AsyncSocketGrpc
from miniraft.client.transport.certificates import TlsFiles, make_context
from miniraft.client.transport.interfaces import RpcFailure
from miniraft.errors import Code
from miniraft.member.host import ASK_LEASES, PeerUnreachableError
from miniraft.pb import observer_pb2 as pb
from miniraft.pb.rpc_pb2 import PutRequest
from miniraft.raft.observation import ElectionStarted
from miniraft.server.server import RunningServer, StartError, start_server
from tests.support.free_ports import free_port
from tests.support.patience import PATIENCE_SECONDS
from tests.support.servers import TestCluster, as_asyncio, get, put, single_config
from tests.support.waiting import eventually

pytestmark = pytest.mark.real_time


OBSERVER = "/miniraft.observer.Observer/"


def post(server, path, body):
    """Returns the first line of a JSON response."""
    request = urllib.request.Request(f"{server.client_urls[0]}/v3/{path}", json.dumps(body).encode())
    try:
        with urllib.request.urlopen(request, timeout=PATIENCE_SECONDS) as response:
            return json.loads(response.readline())
    except urllib.error.HTTPError as error:
        with error:
            return json.load(error)


async def cut(server, *others):
    members = [str(other.node.member.member_id) for other in others]
    assert await asyncio.to_thread(post, server, "observer/cut", {"members": members}) == {}


async def roles(cluster):
    leader = await cluster.wait_for_leader()
    return cluster.servers[leader], *(server for name, server in cluster.servers.items() if name != leader)


def refusals(server, other):
    """Returns how many calls of `other` the server has refused."""
    return server.node.transport.statistics_of(other.node.member.member_id).received_failures


def test_cut_is_refused_without_the_flag_and_for_bad_lists(tmp_path):
    async def refusal(members, **flags):
        server = await start_server(single_config(tmp_path, **flags))
        try:
            body = {"members": members or [str(server.node.member.member_id)]}
            answer = await asyncio.to_thread(post, server, "observer/cut", body)
            assert not server.node.service.cut_off
            return answer["message"]
        finally:
            await server.stop()

    assert "start it with --allow-partitions" in asyncio.run(refusal([1]))
    assert "from itself" in asyncio.run(refusal([], allow_partitions=True))
    assert "at most 64" in asyncio.run(refusal(list(range(1, 66)), allow_partitions=True))


@pytest.mark.parametrize("key", ["secret", None])
def test_the_peer_port_cuts_links_only_for_the_owner_of_the_key(tmp_path, key):
    file = tmp_path / "key"
    file.write_text(f"{key}\n")
    config = single_config(tmp_path, allow_partitions=True, partition_key_file=str(file) if key else "")

    async def accepted_tokens():
        server, accepted = await start_server(config), []
        rpc = Rpc("/miniraft.peer.Peer/Cut", lambda: pb.CutResponse, needs_leader=False)
        try:
            for number, token in enumerate(("", "secre", "secret"), start=1):
                async with AsyncClient(server.peer_urls[0], token=token, timeout=PATIENCE_SECONDS) as client:
                    with contextlib.suppress(PermissionDeniedError):
                        await client.call(rpc, pb.CutRequest(members=[number]))
                if server.node.service.cut_off == {number}:
                    accepted.append(token)
        finally:
            await server.stop()
        return accepted

    assert asyncio.run(accepted_tokens()) == ([key] if key else [])


@pytest.mark.parametrize("file", ["missing", "empty"])
def test_a_key_file_without_a_key_is_refused(tmp_path, file):
    (tmp_path / "empty").write_text("\n")
    config = single_config(tmp_path, partition_key_file=str(tmp_path / file))
    with pytest.raises(StartError, match="--partition-key-file"):
        asyncio.run(start_server(config))


@pytest.mark.parametrize("told", ["the leader", "the followers"])
def test_either_end_cuts_a_link_and_only_the_timeout_notices(tmp_path, told, caplog):
    caplog.set_level(logging.INFO, "miniraft")

    async def scenario():
        async with TestCluster(tmp_path, allow_partitions=True) as cluster:
            old, *others = await roles(cluster)
            ends = {old: others} if told == "the leader" else {other: [old] for other in others}
            pairs = list(permutations(server.node for server in (old, *others)))
            await eventually(lambda: all(a.connected_since_ms(b.member.member_id) for a, b, _ in pairs))
            caplog.clear()
            term = old.node.member.raft.term
            for server, peers in ends.items():
                await cut(server, *peers)
            lost = asyncio.ensure_future(put(old, "minority", "1"))
            await put(others[0], "majority", "1")
            await eventually(lambda: not old.node.service.leads)
            assert (get(old, "majority"), get(old, "minority"), get(others[0], "minority")) == (None,) * 3
            for server in (old, *others):
                events = [event.what for event in server.node.service.history.since(0)]
                elections = [what for what in events if isinstance(what, ElectionStarted)]
                assert {what.reason for what in elections if what.term > term} <= {"timeout"}
            for one, other in ((old, others[0]), (others[0], old)):
                assert one.node.connected_since_ms(other.node.member.member_id) is None
                with pytest.raises(PeerUnreachableError, match="cut on request"):
                    await as_asyncio(one.node.call_peer(other.node.member.member_id, ASK_LEASES, b"", 1000))
            about_peers = [r.msg.message for r in caplog.records if r.msg.fields.get("logger") == "peer"]
            assert all("on request" in message for message in about_peers)
            assert len(about_peers) <= 4
            for server in ends:
                await cut(server)
            await eventually(lambda: get(old, "majority") == "1")
            await asyncio.gather(lost, return_exceptions=True)

    asyncio.run(scenario())


def test_a_single_cut_link_leaves_the_leader_in_office_and_lets_no_snapshot_through(tmp_path):
    async def scenario():
        flags = {"snapshot_count": 5, "snapshot_catchup_entries": 1, "allow_partitions": True}
        async with TestCluster(tmp_path, **flags) as cluster:
            leader, follower, _ = await roles(cluster)
            raft = leader.node.member.raft
            await cut(follower, leader)
            while raft.first_index <= follower.node.member.raft.last_index + 1:
                await put(leader, "key", "value")
            await eventually(lambda: refusals(follower, leader) >= 3 and not follower.node.member.raft.leader)
            assert get(follower, "key") is None
            await cut(follower)
            await eventually(lambda: get(follower, "key") == "value")
            assert follower.node.transport.statistics_of(raft.member_id).snapshots_received

    asyncio.run(scenario())


def test_a_stale_directory_behind_a_cut_is_recognised_only_after_healing(tmp_path):
    async def scenario():
        async with TestCluster(tmp_path, allow_partitions=True) as cluster:
            await cluster.stop("m3")
            shutil.copytree(tmp_path / "m3", tmp_path / "copy")
            for _ in range(5):
                await put(cluster.servers["m1"], "key", "value")
            m3 = await cluster.start("m3")
            m1, m2, m3_id = cluster.servers["m1"], cluster.servers["m2"], m3.node.member.member_id
            reached = m1.node.member.raft.last_index
            await cluster.stop("m3")
            await cluster.start("m3")  # publishes how far its log has reached
            await eventually(
                lambda: all(s.node.member.cluster.member(m3_id).held_index >= reached - 1 for s in (m1, m2))
            )
            await cluster.stop("m3")
            await cut(m1, m3)
            await cut(m2, m3)
            copy = cluster.servers["m3"] = RunningServer(
                cluster.config("m3", data_dir=str(tmp_path / "copy"))
            )
            await copy.prepare()
            await eventually(lambda: refusals(m1, m3) >= 3 and refusals(m2, m3) >= 3)
            assert not copy.node.member.recognition.directory.is_catching_up
            await cut(m1)
            await eventually(lambda: copy.node.member.recognition.directory.is_catching_up)
            await cut(m2)
            assert await asyncio.wait_for(copy.serve(), PATIENCE_SECONDS)
            assert get(copy, "key") == "value"

    asyncio.run(scenario())


def test_a_member_without_a_leader_since_its_start_answers_only_viewers(tmp_path):
    async def scenario():
        async with TestCluster(tmp_path) as cluster:
            await put(cluster.servers["m1"], "private", "1")
            for name in list(cluster.servers):
                await cluster.stop(name)
            server = cluster.servers["m1"] = RunningServer(cluster.config("m1"))
            await server.prepare()
            serving, url = asyncio.ensure_future(server.serve()), server.client_urls[0]
            # More than the listener holds in memory
            body = {"key": "YQ==", "value": "QUFB" * 100_000}
            held = asyncio.ensure_future(asyncio.to_thread(post, server, "kv/put", body))
            tls = TlsFiles((None, None, None), make_context)
            viewer, client = AsyncSocketGrpc(tls, is_viewer=True), AsyncSocketGrpc(tls)
            stream = viewer.open(url, OBSERVER + "Observe", ())
            await stream.send(b"")

            async def state_with(condition):
                while True:
                    state = pb.ObserveResponse.FromString(await stream.receive(PATIENCE_SECONDS)).state
                    if condition(state):
                        return state

            state = await state_with(lambda state: state.role == pb.PRE_CANDIDATE)
            assert [entry.key for entry in state.log if entry.operation == "put"] == [b""]
            request = PutRequest(key=b"k").SerializeToString()
            with pytest.raises(RpcFailure, match="no leader"):
                await viewer.call(url, "/etcdserverpb.KV/Put", request, (), PATIENCE_SECONDS)
            with pytest.raises(RpcFailure, match="no connection within"):
                await client.call(url, "/etcdserverpb.KV/Put", request, (), PATIENCE_SECONDS)
            assert not held.done()

            await cluster.start("m2")
            assert await serving
            assert "header" in await held
            await state_with(lambda state: b"private" in [entry.key for entry in state.log])
            by_json = await asyncio.to_thread(post, server, "observer/observe", {})
            assert by_json["result"]["state"]["name"] == "m1"

            await cluster.stop("m1")  # does not wait for the viewer
            with pytest.raises(RpcFailure) as ended:
                await state_with(lambda _: False)
            assert (ended.value.code, ended.value.message) == (Code.UNAVAILABLE, "etcdserver: server stopped")
            await viewer.close()
            await client.close()

    asyncio.run(scenario())


def test_a_learner_is_observed_and_tells_which_member_received_a_write(tmp_path):
    async def scenario():
        async with TestCluster(tmp_path, 1) as cluster:
            cluster.peer_urls["m2"] = url = f"http://127.0.0.1:{free_port()}"
            voter = cluster.servers["m1"]
            await as_asyncio(voter.node.service.changes.add((url,), is_learner=True))
            learner = await cluster.start("m2", initial_cluster_state="existing")
            await put(voter, "a", "1")
            await put(learner, "b", "1")
            state = (await asyncio.to_thread(post, learner, "observer/observe", {}))["result"]["state"]
            origins = [int(entry["origin"]) for entry in state["log"] if entry["operation"] == "put"]
            assert origins == [voter.node.member.member_id, learner.node.member.member_id]
            assert "election_timer" not in state

    asyncio.run(scenario())
