"""A stale member is recognised by a voter that it does not know, because that was added after the copy."""

import shutil

import pytest

from miniraft.pb.rpc_pb2 import MemberAddRequest, MemberAddResponse, PutRequest, PutResponse
from tests.support.committed import wait_until_committed
from tests.support.member_processes import Processes, initial_cluster, wait_for_leader
from tests.support.waiting import until

pytestmark = pytest.mark.slow

UNCHECKED = "--strict-reconfig-check=false"  # or the addition waits for five seconds of health


def put(member, key):
    member.call("KV/Put", PutRequest(key=key, value=b"value of " + key), PutResponse)


def test_its_vote_does_not_elect_a_new_voter_that_lacks_a_write(tmp_path):
    with Processes(tmp_path) as processes:
        a, b, c = (processes.new(name) for name in "abc")
        two = initial_cluster(a, b)
        for member in (a, b):
            member.start(two, "new", UNCHECKED)
        put(a, b"before the copy")
        wait_until_committed(b.data, b"value of before the copy")
        b.kill()
        copy = shutil.copytree(b.data, tmp_path / "copy")
        # Each start reports the member's position. The second report lies beyond the copy in any case.
        for key in (b"first", b"second"):
            b.kill()
            b.start(two, "new", UNCHECKED)
            put(b, key)

        a.call("Cluster/MemberAdd", MemberAddRequest(peerURLs=[c.peer_url]), MemberAddResponse)
        c.start(initial_cluster(a, b, c), "existing")
        put(c, b"with c")
        wait_until_committed(c.data, b"value of with c")
        c.kill()
        wait_for_leader([a, b])
        put(b, b"without c")

        a.kill()
        b.kill()
        shutil.rmtree(b.data)
        copy.rename(b.data)
        b.start(two)
        c.start(initial_cluster(a, b, c), "existing")
        until(lambda: "its data directory is a stale copy" in b.log_since_start(), b.log)

        a.start(two)
        for member in (a, b, c):
            assert member.keys()[b"without c"] == b"value of without c"
