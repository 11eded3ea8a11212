"""The ways to a running member that need only its directory."""

import shutil
import subprocess
import sys

import pytest

from miniraft.client import UnavailableError
from miniraft.embed import EmbeddedEtcd, EmbedError, check_ready, connect, new_secret
from miniraft.embed.directory import MemberDirectory
from tests.embed.helpers import addresses, member_of, wait_until_not_ready
from tests.support.patience import PATIENCE_SECONDS
from tests.support.real_etcd import real_binary
from tests.support.requirements import needs_linux

pytestmark = needs_linux("finds processes in /proc")


@pytest.mark.parametrize("visit", [connect, check_ready])
def test_a_visitor_starts_and_writes_nothing(tmp_path, visit):
    with pytest.raises(EmbedError, match="does not exist: name the directory"):
        visit(tmp_path / "data")
    with pytest.raises(EmbedError, match=r"no member runs in .*: start the program"):
        visit(tmp_path)
    assert list(tmp_path.iterdir()) == []


@pytest.mark.slow
def test_a_visitor_finds_the_member_without_its_tmp_and_does_not_keep_it(tmp_path):
    directory = MemberDirectory(tmp_path / ("a name, too long for a socket " * 3))
    with EmbeddedEtcd(directory.root):
        before = member_of(directory.root), directory.read_settings()
        assert check_ready(directory.root, wait=PATIENCE_SECONDS) == 0
        wait_until_not_ready(directory.root, "can lose 0 of its members, not 1: that needs more members", 1)
        shutil.rmtree(directory.socket.parent, ignore_errors=True)  # as if it were cleaned, or private
        client = connect(directory.root)
        assert client.within(PATIENCE_SECONDS).put("k", "v").revision == 2
        assert (member_of(directory.root), directory.read_settings()) == before
    with client, pytest.raises(UnavailableError):
        client.within(0.3).get("k")
    assert member_of(directory.root) is None
    shutil.rmtree(directory.socket.parent)


@pytest.mark.slow
@pytest.mark.programs
def test_both_etcdctls_reach_a_member_whose_address_only_the_others_know(tmp_path):
    members = {"a": addresses("a")["a"].replace("127.0.0.1", "behind-nat.invalid")}
    script = 'eval "$("$0" -m miniraft embed env "$1")" && shift && "$@" get k --print-value-only'
    with EmbeddedEtcd(tmp_path, name="a", members=members, secret=new_secret()) as etcd:
        etcd.client.within(PATIENCE_SECONDS).put("k", "v")
        for etcdctl in ([sys.executable, "-m", "etcdctl_py"], [real_binary("etcdctl")]):
            command = ["sh", "-c", script, sys.executable, tmp_path, *etcdctl, "--dial-timeout=60s"]
            assert subprocess.check_output([*command, "--command-timeout=60s"], text=True) == "v\n"
