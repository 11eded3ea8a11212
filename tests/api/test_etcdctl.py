"""The real etcdctl, 3.5 and 3.4, against the client API."""

import json
import os
import subprocess

import pytest

from miniraft.api.application import ApiOptions
from miniraft.server.tls.context import TlsOptions
from tests.storage.keyspace.helpers import delete_keys
from tests.support.certificates import CertificateAuthority
from tests.support.client_api import served
from tests.support.memory_service import CLUSTER_ID, MEMBER_ID, MemoryService
from tests.support.patience import PATIENCE_SECONDS
from tests.support.real_etcd import real_binary
from tests.support.waiting import until

pytestmark = pytest.mark.programs

ENVIRONMENT = {"ETCDCTL_API": "3", "PATH": os.environ["PATH"], "HOME": "/nonexistent"}


class WatchProcess:
    """`etcdctl watch` in the background."""

    def __init__(self, command, output):
        self._output = output
        with output.open("wb") as out:
            self._process = subprocess.Popen(
                command, stdin=subprocess.PIPE, stdout=out, stderr=subprocess.STDOUT, env=ENVIRONMENT
            )

    def write(self, line):
        self._process.stdin.write(line.encode() + b"\n")
        self._process.stdin.flush()

    def wait_for(self, text):
        until(lambda: text in self._output.read_text() or self._process.poll() is not None)
        assert text in self._output.read_text()

    def stop(self):
        self._process.kill()
        self._process.wait()
        self._process.stdin.close()


class Etcdctl:
    """Runs commands; the first argument is the server's endpoint."""

    def __init__(self, version, directory):
        self.version = version
        self._binary = str(real_binary("etcdctl", old=version == "3.4"))
        self._directory = directory
        self._watches = []

    def __call__(self, endpoint, *arguments, stdin="", check=True):
        command = [self._binary, "--endpoints", endpoint, *arguments]
        result = subprocess.run(
            command, input=stdin, capture_output=True, text=True, timeout=PATIENCE_SECONDS, env=ENVIRONMENT
        )
        assert not check or result.returncode == 0, result.stderr
        return result

    def watch(self, endpoint, *arguments):
        command = [self._binary, "--endpoints", endpoint, "watch", *arguments]
        self._watches.append(WatchProcess(command, self._directory / f"watch{len(self._watches)}"))
        return self._watches[-1]

    def stop(self):
        for watch in self._watches:
            watch.stop()


@pytest.fixture(params=["3.5", "3.4"])
def etcdctl(request, tmp_path):
    etcdctl = Etcdctl(request.param, tmp_path)
    yield etcdctl
    etcdctl.stop()


@pytest.fixture
def api():
    with served(MemoryService(), api=ApiOptions(watch_progress_interval_ms=50)) as api:
        yield api


def test_put_get_delete(api, etcdctl):
    assert etcdctl(api.address, "put", "greeting", "hello").stdout == "OK\n"
    assert etcdctl(api.address, "get", "greeting").stdout == "greeting\nhello\n"
    etcdctl(api.address, "put", "greeting2", "hello again")
    assert (
        etcdctl(api.address, "get", "--prefix", "greet", "--keys-only").stdout == "greeting\n\ngreeting2\n\n"
    )
    assert etcdctl(api.address, "del", "--prefix", "greet", "--prev-kv").stdout == (
        "2\ngreeting\nhello\ngreeting2\nhello again\n"
    )
    assert etcdctl(api.address, "get", "--prefix", "greet").stdout == ""


def test_get_returns_revisions_and_header(api, etcdctl):
    api.put(b"k", b"1")
    api.put(b"k", b"2")
    answer = json.loads(etcdctl(api.address, "get", "k", "-w", "json").stdout)
    assert answer["header"] == {
        "cluster_id": CLUSTER_ID,
        "member_id": MEMBER_ID,
        "revision": 3,
        "raft_term": 3,
    }
    (pair,) = answer["kvs"]
    assert (pair["create_revision"], pair["mod_revision"], pair["version"]) == (2, 3, 2)
    assert answer["count"] == 1


def test_txn_takes_the_right_branch(api, etcdctl):
    api.put(b"k", b"1")
    success = etcdctl(api.address, "txn", stdin='value("k") = "1"\n\nput k 2\nget k\n\nput k 3\n\n')
    assert success.stdout == "SUCCESS\n\nOK\n\nk\n2\n"
    failure = etcdctl(api.address, "txn", stdin='value("k") = "1"\n\nput k 2\n\ndel k\n\n')
    assert failure.stdout == "FAILURE\n\n1\n"


def test_compaction(api, etcdctl):
    api.put(b"k", count=3)
    assert etcdctl(api.address, "compaction", "3").stdout == "compacted revision 3\n"
    refused = etcdctl(api.address, "get", "k", "--rev", "2", check=False)
    assert refused.returncode == 1
    assert refused.stderr.splitlines()[-1] == (
        "Error: etcdserver: mvcc: required revision has been compacted"
    )


def test_endpoint_status_health_and_hash(api, etcdctl):
    (status,) = json.loads(etcdctl(api.address, "endpoint", "status", "-w", "json").stdout)
    assert status["Status"]["version"] == "3.7.1"
    assert status["Status"]["leader"] == MEMBER_ID
    assert "errors" not in status["Status"]
    health = etcdctl(api.address, "endpoint", "health")
    assert "is healthy" in health.stderr + health.stdout
    (hashed,) = json.loads(etcdctl(api.address, "endpoint", "hashkv", "-w", "json").stdout)
    assert hashed["HashKV"]["hash"] == api.do(api.service.member.keyspace.hash_kv, 0)[0]
    assert hashed["HashKV"]["compact_revision"] == -1


