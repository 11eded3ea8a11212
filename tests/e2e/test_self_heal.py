"""--self-heal on a cluster that was bootstrapped without it."""

import shutil

import pytest

from miniraft.pb.rpc_pb2 import MemberAddRequest, MemberAddResponse, PutRequest, PutResponse
from tests.support.member_processes import Processes, initial_cluster
from tests.support.waiting import retry_until

pytestmark = pytest.mark.slow


def test_existing_directories_heal_and_grow_and_a_member_added_by_hand_stays(tmp_path):
    with Processes(tmp_path) as processes:
        *first, grown, by_hand = (processes.new(f"n{number}") for number in range(1, 6))
        n1, n2, _ = first

        def listed():
            return {member.name: (member.ID, member.isLearner) for member in n2.members()}

        for member in first:
            member.start(initial_cluster(*first), "new", "--strict-reconfig-check=false")
        for member in first:
            retry_until(
                lambda member=member: member.call("KV/Put", PutRequest(key=b"a"), PutResponse), "a put"
            )
        n1.call("Cluster/MemberAdd", MemberAddRequest(peerURLs=[by_hand.peer_url]), MemberAddResponse)
        by_hand.start(initial_cluster(*first, by_hand), "existing", "--self-heal")
        retry_until(by_hand.keys, "the member that was added by hand")
        before = retry_until(listed, "the members")
        for member in (*first, by_hand):
            member.kill()
        shutil.rmtree(n1.data)
        for member in (*first, grown, by_hand):
            member.start(initial_cluster(*first, grown), "new", "--self-heal")
        for member in (n1, grown):
            assert retry_until(member.keys, lambda: n1.log()[-2000:]) == {b"a": b""}
        after = retry_until(
            lambda: (now := listed()) and not any(member[1] for member in now.values()) and now, "voters"
        )
        assert sorted(after) == ["n1", "n2", "n3", "n4", "n5"]
        assert [name for name in sorted(before) if before[name] != after[name]] == ["n1"]
