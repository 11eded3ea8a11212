"""Long-running commands and named files behave in scripts as those of etcdctl do."""

import contextlib
import json
import os
import signal
import subprocess
import sys

import pytest

from tests.etcdctl_py.members import RestartableMember
from tests.support.etcdctl import ROOT, Running, run_ours, running
from tests.support.patience import PATIENCE_SECONDS
from tests.support.server_under_test import MINIRAFT, Tls, running_server
from tests.support.waiting import until

pytestmark = pytest.mark.real_time


OURS = (sys.executable, "-m", "etcdctl_py")


@pytest.fixture(scope="module")
def address(tmp_path_factory):
    with running_server(tmp_path_factory.mktemp("member"), program=MINIRAFT) as address:
        yield address


def bash(address, script):
    """Runs a script, in which "$@" is etcdctl-py. Returns its output."""
    environment = {"PATH": os.environ["PATH"], "PYTHONPATH": str(ROOT), "ETCDCTL_ENDPOINTS": address}
    command = ["bash", "-c", script, "bash", *OURS]
    done = subprocess.run(command, env=environment, capture_output=True, text=True, timeout=PATIENCE_SECONDS)
    assert done.stderr == ""
    return done.stdout


def test_a_locked_command_gets_the_descriptors_but_not_the_input_of_the_script(address):
    script = """printf 'a\\nb\\n' | while read -r host; do "$@" lock deploy cat - <(echo "[$host]"); done"""
    assert bash(address, script) == "[a]\n[b]\n"


def test_a_command_whose_reader_has_gone_dies_of_sigpipe(address):
    reading_end, writing_end = os.pipe()
    os.close(reading_end)
    command = [*OURS, "--endpoints", address, "lock", "piped"]
    with os.fdopen(writing_end, "wb") as output:
        done = subprocess.run(
            command, cwd=ROOT, stdout=output, stderr=subprocess.PIPE, timeout=PATIENCE_SECONDS
        )
    assert (done.returncode, done.stderr) == (-signal.SIGPIPE, b"")
    assert run_ours("--endpoints", address, "get", "--prefix", "piped").out == b""


@pytest.mark.parametrize(
    ("words", "number"), [("lock behind", signal.SIGINT), ("elect -l led", signal.SIGTERM)]
)
def test_a_signal_ends_a_command_in_the_background_of_a_script(address, tmp_path, words, number):
    """A shell starts such a command with SIGINT ignored."""
    assert run_ours("--endpoints", address, "put", "led/1", "leader", "--ttl=600").code == 0
    command = ["sh", "-c", 'trap "" INT; exec "$@"', "sh", *OURS, "--endpoints", address, *words.split()]
    run = Running(tmp_path, command)
    try:
        run.wait_for(b"/")
        run.process.send_signal(number)
        assert run.process.wait(PATIENCE_SECONDS) == 0
    finally:
        run.process.kill()
        run.process.wait()


def test_ctrl_c_lets_the_command_of_a_watch_clean_up(address, tmp_path):
    assert run_ours("--endpoints", address, "put", "reloaded", "1").code == 0
    script = "trap 'sleep 0.5; echo cleaned; exit' INT; echo busy; for n in $(seq 600); do sleep 0.1; done"
    as_in_a_terminal = (
        "import os, signal, sys; os.setsid(); signal.signal(signal.SIGINT, signal.SIG_DFL);"
        " os.execv(sys.argv[1], sys.argv[1:])"
    )
    words = ("--endpoints", address, "watch", "--rev=1", "reloaded", "--", "sh", "-c", script)
    run = Running(tmp_path, [sys.executable, "-c", as_in_a_terminal, *OURS, *words])
    try:
        run.wait_for(b"busy")
        os.killpg(run.process.pid, signal.SIGINT)
        assert run.process.wait(PATIENCE_SECONDS) == -signal.SIGINT
        assert (run.out.splitlines()[-1], run.err) == (b"cleaned", b"")
    finally:
        run.process.kill()
        run.process.wait()


@pytest.mark.slow
def test_keep_alive_and_the_mirror_outlast_a_restart(address, tmp_path):
    member = RestartableMember(tmp_path, MINIRAFT)
    member.environment = {}
    with contextlib.ExitStack() as stack:

        def keep_alive(ttl):
            lease = member.run("lease", "grant", ttl).out.decode().split()[1]
            words = ("--endpoints", member.address, "lease", "keep-alive", lease)
            run = stack.enter_context(running(tmp_path, *words))
            run.wait_for(b"keepalived")
            return run

        words = ("--endpoints", address, "make-mirror", "--prefix=copied/", "--rev=2", member.address)
        mirror = stack.enter_context(running(tmp_path, *words))
        with member.serving():
            lasting, short = keep_alive("30"), keep_alive("9")
        for value in ("at revision 2 or later", "meanwhile"):
            assert run_ours("--endpoints", address, "put", "copied/key", value).code == 0
        for run in (mirror, lasting):
            run.wait_for(b"; retrying.")
        assert short.process.wait(PATIENCE_SECONDS) == 2
        assert short.out.endswith(b"expired or revoked.\n")
        assert b"not renewed within its TTL" in short.err
        renewals = lasting.out.count(b"keepalived")
        with member.serving():
            lasting.wait_for(b"keepalived", renewals + 1)
            until(lambda: b"meanwhile" in member.run("get", "copied/key").out, "the copy")


def test_the_hexadecimal_member_list_has_the_fields_of_3_5_and_3_7(address):
    at = ("--endpoints", address, "member")
    assert run_ours(*at, "add", "b", "--learner", "--peer-urls=http://127.0.0.1:1").code == 0
    members = json.loads(run_ours(*at, "list", "-w", "json", "--hex").out)["members"]
    learner, voter = sorted(members, key=lambda member: member["name"])
    assert learner["isLearner"] is True
    assert "isLearner" not in voter
    assert voter["clientURLs"] == voter["clientURLS"] != []


def test_certificates_and_keys_may_be_pipes(tmp_path, ca):
    issued = ca.issue("piped")
    tls = Tls(issued.cert_file, issued.key_file, ca.cert_file)
    with running_server(tmp_path, program=MINIRAFT, tls=tls) as address:
        flags = f'--cacert <(cat "{ca.cert_file}") --cert <(cat "{issued.cert_file}")'
        assert bash(address, f'"$@" {flags} --key <(cat "{issued.key_file}") put a b') == "OK\n"


def test_a_flag_may_override_the_variables_of_a_container(address):
    words = ("--endpoints", address, "put", "a", "b")
    environment = {"ETCDCTL_ENDPOINTS": "127.0.0.1:1"}
    assert "conflicting" in run_ours(*words, environment=environment).last_error
    assert run_ours(*words, environment=environment | {"MINIRAFT_FLAGS_OVERRIDE": "1"}).out == b"OK\n"


@pytest.mark.parametrize("size_bytes", [2_000_000, 5_000_000], ids=["etcd's limit", "gRPC's limit"])
def test_the_error_for_a_large_value_names_the_flag(address, size_bytes):
    done = run_ours("--endpoints", address, "put", "large", stdin=b"x" * size_bytes)
    assert (done.code, "--max-request-bytes" in done.error_text) == (1, True), done.error_text
