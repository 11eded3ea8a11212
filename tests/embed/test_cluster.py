"""Embedded members as a cluster. Few stories, because each start of a member costs half a second."""

import functools
import os
import re
import shutil
import ssl
import subprocess
import sys
import time
from pathlib import Path

import pytest

from miniraft.client import Client, EtcdError, UnavailableError
from miniraft.embed import EmbeddedEtcd, EmbedError, check_ready, new_secret
from tests.client.relay import Relay
from tests.documentation.pages import recipe
from tests.embed.helpers import addresses, log_of, member_of, wait_until_none_is_left, wait_until_not_ready
from tests.support.patience import PATIENCE_SECONDS
from tests.support.requirements import needs_linux
from tests.support.waiting import until

pytestmark = [pytest.mark.slow, needs_linux("finds processes in /proc")]


def error_of(client):
    try:
        return str(client.within(0.3).get("k"))
    except UnavailableError as failure:
        return str(failure)


class Instances:
    """The instances a to d of a program, all in this process."""

    def __init__(self, directory):
        self.directory, self.secret, self.addresses = directory, new_secret(), addresses("abcd")
        self.running = {}

    def make(self, name, names, **changed):
        members = {name: self.addresses[name] for name in names}
        arguments = {"folder": self.directory / name, "name": name, "members": members, "secret": self.secret}
        return EmbeddedEtcd(**arguments | changed)

    def start(self, name, names, **changed):
        """As when gunicorn reloads, the new worker enters before the old one leaves."""
        etcd = self.make(name, names, **changed)
        etcd.start()
        self.stop(name)
        self.running[name] = etcd

    def stop(self, *names):
        for name in names:
            if name in self.running:
                self.running.pop(name).stop()

    def client(self, name):
        return self.running[name].client.within(PATIENCE_SECONDS)

    def wait_for_voters(self, name, names):
        def voters():
            members = self.client(name).cluster.members()
            return "".join(sorted(member.name for member in members if not member.is_learner))

        until(
            lambda: voters() == names, lambda: f"the voters are {voters()}: {log_of(self.directory / name)}"
        )

    def expect_refusal(self, name, names, pattern, **changed):
        """A start waits only briefly for the others. If they answer later, requests have the error."""
        try:
            with self.make(name, names, **changed) as etcd:
                until(lambda: re.search(pattern, error_of(etcd.client)), lambda: error_of(etcd.client))
        except EmbedError as refusal:
            assert re.search(pattern, str(refusal))  # noqa: PT017

    def wait_for_error(self, name, words):
        until(lambda: words in error_of(self.client(name)), lambda: error_of(self.client(name)))


@pytest.fixture
def instances(tmp_path):
    made = Instances(tmp_path)
    yield made
    made.stop(*made.running)
    wait_until_none_is_left(tmp_path)


def test_a_cluster_grows_from_one_member_changes_and_survives_the_loss_of_its_majority(instances, tmp_path):
    with EmbeddedEtcd(tmp_path / "a") as alone:
        alone.client.within(PATIENCE_SECONDS).put("k", "v")
    instances.start("a", "abc")
    instances.wait_for_error("a", f"b ({instances.addresses['b']}) does not answer; c (")
    instances.start("b", "abc")
    instances.start("c", "abc")
    instances.wait_for_voters("c", "abc")
    assert check_ready(tmp_path / "c", can_lose=1, wait=PATIENCE_SECONDS) == 1
    check_that_only_the_secret_gives_access(instances, tmp_path)
    check_that_mistakes_are_refused(instances, tmp_path)

    # d takes the place of c, which runs on with the old list.
    instances.start("d", "abd")
    instances.start("a", "abd")
    instances.wait_for_error("d", "d is not a member of the cluster of a, b, c")
    instances.start("b", "abd")
    instances.wait_for_voters("d", "abd")
    instances.wait_for_error("c", "c is not a member of the cluster of a, b, d")

    instances.stop("c", "a")
    wait_until_not_ready(tmp_path / "b", "the cluster can lose 0 of its members, not 1: start a", can_lose=1)
    instances.stop("d")
    wait_until_not_ready(tmp_path / "b", "there is no majority")
    instances.wait_for_error("b", "there is no majority, only 1 of the 3 members that have joined: a (")
    instances.wait_for_error("b", "Create the file force-new-cluster")
    instances.stop("b")
    (tmp_path / "b" / "force-new-cluster").touch()
    instances.start("b", "abd")
    shutil.rmtree(tmp_path / "a")
    instances.start("a", "abd")
    assert instances.client("a").get("k").text == "v"
    instances.expect_refusal("d", "abd", "another cluster than that of a .* move the directory away")


