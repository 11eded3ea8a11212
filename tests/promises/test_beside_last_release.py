"""Members of a recent release and today's work in one cluster, whichever of them leads."""

import grpc
import pytest

from miniraft.pb import rpc_pb2 as rpc
from tests.promises.releases import export, launcher
from tests.support.member_processes import Processes, initial_cluster, wait_for_leader
from tests.support.waiting import retry_until

pytestmark = pytest.mark.programs

LAST_RELEASES = ("ddc585ad", "9aec3d92", "5ba8d1e0")


def put(member, key):
    member.call("KV/Put", rpc.PutRequest(key=key), rpc.PutResponse)


@pytest.mark.parametrize("release", LAST_RELEASES)
def test_they_forward_writes_change_the_members_and_elect_each_other(tmp_path, release):
    with Processes(tmp_path) as processes:
        members = old, new, added = [processes.new(name) for name in ("old", "new", "added")]
        old.launcher = added.launcher = launcher(export(release, tmp_path / "release"))

        def start(member):
            listed = members if member is added else (old, new)
            state = "existing" if member is added else "new"
            member.start(initial_cluster(*listed), state, "--strict-reconfig-check=false")

        def is_promoted():
            try:
                new.call("Cluster/MemberPromote", promotion, rpc.MemberPromoteResponse)
            except grpc.RpcError as error:
                if "in sync with leader" not in error.details():
                    raise
                return False
            return True

        def leads(member):
            request = rpc.MoveLeaderRequest(targetID=member.status().header.member_id)
            wait_for_leader(members).call("Maintenance/MoveLeader", request, rpc.MoveLeaderResponse)
            return member.is_leader()

        start(old)
        start(new)
        addition = rpc.MemberAddRequest(peerURLs=[added.peer_url], isLearner=True)
        answer = new.call("Cluster/MemberAdd", addition, rpc.MemberAddResponse)
        promotion = rpc.MemberPromoteRequest(ID=answer.member.ID)
        old.members()  # it has applied the addition
        start(added)
        added.status()
        retry_until(is_promoted, "the learner to catch up")  # the answer needs the word of an old member

        for leader, follower in ((old, new), (new, old)):
            retry_until(lambda leader=leader: leads(leader), f"{leader.name} to lead")
            for when in (b"before", b"after"):
                put(follower, b"%s a restart of %s" % (when, follower.name.encode()))
                follower.kill()
                start(follower)
                follower.status()
        assert [pair.version for pair in new.pairs()] == [1] * 4
        assert not any(text in member.log() for member in members for text in ("old copy", "stale copy"))
