"""Locks, watches and mirrors with a real member: restored from a backup, replaced, or used after a fork."""

import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from miniraft.client import Client, CompactedError, RestoredError, prefix
from miniraft.client.watches.continuity import reports_progress
from tests.support.free_ports import free_port
from tests.support.patience import PATIENCE_SECONDS
from tests.support.processes import start
from tests.support.real_etcd import real_binary
from tests.support.server_under_test import FAST_ELECTION, PROGRAMS, running_server
from tests.support.waiting import until

pytestmark = pytest.mark.real_time


BUMP = ("--bump-revision=1000000000", "--mark-compacted")


class Member:
    """A cluster of one, which comes back at the same address with other data."""

    def __init__(self, program, directory):
        self.program, self.directory = program, directory
        self.url, self.peer = (f"http://127.0.0.1:{free_port()}" for _ in range(2))
        self.identity = ["--name=m", f"--data-dir={directory / 'data'}", f"--initial-cluster=m={self.peer}"]
        self.identity.append(f"--initial-advertise-peer-urls={self.peer}")
        self.client = Client(self.url, timeout=PATIENCE_SECONDS).idempotent()

    def start(self, *flags):
        urls = [f"--{kind}-client-urls={self.url}" for kind in ("listen", "advertise")]
        command = [*PROGRAMS[self.program](), *self.identity, *urls, f"--listen-peer-urls={self.peer}"]
        with (self.directory / "log").open("ab") as log:
            self.process = start([*command, *FAST_ELECTION, "--unsafe-no-fsync", *flags], log, None)

    def wipe(self):
        self.process.kill()
        self.process.wait()
        shutil.rmtree(self.directory / "data", ignore_errors=True)

    def back_up(self):
        with self.client.maintenance.snapshot() as pieces:
            (self.directory / "backup.db").write_bytes(b"".join(pieces))

    def restore(self, *flags):
        self.wipe()
        tool = (
            real_binary("etcdutl") if self.program == "etcd" else Path(sys.executable).with_name("etcdutl-py")
        )
        command = [tool, "snapshot", "restore", self.directory / "backup.db", *self.identity, *flags]
        subprocess.run(command, check=True, capture_output=True)
        self.start()


@pytest.fixture(params=["miniraft", "etcd"])
def member(request, tmp_path):
    member = Member(request.param, tmp_path)
    member.start()
    yield member
    member.client.close()
    member.wipe()


@pytest.mark.parametrize("flags", [(), BUMP, ("--bump-revision=0",)], ids=["plain", "bumped", "not bumped"])
def test_a_restore(member, flags):
    is_bumped = flags == BUMP or (not flags and member.program == "miniraft")
    client = member.client
    client.put("config/level", "backup")
    with client.lock("released", ttl=600) as released:
        member.back_up()
    with client.mirror(prefix("config/")) as mirror, client.watch(prefix("config/")) as watch:
        for _ in range(10):
            client.put("config/level", "mistake")
            watch.next(PATIENCE_SECONDS)
        with client.election("chief").campaign("before", ttl=600) as before:
            until(lambda: mirror.revision == watch.revision)
            # Its watch begins a moment later. Of a restore before that, only the next renewal would tell.
            ticket = before._ticket
            until(lambda: getattr(ticket._checker._watcher, "_watched", None), "the holder watches its key")
            seen = mirror.revision
            member.restore(*flags)
            assert before.wait_lost(PATIENCE_SECONDS)
            with client.election("chief").campaign("after") as after:
                assert (after.token > before.token) == is_bumped
                assert not client.transaction(if_=[before.held])
        mirror.wait_for(seen + 1, PATIENCE_SECONDS)
        assert mirror["config/level"].text == "backup"
        with pytest.raises(CompactedError if is_bumped else RestoredError):
            watch.next(PATIENCE_SECONDS)
    assert client.get(released.key)
    assert not client.transaction(if_=[released.held])


