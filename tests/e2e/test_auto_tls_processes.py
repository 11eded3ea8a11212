"""A cluster with self-signed certificates (--auto-tls, --peer-auto-tls), used by etcdctl and etcdctl-py."""

import json
import shutil
import stat
import subprocess
import sys

import pytest
from cryptography import x509

from tests.support.patience import PATIENCE_SECONDS
from tests.support.tls_cluster import NAMES, PROGRAMS, TlsCluster

pytestmark = pytest.mark.real_time


class AutoTlsCluster(TlsCluster):
    """A TlsCluster whose members generate their own certificates."""

    def command(self, name):
        named = ("--cert-file", "--key-file", "--peer-", "--trusted-ca-file", "--client-cert-auth")
        kept = [word for word in super().command(name) if not word.startswith(named)]
        return [*kept, "--auto-tls", "--peer-auto-tls", "--self-signed-cert-validity=2"]

    def flags(self, *names):
        endpoints, *_ = super().flags(*names)
        return [endpoints, "--insecure-skip-tls-verify", "--insecure-transport=false"]

    def fixtures(self):
        """Returns the content of every certificate and key file by its path in the cluster's directory."""
        return {
            str(path.relative_to(self.directory)): path.read_bytes()
            for path in sorted(self.directory.glob("*/fixtures/*/*.pem"))
        }

    def events(self, name, message):
        lines = [json.loads(line) for line in self.log(name).splitlines() if line.startswith("{")]
        return [line for line in lines if line["msg"] == message]


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with AutoTlsCluster(tmp_path_factory.mktemp("auto-tls")) as cluster:
        yield cluster


@pytest.mark.parametrize("program", ["etcdctl-3.5", "etcdctl-py"])
def test_clients_can_use_every_member(cluster, program):
    program = PROGRAMS[program]()
    cluster.wait_leader()
    for name in NAMES:
        assert cluster.run(program, "put", f"/auto/{name}", "value", names=[name]) == "OK\n"
    found = cluster.run(program, "get", "/auto/", "--prefix", "--keys-only", names=["n2"])
    assert found.split() == [f"/auto/{name}" for name in NAMES]


def test_generated_files_are_laid_out_as_in_etcd(cluster):
    kinds = [f"{name}/fixtures/{side}" for name in NAMES for side in ("client", "peer")]
    assert list(cluster.fixtures()) == [f"{kind}/{file}.pem" for kind in kinds for file in ("cert", "key")]
    for kind in kinds:
        directory = cluster.directory / kind
        modes = [stat.S_IMODE(path.stat().st_mode) for path in (directory, directory / "key.pem")]
        assert modes == [0o700, 0o600]
        certificate = x509.load_pem_x509_certificate((directory / "cert.pem").read_bytes())
        assert certificate.subject.rfc4514_string() == certificate.issuer.rfc4514_string() == "O=etcd"
        assert (certificate.not_valid_after_utc - certificate.not_valid_before_utc).days == 2 * 365
    (warning, _) = cluster.events("n1", "automatically generate certificates")
    assert warning["level"] == "warn"
    assert warning["certificate-validity-bound-not-after"]
    created = [line["path"] for line in cluster.events("n1", "created cert file")]
    assert created == [str(cluster.directory / f"n1/fixtures/{side}/cert.pem") for side in ("peer", "client")]


@pytest.mark.programs
def test_a_client_can_trust_the_certificate_as_its_ca(cluster):
    program = PROGRAMS["etcdctl-3.5"]()
    own, other = (str(cluster.directory / name / "fixtures/client/cert.pem") for name in ("n1", "n2"))
    endpoint, *_ = cluster.flags("n1")
    cluster.flags = lambda *_: [endpoint, f"--cacert={own}", "--command-timeout=2s"]
    try:
        assert cluster.run(program, "get", "nothing") == ""
        cluster.flags = lambda *_: [endpoint, f"--cacert={other}", "--command-timeout=2s"]
        assert cluster.run(program, "get", "nothing", check=False).returncode != 0
    finally:
        del cluster.flags


@pytest.mark.programs
def test_a_restart_reuses_the_certificates(cluster):
    program = PROGRAMS["etcdctl-3.5"]()
    before = cluster.fixtures()
    cluster.run(program, "put", "kept", "over the restart")
    cluster.kill(*NAMES)
    cluster.start()
    for name in NAMES:
        cluster.wait_serving(name)
    assert cluster.fixtures() == before
    assert len(cluster.events("n1", "automatically generate certificates")) == 2, "generated again"
    assert cluster.run(program, "get", "kept", "--print-value-only") == "over the restart\n"


def test_snapshot_restore_into_the_directory_of_a_failed_first_start(cluster):
    """etcd fails here: it leaves the certificates and an empty keyspace behind."""
    program = PROGRAMS["etcdctl-py"]()
    snapshot = cluster.directory / "snapshot.db"
    cluster.run(program, "snapshot", "save", str(snapshot), names=["n1"])
    cluster.kill("n3")
    shutil.rmtree(cluster.directory / "n3")
    cluster.start("n3")
    assert cluster.processes["n3"].wait(PATIENCE_SECONDS) == 1
    assert "has already been bootstrapped" in cluster.log("n3")
    flags = [word for word in cluster.command("n3") if word.startswith("--data-dir")]
    url = f"https://127.0.0.1:{cluster.peer_ports['n3']}"
    flags += ["--name=n3", f"--initial-cluster=n3={url}", f"--initial-advertise-peer-urls={url}"]
    restore = [sys.executable, "-m", "miniraft.tools.migrate.etcdutl", "snapshot", "restore", str(snapshot)]
    done = subprocess.run([*restore, *flags], capture_output=True, text=True)
    assert done.returncode == 0, done.stderr
