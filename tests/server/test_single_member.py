"""A complete single-member cluster, in this process and as a subprocess."""

import asyncio
import json
import os
import re
import signal
import subprocess
import sys
import time
import urllib.request
from base64 import b64encode
from pathlib import Path

import pytest

from miniraft.errors import EtcdError
from miniraft.member.commands import RequestKind
from miniraft.pb.rpc_pb2 import PutRequest
from miniraft.server.server import StartError, start_server
from tests.support.free_ports import free_ports
from tests.support.patience import PATIENCE_SECONDS
from tests.support.servers import as_asyncio, get, linearizable_get, put, single_config
from tests.support.waiting import eventually, until

pytestmark = pytest.mark.real_time


def test_a_put_is_readable_and_survives_a_restart(tmp_path):
    async def scenario():
        server = await start_server(single_config(tmp_path))
        result = await put(server, "a", "1")
        assert result.revision == 2
        assert await linearizable_get(server, "a") == "1"
        member_id, term = server.node.member.member_id, server.node.member.raft.term
        await server.stop()

        server = await start_server(single_config(tmp_path))
        assert get(server, "a") == "1"
        assert server.node.member.member_id == member_id
        assert server.node.member.raft.term > term
        assert (await put(server, "a", "2")).revision == 3
        await server.stop()

    asyncio.run(scenario())


def test_commits_and_leaders_show_in_the_metrics(tmp_path):
    async def scenario():
        server = await start_server(single_config(tmp_path))
        await put(server, "a", "1")
        url = f"{server.client_urls[0]}/metrics"

        def metrics():
            with urllib.request.urlopen(url, timeout=PATIENCE_SECONDS) as response:
                lines = response.read().decode().splitlines()
            return dict(line.rsplit(" ", 1) for line in lines if not line.startswith("#"))

        def are_counted():
            seen = metrics()
            commits = float(seen["etcd_disk_backend_commit_duration_seconds_count"])
            return commits >= 1 and float(seen["etcd_server_leader_changes_seen_total"]) == 1

        await asyncio.to_thread(until, are_counted)
        seen = await asyncio.to_thread(metrics)
        assert float(seen["etcd_server_proposals_failed_total"]) == 0
        await server.stop()

    asyncio.run(scenario())


def test_many_writes_at_once_are_all_answered(tmp_path):
    async def scenario():
        server = await start_server(single_config(tmp_path))
        results = await asyncio.gather(*(put(server, f"k{n}", str(n)) for n in range(500)))
        assert sorted(result.revision for result in results) == list(range(2, 502))
        assert get(server, "k499") == "499"
        await server.stop()

    asyncio.run(scenario())


def test_pending_requests_fail_when_the_member_stops(tmp_path):
    async def scenario():
        server = await start_server(single_config(tmp_path))
        server.node._log_writer._on_durable = lambda _sequence: None  # so the request stays pending
        request = PutRequest(key=b"a", value=b"1").SerializeToString()
        waiting = as_asyncio(server.node.service.propose(RequestKind.PUT, request))
        await server.stop()
        with pytest.raises(EtcdError, match="server stopped"):
            await waiting
        with pytest.raises(EtcdError, match="server stopped"):
            await as_asyncio(server.node.service.propose(RequestKind.PUT, request))

    asyncio.run(scenario())


def test_a_cancelled_request_does_not_affect_later_ones(tmp_path):
    async def scenario():
        server = await start_server(single_config(tmp_path))
        request = PutRequest(key=b"a", value=b"1").SerializeToString()
        as_asyncio(server.node.service.propose(RequestKind.PUT, request)).cancel()
        assert (await put(server, "b", "2")).revision == 3
        assert get(server, "a") == "1"
        await server.stop()

    asyncio.run(scenario())


def test_a_log_that_cannot_be_written_stops_the_member_and_nothing_is_acknowledged(tmp_path):
    async def scenario():
        server = await start_server(single_config(tmp_path))
        await put(server, "a", "1")

        def broken(data):
            raise OSError(5, "Input/output error")

        server.node._log_writer._log._file.append = broken
        with pytest.raises(EtcdError, match="server stopped"):
            await put(server, "a", "2")
        assert "Input/output error" in server.node.stopped.result()
        await server.stop()
        server = await start_server(single_config(tmp_path))
        await put(server, "b", "1")  # whether or not the failed write survived
        await server.stop()

    asyncio.run(scenario())


def test_two_members_cannot_use_one_directory(tmp_path):
    async def scenario():
        server = await start_server(single_config(tmp_path))
        with pytest.raises(StartError, match=r"another process.*--data-dir"):
            await start_server(single_config(tmp_path))
        await put(server, "a", "1")
        await server.stop()

    asyncio.run(scenario())