def test_a_backup_is_restored_as_the_manual_says(instances, tmp_path):
    with EmbeddedEtcd(tmp_path / "lost") as lost:
        lost.client.within(PATIENCE_SECONDS).put("k", "v")
        parts = lost.client.within(PATIENCE_SECONDS).maintenance.snapshot()
        (tmp_path / "backup.db").write_bytes(b"".join(parts))
    words = recipe("recovery.md", "etcdutl-py snapshot restore backup.db").split()[1:]
    subprocess.run([sys.executable, "-m", "miniraft.tools.migrate.etcdutl", *words], cwd=tmp_path, check=True)
    instances.start("a", "ab")
    instances.start("b", "ab", folder=tmp_path / "data")
    assert instances.client("a").get("k").text == "v"


def check_that_only_the_secret_gives_access(instances, directory):
    script = 'eval "$("$0" -m miniraft embed env "$1")" && "$0" -m etcdctl_py endpoint health --cluster'
    tools = subprocess.run(
        ["sh", "-c", script, sys.executable, directory / "a"], capture_output=True, text=True
    )
    assert (tools.stdout + tools.stderr).count("is healthy") == 3, tools.stderr

    member = instances.client("a").cluster.members()[0]
    without_certificate = ssl.create_default_context(cafile=directory / "a" / "embed" / "ca.crt")
    stranger = Client(member.client_urls, ssl_context=without_certificate)
    with stranger, pytest.raises(EtcdError, match="certificate"):
        stranger.get("k")

    files = [Path(f"/proc/{member_of(directory / 'a')}/cmdline"), *(directory / "a" / "embed").iterdir()]
    digits = os.fsencode(instances.secret.partition("-")[2])
    assert [file for file in files if file.is_file() and digits in file.read_bytes()] == []


def check_that_mistakes_are_refused(instances, directory):
    with EmbeddedEtcd(directory / "other") as other:  # a directory without data would give way to any cluster
        other.client.within(PATIENCE_SECONDS).put("k", "v")
    newcomer = functools.partial(instances.expect_refusal, "d", "abcd")
    newcomer("secret differs from that of a .*: give all instances the same", secret=new_secret())
    newcomer("another cluster than that of a .*: correct the directory", folder=directory / "other")
    for words, mistake in {  # which the directory alone reveals
        "which has another secret: correct the secret": instances.make("a", "abc", secret=new_secret()),
        "has the data of a, .*: correct the name 'b'": instances.make("b", "abc", folder=directory / "a"),
        "give name=, members= and secret= as before": EmbeddedEtcd(directory / "a"),
    }.items():
        with pytest.raises(EmbedError, match=words):
            mistake.start()


@pytest.fixture
def nat():
    with Relay(addresses("c")["c"]) as relay:
        yield relay


def test_a_member_is_moved_only_to_where_it_answers_also_behind_nat(instances, nat):
    def addresses_listed():
        return {
            member.name: member.peer_urls[0].removeprefix("https://") for member in client.cluster.members()
        }

    right = {name: instances.addresses[name] for name in "abc"}
    for name in "abc":
        instances.start(name, "abc")
    instances.wait_for_voters("a", "abc")
    instances.stop("c")
    instances.addresses |= addresses("b") | {"c": nat.address}  # b goes there, and c does not yet
    instances.start("a", "abc")
    instances.start("b", "abc")
    client = instances.client("a")
    until(lambda: addresses_listed()["b"] == instances.addresses["b"], addresses_listed)
    time.sleep(3)  # in which c would follow
    assert addresses_listed()["c"] == right["c"]
    instances.start("c", "abc", listen="{}:{}".format(*nat.target))
    until(lambda: addresses_listed()["c"] == nat.address, addresses_listed)
    instances.stop("b")
    assert instances.client("c").idempotent().put("k", "v").revision > 1
    assert nat.connections
