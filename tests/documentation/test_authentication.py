"""The procedures below "Authentication" in security.md, whose commands ask for passwords."""

import json
import shlex
import ssl
import subprocess
import sys
import urllib.error
import urllib.request
from pathlib import Path

import pytest

from miniraft.testing.flags import member_flags
from tests.documentation.clones import ENVIRONMENT, ROOT
from tests.documentation.pages import blocks, is_transcript, recipe
from tests.support.certificates import Issued
from tests.support.free_ports import free_port
from tests.support.patience import PATIENCE_SECONDS
from tests.support.processes import launch
from tests.support.server_under_test import PROGRAMS, running_server
from tests.support.tls_cluster import TlsCluster
from tests.support.waiting import until

pytestmark = pytest.mark.slow

BLOCKS = blocks((ROOT / "docs" / "operating" / "security.md").read_text())
LOST_PASSWORD = "If you lose root's password"


def run(command, directory, address=None, password="a-password"):
    """Runs one of our commands, and answers each of its questions with the password."""
    program, *words = shlex.split(command.replace("\\\n", ""))
    if program == "etcdctl-py":
        words.append(f"--command-timeout={PATIENCE_SECONDS:g}s")
    if address:
        words.append(f"--endpoints={address}")
    return subprocess.run(
        [Path(sys.executable).with_name(program), *words],
        input=f"{password}\n" * 3,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        env=ENVIRONMENT,
        cwd=directory,
    )


def transcripts(heading):
    shown = [block for block in BLOCKS if block.heading == heading and block.kind == "console"]
    assert shown, heading
    return [step for block in shown for step in block.commands]


def follow(steps, *where, **options):
    for step in steps:
        done = run(step.text, *where, **options)
        assert is_transcript(step.output, done.stdout), done.stdout
        assert bool(done.returncode) == ("Error: " in step.output), step.text


def member(directory, server):
    return running_server(directory, "--bcrypt-cost=4", program=PROGRAMS[server](), own_flags=())


@pytest.mark.parametrize("server", ["miniraft", "etcd"])
def test_the_steps_turn_it_on_change_a_password_and_turn_it_off(tmp_path, server):
    def succeeds(command):
        return run(command, tmp_path, address).returncode == 0

    with member(tmp_path, server) as address:
        follow(transcripts("Authentication"), tmp_path, address)
        assert not succeeds("etcdctl-py get /other")

        assert succeeds("etcdctl-py --user root user add shop-2")
        assert succeeds("etcdctl-py --user root user grant-role shop-2 shop")
        assert succeeds("etcdctl-py put /shop/a 1 --user shop")
        follow(transcripts("Change an application's password"), tmp_path, address)
        assert succeeds("etcdctl-py del /shop/a --user shop-2")
        assert not succeeds("etcdctl-py get /shop/a --user shop")

        assert succeeds(recipe("security.md", "auth disable"))
        assert succeeds("etcdctl-py get /other")


@pytest.mark.parametrize("has_client_urls", [True, False], ids=["own URLs", "default URLs"])
@pytest.mark.parametrize("server", ["miniraft", "etcd"])
def test_a_lost_root_password_is_replaced(tmp_path, server, has_client_urls):
    with member(tmp_path, server) as address:
        for command in ("user add root:lost", "auth enable"):
            assert run(f"etcdctl-py {command}", tmp_path, address).returncode == 0

    assert run(recipe("security.md", "certs --out root-login"), tmp_path).returncode == 0
    (flags,) = (block.text for block in BLOCKS if block.heading == LOST_PASSWORD and block.kind == "text")
    flags = flags.replace("127.0.0.1:2379", address).replace("root-login", str(tmp_path / "root-login"))
    usual = member_flags("m1", tmp_path / "data", f"http://{address}", f"http://127.0.0.1:{free_port()}")
    if not has_client_urls:
        usual = [flag for flag in usual if "-client-urls=" not in flag]
    process = launch([*PROGRAMS[server](), *usual, *flags.split()], tmp_path / "temporary.log")
    try:
        until(lambda: "ready to serve client requests" in (tmp_path / "temporary.log").read_text())
        done = run(recipe("security.md", "user passwd root --").replace("127.0.0.1:2379", address), tmp_path)
        assert done.returncode == 0, done.stdout
    finally:
        process.terminate()
        process.wait()

    with member(tmp_path, server) as address:
        follow(transcripts(LOST_PASSWORD), tmp_path, address)


def test_the_json_api_accepts_the_certificate_without_a_common_name(tmp_path):
    def log_in(client):
        context = ssl.create_default_context(cafile=cluster.ca)
        context.load_cert_chain(issued(client).cert_file, issued(client).key_file)
        url = f"https://127.0.0.1:{cluster.client_ports['n1']}/v3/auth/authenticate"
        body = json.dumps({"name": "root", "password": "a-password"}).encode()
        try:
            with urllib.request.urlopen(url, body, PATIENCE_SECONDS, context=context) as answer:
                return answer.status
        except urllib.error.HTTPError as error:
            with error:
                return error.code

    def issued(name):
        return Issued(*(str(tmp_path / "certs" / "out" / f"{name}.{ending}") for ending in ("crt", "key")))

    for command in ("miniraft certs --member n1", recipe("security.md", "--no-common-name")):
        assert run(command, tmp_path).returncode == 0
    cluster = TlsCluster(tmp_path, names=("n1",), member_flags=("--bcrypt-cost=4",))
    cluster.ca = str(tmp_path / "certs" / "out" / "ca.crt")
    cluster.server, cluster.client = issued("n1-server"), issued("client")
    with cluster:
        cluster.ask("user", "add", "root:a-password")
        cluster.ask("auth", "enable")
        assert (log_in("client-patroni"), log_in("client")) == (200, 400)