def test_a_taken_port_names_the_port_the_flag_and_its_holder(tmp_path):
    async def scenario():
        server = await start_server(single_config(tmp_path))
        port = server.peer_urls[0].rpartition(":")[2]
        clash = single_config(
            tmp_path, name="m2", data_dir=str(tmp_path / "m2"), listen_peer_urls=server.peer_urls
        )
        with pytest.raises(
            StartError, match=rf"port {port} is in use by .*{os.getpid()}.*--listen-peer-urls"
        ):
            await start_server(clash)
        await server.stop()

    asyncio.run(scenario())


# As a process -------------------------------------------------------------------------------
class Process:
    def __init__(self, directory, client_port, peer_port, *flags):
        client, peer = f"http://127.0.0.1:{client_port}", f"http://127.0.0.1:{peer_port}"
        self.url = client
        self.log = directory / f"log-{time.monotonic_ns()}"
        with self.log.open("wb") as output:
            self.process = subprocess.Popen(
                [
                    *(sys.executable, "-m", "miniraft", "--name=m1", f"--data-dir={directory / 'm1'}"),
                    *(f"--listen-client-urls={client}", f"--advertise-client-urls={client}"),
                    *(f"--listen-peer-urls={peer}", f"--initial-advertise-peer-urls={peer}"),
                    *flags,
                ],
                stderr=output,
                env={**os.environ, "PYTHONPATH": str(Path(__file__).parents[2])},
            )

    def wait_for(self, text):
        until(lambda: text in self.log.read_text() or self.process.poll() is not None, self.log.read_text)
        assert text in self.log.read_text()

    def post(self, path, **body):
        request = urllib.request.Request(self.url + path, json.dumps(body).encode())
        with urllib.request.urlopen(request, timeout=PATIENCE_SECONDS) as answer:
            return json.load(answer)


def test_acknowledged_writes_survive_sigkill(tmp_path):
    ports = free_ports(2)
    first = Process(tmp_path, *ports)
    key = b64encode(b"a").decode()
    try:
        first.wait_for("listening for client requests on")
        for number in range(50):
            value = b64encode(str(number).encode()).decode()
            first.post("/v3/kv/put", key=key, value=value)
    finally:
        first.process.kill()
        first.process.wait()
    again = Process(tmp_path, *ports)
    try:
        again.wait_for("ready to serve client requests")
        again.wait_for("listening for client requests on")
        (found,) = again.post("/v3/kv/range", key=key)["kvs"]
        assert found["value"] == b64encode(b"49").decode()
        assert found["version"] == "50"
        again.process.send_signal(signal.SIGTERM)
        assert again.process.wait(PATIENCE_SECONDS) == 0
        assert re.search(r'"msg":"received signal; shutting down".*SIGTERM', again.log.read_text())
    finally:
        again.process.kill()
        again.process.wait()


@pytest.mark.parametrize(
    ("state", "waiting"),
    [("existing", "no member of the cluster answers yet"), ("new", "forming a new cluster")],
)
def test_sigterm_stops_a_member_that_is_still_waiting_for_its_cluster(tmp_path, state, waiting):
    client, peer, absent = free_ports(3)
    members = f"--initial-cluster=m1=http://127.0.0.1:{peer},m2=http://127.0.0.1:{absent}"
    member = Process(tmp_path, client, peer, members, f"--initial-cluster-state={state}")
    try:
        member.wait_for(waiting)
        member.process.send_signal(signal.SIGTERM)
        assert member.process.wait(PATIENCE_SECONDS) == 0
    finally:
        member.process.kill()
        member.process.wait()
    events = [json.loads(line) for line in member.log.read_text().splitlines()]  # so there is no traceback
    assert {event["level"] for event in events} <= {"info", "warn"}


def test_a_member_that_fails_while_installing_a_snapshot_does_not_continue(tmp_path):
    async def scenario():
        server = await start_server(single_config(tmp_path))
        node, exchange, directory = server.node, server.node._snapshots, server.node._snapshots._directory
        try:
            on_recorded = []
            node._log_writer.submit_snapshot = lambda _metadata, done: on_recorded.append(done)
            exchange._offered = directory.next_outgoing_file()
            exchange.install(await node._committer.copy_to(exchange._offered))
            await eventually(lambda: on_recorded)
            store_file = directory.store_file.stat().st_ino

            node.fail("for the test")
            on_recorded[0]([])
            await eventually(lambda: not exchange._tasks)
            assert directory.store_file.stat().st_ino == store_file
        finally:
            await server.stop()

    asyncio.run(scenario())
