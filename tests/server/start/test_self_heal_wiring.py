"""What a self-healing member tells peers and probes, and learns from them."""

import asyncio
import http.client
from contextlib import asynccontextmanager, closing
from unittest.mock import AsyncMock

import pytest

from miniraft.client import Client, rpcs
from miniraft.common.deployment import FORCE_FILE
from miniraft.member.healing import healer
from miniraft.pb.peer_pb2 import DescribeRequest
from miniraft.pb.rpc_pb2 import MemberAddRequest, MemberRemoveRequest
from miniraft.server.peers.questions import describe_peer
from miniraft.server.start import self_heal
from miniraft.server.start.by_flags import ByFlags
from miniraft.server.start.compose import ComposeHeal
from miniraft.server.start.run import RunningServer
from miniraft.server.start.self_heal import SelfHeal
from miniraft.server.start.statefulset_heal import StatefulSetHeal
from miniraft.server.tls.context import TlsOptions
from tests.support.free_ports import free_port
from tests.support.patience import PATIENCE_SECONDS
from tests.support.servers import TestCluster, as_asyncio, get, put, single_config
from tests.support.waiting import eventually, run_with_timeout


def describe(url, **caller):
    request = DescribeRequest(**caller).SerializeToString()
    return describe_peer(url, TlsOptions(), int(1000 * PATIENCE_SECONDS), request)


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
        ({"statefulset": "etcd"}, False, StatefulSetHeal),
        ({"self_heal": True}, True, ComposeHeal),
    ],
)
def test_the_flags_choose_the_placement(tmp_path, monkeypatch, flags, is_under_compose, placement):
    monkeypatch.setenv("MINIRAFT_COMPOSE_DIR", str(tmp_path) if is_under_compose else "")
    config = single_config(tmp_path, service_account_dir=str(tmp_path), **flags)
    assert type(RunningServer(config).placement) is placement


@pytest.mark.real_time
def test_a_waiting_member_says_that_it_is_empty_and_probes_an_unlisted_caller(waiting_member):
    async def scenario():
        probes = []
        caller = await asyncio.start_server(lambda _, writer: probes.append(writer.close()), "127.0.0.1", 0)
        own = (f"http://127.0.0.1:{free_port()}",)
        async with caller, waiting_member(listen_peer_urls=own):
            url = f"http://127.0.0.1:{caller.sockets[0].getsockname()[1]}"
            reply = await describe(own[0], member_name="m2", peer_urls=[url])
            assert (reply.member_name, reply.is_empty) == ("m1", True)
            await eventually(lambda: probes, "a probe of the caller")

    run_with_timeout(scenario())


@pytest.mark.real_time
def test_a_waiting_member_is_alive_but_not_ready(waiting_member):
    async def scenario():
        async with waiting_member(listen_metrics_urls=(url,)):
            return [(await asyncio.to_thread(page, url, path))[0] for path in ("/livez", "/readyz")]

    url = f"http://127.0.0.1:{free_port()}"
    assert run_with_timeout(scenario()) == [200, 503]


@pytest.mark.real_time
def test_a_running_member_names_its_desired_members(start_member, on_loop):
    server = start_member()
    desired = server.placement.desired_members = f"m1={server.peer_urls[0]}"
    reply = on_loop(describe(server.peer_urls[0]))
    assert (reply.wanted_members, reply.is_empty) == (desired, False)


@pytest.mark.real_time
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


@pytest.mark.real_time
def test_the_force_file_changes_the_configuration_of_the_run(start_member, on_loop, tmp_path, logged):
    on_loop(start_member().stop())
    (tmp_path / "m1" / FORCE_FILE).touch()
    start_member(self_heal=True)
    assert "forced-new-cluster" in [fields.get("cause") for *_, fields in logged]
    (fix,) = (fields["fix"] for *_, fields in logged if fields.get("cause") == "forced-new-cluster")
    assert "may have writes that this member lacks" in fix


def page(url, path):
    with closing(
        http.client.HTTPConnection(url.removeprefix("http://"), timeout=PATIENCE_SECONDS)
    ) as connection:
        connection.request("GET", path)
        response = connection.getresponse()
        return response.status, response.read().decode()


@pytest.mark.real_time
def test_a_new_cluster_neither_serves_nor_is_ready_before_it_has_a_second_voter(
    tmp_path, monkeypatch, logged
):
    monkeypatch.setattr(healer, "LISTEN_MS", 0)
    monkeypatch.setattr(self_heal, "_PATIENCE_SECONDS", 0)
    metrics_url = f"http://127.0.0.1:{free_port()}"
    cluster = TestCluster(tmp_path, 2, self_heal=True, unsafe_no_fsync=True)

    async def scenario():
        first = RunningServer(cluster.config("m1", listen_metrics_urls=(metrics_url,)))
        absent = asyncio.create_task(RunningServer(cluster.config("m2")).prepare())
        await first.prepare()
        cluster.servers["m1"] = first
        absent.cancel()  # it has said that it is empty, and fails before it has joined
        await asyncio.wait([absent])
        serving = asyncio.create_task(first.serve())
        await eventually(lambda: "once a second member has joined" in str(logged), "the warning")
        assert not serving.done()
        for path in ("/readyz", "/health"):
            status, text = await asyncio.to_thread(page, metrics_url, path)
            assert (status, "does not serve clients yet" in text) == (503, True)
        for path in ("/livez", "/health?serializable=true"):
            assert (await asyncio.to_thread(page, metrics_url, path))[0] == 200
        await cluster.start("m2")
        assert await serving
        assert len(first.node.member.raft.config.voters) == 2
        assert (await asyncio.to_thread(page, metrics_url, "/readyz"))[0] == 200

    async def with_cleanup():
        try:
            await scenario()
        finally:
            await cluster.__aexit__()

    run_with_timeout(with_cleanup())


@pytest.mark.real_time
def test_a_cluster_of_one_that_has_served_goes_on_while_it_grows(start_member, on_loop, monkeypatch):
    monkeypatch.setattr(healer, "LISTEN_MS", 0)
    url = f"http://127.0.0.1:{free_port()}"
    flags = {"self_heal": True, "listen_peer_urls": (url,), "initial_advertise_peer_urls": (url,)}
    alone = start_member(initial_cluster=f"m1={url}", **flags)
    on_loop(put(alone, "key", "value"))
    on_loop(alone.stop())
    growing = start_member(initial_cluster=f"m1={url},m2=http://127.0.0.1:{free_port()}", **flags)
    assert get(growing, "key") == "value"


@pytest.mark.real_time
@pytest.mark.parametrize(
    ("probe", "broken", "arguments"),
    [
        ("look_at", "_look_at", ("m2", ["http://localhost:1"])),
        ("read_desired", "_read_desired", ()),
        ("read_kept_claims", "_read_kept_claims", ()),
    ],
)
def test_a_probe_that_finds_no_thread_counts_as_unanswered_and_is_logged_once(
    tmp_path, monkeypatch, caplog, probe, broken, arguments
):
    async def scenario():
        placement = StatefulSetHeal(single_config(tmp_path, statefulset="etcd"))
        return [await as_asyncio(getattr(placement, probe)(*arguments)) for _ in range(2)]

    monkeypatch.setattr(
        StatefulSetHeal, broken, AsyncMock(side_effect=RuntimeError("can't start new thread"))
    )
    assert run_with_timeout(scenario()) == [None, None]
    assert len([record for record in caplog.records if record.exc_info]) == 1
