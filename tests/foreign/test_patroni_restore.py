"""The steps of "With Patroni" in recovery.md keep PostgreSQL's rows and Patroni's latest settings."""

import json
import shlex
import subprocess
import urllib.request

import pytest

from miniraft.testing import EtcdCluster
from tests.documentation.pages import procedure
from tests.support.etcdctl import run_ours
from tests.support.patience import PATIENCE_SECONDS
from tests.support.patroni import (
    LEADER_KEY,
    SCOPE,
    Account,
    Instance,
    open_directory,
    postgres_programs,
    wait_for,
)

pytestmark = pytest.mark.programs

CONFIG_KEY = f"/service/{SCOPE}/config"


@pytest.fixture
def cluster():
    with EtcdCluster(1) as cluster:
        yield cluster


@pytest.fixture
def nodes(cluster):
    """A primary and its replica."""
    with open_directory() as directory:
        account, etcd3 = Account(), {"hosts": cluster.endpoints}
        account.give(directory)
        nodes = [Instance(name, directory, account, etcd3, postgres_programs()) for name in ("pg1", "pg2")]
        try:
            nodes[0].start()
            wait_for(lambda: nodes[0].is_primary() and cluster.client.get(CONFIG_KEY), nodes[:1])
            nodes[1].start()
            wait_for(nodes[1].is_streaming, nodes)
            yield nodes
        finally:
            for node in nodes:
                node.close()


def ask(node, method, path, body):
    """Calls Patroni's REST API, as patronictl does."""
    url = f"http://127.0.0.1:{node.rest_port}/{path}"
    request = urllib.request.Request(url, json.dumps(body).encode(), method=method)
    urllib.request.urlopen(request, timeout=PATIENCE_SECONDS).close()


def configure(nodes, **settings):
    """Changes settings of the cluster, and waits until every node has them."""

    def has_them(node):
        return settings.items() <= json.loads((node.data / "patroni.dynamic.json").read_text()).items()

    ask(nodes[0], "PATCH", "config", settings)
    wait_for(lambda: all(map(has_them, nodes)), nodes)


def switch_over(old, new):
    ask(old, "POST", "switchover", {"leader": old.name, "candidate": new.name})
    wait_for(lambda: new.is_primary() and old.is_streaming(), [old, new])


def write_rows(node):
    wait_for(lambda: node.sql("SELECT pg_is_in_recovery()", check=False) == "f", [node])
    node.sql("CREATE TABLE orders AS SELECT generate_series(1, 1000)")


def stop(node):
    node.process.terminate()
    node.process.wait(PATIENCE_SECONDS)


def follow_the_page(cluster, nodes, backup):
    """Returns the node that the steps have taken for the primary."""

    def etcdctl(command):
        words = shlex.split(command.replace("/pg/", f"/{SCOPE}/"))[1:]
        outcome = run_ours("--endpoints", cluster.endpoints[0], *words)
        assert outcome.code == 0, outcome.error_text
        return outcome.out.decode().strip()

    def last_line(node):
        """It begins with its time."""
        command = find.replace("journalctl -u patroni", f"cat {shlex.quote(str(node.log_path))}")
        return subprocess.check_output(["sh", "-c", command], text=True)

    stopping, find, delete, starting, read = procedure("recovery.md", "With Patroni")
    assert (stopping, starting) == ("systemctl stop patroni", "systemctl start patroni")
    for node in sorted(nodes, key=Instance.is_primary):
        stop(node)
    latest = max(map(last_line, nodes))
    (primary,) = (node for node in nodes if f"({node.name})" in latest[latest.rindex("(") :])
    cluster.restore(backup)
    etcdctl(delete)
    primary.start()
    wait_for(lambda: etcdctl(read) == primary.name, nodes)
    (replica,) = set(nodes) - {primary}
    replica.start()
    wait_for(lambda: primary.is_primary() and replica.is_streaming(), nodes)
    return primary


def expect_all_rows(nodes):
    count = "SELECT count(*) FROM orders"
    wait_for(lambda: all(node.sql(count, check=False) == "1000" for node in nodes), nodes)


def test_after_a_switchover_whose_former_primary_is_behind(cluster, nodes):
    old, new = nodes
    configure(nodes, maximum_lag_on_failover=1_000_000)
    backup = cluster.save()
    switch_over(old, new)
    configure(nodes, maximum_lag_on_failover=2_000_000)
    stop(old)
    write_rows(new)
    cluster.kill("n1")
    wait_for(lambda: new.sql("SELECT pg_is_in_recovery()", check=False) == "t", nodes)

    assert follow_the_page(cluster, nodes, backup) is new
    expect_all_rows(nodes)
    assert json.loads(cluster.client.get(CONFIG_KEY).text)["maximum_lag_on_failover"] == 2_000_000


def test_without_a_switchover_and_with_a_backup_from_a_pause(cluster, nodes):
    configure(nodes, pause=True)
    backup = cluster.save()
    configure(nodes, pause=False)
    write_rows(nodes[0])

    assert follow_the_page(cluster, nodes, backup) is nodes[0]
    expect_all_rows(nodes)


def test_after_a_switchover_in_synchronous_and_failsafe_mode(cluster, nodes):
    def is_synchronous(node):
        pair = cluster.client.get(f"/service/{SCOPE}/sync")
        return pair and json.loads(pair.text).get("sync_standby") == node.name

    old, new = nodes
    configure(nodes, synchronous_mode=True, failsafe_mode=True)
    wait_for(lambda: is_synchronous(new), nodes)
    backup = cluster.save()
    switch_over(old, new)
    cluster.kill("n1")
    wait_for(lambda: "continue to run as a leader because failsafe" in new.log_path.read_text(), nodes)
    write_rows(new)

    assert follow_the_page(cluster, nodes, backup) is new
    expect_all_rows(nodes)
    wait_for(lambda: is_synchronous(old), nodes)


def test_after_a_switchover_while_patroni_is_paused(cluster, nodes):
    """A paused Patroni leaves PostgreSQL running when it stops."""
    old, new = nodes
    backup = cluster.save()
    switch_over(old, new)
    configure(nodes, pause=True)
    write_rows(new)

    assert follow_the_page(cluster, nodes, backup) is new
    expect_all_rows(nodes)
    assert cluster.client.get(LEADER_KEY).text == new.name
    wait_for(lambda: (pair := cluster.client.get(CONFIG_KEY)) and json.loads(pair.text)["pause"], nodes)
