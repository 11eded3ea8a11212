"""A cluster with TLS for clients and peers, started with the flags that "Kubernetes the hard way" gives etcd,
and used by etcdctl (3.5 and 3.4) and etcdctl-py."""

import json
import signal
import subprocess
import sys

import pytest

from tests.support.certificates import CertificateAuthority
from tests.support.patience import PATIENCE_SECONDS
from tests.support.tls_cluster import NAMES, PROGRAMS, TlsCluster

pytestmark = pytest.mark.real_time


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with TlsCluster(tmp_path_factory.mktemp("tls")) as cluster:
        yield cluster


@pytest.fixture(params=list(PROGRAMS))
def program(request):
    return PROGRAMS[request.param]()


def test_every_program_works_against_every_member(cluster, program):
    cluster.wait_leader()
    for name in NAMES:
        only = [name]
        assert cluster.run(program, "put", f"/tls/{name}", "value", names=only) == "OK\n"
        assert cluster.run(program, "get", f"/tls/{name}", names=only) == f"/tls/{name}\nvalue\n"
    keys = cluster.run(program, "get", "/tls/", "--prefix", "--keys-only", names=["n3"])
    assert keys == "/tls/n1\n\n/tls/n2\n\n/tls/n3\n\n"
    txn = 'value("/tls/n1") = "value"\n\nput /tls/txn yes\n\nput /tls/txn no\n\n'
    assert cluster.run(program, "txn", stdin=txn, names=["n2"]) == "SUCCESS\n\nOK\n"
    assert cluster.run(program, "del", "/tls/", "--prefix", names=["n1"]) == "4\n"
    listed = cluster.run(program, "member", "list")
    assert all(f", started, {name}, " in listed for name in NAMES)
    statuses = [
        each["Status"] for each in json.loads(cluster.run(program, "endpoint", "status", "-w", "json"))
    ]
    assert any(status.get("leader") == status["header"]["member_id"] for status in statuses)
    assert cluster.run(program, "endpoint", "health", check=False).returncode == 0


def test_a_killed_leader_is_replaced_and_rejoins(cluster):
    program = PROGRAMS["etcdctl-py"]()
    leader = cluster.wait_leader()
    survivors = [name for name in NAMES if name != leader]
    cluster.run(program, "put", "before", "1", names=[leader])
    cluster.kill(leader)
    cluster.wait_leader(survivors)
    # The dead member is the first endpoint, so the client must fall back to the others.
    assert cluster.run(program, "put", "after", "2", names=[leader, *survivors]) == "OK\n"
    for name in survivors:
        assert cluster.run(program, "get", "before", "--print-value-only", names=[name]) == "1\n"
        assert cluster.run(program, "get", "after", "--print-value-only", names=[name]) == "2\n"
    cluster.start(leader)
    cluster.wait_serving(leader)
    assert cluster.run(program, "get", "after", "--print-value-only", names=[leader]) == "2\n"


@pytest.mark.programs
def test_killing_all_members_at_once_loses_no_write(cluster):
    program = PROGRAMS["etcdctl-3.5"]()
    cluster.wait_leader()
    for number in range(10):
        cluster.run(program, "put", f"/all/{number}", "kept", names=[NAMES[number % 3]])
    cluster.kill(*NAMES)
    cluster.start()
    for name in NAMES:
        cluster.wait_serving(name)
        counted = cluster.run(program, "get", "/all/", "--prefix", "--keys-only", names=[name])
        assert len(counted.split()) == 10


def test_writes_without_a_majority_fail_with_no_leader(cluster):
    program = PROGRAMS["etcdctl-py"]()
    leader = cluster.wait_leader()
    alive, *dead = sorted(NAMES, key=lambda name: name == leader)
    cluster.run(program, "put", "minority", "old", names=[alive])
    cluster.kill(*dead)
    refused = cluster.run(program, "put", "minority", "new", names=[alive], check=False)
    assert refused.returncode == 1
    assert "no leader" in refused.stderr
    local = cluster.run(program, "get", "minority", "--consistency=s", names=[alive])
    assert local == "minority\nold\n"
    cluster.start(*dead)
    for name in dead:
        cluster.wait_serving(name)


def test_tls_errors_name_the_missing_or_rejected_certificate(cluster, tmp_path):
    endpoint = f"--endpoints=https://127.0.0.1:{cluster.client_ports['n1']}"
    foreign = CertificateAuthority(tmp_path / "other").issue("stranger")
    attempts = {
        "certificate": [endpoint, f"--cacert={cluster.ca}"],
        "authority": [endpoint],
        "http": [f"--endpoints=http://127.0.0.1:{cluster.client_ports['n1']}"],
        "rejects": [
            endpoint,
            f"--cacert={cluster.ca}",
            f"--cert={foreign.cert_file}",
            f"--key={foreign.key_file}",
        ],
    }
    for word, flags in attempts.items():
        result = subprocess.run(
            [sys.executable, "-m", "etcdctl_py", *flags, "get", "a"],
            capture_output=True,
            text=True,
            timeout=PATIENCE_SECONDS,
        )
        assert result.returncode != 0
        assert word in result.stderr, (word, result.stderr)
        assert "deadline exceeded" not in result.stderr
        assert result.stderr.startswith("Error: ")


def test_sigterm_stops_a_member_with_exit_code_0(cluster):
    leader = cluster.wait_leader()
    process = cluster.processes.pop(leader)
    process.send_signal(signal.SIGTERM)
    assert process.wait(timeout=PATIENCE_SECONDS) == 0
    survivors = [name for name in NAMES if name != leader]
    assert cluster.wait_leader(survivors) != leader
    cluster.start(leader)
    cluster.wait_serving(leader)
