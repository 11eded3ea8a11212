"""`miniraft view` as people run it, on real members and on a real etcd."""

import asyncio
import contextlib
import re
import socket
import subprocess
import sys

import aiohttp
import pytest

from miniraft.client import Client
from miniraft.testing import EtcdCluster
from miniraft.view.command import command
from miniraft.view.web.server import listen
from tests.support.free_ports import free_port, free_ports
from tests.support.local_cluster import ENVIRONMENT, beside, running, stream_of
from tests.support.patience import PATIENCE_SECONDS
from tests.support.real_etcd import real_binary
from tests.support.terminal import Terminal
from tests.support.waiting import until

VIEW = (sys.executable, "-m", "miniraft", "view")


def viewing(directory, *words):
    return running(directory, *words, command="view")


def view(*words, **variables):
    return subprocess.run(
        [*VIEW, *words],
        capture_output=True,
        text=True,
        timeout=PATIENCE_SECONDS,
        env=ENVIRONMENT | variables,
        stdin=subprocess.DEVNULL,
    )


def visit(url, *posts, host=None):
    """Returns the hello that a page gets, and the answers to its requests."""

    async def page():
        headers = {"Host": host, "Origin": f"http://{host}"} if host else {}
        async with aiohttp.ClientSession(headers=headers) as session:
            async with session.ws_connect(stream_of(url)) as stream:
                answers = [await stream.receive_json()]
            for path, body in posts:
                token = {"X-Miniraft-Token": answers[0]["token"]}
                async with session.post(beside(url, path), json=body, headers=token) as response:
                    answers.append(await response.json())
            return answers

    return asyncio.run(page())


def page_of(viewer):
    return viewer.wait_for("^web url=").removeprefix("web url=")


def counts_writes(viewer):
    """Whether the viewer has seen a fully applied log. It treats earlier writes as a replay of the log."""
    records = visit(page_of(viewer))[0]["records"]
    statuses = [record["answer"] for record in records if record["kind"] == "answer" and record["answer"]]
    return any(status["leader"] and status["applied"] >= status["committed"] for status in statuses)


PUT = ("key", {"operation": "put", "key": "k", "value": "v", "member": "any"})


@pytest.mark.slow
def test_one_endpoint_shows_the_whole_cluster_its_elections_and_partitions(tmp_path):
    with EtcdCluster(3, tls=True) as cluster:
        leader = cluster.wait_for_leader()
        files = {"cacert": str(cluster.cacert), "cert": str(cluster.cert), "key": str(cluster.key)}
        flags = [f"--endpoints={cluster.url(leader)}", *(f"--{name}={file}" for name, file in files.items())]
        variables = {f"ETCDCTL_{name.upper()}": file for name, file in files.items()}
        variables["ETCDCTL_ENDPOINTS"] = ",".join(cluster.endpoints)
        with viewing(tmp_path, *flags, "--listen=0") as viewer:
            viewer.wait_for(r"^status alive=3/3 quorum=2 can-lose=1 (?!.*heard)")
            viewer.wait_for(f"^event .* {leader} +elected leader of term")  # before the viewer came

            assert (
                "n1: 1 of 3, needs 2 | n2,n3: 2 of 3, needs 2" in view("partition", "n1", **variables).stdout
            )
            viewer.wait_for("^event .* split: n1: 1 of 3")
            assert view(*flags, "heal").stdout == "healed: no link is cut\n"
            viewer.wait_for("^event .* healed")

            leader, before = cluster.wait_for_leader(), len(viewer.lines)
            cluster.kill(leader)
            viewer.wait_for(f"^event .* {leader} +does not answer", before)
            viewer.wait_for(rf"^status alive=2/3 quorum=2 can-lose=0 leader=(?!{leader})n\d", before)
            cluster.client.idempotent().put("from/elsewhere", "1")
            viewer.wait_for('^event .* put "from/elsewhere"')

            hello, refused = visit(page_of(viewer), ("member", {"command": "kill", "member": "n1"}))
            assert (hello["source"], hello["detail"]) == ("view", "full")
            assert hello["can"] == ["partition", "key", "writer"]
            assert {"membership", "pulse", "log", "raft", "cuts"} <= {
                record["kind"] for record in hello["records"]
            }
            assert "does not run the members" in refused["message"]
            assert viewer.stop() == 0
            assert not [line for line in viewer.lines if not re.match("web|status|ready|event|stopped", line)]

        without = view(f"--endpoints={cluster.url(cluster.wait_for_leader())}", "--no-web")
        assert without.returncode == 1
        assert "no member can be viewed" in without.stderr
        assert "certificate" in without.stderr.splitlines()[-1]


