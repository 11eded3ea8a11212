"""What a deployment does to the member: other settings, another release, and the ways of servers."""

import json
import multiprocessing.spawn
import os
import signal
import socket
import sys
from datetime import UTC, datetime
from pathlib import Path

import pytest
from cryptography import x509

from miniraft.common.version import RELEASE
from miniraft.embed import EmbeddedEtcd, EmbedError, new_secret
from miniraft.embed.directory import MemberDirectory
from miniraft.embed.interpreter import member_command
from miniraft.embed.locks import FileLock, is_free
from miniraft.embed.secret import issue
from tests.embed.helpers import (
    addresses,
    copy_as_release,
    member_of,
    processes_in,
    program,
    started_releases,
    wait_until_none_is_left,
)
from tests.support.patience import PATIENCE_SECONDS
from tests.support.requirements import needs_linux
from tests.support.waiting import until

pytestmark = needs_linux("finds processes in /proc")

SECRET = new_secret()
# Runs each line of its input.
WORKER = """
import json, os, signal, sys
from miniraft.embed import EmbeddedEtcd, EmbedError

etcd = EmbeddedEtcd(sys.argv[1], **json.loads("".join(sys.argv[2:]) or "{}"))
try:
    etcd.start()
except EmbedError as error:
    sys.exit(print(error, flush=True))
client = etcd.client.within(60).idempotent()
print("entered", flush=True)
for line in sys.stdin:
    print(eval(line), flush=True)
"""


def ask(worker, line):
    print(line, file=worker.stdin)
    return worker.stdout.readline().strip()


def writes(etcd):
    return etcd.client.within(PATIENCE_SECONDS).idempotent().put("k", "v").revision > 1


def instance(directory, address, listen=None):
    return EmbeddedEtcd(directory, name="a", members={"a": address}, secret=SECRET, listen=listen)


# Settings -----------------------------------------------------------------------------------
@pytest.mark.slow
def test_a_process_that_cannot_enter_leaves_the_member_running(tmp_path):
    directory, address = tmp_path / "data", addresses("a")["a"]
    broken = copy_as_release(tmp_path / "broken", "99.0.0")
    (tmp_path / "broken" / "miniraft" / "server" / "server.py").write_text("import a_missing_package")
    with instance(directory, address) as etcd, socket.create_server(("127.0.0.1", 0)) as taken:
        assert writes(etcd)
        before = member_of(directory), MemberDirectory(directory).read_settings()
        for wrong in (f"127.0.0.1:{taken.getsockname()[1]}", address.replace("127.0.0.1", "192.0.2.1")):
            with pytest.raises(EmbedError, match=f"cannot listen on {wrong} .* in members="):
                instance(directory, wrong).start()
            with pytest.raises(EmbedError, match=f"cannot listen on {wrong} .* port in listen=$"):
                instance(directory, address, listen=wrong).start()
        with pytest.raises(EmbedError, match=r"mistyped\.invalid, the new address of a, is not known here"):
            instance(directory, address.replace("127.0.0.1", "mistyped.invalid")).start()
        arguments = json.dumps({"name": "a", "members": {"a": address}, "secret": SECRET})
        with program(broken + WORKER, directory, arguments) as worker:
            assert "cannot load the member (ModuleNotFoundError" in worker.stdout.readline()
        assert (member_of(directory), MemberDirectory(directory).read_settings()) == before
        assert writes(etcd)


@pytest.mark.slow
@pytest.mark.parametrize("is_killed", [False, True], ids=["refused", "killed"])
def test_the_last_good_settings_come_back_after_a_trial(tmp_path, is_killed):
    directory, failing = MemberDirectory(tmp_path / "data"), copy_as_release(tmp_path / "failing", "99.0.0")
    with (tmp_path / "failing" / "miniraft" / "embed" / "member.py").open("a") as file:
        ending = "os.kill(int(os.environ['WORKER']), 9)" if is_killed else "sys.exit('it fails')"
        file.write(f"def main(): {ending}\n")
    failing += "import os; os.environ['WORKER'] = str(os.getpid())"
    with EmbeddedEtcd(directory.root) as etcd:
        assert writes(etcd)
        good = directory.read_settings()
        arguments = json.dumps({"name": "a", "members": addresses("ab"), "secret": SECRET})
        with program(failing + WORKER, directory.root, arguments) as worker:
            assert worker.stdout.read().endswith("ends with: it fails\n") != is_killed
        assert writes(etcd)
        assert directory.read_settings() == good


def test_certificates_hold_whatever_a_clock_says():
    for text in issue(SECRET, "a", "app-1")[:2]:
        assert x509.load_pem_x509_certificate(text.encode()).not_valid_before_utc <= datetime.fromtimestamp(
            0, UTC
        )


@pytest.mark.slow
def test_recorded_certificates_are_not_trusted_at_the_next_start(tmp_path):
    directory, etcd = MemberDirectory(tmp_path), instance(tmp_path, addresses("a")["a"])
    with etcd:
        directory.write_settings(directory.read_settings()._replace(certificates=("no", "longer", "valid")))
    with etcd:
        assert writes(etcd)


