"""Patroni elects a PostgreSQL primary through a cluster of three with mutual TLS."""

import json
import time

import pytest

from tests.support.patroni import LEADER_KEY, LEASE_TTL_SECONDS, open_directory, prepared_instances, wait_for
from tests.support.tls_cluster import NAMES, TlsCluster

pytestmark = pytest.mark.programs


@pytest.fixture
def directory():
    with open_directory() as directory:
        yield directory


@pytest.fixture
def cluster(directory):
    with TlsCluster(directory / "etcd") as cluster:
        yield cluster


@pytest.fixture
def instances(directory, cluster):
    with prepared_instances(directory, cluster, cluster.client, ["pg1", "pg2"]) as instances:
        yield instances


def test_a_primary_is_elected_kept_and_replaced(cluster, instances):
    first, second = instances
    first.start()
    wait_for(first.is_primary, instances)
    second.start()
    wait_for(second.is_streaming, instances)
    first.sql("CREATE TABLE fruit (name text)")
    write_and_replicate(first, second, "apple")
    assert leader_key(cluster)["value"] == "pg1"

    # The cluster loses its leader: the primary stays, on the same lease.
    lease = leader_key(cluster)["lease"]
    lost = cluster.wait_leader()
    cluster.kill(lost)
    rest = [name for name in NAMES if name != lost]
    cluster.wait_leader(rest)
    # A new leader may extend the lease. After a few seconds, only renewals keep it near its full TTL.
    time.sleep(5)
    wait_for(lambda: remaining_seconds(cluster, lease, rest) >= LEASE_TTL_SECONDS - 2, instances)
    assert first.is_primary()
    assert second.is_streaming()
    assert first.sql("SELECT timeline_id FROM pg_control_checkpoint()") == "1"
    write_and_replicate(first, second, "banana")
    cluster.start(lost)
    cluster.wait_serving(lost)

    # The primary is lost: the other takes over when the lease has expired.
    first.kill()
    wait_for(second.is_primary, instances)
    assert second.sql("SELECT string_agg(name, ' ' ORDER BY name) FROM fruit") == "apple banana"
    assert leader_key(cluster)["value"] == "pg2"
    assert leader_key(cluster)["lease"] != lease

    # The old primary rejoins as a replica.
    first.start()
    wait_for(first.is_streaming, instances)
    write_and_replicate(second, first, "cherry")


def write_and_replicate(primary, replica, name):
    """Writes on the primary and waits for it on the replica."""
    wait_for(lambda: primary.sql(f"INSERT INTO fruit VALUES ('{name}')", check=False) is not None, [primary])
    statement = f"SELECT count(*) FROM fruit WHERE name = '{name}'"
    wait_for(lambda: replica.sql(statement, check=False) == "1", [primary, replica])


def leader_key(cluster):
    """Returns the value and the lease of the key that Patroni's leader holds."""
    found = json.loads(cluster.ask("get", LEADER_KEY, "-w", "json"))["kvs"][0]
    value = cluster.ask("get", LEADER_KEY, "--print-value-only").strip()
    return {"value": value, "lease": f"{found['lease']:x}"}


def remaining_seconds(cluster, lease, names):
    output = cluster.ask("lease", "timetolive", lease, "-w", "json", names=names)
    return json.loads(output)["ttl"]
