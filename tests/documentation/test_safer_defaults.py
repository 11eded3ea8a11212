"""The table "Safer defaults" in docs/reference/differences.md holds for both systems.

Each test runs on etcd with its own programs, and on miniraft with ours. `tests/conformance/` has the other
rows: sorting, comparisons and misspelt fields in test_true_answers.py, and the empty password in
test_request_fields.py.
"""

import json
import subprocess
import sys

import pytest

from tests.support.etcdctl import run_process, run_real, running
from tests.support.free_ports import free_port
from tests.support.http_client import encoded, post
from tests.support.patience import PATIENCE_SECONDS
from tests.support.real_etcd import real_binary
from tests.support.server_under_test import FAST_ELECTION, PROGRAMS, running_server
from tests.support.waiting import until

pytestmark = pytest.mark.programs


class System:
    """A server and the command line that comes with it."""

    def __init__(self, name, directory):
        self.is_etcd = name == "etcd"
        self.directory = directory
        self._program = PROGRAMS[name]()
        self._peer_url = f"http://127.0.0.1:{free_port()}"
        self._membership = (
            f"--initial-cluster=m1={self._peer_url}",
            f"--initial-advertise-peer-urls={self._peer_url}",
        )

    def server(self, *flags, place="member"):
        """Runs the member, with the same peer URL each time."""
        own = (*FAST_ELECTION, *self._membership, f"--listen-peer-urls={self._peer_url}")
        return running_server(self.directory / place, *own, *flags, program=self._program)

    def run(self, address, *words, stdin=b""):
        return (run_real if self.is_etcd else run_process)("--endpoints", address, *words, stdin=stdin)

    def must(self, address, *words, stdin=b""):
        """Returns the output of a command that has to succeed."""
        done = self.run(address, *words, stdin=stdin)
        assert done.code == 0, done.error_text
        return done.out.decode()

    def running(self, address, *words):
        return running(self.directory, "--endpoints", address, *words, real=self.is_etcd)

    def restore(self, snapshot, place, *flags):
        ours = [sys.executable, "-m", "miniraft.tools.migrate.etcdutl"]
        command = [*([real_binary("etcdutl")] if self.is_etcd else ours), "snapshot", "restore", snapshot]
        command += ["--name=m1", "--data-dir", self.directory / place / "data", *self._membership, *flags]
        subprocess.run(command, check=True, capture_output=True, timeout=PATIENCE_SECONDS)

    def enable_authentication(self, address):
        self.must(address, "user", "add", "root:secret")
        self.must(address, "user", "grant-role", "root", "root")
        self.must(address, "auth", "enable")


@pytest.fixture(params=["etcd", "miniraft"])
def system(request, tmp_path):
    return System(request.param, tmp_path)


@pytest.fixture
def address(system):
    with system.server() as address:
        yield address


def put(address, key, headers=None):
    return post(address, "/v3/kv/put", {"key": encoded(key)}, headers)


def revision_of_a_put(address):
    return int(put(address, b"any").json["header"]["revision"])


def exists(address, key):
    return "kvs" in post(address, "/v3/kv/range", {"key": encoded(key)}).json


def test_a_restore(system):
    backup = system.directory / "backup.db"
    with system.server() as address:
        system.must(address, "snapshot", "save", str(backup))
        seen = revision_of_a_put(address)
    system.restore(backup, "restored")
    with system.server(place="restored") as address:
        assert (revision_of_a_put(address) == seen) == system.is_etcd
    system.restore(backup, "without a bump", "--bump-revision=0")
    with system.server(place="without a bump") as address:
        assert revision_of_a_put(address) == seen


def test_a_forgotten_force_new_cluster(system):
    def member_count(address):
        return len(system.must(address, "member", "list").splitlines())

    with system.server():
        pass
    with system.server("--force-new-cluster") as address:
        peer_url = f"http://127.0.0.1:{free_port()}"
        system.must(address, "member", "add", "m2", "--learner", f"--peer-urls={peer_url}")
        assert member_count(address) == 2
    with system.server("--force-new-cluster") as address:
        assert member_count(address) == (1 if system.is_etcd else 2)
    (system.directory / "member" / "data" / "force-new-cluster.used").unlink(missing_ok=system.is_etcd)
    with system.server("--force-new-cluster") as address:
        assert member_count(address) == 1


@pytest.mark.parametrize("flags", [(), ("--cors=*",)])
def test_a_request_of_a_web_page(system, flags):
    with system.server(*flags) as address:
        put(address, b"key", {"Origin": "https://site.example"})
        assert exists(address, b"key") == (system.is_etcd or bool(flags))


