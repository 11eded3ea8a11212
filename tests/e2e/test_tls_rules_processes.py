"""A cluster whose flags restrict TLS versions, cipher suites, certificate names and revoked certificates."""

import json
import subprocess
import sys

import pytest

from tests.support.certificates import CertificateAuthority
from tests.support.patience import PATIENCE_SECONDS
from tests.support.tls_cluster import NAMES, PROGRAMS, TlsCluster

pytestmark = pytest.mark.real_time


SUITE = "TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384"


class StrictCluster(TlsCluster):
    """A TlsCluster limited to TLS 1.2 and few cipher suites, with revocation lists and allowed names."""

    def __init__(self, directory):
        super().__init__(directory)
        self.strict_ca = CertificateAuthority(directory / "strict", "strict ca")
        self.ca = self.strict_ca.cert_file
        self.server = self.strict_ca.issue("kubernetes")
        self.client = self.strict_ca.issue("admin", ("admin.example",))
        self.crl_file = directory / "revoked.pem"
        self.strict_ca.revoke(self.crl_file)

    def command(self, name):
        return [
            *super().command(name),
            "--tls-min-version=TLS1.2",
            "--tls-max-version=TLS1.2",
            f"--cipher-suites={SUITE},TLS_RSA_WITH_AES_128_GCM_SHA256",
            f"--client-crl-file={self.crl_file}",
            f"--peer-crl-file={self.crl_file}",
            "--client-cert-allowed-hostname=admin.example,other.example",
            "--peer-cert-allowed-cn=kubernetes",
        ]


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with StrictCluster(tmp_path_factory.mktemp("strict")) as cluster:
        yield cluster


@pytest.mark.parametrize("program", PROGRAMS)
def test_clients_that_meet_the_restrictions_are_served(cluster, program):
    program = PROGRAMS[program]()
    cluster.wait_leader()
    for name in NAMES:
        assert cluster.run(program, "put", f"/strict/{name}", "value", names=[name]) == "OK\n"
    found = cluster.run(program, "get", "/strict/", "--prefix", "--keys-only", names=["n2"])
    assert found.split() == [f"/strict/{name}" for name in NAMES]


@pytest.mark.programs
def test_a_client_certificate_still_names_the_user(cluster):
    """The restrictions do not affect authentication by common name."""
    program = PROGRAMS["etcdctl-3.5"]()
    for words in (
        ("user", "add", "root", "--new-user-password=secret"),
        ("user", "grant-role", "root", "root"),
        ("user", "add", "admin", "--no-password"),
        ("role", "add", "reader"),
        ("role", "grant-permission", "reader", "read", "/strict/", "--prefix"),
        ("user", "grant-role", "admin", "reader"),
        ("auth", "enable"),
    ):
        cluster.run(program, *words, names=["n1"])
    try:
        assert cluster.run(program, "get", "/strict/n1", names=["n2"]) == "/strict/n1\nvalue\n"
        refused = cluster.run(program, "put", "/strict/n1", "x", names=["n2"], check=False)
        assert "permission denied" in refused.stderr
    finally:
        cluster.run(program, "--user=root:secret", "auth", "disable", names=["n1"])


def test_clients_with_a_wrong_name_or_a_revoked_certificate_are_rejected(cluster):
    wrong_name = cluster.strict_ca.issue("guest", ("guest.example",))
    revoked = cluster.strict_ca.issue("revoked", ("admin.example",))
    endpoint = f"--endpoints=https://127.0.0.1:{cluster.client_ports['n1']}"

    def can_read(client):
        words = [endpoint, f"--cacert={cluster.ca}", f"--cert={client.cert_file}", f"--key={client.key_file}"]
        done = subprocess.run(
            [sys.executable, "-m", "etcdctl_py", *words, "get", "a"],
            capture_output=True,
            timeout=PATIENCE_SECONDS,
        )
        return done.returncode == 0

    assert can_read(revoked)
    assert not can_read(wrong_name)
    cluster.strict_ca.revoke(cluster.crl_file, revoked)
    assert not can_read(revoked)
    lines = [json.loads(line) for line in cluster.log("n1").splitlines() if line.startswith("{")]
    rejections = [line["msg"] for line in lines if "rejected connection on client endpoint" in line["msg"]]
    assert any("--client-cert-allowed-hostname=admin.example,other.example" in text for text in rejections)
    assert any("transport: certificate serial" in text for text in rejections)


def test_a_peer_with_a_wrong_common_name_is_rejected(cluster):
    other = cluster.strict_ca.issue("imposter")
    cluster.kill("n3")
    right, cluster.server = cluster.server, other
    try:
        cluster.start("n3")
        cluster.wait_leader(["n1", "n2"])
        rejected = "common name 'imposter' is not among --peer-cert-allowed-cn=kubernetes"
        cluster.wait_logged("n1", rejected)
    finally:
        cluster.kill("n3")
        cluster.server = right
    cluster.start("n3")
    cluster.wait_serving("n3")