# Releases -----------------------------------------------------------------------------------
@pytest.mark.slow
def test_the_member_has_the_new_release_whatever_old_workers_do(tmp_path):
    directory, old = tmp_path / "data", copy_as_release(tmp_path / "old", "0.0.1") + WORKER
    with program(old, directory) as first:
        assert first.stdout.readline() == "entered\n"
        with program(WORKER, directory) as new:
            assert new.stdout.readline() == "entered\n"
            new.send_signal(signal.SIGSTOP)  # so the old worker is the first to miss the member
            os.kill(member_of(directory), signal.SIGKILL)
            wait_until_none_is_left(directory)
            ask(first, "__import__('time').sleep(0.5)")
            new.send_signal(signal.SIGCONT)
            assert ask(first, "client.put('k', 'v').revision") == "2"
            assert started_releases(directory) == ["0.0.1", RELEASE, RELEASE]

            with program(old, directory) as late:  # as when the old server replaces a worker
                assert late.stdout.readline() == "entered\n"
                assert started_releases(directory)[3:] == ["0.0.1"]
            first.kill()
            until(lambda: started_releases(directory)[4:] == [RELEASE], lambda: started_releases(directory))
            assert ask(new, "client.get('k').text") == "v"
    wait_until_none_is_left(directory)


# The program's process ------------------------------------------------------------------------
@pytest.fixture
def server(monkeypatch):
    """`sys.executable` is no Python."""
    monkeypatch.setattr(sys, "executable", "/usr/bin/uwsgi_python3")
    monkeypatch.setattr(multiprocessing.spawn, "_python_exe", os.fsencode(sys.executable))


@pytest.mark.usefixtures("server")
def test_inside_a_server_the_python_of_its_environment_is_found():
    assert Path(member_command("")[0]).parent == Path(sys.prefix, "bin")


@pytest.mark.real_time
@pytest.mark.usefixtures("server")
def test_a_frozen_program_is_refused_at_once_until_it_names_a_python(tmp_path, monkeypatch):
    monkeypatch.setattr(sys, "frozen", True, raising=False)
    with pytest.raises(EmbedError, match=r"is frozen: name one .* multiprocessing\.set_executable"):
        EmbeddedEtcd(tmp_path).start()
    assert list(tmp_path.iterdir()) == []
    multiprocessing.set_executable(str(Path(sys.prefix, "bin", "python3")))
    with EmbeddedEtcd(tmp_path) as etcd:
        assert writes(etcd)


@pytest.mark.slow
def test_the_last_write_succeeds_when_all_processes_of_a_service_are_told_to_stop(tmp_path):
    with EmbeddedEtcd(tmp_path) as etcd:
        assert writes(etcd)
        member = member_of(tmp_path)
        for number in (signal.SIGTERM, signal.SIGINT, signal.SIGHUP, signal.SIGQUIT):
            os.kill(member, number)
        assert etcd.client.within(PATIENCE_SECONDS).put("k", "last").revision == 3
        assert "received signal" not in MemberDirectory(tmp_path).log_file.read_text()
        assert processes_in(tmp_path) == [member]
    assert '"stopped"' in MemberDirectory(tmp_path).log_file.read_text()


DAEMON = """
import os, signal, sys
from miniraft.embed import EmbeddedEtcd

output = os.fdopen(os.dup(1), "w")
os.closerange(0, 3)
for number in (signal.SIGTERM, signal.SIGCHLD):
    signal.signal(number, signal.SIG_IGN)
os.chdir(sys.argv[1])
with EmbeddedEtcd("data") as etcd:
    os.chdir("/")
    null = os.open(os.devnull, os.O_RDWR)
    for stream in range(3):
        os.dup2(null, stream)
    print(etcd.client.within(60).put("k", "v").revision, file=output, flush=True)
"""


@pytest.mark.slow
def test_a_daemon_without_standard_streams_has_one_member_that_stops_cleanly(tmp_path):
    with program(DAEMON, tmp_path) as daemon:
        assert daemon.stdout.read() == "2\n"
    assert started_releases(tmp_path / "data") == [RELEASE]
    assert '"stopped"' in MemberDirectory(tmp_path / "data").log_file.read_text()


def test_a_lock_whose_descriptor_was_closed_is_taken_again_and_closes_no_other_file(tmp_path):
    lock = FileLock(tmp_path / "lock")
    assert lock.take()
    number = lock._descriptor
    with (tmp_path / "other").open("w") as other:
        os.dup2(other.fileno(), number)
        assert lock.take()
        assert not is_free(tmp_path / "lock")
        lock.release()
        assert os.path.samestat(os.fstat(number), os.fstat(other.fileno()))
    os.close(number)


@pytest.mark.real_time
def test_a_lock_never_takes_the_place_of_a_closed_standard_stream(tmp_path):
    source = (
        "import os, pathlib, sys; from miniraft.embed.locks import FileLock, is_free; os.close(0); "
        "path = pathlib.Path(sys.argv[1]); FileLock(path).take(); os.dup2(1, 0); print(is_free(path))"
    )
    with program(source, tmp_path / "lock") as daemon:
        assert daemon.stdout.read() == "False\n"
