"""Programs that store their state in etcd, unmodified, while its members die and are restarted."""

import signal
import urllib.error
import urllib.request
from concurrent.futures import ThreadPoolExecutor
from threading import Event

import pytest

from tests.support.foreign_programs import running
from tests.support.free_ports import free_port
from tests.support.patience import PATIENCE_SECONDS
from tests.support.tls_cluster import NAMES
from tests.support.traefik import Traefik
from tests.support.waiting import until

pytestmark = pytest.mark.programs


def ask(url, body=None):
    """Returns the answer's status and content; status 0 when there is none."""
    try:
        request = urllib.request.Request(url, body, method="PUT" if body else "GET")
        with urllib.request.urlopen(request, timeout=PATIENCE_SECONDS) as answer:
            return answer.status, answer.read()
    except urllib.error.HTTPError as error:
        with error:
            return error.code, error.read()
    except OSError:
        return 0, b""


# Traefik --------------------------------------------------------------------------------------
def test_traefik_follows_its_routes_when_the_leader_is_lost(tls_cluster, tmp_path):
    cluster, traefik = tls_cluster, Traefik(tls_cluster)
    traefik.route("first.test")
    with traefik.running(tmp_path, cluster.client):
        until(lambda: traefik.is_routed("first.test"))
        lost = cluster.wait_leader()
        cluster.kill(lost)
        traefik.route("second.test", [name for name in NAMES if name != lost])
        until(lambda: traefik.is_routed("second.test"))
        assert not traefik.is_routed("first.test")
    cluster.start(lost)
    cluster.wait_serving(lost)


# SeaweedFS ------------------------------------------------------------------------------------
def test_seaweedfs_keeps_writing_while_each_member_is_restarted(tls_cluster, tmp_path):
    cluster = tls_cluster
    endpoints = ",".join(f"https://127.0.0.1:{port}" for port in cluster.client_ports.values())
    (tmp_path / "filer.toml").write_text(f"""
        [etcd]
        enabled = true
        servers = "{endpoints}"
        timeout = "{PATIENCE_SECONDS}s"
        tls_ca_file = "{cluster.ca}"
        tls_client_crt_file = "{cluster.client.cert_file}"
        tls_client_key_file = "{cluster.client.key_file}"
    """)
    ports = {name: free_port() for name in ("master", "volume", "filer")}
    flags = [f"-{name}.port={port}" for name, port in ports.items()]
    flags += [f"-{name}.port.grpc={free_port()}" for name in ports]
    flags += ["-filer.saveToFilerLimit=1024"]  # small files are in etcd, content and all
    directory = f"http://127.0.0.1:{ports['filer']}/fruit"
    finished = Event()

    def write(worker):
        """Writes files until all members are back; returns how many."""
        number = 0
        while not finished.is_set():
            status, content = ask(f"{directory}/{worker}-{number}", b"%d" % number)
            assert status == 201, content
            number += 1
        return number

    with running(tmp_path, "weed", "server", "-ip=127.0.0.1", "-dir=.", "-filer", *flags):
        until(lambda: ask(f"{directory}/ready", b"yes")[0] == 201)
        with ThreadPoolExecutor() as pool:
            writers = [pool.submit(write, worker) for worker in range(4)]
            try:
                for name in NAMES:
                    process = cluster.processes[name]
                    process.send_signal(signal.SIGTERM)
                    assert process.wait(PATIENCE_SECONDS) == 0
                    cluster.start(name)
                    cluster.wait_serving(name)
            finally:
                finished.set()
        for worker, writer in enumerate(writers):
            assert writer.result()
            for number in range(writer.result()):
                assert ask(f"{directory}/{worker}-{number}") == (200, b"%d" % number)