def test_member_list_alarms_and_move_leader(api, etcdctl):
    answer = json.loads(etcdctl(api.address, "member", "list", "-w", "json").stdout)
    assert "revision" not in answer["header"]
    assert answer["members"] == [
        {
            "ID": MEMBER_ID,
            "name": "one",
            "peerURLs": ["http://127.0.0.1:2380"],
            "clientURLs": ["http://127.0.0.1:2379"],
        }
    ]
    assert etcdctl(api.address, "alarm", "list").stdout == ""
    moved = etcdctl(api.address, "move-leader", "2a")
    assert moved.stdout == f"Leadership transferred from {MEMBER_ID:x} to 2a\n"
    assert api.service.transferred_to == [0x2A]


def test_leases(api, etcdctl):
    granted = etcdctl(api.address, "lease", "grant", "10").stdout
    assert granted.endswith(" granted with TTL(10s)\n")
    lease = granted.split()[1]
    etcdctl(api.address, "put", "k", "v", "--lease", lease)
    assert etcdctl(api.address, "lease", "list").stdout == f"found 1 leases\n{lease}\n"
    assert etcdctl(api.address, "lease", "keep-alive", "--once", lease).stdout == (
        f"lease {lease} keepalived with TTL(10)\n"
    )
    assert etcdctl(api.address, "lease", "timetolive", "--keys", lease).stdout == (
        f"lease {lease} granted with TTL(10s), remaining(10s), attached keys([k])\n"
    )
    assert etcdctl(api.address, "lease", "revoke", lease).stdout == f"lease {lease} revoked\n"
    assert etcdctl(api.address, "get", "k").stdout == ""
    assert etcdctl(api.address, "lease", "timetolive", lease).stdout == f"lease {lease} already expired\n"
    refused = etcdctl(api.address, "lease", "revoke", lease, check=False)
    assert refused.stderr.endswith("(etcdserver: requested lease not found)\n")


# Connections ----------------------------------------------------------------------------------
def test_mutual_tls(tmp_path, etcdctl):
    authority = CertificateAuthority(tmp_path / "ca")
    server, client = authority.issue("server"), authority.issue("client")
    tls = TlsOptions(server.cert_file, server.key_file, authority.cert_file, require_client_certificate=True)
    with served(MemoryService(), urls=["https://127.0.0.1:0"], tls=tls) as api:
        flags = ["--cacert", authority.cert_file, "--cert", client.cert_file, "--key", client.key_file]
        assert etcdctl(api.url, *flags, "put", "k", "v").stdout == "OK\n"
        assert etcdctl(api.url, *flags, "get", "k").stdout == "k\nv\n"
        without_certificate = etcdctl(
            api.url, "--cacert", authority.cert_file, "--command-timeout", "300ms", "get", "k", check=False
        )
        assert without_certificate.returncode != 0


def test_unix_socket(tmp_path, etcdctl):
    path = tmp_path / "client.sock"
    with served(MemoryService(), urls=[f"unix://{path}"]):
        assert etcdctl(f"unix://{path}", "put", "k", "v").stdout == "OK\n"
        assert etcdctl(f"unix://{path}", "get", "k").stdout == "k\nv\n"
    assert not path.exists()


# Watches --------------------------------------------------------------------------------------
def test_a_prefix_from_a_revision_with_previous_values(api, etcdctl):
    api.put(b"p/a", b"1")
    api.put(b"p/a", b"2")
    api.do(delete_keys, api.service.member.keyspace, [b"p/a"])
    watch = etcdctl.watch(api.address, "--prefix", "p/", "--rev", "2", "--prev-kv")
    replayed = "PUT\np/a\n1\nPUT\np/a\n1\np/a\n2\nDELETE\np/a\n2\np/a\n\n"
    watch.wait_for(replayed)
    api.put(b"p/b", b"live")
    watch.wait_for(replayed + "PUT\np/b\nlive\n")


def test_a_compacted_revision(api, etcdctl):
    api.put(b"k", count=2)
    etcdctl(api.address, "compaction", "3")
    failed = etcdctl(api.address, "watch", "k", "--rev", "2", check=False)
    assert failed.returncode == 5
    assert "watch was canceled (etcdserver: mvcc: required revision has been compacted)" in failed.stderr


def test_a_command_for_each_event(api, etcdctl):
    api.put(b"k", b"1")
    script = 'echo "$ETCD_WATCH_REVISION $ETCD_WATCH_EVENT_TYPE $ETCD_WATCH_KEY $ETCD_WATCH_VALUE"'
    watch = etcdctl.watch(api.address, "k", "--rev", "2", "--", "sh", "-c", script)
    watch.wait_for('"PUT" "k" "1"')


def test_several_interactive_watches_on_one_stream(api, etcdctl):
    api.put(b"k1", b"one")
    watch = etcdctl.watch(api.address, "-i")
    watch.write("watch k1 --rev 2")
    watch.wait_for("PUT\nk1\none\n")
    watch.write("watch k2 --rev 3")
    api.put(b"k2", b"two")
    watch.wait_for("PUT\nk2\ntwo\n")
    if etcdctl.version == "3.5":
        watch.write("progress")
        watch.wait_for("progress notify: 3\n")


@pytest.mark.parametrize("etcdctl", ["3.5"], indirect=True)  # 3.4 has no --progress-notify
def test_progress_notifications(api, etcdctl):
    api.put(b"other", b"1")
    watch = etcdctl.watch(api.address, "quiet", "--progress-notify")
    watch.wait_for("progress notify: 2\n")