@pytest.mark.slow
def test_members_are_found_at_the_endpoints_when_their_advertised_urls_lead_nowhere(tmp_path):
    with EtcdCluster(2, f"--advertise-client-urls=http://127.0.0.1:{free_port()}") as cluster:
        with viewing(tmp_path, f"--endpoints={','.join(cluster.endpoints)}", "--listen=0") as viewer:
            viewer.wait_for(r"^status alive=2/2 .*members=n1:(leader|follower),n2:(leader|follower)")
            hello, _ = visit(page_of(viewer), PUT)
            assert [member["url"] for member in hello["members"]] == [cluster.url("n1"), cluster.url("n2")]
        with viewing(tmp_path, f"--endpoints={cluster.endpoint('n1')}", "--no-web") as viewer:
            viewer.wait_for(r"^status alive=2/2 .*n2:heard")
            viewer.wait_for(r"^event .* n2 +cannot reach .* add that to --endpoints")


@pytest.mark.slow
def test_only_root_sees_more_than_the_status(tmp_path):
    with EtcdCluster(1) as cluster:
        auth, endpoints = cluster.client.auth, f"--endpoints={cluster.endpoint('n1')}"
        auth.add_user("root", "secret")
        auth.add_role("root")
        auth.grant_role("root", "root")
        auth.enable()
        wrong = view(endpoints, "--no-web", "--user=root:guess")
        assert wrong.returncode == 1
        assert "invalid user ID or password" in wrong.stderr
        with viewing(tmp_path, endpoints, "--no-web") as viewer:
            viewer.wait_for("give --user root")
        with viewing(tmp_path, endpoints, "--listen=0", "--user=root:secret") as viewer:
            viewer.wait_for("^ready ")
            hello, answer = visit(page_of(viewer), PUT)
            assert (hello["detail"], answer["text"]) == ("full", "OK")


@contextlib.contextmanager
def real_etcd(directory, port, peer_port):
    client, peer = f"http://127.0.0.1:{port}", f"http://127.0.0.1:{peer_port}"
    flags = [f"--{kind}-client-urls={client}" for kind in ("listen", "advertise")]
    flags += [f"--{kind}-peer-urls={peer}" for kind in ("listen", "initial-advertise")]
    words = [real_binary("etcd"), "--name=e1", f"--initial-cluster=e1={peer}", *flags]
    with subprocess.Popen(words, cwd=directory, env=ENVIRONMENT, stderr=subprocess.DEVNULL) as process:
        try:
            yield
        finally:
            process.kill()


@pytest.mark.programs
def test_a_real_etcd_that_starts_after_the_viewer(tmp_path):
    port, peer_port, other_port = free_ports(3)
    endpoints = f"--endpoints=127.0.0.1:{port}"
    with viewing(tmp_path, endpoints, "--listen=0") as viewer:
        viewer.wait_for(f"^event .* cannot reach http://127.0.0.1:{port}")
        assert visit(page_of(viewer))[0]["members"] == []
        with (
            real_etcd(tmp_path, port, peer_port),
            Client(f"127.0.0.1:{port}", timeout=PATIENCE_SECONDS) as client,
        ):
            viewer.wait_for("^ready leader=e1 term=2")
            until(lambda: counts_writes(viewer), "etcd to apply its first entries")
            hello, answer = visit(page_of(viewer), PUT)
            assert (hello["detail"], hello["can"], answer["text"]) == ("status", ["key", "writer"], "OK")
            assert not {"pulse", "log", "raft"} & {record["kind"] for record in hello["records"]}
            viewer.wait_for("^event .* e1 +1 write, now at revision 2")
            added = client.cluster.add([f"http://127.0.0.1:{other_port}"], learner=True)
            viewer.wait_for(f"^event .* {added.id:x} was added as a learner")
            assert "e1 does not allow partitions" in view("partition", "e1", endpoints).stderr

            with Terminal(
                *VIEW, endpoints, "--no-web", environment=ENVIRONMENT | {"TERM": "xterm"}
            ) as terminal:
                terminal.expect("e1 leads in term 2; alive 1/1", PATIENCE_SECONDS)
                terminal.press(b"q")
                assert terminal.finish(PATIENCE_SECONDS) == 0


