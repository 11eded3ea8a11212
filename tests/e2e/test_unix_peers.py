"""Peers connected by Unix sockets: unix://n1:1 is the file n1:1 in the working directory, as in etcd."""

import pytest

from miniraft.pb.rpc_pb2 import MemberAddRequest, MemberAddResponse, PutRequest, PutResponse
from tests.support.member_processes import Processes, initial_cluster
from tests.support.patience import PATIENCE_SECONDS
from tests.support.waiting import retry_until


@pytest.mark.slow
@pytest.mark.parametrize(("scheme", "flags"), [("unix", []), ("unixs", ["--peer-auto-tls"])])
def test_three_members_on_unix_sockets(tmp_path, monkeypatch, scheme, flags):
    monkeypatch.chdir(tmp_path)
    with Processes(tmp_path) as processes:
        members = [processes.new(f"n{number}") for number in (1, 2, 3)]
        for member in members:
            member.peer_url = f"{scheme}://{member.name}:1"
        first, second, third = members
        for member in members[:2]:
            member.start(initial_cluster(first, second), "new", *flags)
        first.call("KV/Put", PutRequest(key=b"k", value=b"v"), PutResponse, timeout=PATIENCE_SECONDS)
        retry_until(lambda: second.keys() == {b"k": b"v"}, "the write on the other member")

        added = MemberAddRequest(peerURLs=[third.peer_url])
        # Refused until the members have been connected for a while.
        retry_until(lambda: first.call("Cluster/MemberAdd", added, MemberAddResponse), "a third member")
        third.start(initial_cluster(*members), "existing", *flags)
        retry_until(lambda: third.keys(serializable=True) == {b"k": b"v"}, "the write on the new member")
