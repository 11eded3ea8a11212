"""`miniraft cluster --kubernetes` with shell scripts in the place of Kubernetes.

tests/kubernetes/ has the tests with the real programs.
"""

import asyncio
import contextlib
import os
import shlex
import signal
import socket
import subprocess
from pathlib import Path

import pytest
import yaml
from cryptography import x509

from miniraft.learn.lab import settings as lab_settings
from miniraft.learn.lab.installation import Installation
from miniraft.learn.lab.programs import find_programs
from miniraft.learn.lab.requests import Requests
from miniraft.local import layout as layouts
from miniraft.local.cluster import LocalCluster
from miniraft.local.state import ClusterError
from miniraft.view.model.requests import BadRequest
from tests.support.free_ports import free_ports
from tests.support.kubernetes import components, is_running
from tests.support.local_cluster import miniraft, running, status
from tests.support.waiting import until

pytestmark = pytest.mark.executes_tmp_path

NAMES = ("kube-apiserver", "kube-controller-manager", "kube-scheduler", "kubectl", "haproxy")
# Notes its arguments and environment, and fails while the file `broken` exists.
SCRIPT = """#!/bin/sh
echo "arguments: $*"; /usr/bin/env
if [ -e "$HOME/broken" ]; then echo "Error: it is broken"; echo "Usage: ..."; exit 3; fi
exec /bin/sleep 600
"""


@pytest.fixture
def programs(tmp_path):
    directory = tmp_path / "my programs"
    directory.mkdir()
    for name in NAMES:
        (directory / name).write_text(SCRIPT)
        (directory / name).chmod(0o755)
    return directory


@contextlib.contextmanager
def started(directory, *words):
    with running(directory, "--no-web", *words) as cluster:
        cluster.wait_for("^ready ")
        yield cluster


def new_cluster(programs, nodes):
    first = free_ports(lab_settings.PORT_OFFSET + nodes + 2)[0]
    return (f"--nodes={nodes}", f"--base-port={first}", "--kubernetes", f"--programs={programs}")


def pid_of(directory, name):
    return until(lambda: components(directory)[name]["pid"], name)


@pytest.mark.real_time
def test_a_missing_program_is_named_with_the_remedy_and_nothing_is_created(tmp_path, programs, monkeypatch):
    (programs / "kube-scheduler").unlink()
    monkeypatch.setenv("PATH", str(tmp_path))
    with pytest.raises(ClusterError, match=r"(?s)^kube-scheduler: not found in .*conda-forge.*dl\.k8s\.io"):
        find_programs(programs)
    refused = miniraft(tmp_path, "--kubernetes", "--programs=nowhere", check=False)
    assert (refused.returncode, "nowhere is not a directory" in refused.stderr) == (1, True)
    refused = miniraft(tmp_path, "--no-kubernetes", "--topology=external", check=False)
    assert "--topology contradicts --no-kubernetes" in refused.stderr
    monkeypatch.setenv("MINIRAFT_HEALTH_SOCKET", "")  # as in the shell for drills, which has no network
    with pytest.raises(ClusterError, match="docker compose run --rm kubernetes-drills"):
        find_programs(programs)
    assert not (tmp_path / "cluster-data").exists()


@pytest.mark.slow
def test_what_exits_is_started_again_and_what_was_killed_stays_down(tmp_path, programs):
    with started(tmp_path, *new_cluster(programs, 3)) as cluster:
        first = pid_of(tmp_path, "node1/apiserver")
        assert components(tmp_path)["node1/scheduler"]["state"] == "waiting"  # for its API server
        killed = pid_of(tmp_path, "node2/apiserver")
        assert "n2 killed" in miniraft(tmp_path, "kill", "node2").stdout
        assert not is_running(killed)

        broken = tmp_path / "cluster-data/kubernetes/node1/broken"
        broken.touch()
        os.kill(first, signal.SIGKILL)
        cluster.wait_for("node1 apiserver was ended by signal 9; it is started again in 2 s")
        cluster.wait_for("node1 apiserver exited 3, and is started again in 4 s: Error: it is broken$")
        broken.unlink()
        until(
            lambda: (
                (component := components(tmp_path)["node1/apiserver"])["restarts"] >= 2 and component["pid"]
            )
        )

        states = {
            component["state"] for name, component in components(tmp_path).items() if name.startswith("node2")
        }
        assert states == {"killed"}
        miniraft(tmp_path, "restart", "node2")
        assert components(tmp_path)["node2/scheduler"]["state"] == "running"
        assert status(tmp_path)["members"][1]["state"] == "running"

        for target, words in (
            ("node9", "use a node (node1, node2, node3)"),
            ("active", "no controller-manager"),
        ):
            assert words in miniraft(tmp_path, "kill", target, check=False).stderr

        # On external nodes there is no member, and each API server has all of them.
        miniraft(tmp_path, "topology", "external")
        assert "n3" not in miniraft(tmp_path, "kill", "node3").stdout.split()
        urls = ",".join(member["client_url"] for member in status(tmp_path)["members"])
        until(lambda: f"--etcd-servers={urls} " in miniraft(tmp_path, "logs", "node1/apiserver").stdout)
        assert "PYTHONPATH" not in miniraft(tmp_path, "logs", "node1/apiserver").stdout

        pids = [component["pid"] for component in components(tmp_path).values() if component["pid"]]
        assert len(pids) == 5
        cluster.process.kill()
        until(lambda: not any(map(is_running, pids)), "the components to end with the cluster")