def test_a_watch_whose_permission_is_revoked(system, address):
    system.must(address, "user", "add", "ada:secret")
    system.must(address, "role", "add", "reader")
    system.must(address, "role", "grant-permission", "reader", "read", "key")
    system.must(address, "user", "grant-role", "ada", "reader")
    system.must(address, "put", "key", "before")
    system.enable_authentication(address)
    with system.running(address, "--user=ada:secret", "watch", "key", "--rev=1") as watch:
        watch.wait_for(b"before")
        system.must(address, "--user=root:secret", "role", "revoke-permission", "reader", "key")
        system.must(address, "--user=root:secret", "put", "key", "afterwards")
        until(lambda: b"afterwards" in watch.out or watch.process.poll() is not None, lambda: watch.err)
        assert (b"afterwards" in watch.out) == system.is_etcd


def test_the_leader_of_a_nested_election(system, address):
    lease = post(address, "/v3/lease/grant", {"TTL": 600}).json["ID"]
    assert post(address, "/v3/election/campaign", {"name": encoded(b"a/b"), "lease": lease}).status == 200
    assert ("kv" in post(address, "/v3/election/leader", {"name": encoded(b"a")}).json) == system.is_etcd


def test_del_with_two_keys(system, address):
    put(address, b"b")
    system.run(address, "del", "a", "c")
    assert exists(address, b"b") != system.is_etcd
    if not system.is_etcd:
        assert system.must(address, "del", "a", "c", "--range") == "1\n"


def test_an_unused_argument(system, address):
    system.run(address, "put", "key", "two", "words")
    assert system.must(address, "get", "key") == ("key\ntwo\n" if system.is_etcd else "")


def test_a_password_with_a_space(system, address):
    system.must(address, "user", "add", "ada", "--interactive=false", stdin=b"two words\n")
    system.enable_authentication(address)
    admitted = [
        password
        for password in ("two", "two words")
        if post(address, "/v3/auth/authenticate", {"name": "ada", "password": password}).status == 200
    ]
    assert admitted == ["two" if system.is_etcd else "two words"]


def test_keep_alive_loses_its_lease(system, address):
    lease = system.must(address, "lease", "grant", "6").split()[1]
    with system.running(address, "lease", "keep-alive", lease) as keeper:
        keeper.wait_for(b"keepalived")
        system.must(address, "lease", "revoke", lease)
        assert keeper.process.wait(PATIENCE_SECONDS) == (0 if system.is_etcd else 2)


def test_the_command_of_lock_loses_its_lock(system, address):
    go_on = system.directory / "go on"
    script = 'echo started; until [ -e "$0" ]; do sleep 0.1; done; echo finished'
    with system.running(address, "lock", "name", "--", "sh", "-c", script, str(go_on)) as holder:
        try:
            holder.wait_for(b"started")
            (pair,) = json.loads(system.must(address, "get", "name/", "--prefix", "-w", "json"))["kvs"]
            system.must(address, "lease", "revoke", f"{pair['lease']:x}")
            system.must(address, "lock", "name", "true")  # the next holder
            if not system.is_etcd:
                holder.process.wait(PATIENCE_SECONDS)
        finally:
            go_on.touch()
        holder.process.wait(PATIENCE_SECONDS)
        assert (b"finished" in holder.out) == system.is_etcd


def test_make_mirror_finds_keys_that_the_source_lacks(system, address):
    put(address, b"source/shared")
    put(address, b"copy/extra")
    words = ["make-mirror", "--prefix=source/", "--dest-prefix=copy/", address]
    if not system.is_etcd:
        assert system.run(address, *words).code != 0
        assert not exists(address, b"copy/shared")
        words.append("--keep-extra-keys")
    with system.running(address, *words):
        until(lambda: exists(address, b"copy/shared"), "the copy")
    assert exists(address, b"copy/extra")


def test_make_mirror_finds_a_key_with_a_lease(system, address):
    lease = system.must(address, "lease", "grant", "600").split()[1]
    system.must(address, "put", "leased/key", "1", f"--lease={lease}")
    words = ["make-mirror", "--prefix=leased/", "--dest-prefix=permanent/", address]
    if not system.is_etcd:
        assert system.run(address, *words).code != 0
        assert not exists(address, b"permanent/key")
        words.append("--drop-leases")
    with system.running(address, *words):
        until(lambda: exists(address, b"permanent/key"), "the copy")
    assert "permanent/key" not in system.must(address, "lease", "timetolive", "--keys", lease)