@pytest.mark.slow
def test_endpoints_of_two_clusters_are_reported_first_even_if_the_names_are_equal(tmp_path):
    with EtcdCluster(1) as first, EtcdCluster(1) as second:
        urls = [first.url("n1"), second.url("n1")]
        endpoints = f"--endpoints={','.join(urls)}"
        with Terminal(*VIEW, endpoints, "--no-web", environment=ENVIRONMENT | {"TERM": "xterm"}) as terminal:
            terminal.expect("Split brain: the endpoints belong to 2 different clusters", PATIENCE_SECONDS)
        with viewing(tmp_path, endpoints, "--listen=0") as viewer:
            viewer.wait_for("^event .* Split brain")
            records = visit(page_of(viewer))[0]["records"]
            text = next(record["text"] for record in records if record["kind"] == "mismatch")
            assert re.findall(r"(?m)^Cluster \w+: n1 \((.*)\)$", text) == sorted(urls)
            second.kill("n1")
            viewer.wait_for("^event .* belong to one cluster again")


@pytest.mark.real_time
def test_compose_behind_a_published_port(tmp_path):
    words = (f"--endpoints=127.0.0.1:{free_port()}", "--compose-file=my five.yml", "--listen=0.0.0.0:0")
    with viewing(tmp_path, *words) as viewer:
        url = page_of(viewer)
        viewer.wait_for("warning: the web UI has no TLS")
        (hello,) = visit(url, host="localhost:8080")
        assert hello["source"] == "compose"
        assert hello["commands"]["kill"] == "docker compose -f 'my five.yml' kill {name}"
        assert "kill" not in hello["can"]
        with pytest.raises(aiohttp.WSServerHandshakeError, match="421"):
            visit(url, host="evil.example:8080")


@pytest.mark.real_time
def test_bad_input_says_what_to_do():
    port = free_port()
    nowhere = f"--endpoints=127.0.0.1:{free_port()}"
    with socket.create_server(("127.0.0.1", port)):
        for words, code, message in (
            (["--listen=example.org:80"], 2, "an IP address and a port"),
            ([f"--listen={port}"], 1, "choose another --listen, or --no-web"),
            (["--no-web", "--cacert=/missing"], 1, "open /missing: no such file"),
            (["heal"], 1, "no member can be viewed"),
        ):
            result = view(nowhere, *words)
            assert (result.returncode, message in result.stderr) == (code, True), result.stderr


@pytest.mark.parametrize(
    ("flags", "host", "port", "has_keys"),
    [
        ([], "127.0.0.1", 2378, True),
        (["--compose"], "127.0.0.1", 2378, True),
        (["--listen=8000"], "127.0.0.1", 8000, True),
        (["--listen=localhost:8000", "--no-keys"], "127.0.0.1", 8000, False),
        (["--listen=0.0.0.0:8000"], "0.0.0.0", 8000, False),
    ],
)
def test_the_web_ui_is_on_loopback_by_default_and_shows_keys_only_there(
    monkeypatch, flags, host, port, has_keys
):
    pages = []
    monkeypatch.setattr("miniraft.view.run.show", lambda _urls, _access, page, *_, **__: pages.append(page))
    command.main(flags, standalone_mode=False)
    assert [(page.host, page.port, page.has_keys) for page in pages] == [(host, port, has_keys)]


def test_a_web_ui_without_an_address_binds_to_loopback():
    with listen(0) as listener:
        assert listener.getsockname()[0] == "127.0.0.1"