@pytest.mark.slow
def test_the_next_start_continues_until_it_is_told_otherwise(tmp_path, programs):
    directory = tmp_path / "cluster-data/kubernetes"
    options = new_cluster(programs, 1)
    with started(tmp_path, *options, "--topology=external") as cluster:
        pid = pid_of(tmp_path, "node1/apiserver")
        ca = (directory / "node1/pki/ca.crt").read_bytes()
        variables = dict(
            word.split("=", 1) for word in shlex.split(miniraft(tmp_path, "env").stdout) if "=" in word
        )
        assert all(Path(variables[name]).is_relative_to(directory) for name in ("KUBECONFIG", "KUBECACHEDIR"))
        assert cluster.stop() == 0
        assert not is_running(pid)
    with started(tmp_path) as cluster:
        assert status(tmp_path)["kubernetes"]["topology"] == "external"
        assert (directory / "node1/pki/ca.crt").read_bytes() == ca
        cluster.stop()
    with started(tmp_path, "--no-kubernetes") as cluster:
        assert "kubernetes" not in status(tmp_path)
        assert "KUBECONFIG" not in miniraft(tmp_path, "env").stdout
        assert "start it with --kubernetes" in miniraft(tmp_path, "topology", "stacked", check=False).stderr
        cluster.stop()
    with started(tmp_path, *options[:2], "--fresh", "--yes") as cluster:
        assert not directory.exists()


def installation_in(directory, programs):
    """Writes the files of three nodes, and starts nothing."""
    layout = layouts.plan(directory, 3, free_ports(6)[0], tls=True)
    settings = lab_settings.LabSettings(lab_settings.directory_in(directory), free_ports(5)[0])
    lab_settings.save(settings)
    return Installation(settings, programs, LocalCluster(layout, forks=None))


def test_a_port_that_is_taken_is_named(tmp_path):
    layout = layouts.plan(tmp_path, 3, free_ports(6)[0], tls=False)
    with socket.create_server(("127.0.0.1", 0)) as other:
        for port in (other.getsockname()[1], layout.members[1].peer_port, 0, 70000):
            with pytest.raises(ClusterError, match=f"and {port} cannot be used: .*--kubernetes-port"):
                lab_settings.check_ports(lab_settings.LabSettings(tmp_path, port), layout)


def test_the_files_are_named_as_by_kubeadm(tmp_path, programs):
    installation = installation_in(tmp_path, find_programs(programs))
    first, _, third = installation.nodes
    pairs = (
        *("ca", "apiserver", "apiserver-kubelet-client", "apiserver-etcd-client", "front-proxy-ca"),
        *("front-proxy-client", "etcd/ca", "etcd/server", "etcd/peer", "etcd/healthcheck-client"),
    )
    found = {str(file.relative_to(third.pki)) for file in third.pki.rglob("*.*")}
    assert found == {"sa.key", "sa.pub", *(f"{name}.{kind}" for name in pairs for kind in ("crt", "key"))}
    assert (third.pki / "etcd/server.crt").resolve() == tmp_path / "certs/n3-server.crt"
    assert (third.pki / "sa.pub").read_bytes() == (first.pki / "sa.pub").read_bytes()
    leaf, ca = (
        x509.load_pem_x509_certificate(file.read_bytes())
        for file in (third.pki / "apiserver.crt", first.pki / "ca.crt")
    )
    leaf.verify_directly_issued_by(ca)
    for name, server in (("admin", installation.settings.url), ("scheduler", third.url)):
        file = third.directory / f"{name}.conf"
        assert yaml.safe_load(file.read_text())["clusters"][0]["cluster"]["server"] == server
        assert file.stat().st_mode & 0o077 == 0


@pytest.mark.real_time
def test_without_haproxy_the_gateway_skips_an_api_server_that_is_down(tmp_path, programs):
    installation = installation_in(tmp_path, find_programs(programs)._replace(haproxy=None))
    with contextlib.ExitStack() as stack:
        only = stack.enter_context(socket.create_server(("127.0.0.1", installation.nodes[2].port)))
        only.settimeout(60)
        gateway = stack.enter_context(
            subprocess.Popen(installation.balancer.command(), stderr=subprocess.DEVNULL)
        )
        stack.callback(gateway.kill)

        def connect():
            with contextlib.suppress(ConnectionRefusedError):
                return stack.enter_context(
                    socket.create_connection(("127.0.0.1", installation.settings.port))
                )

        until(connect, "the gateway").sendall(b"hello")
        assert stack.enter_context(only.accept()[0]).recv(5) == b"hello"


@pytest.mark.real_time
@pytest.mark.parametrize(
    ("handler", "body"),
    [
        ("kubectl", b"[]"),
        ("kubectl", b'{"line": 1}'),
        ("kubectl", b'{"line": "get pods --kubeconfig=other"}'),
        ("kubectl", b'{"line": "get pods\\n"}'),
        ("kubectl", b'{"line": "delete deployment --all --ignore-not-found --cascade=foreground"}'),
        ("kubectl", b'{"line": "get pods", "node": "node4"}'),
        ("key", b'{"deployment": "../secrets"}'),
        ("key", b'{"deployment": "web", "revision": "-1"}'),
    ],
)
def test_the_page_can_send_only_what_its_scenarios_need(tmp_path, programs, handler, body):
    (programs / "kubectl").write_text("#!/bin/sh\n")
    requests = Requests(installation_in(tmp_path, find_programs(programs)))
    with pytest.raises(BadRequest):
        asyncio.run(getattr(requests, handler)(body))