def test_a_client_with_a_password_follows_a_restore(member, monkeypatch):
    """Its token names an index that the new log has not reached."""
    monkeypatch.setattr("miniraft.client.watches.watch._CREATION_TIMEOUT_SECONDS", 1.0)
    admin = member.client
    admin.put("level", "backup")
    admin.auth.add_user("root", "x")
    admin.auth.grant_role("root", "root")
    for _ in range(50):
        admin.put("other", "")
    admin.auth.enable()
    with Client(member.url, user="root", password="x", timeout=PATIENCE_SECONDS) as client:
        with client.maintenance.snapshot() as pieces:
            (member.directory / "backup.db").write_bytes(b"".join(pieces))
        client.put("level", "mistake")
        with client.mirror("level") as mirror, client.watch("level") as watch:
            member.restore(*BUMP)
            until(lambda: mirror["level"].text == "backup", lambda: mirror.trouble)
            with pytest.raises(CompactedError):
                watch.next(PATIENCE_SECONDS)


def test_another_cluster_at_the_same_address(member):
    """It has the same keys and revisions."""
    client = member.client
    client.put("a", "1")
    with client.watch("a") as watch:
        member.wipe()
        member.start("--initial-cluster-token=another")
        client.put("a", "1")
        with pytest.raises(RestoredError, match="its id is now"):
            watch.next(PATIENCE_SECONDS)


FORKS = """if True:
    import os, sys
    from miniraft.client import Client, LeaseExpiredError, put

    client = Client(sys.argv[1], timeout=60)
    with (
        client.lease(600) as lease,
        client.lock("door", ttl=600) as lock,
        client.election("chief").campaign("parent", ttl=600) as leadership,
        client.mirror("a") as mirror,
        client.watch("a") as watch,
    ):
        if os.fork() == 0:
            assert lease.lost and lock.lost and leadership.wait_lost()
            try:
                lock.check()
            except LeaseExpiredError as error:
                print(error)
            assert client.transaction(if_=[lock.held], then=[put("a", "1", lease=lease)])
            assert mirror["a"].text == watch.next(60).text == "1"
            mirror.wait_for(client.put("a", "2", lease=lease).revision, 60)
            lock.release()
            leadership.resign()
            sys.exit()
        assert os.wait()[1] == 0
        assert client.transaction(if_=[lock.held, leadership.held])
        assert not (lease.lost or lock.lost or leadership.lost)
        mirror.wait_for(client.get("a").mod_revision, 60)
        print(mirror["a"].text, watch.next(60).text, watch.next(60).text)
    print(client.leases.list())
"""


def test_a_forked_child_uses_what_it_inherits_and_releases_none_of_it(member):
    command = [sys.executable, "-W", "ignore", "-c", FORKS, member.url]
    result = subprocess.run(command, capture_output=True, text=True, check=False)
    inherited = "b'door' is not held: it belongs to the process that this one was forked from"
    assert (result.stderr, result.stdout.splitlines()) == ("", [inherited, "2 1 2", "()"])


def test_connections_stay_out_of_the_registry_that_python_reads_at_exit(member):
    """A background thread that changed it then would abort all finalizers of the program."""
    program = """if True:
        import sys, weakref
        from miniraft.client import Client

        client = Client(sys.argv[1], timeout=60)
        before = len(weakref.finalize._registry)
        with client.watch("a"):
            print(len(weakref.finalize._registry) - before)
    """
    assert subprocess.check_output([sys.executable, "-c", program, member.url], text=True) == "0\n"


@pytest.mark.parametrize("program", PROGRAMS)
def test_which_members_can_be_asked_for_progress(program, tmp_path):
    """Also by a user who may do nothing else."""
    with running_server(tmp_path, "--bcrypt-cost=4", program=PROGRAMS[program]()) as address:
        with Client(address, timeout=PATIENCE_SECONDS) as root:
            for user in ("root", "ann"):
                root.auth.add_user(user, "secret")
            root.auth.grant_role("root", "root")
            root.auth.enable()
        with Client(address, user="ann", password="secret", timeout=PATIENCE_SECONDS) as ann:
            asking = reports_progress(ann._connection, f"http://{address}")
            assert ann._connection.runtime.run(asking) == (program != "etcd-3.4")
