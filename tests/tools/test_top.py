"""`top`, on a cluster with TLS, users and a learner."""

import json
import sys
import threading
from contextlib import contextmanager, suppress

import pytest

from miniraft.client import Client, EtcdError, prefix
from tests.support.doctor import FaultyCluster, make_certificates
from tests.support.etcdctl import run_ours
from tests.support.patience import PATIENCE_SECONDS
from tests.support.server_under_test import running_etcd
from tests.support.terminal import Terminal
from tests.support.waiting import until

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    directory = tmp_path_factory.mktemp("top")
    make_certificates(f"--out={directory}", "--member=n1", "--member=n2", "--member=n3")
    flags = ("--bcrypt-cost=4", "--strict-reconfig-check=false")
    with FaultyCluster(
        directory, (sys.executable, "-m", "miniraft"), 2, *flags, certificates=directory
    ) as cluster:
        client, learner = cluster.client, cluster.new_member("n3")
        added = cluster.run("member", "add", "n3", "--learner", f"--peer-urls={learner.peer_url}")
        cluster.join(learner, added.out.decode())
        until(lambda: all(member.client_urls for member in client.cluster.members()), "the learner to start")
        client.auth.add_role("all")
        client.auth.permit("all", prefix("/"), "READWRITE")
        for user, role in (("root", "root"), ("ada", "all"), ("bob", "all")):
            client.auth.add_user(user, "secret")
            client.auth.grant_role(user, role)
        client.auth.enable()
        files = {
            "cacert": directory / "ca.crt",
            "cert": directory / "client.crt",
            "key": directory / "client.key",
        }
        cluster.connect = lambda user, member: Client(
            member.url, user=user, password="secret", timeout=PATIENCE_SECONDS, **files
        )
        yield cluster


def top(cluster, *flags, user="root"):
    return cluster.run("top", "--interval=0.3s", f"--user={user}:secret", *flags, at=[cluster.members[0].url])


@contextmanager
def repeating(work):
    work()  # a first request logs in, which a sample would count as another client
    done = threading.Event()

    def repeat():
        while not done.wait(0.01):
            work()

    thread = threading.Thread(target=repeat)
    thread.start()
    try:
        yield
    finally:
        done.set()
        thread.join()


def test_clients_prefixes_and_watches_of_all_members(cluster):
    first, second, _ = cluster.members

    def work():
        ada.put("/app/jobs/1", "hidden" * 1000)
        with suppress(EtcdError):
            bob.get("forbidden")

    def busy_report():
        report = json.loads(top(cluster, "-w=json", "--sort=in").out)
        rows = {row["user"]: row for row in report["clients"]}
        has_events = rows["bob"]["sent_bytes_per_second"] > 6000
        return "ada" in rows and rows["bob"]["errors_per_second"] and has_events and report

    with (
        cluster.connect("ada", second) as ada,
        cluster.connect("bob", first) as bob,
        cluster.connect("bob", second) as bob_elsewhere,
        bob.watch(prefix("/app/jobs/")),
        bob_elsewhere.watch("/app/jobs/2"),
        bob.watch("/\x1b[2J/x"),
        repeating(work),
    ):
        report, text = until(busy_report, "requests in a sample"), top(cluster)

    assert sorted(member["name"] for member in report["members"] if "error" not in member) == [
        "n1",
        "n2",
        "n3",
    ]
    writer, watcher = report["clients"]
    assert (writer["user"], writer["host"], writer["connections"]) == ("ada", "127.0.0.1", 1)
    assert writer["writes_per_second"] == writer["requests_per_second"] > 0
    assert writer["received_bytes_per_second"] > 6000 * writer["requests_per_second"]
    assert (watcher["user"], watcher["watches"], watcher["writes_per_second"]) == ("bob", 3, 0)
    assert watcher["errors_per_second"] == pytest.approx(watcher["requests_per_second"])
    assert (report["prefixes"][0]["key_text"], report["prefixes"][0]["watches"]) == ("/app/jobs/", 2)
    assert [(row["user"], row["watches"]) for row in report["watches"]] == [("bob", 2), ("bob", 1)]
    assert text.code == 0
    assert b"      2  /app/jobs/  127.0.0.1  bob" in text.out
    assert b"\x1b" not in text.out
    assert b"hidden" not in text.out
    until(lambda: not json.loads(top(cluster, "-w=json").out)["watches"], "the watches to end")


def test_only_root_may_look(cluster):
    outcome = top(cluster, user="ada")
    assert (outcome.code, outcome.out) == (1, b"")
    assert "permission denied" in outcome.error_text


def test_a_terminal_is_refreshed_and_restored(cluster):
    words = ("top", "--interval=0.1s", "--user=root:secret", f"--endpoints={cluster.members[0].url}")
    with Terminal(sys.executable, "-m", "etcdctl_py", *words, *cluster.flags) as terminal:
        for _ in range(2):
            terminal.expect("Requests a second")
        terminal.press(b"\x03")
        terminal.finish()
    assert "\x1b[?1049l" in terminal.text
    assert "Traceback" not in terminal.text


def test_a_member_that_is_down_is_named(cluster):
    cluster.members[2].kill()
    try:
        outcome = top(cluster)
    finally:
        cluster.members[2].start()
        until(lambda: top(cluster).code == 0, "the learner to answer again")
    assert outcome.code == 1
    assert b"Not counted: n3: " in outcome.out
    assert b"n2 " in outcome.out.splitlines()[0]


@pytest.mark.parametrize("flag", ["--interval=0s", "--interval=2m", "--depth=-1", "--limit=-1", "--sort=x"])
def test_bad_flags(flag):
    outcome = run_ours("top", flag, "--endpoints=unix:///nowhere")
    assert outcome.code == 128
    assert flag.partition("=")[0] in outcome.error_text


def test_on_etcd_it_says_what_to_use(tmp_path, other_programs):
    with running_etcd(tmp_path) as address:
        outcome = run_ours("top", f"--endpoints={address}")
    assert outcome.code == 1
    assert "top needs a member of miniraft" in outcome.error_text
    assert "miniraft du" in outcome.error_text
