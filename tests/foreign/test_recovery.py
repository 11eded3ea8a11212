"""Patroni and Traefik come through a forced cluster and two restores of one backup, and nobody restarts them.

Both use mutual TLS and a password. Patroni uses the JSON API, and Traefik uses Go's client. They share one
run, because most of its time is spent waiting.
"""

import json
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from miniraft.certs.directory import CertificateDirectory
from miniraft.certs.make import Member, Request, make
from tests.support.certificates import Issued
from tests.support.patience import PATIENCE_SECONDS
from tests.support.patroni import SCOPE, open_directory, prepared_instances, wait_for
from tests.support.tls_cluster import NAMES, TlsCluster
from tests.support.traefik import Traefik
from tests.support.waiting import until

pytestmark = pytest.mark.programs

ETCDUTL = Path(sys.executable).with_name("etcdutl-py")
PASSWORD = "only-for-this-test"
PREFIXES = {"patroni": "/service/", "traefik": "traefik"}
CONFIG_KEY = f"/service/{SCOPE}/config"
RECOVERY_SECONDS = 60
MISSED_ELECTIONS = 5  # more than a forced start adds to the term by itself


@pytest.fixture
def directory():
    with open_directory() as directory:
        yield directory


@pytest.fixture
def certificate(directory):
    """Creates all certificates, and returns the programs' own, which has no common name."""
    request = Request((Member("any", ()),), extra_clients=("program",), no_common_name=True)
    make(CertificateDirectory(directory / "certs"), request)
    return issued(directory, "client-program")


def issued(directory, name):
    return Issued(*(str(directory / "certs" / f"{name}.{ending}") for ending in ("crt", "key")))


@pytest.fixture
def cluster(directory, certificate):
    """Three members with authentication, and a user for each program. The test itself acts as root."""
    cluster = TlsCluster(directory / "etcd", member_flags=("--bcrypt-cost=4",))
    cluster.ca = str(directory / "certs" / "ca.crt")
    cluster.server, cluster.client = issued(directory, "any-server"), issued(directory, "client")
    with cluster:
        for user, prefix in PREFIXES.items():
            cluster.ask("user", "add", f"{user}:{PASSWORD}")
            cluster.ask("role", "add", user)
            cluster.ask("role", "grant-permission", user, "readwrite", prefix, "--prefix")
            cluster.ask("user", "grant-role", user, user)
        cluster.ask("user", "add", "root", "--no-password")
        cluster.ask("auth", "enable")
        yield cluster


@pytest.fixture
def traefik(directory, cluster, certificate):
    traefik = Traefik(cluster)
    login = ("--providers.etcd.username=traefik", f"--providers.etcd.password={PASSWORD}")
    with traefik.running(directory, certificate, *login):
        yield traefik


@pytest.fixture
def postgres(directory, cluster, certificate):
    login = {"username": "patroni", "password": PASSWORD}
    with prepared_instances(directory, cluster, certificate, ["pg1"], login) as (instance,):
        instance.start()
        wait_for(instance.is_primary, [instance])
        # Patroni reports a primary before it has stored its configuration.
        wait_for(lambda: cluster.ask("get", CONFIG_KEY, "--print-value-only").strip(), [instance])
        instance.sql("CREATE TABLE events (name text)")
        yield instance


def test_neither_needs_a_restart(directory, cluster, traefik, postgres):
    def can_write():
        return postgres.sql("INSERT INTO events VALUES ('any')", check=False) is not None

    def expect_both_to_follow(step, names=NAMES):
        """Changes a setting of each program. Only one that has reached the present cluster can know it."""
        config = json.loads(cluster.ask("get", CONFIG_KEY, "--print-value-only", names=names))
        config["postgresql"]["parameters"] = {"miniraft.step": step}
        cluster.ask("put", CONFIG_KEY, json.dumps(config), names=names)
        traefik.route(f"{step}.test", names)

        def has_recovered():
            return postgres.sql("SHOW miniraft.step", check=False) == step and can_write()

        wait_for(has_recovered, [postgres], RECOVERY_SECONDS)
        until(lambda: traefik.is_routed(f"{step}.test"), f"the route of the step {step}")

    def stop_the_cluster():
        cluster.kill(*cluster.processes)
        wait_for(lambda: not can_write(), [postgres])

    expect_both_to_follow("saved")
    backup = directory / "backup.db"
    cluster.ask("snapshot", "save", str(backup), names=["n1"])

    # The survivor, n1, misses some elections, whose terms Patroni sees.
    cluster.kill("n1")
    for _ in range(MISSED_ELECTIONS):
        pass_on_leadership(cluster, ["n2", "n3"])
    expect_both_to_follow("lost", ["n2", "n3"])
    stop_the_cluster()
    cluster.start("n1", flags=["--force-new-cluster"])
    cluster.wait_serving("n1")
    expect_both_to_follow("forced", ["n1"])

    for step in ("restored", "again"):
        stop_the_cluster()
        restore(cluster, backup)
        until(lambda: traefik.is_routed("saved.test"), "the route in the backup")
        expect_both_to_follow(step)
    assert postgres.process.poll() is None


def pass_on_leadership(cluster, pair):
    leader = cluster.wait_leader(pair)
    (follower,) = set(pair) - {leader}
    (status,) = json.loads(cluster.ask("endpoint", "status", "-w", "json", names=[follower]))
    cluster.ask("move-leader", f"{status['Status']['header']['member_id']:x}", names=[leader])


def restore(cluster, backup):
    """Restores and starts all members. The cluster keeps its token, and so its ID."""
    peer_urls = {name: f"https://127.0.0.1:{port}" for name, port in cluster.peer_ports.items()}
    everyone = ",".join(f"{name}={url}" for name, url in peer_urls.items())
    for name, url in peer_urls.items():
        shutil.rmtree(cluster.directory / name)
        flags = [f"--data-dir={cluster.directory / name}", f"--name={name}", f"--initial-cluster={everyone}"]
        flags += [f"--initial-advertise-peer-urls={url}", "--initial-cluster-token=etcd-cluster-0"]
        subprocess.run([ETCDUTL, "snapshot", "restore", backup, *flags], check=True, timeout=PATIENCE_SECONDS)
    cluster.start()
    for name in NAMES:
        cluster.wait_serving(name)
