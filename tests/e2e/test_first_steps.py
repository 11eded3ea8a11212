"""What a newcomer does first, with three and with five members that use TLS and `--initial-cluster`.

`make test` runs these, so they must pass on a very busy machine too. Each test has a cluster of its own.
"""

import json
import shutil
import ssl
import sys
import urllib.request
from base64 import b64decode, b64encode
from pathlib import Path

import pytest

from miniraft.tools.migrate.etcdutl.__main__ import run as etcdutl
from tests.support.etcdctl import run_ours
from tests.support.patience import PATIENCE_SECONDS
from tests.support.tls_cluster import TlsCluster
from tests.support.waiting import until

pytestmark = pytest.mark.real_time

INSTALLED_ETCDCTL = [str(Path(sys.executable).with_name("etcdctl-py"))]
PATIENT = (f"--dial-timeout={PATIENCE_SECONDS:g}s", f"--command-timeout={PATIENCE_SECONDS:g}s")
# With the default of one second, a leader that gets no CPU for a moment could be replaced during a write.
NO_NEEDLESS_ELECTIONS = ("--election-timeout=4000",)
with_three_and_five = pytest.mark.parametrize("size", [3, 5])


@pytest.fixture
def size():
    return 3


@pytest.fixture
def cluster(size, tmp_path):
    names = tuple(f"n{number}" for number in range(1, size + 1))
    with TlsCluster(tmp_path, names, NO_NEEDLESS_ELECTIONS) as cluster:
        wait_until_all_vote(cluster)
        yield cluster


def wait_until_all_vote(cluster):
    """A member that has started on an empty directory serves a moment before its vote counts."""
    for name in cluster.names:
        cluster.wait_serving(name)
        identity = cluster.directory / name / "member" / "identity"
        until(lambda file=identity: "catching_up" not in file.read_text(), f"{name} to have caught up")


def followers_of(cluster):
    leader = cluster.wait_leader()
    return [name for name in cluster.names if name != leader]


def put(cluster, name, key, value):
    assert cluster.ask(*PATIENT, "put", key, value, names=[name]) == "OK\n"


def get(cluster, name, key, *flags):
    return cluster.ask(*PATIENT, "get", key, "--print-value-only", *flags, names=[name]).strip()


@with_three_and_five
def test_a_put_through_a_follower_is_read_on_every_member(cluster):
    first, second, *_ = followers_of(cluster)
    assert cluster.run(INSTALLED_ETCDCTL, *PATIENT, "put", "/app/a", "1", names=[first]) == "OK\n"
    put(cluster, second, "/app/b", "2")
    for name in cluster.names:
        assert get(cluster, name, "/app/a") == "1"
        keys = cluster.ask(*PATIENT, "get", "/app/", "--prefix", "--keys-only", names=[name])
        assert keys == "/app/a\n\n/app/b\n\n"


def test_the_json_api_writes_and_reads(cluster):
    context = ssl.create_default_context(cafile=cluster.ca)
    context.load_cert_chain(cluster.client.cert_file, cluster.client.key_file)

    def post(name, path, **fields):
        body = json.dumps({field: b64encode(value).decode() for field, value in fields.items()}).encode()
        url = f"https://127.0.0.1:{cluster.client_ports[name]}/v3/kv/{path}"
        with urllib.request.urlopen(url, body, PATIENCE_SECONDS, context=context) as response:
            return json.load(response)

    first, second, *_ = followers_of(cluster)
    written = post(first, "put", key=b"a", value=b"1")
    (found,) = post(second, "range", key=b"a")["kvs"]
    assert (b64decode(found["value"]), found["mod_revision"]) == (b"1", written["header"]["revision"])


@with_three_and_five
def test_a_killed_leader_is_replaced_and_catches_up(cluster):
    leader, survivors = cluster.wait_leader(), followers_of(cluster)
    put(cluster, leader, "before", "1")
    cluster.kill(leader)
    put(cluster, cluster.wait_leader(survivors), "after", "2")
    cluster.start(leader)
    for name in cluster.names:
        cluster.wait_serving(name)
        assert (get(cluster, name, "before"), get(cluster, name, "after")) == ("1", "2")


@with_three_and_five
def test_a_minority_acknowledges_no_write_and_still_has_its_data(cluster):
    minority = followers_of(cluster)[: len(cluster.names) // 2]
    majority = [name for name in cluster.names if name not in minority]
    put(cluster, minority[0], "a", "1")
    cluster.kill(*majority)
    refused = run_ours(*cluster.flags(minority[0]), "--command-timeout=1s", "put", "b", "2")
    assert (refused.code, refused.out) == (1, b"")
    assert get(cluster, minority[0], "a", "--consistency=s") == "1"
    assert get(cluster, minority[0], "b", "--consistency=s") == ""


def test_all_members_are_killed_and_come_back_with_their_data(cluster):
    put(cluster, "n1", "a", "1")
    cluster.kill(*cluster.names)
    cluster.start()
    for name in cluster.names:
        cluster.wait_serving(name)
        assert get(cluster, name, "a") == "1"


def test_a_restore_brings_back_the_data_of_a_backup(cluster, tmp_path):
    backup = str(tmp_path / "backup.db")
    put(cluster, "n1", "a", "in the backup")
    cluster.ask(*PATIENT, "snapshot", "save", backup, names=["n1"])
    put(cluster, "n1", "a", "later")
    cluster.kill(*cluster.names)
    peer_urls = {name: f"https://127.0.0.1:{port}" for name, port in cluster.peer_ports.items()}
    initial_cluster = ",".join(f"{name}={url}" for name, url in peer_urls.items())
    for name, url in peer_urls.items():
        shutil.rmtree(tmp_path / name)
        restored = run_ours(
            *("snapshot", "restore", backup, f"--name={name}", f"--data-dir={tmp_path / name}"),
            *(f"--initial-cluster={initial_cluster}", f"--initial-advertise-peer-urls={url}"),
            run=etcdutl,
        )
        assert restored.code == 0, restored.error_text
    cluster.start()
    for name in cluster.names:
        cluster.wait_serving(name)
        assert get(cluster, name, "a") == "in the backup"
