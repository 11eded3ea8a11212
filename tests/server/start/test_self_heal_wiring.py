"""What a self-healing member tells peers and probes, and learns from them."""

import asyncio
import http.client
from contextlib import asynccontextmanager, closing

import pytest

from miniraft.client import Client, rpcs
from miniraft.member.healing import healer
from miniraft.pb.peer_pb2 import DescribeRequest
from miniraft.pb.rpc_pb2 import MemberAddRequest, MemberRemoveRequest
from miniraft.server.peers.questions import describe_peer
from miniraft.server.server import RunningServer
from miniraft.server.start.by_flags import ByFlags
from miniraft.server.start.compose import ComposeHeal
from miniraft.server.start.self_heal import FORCE_FILE, SelfHeal
from miniraft.server.tls.context import TlsOptions
from tests.support.free_ports import free_port
from tests.support.patience import PATIENCE_SECONDS
from tests.support.servers import TestCluster, single_config
from tests.support.waiting import eventually, run_with_timeout


def describe(server, **caller):
    request = DescribeRequest(**caller).SerializeToString()
    return describe_peer(server.peer_urls[0], TlsOptions(), int(1000 * PATIENCE_SECONDS), request)


@pytest.fixture
def waiting_member(tmp_path, monkeypatch):
    """Runs an empty member, which listens for an existing cluster until the block ends."""

    @asynccontextmanager
    async def waiting(**flags):
        server = RunningServer(
            TestCluster(tmp_path, 1, self_heal=True, unsafe_no_fsync=True).config("m1", **flags)
        )
        preparing = asyncio.create_task(server.prepare())
        try:
            await eventually(lambda: server.placement.is_empty, "the search for a place")
            yield server
        finally:
            preparing.cancel()
            await asyncio.wait([preparing])

    monkeypatch.setattr(healer, "LISTEN_MS", 3_600_000)
    return waiting


@pytest.mark.parametrize(
    ("flags", "is_under_compose", "placement"),
    [
        ({}, True, ByFlags),
        ({"self_heal": True}, False, SelfHeal),
        ({"statefulset": "etcd"}, False, SelfHeal),
        ({"self_heal": True}, True, ComposeHeal),
    ],
)
def test_the_flags_choose_the_placement(tmp_path, monkeypatch, flags, is_under_compose, placement):
    monkeypatch.setenv("MINIRAFT_COMPOSE_DIR", str(tmp_path) if is_under_compose else "")
    config = single_config(tmp_path, service_account_dir=str(tmp_path), **flags)
    assert type(RunningServer(config).placement) is placement


def test_a_waiting_member_says_that_it_is_empty_and_probes_an_unlisted_caller(waiting_member):
    async def scenario():
        probes = []
        caller = await asyncio.start_server(lambda _, writer: probes.append(writer.close()), "127.0.0.1", 0)
        async with caller, waiting_member() as server:
            url = f"http://127.0.0.1:{caller.sockets[0].getsockname()[1]}"
            reply = await describe(server, member_name="m2", peer_urls=[url])
            assert (reply.member_name, reply.is_empty) == ("m1", True)
            await eventually(lambda: probes, "a probe of the caller")

    run_with_timeout(scenario())


def test_a_waiting_member_is_alive_but_not_ready(waiting_member):
    def status_of(path):
        with closing(http.client.HTTPConnection(address, timeout=PATIENCE_SECONDS)) as connection:
            connection.request("GET", path)
            return connection.getresponse().status

    async def scenario():
        async with waiting_member(listen_metrics_urls=(f"http://{address}",)):
            return [await asyncio.to_thread(status_of, path) for path in ("/livez", "/readyz")]

    address = f"127.0.0.1:{free_port()}"
    assert run_with_timeout(scenario()) == [200, 503]


def test_a_running_member_names_its_desired_members(start_member, on_loop):
    server = start_member()
    desired = server.placement.desired_members = f"m1={server.peer_urls[0]}"
    reply = on_loop(describe(server))
    assert (reply.wanted_members, reply.is_empty) == (desired, False)


def test_a_probe_learns_the_ids_of_removed_members(start_member, on_loop, monkeypatch):
    monkeypatch.setattr(healer, "LISTEN_MS", 0)
    server = start_member(self_heal=True)

    def add_and_remove():
        with Client(server.client_urls, timeout=PATIENCE_SECONDS) as client:
            addition = MemberAddRequest(peerURLs=[f"http://127.0.0.1:{free_port()}"], isLearner=True)
            member_id = client.call(rpcs.MEMBER_ADD, addition).member.ID
            client.call(rpcs.MEMBER_REMOVE, MemberRemoveRequest(ID=member_id))
        return member_id

    member_id = on_loop(asyncio.to_thread(add_and_remove))
    assert on_loop(server.placement._look_at("m1", server.peer_urls)).removed_ids == {member_id}


def test_the_force_file_changes_the_configuration_of_the_run(start_member, on_loop, tmp_path, logged):
    on_loop(start_member().stop())
    (tmp_path / "m1" / FORCE_FILE).touch()
    start_member(self_heal=True)
    assert "forced-new-cluster" in [fields.get("cause") for *_, fields in logged]
    (fix,) = (fields["fix"] for *_, fields in logged if fields.get("cause") == "forced-new-cluster")
    assert "may have writes that this member lacks" in fix
