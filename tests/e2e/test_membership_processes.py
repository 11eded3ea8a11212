"""Member processes are added, removed and replaced while a client writes."""

import re
import shutil
import subprocess
import sys
import time

import pytest

from miniraft.pb.rpc_pb2 import (
    MemberAddRequest,
    MemberAddResponse,
    MemberPromoteRequest,
    MemberPromoteResponse,
    MemberRemoveRequest,
    MemberRemoveResponse,
)
from tests.e2e.joining import add, join, once_healthy
from tests.support.member_processes import Processes, Writer, initial_cluster, wait_for_leader
from tests.support.patience import PATIENCE_SECONDS
from tests.support.waiting import retry_until

pytestmark = pytest.mark.real_time


@pytest.fixture
def processes(tmp_path):
    with Processes(tmp_path) as made:
        yield made


def remove(contact, member_id):
    request = MemberRemoveRequest(ID=member_id)
    return once_healthy(lambda: contact.call("Cluster/MemberRemove", request, MemberRemoveResponse))


def id_of(contact, target):
    return next(member.ID for member in contact.members() if list(member.peerURLs) == [target.peer_url])


@pytest.mark.slow
def test_one_member_grows_to_five_and_shrinks_back_under_load(processes):
    members = [processes.new(f"n{number}") for number in range(1, 6)]
    n1, n2, n3, n4, n5 = members
    n1.start(initial_cluster(n1), "new", "--snapshot-count", "100", "--snapshot-catchup-entries", "50")
    retry_until(n1.status, "n1 is up")
    with Writer([n1]) as writer:
        writer.wait_for_more(201, "the log is compacted, so joining needs a snapshot")
        join(n1, n2, [n1])
        writer.members.append(n2)
        join(n2, n3, [n1, n2])
        # The fourth joins as a learner and is promoted through a follower.
        added = add(n1, n4, is_learner=True).member
        assert added.isLearner
        assert not added.name
        n4.start(initial_cluster(n1, n2, n3, n4), "existing")
        retry_until(
            lambda: id_of(n1, n4) and all(member.name for member in n1.members()), "the learner is up"
        )
        leader = n1.status().leader
        follower = next(m for m in (n1, n2, n3) if m.status().header.member_id != leader)
        promote = MemberPromoteRequest(ID=added.ID)

        def promoted():
            return follower.call("Cluster/MemberPromote", promote, MemberPromoteResponse).members

        assert not any(member.isLearner for member in retry_until(promoted, "the learner is in sync"))
        join(n3, n5, [n1, n2, n3, n4])
        writer.members += [n3, n4, n5]
        writer.wait_for_more(201, "five members accept writes")
        assert len(n5.members()) == 5

        # Shrink back to one member, removing the leader each time.
        running = list(members)
        for _ in range(4):
            leaving = wait_for_leader(running)
            leader_id = leaving.status().header.member_id
            writer.members = [m for m in running if m is not leaving]
            contact = leaving if len(running) == 2 else writer.members[0]
            remove(contact, leader_id)
            running.remove(leaving)
            assert leaving.process.wait(PATIENCE_SECONDS) == 0
            assert "permanently removed" in leaving.log() or "has been removed" in leaving.log()
        writer.wait_for_more(21, "the last member accepts writes alone")
    (last,) = running
    assert [member.name for member in last.members()] == [last.name]
    writer.assert_nothing_lost(last)
    assert "quorum 1→2 of 2 voters" in n1.log()


@pytest.mark.slow
def test_a_replaced_member_cannot_return_with_its_old_data(processes):
    n1, n2, n3 = members = [processes.new(f"n{number}") for number in (1, 2, 3)]
    for member in members:
        member.start(initial_cluster(*members))
    for member in members:
        retry_until(member.status, f"{member.name} is up")
    with Writer([n1, n2]) as writer:
        writer.wait_for_more(51, "writes are acknowledged")
        old_id = id_of(n1, n3)
        n3.kill()
        saved = n3.data.with_name("n3-saved")
        shutil.copytree(n3.data, saved)
        shutil.rmtree(n3.data)
        # Started under its old name without data, it exits with an error that names the command to run.
        n3.start(initial_cluster(*members))
        assert n3.process.wait(PATIENCE_SECONDS) == 1
        assert f"member remove {old_id:x}" in n3.log_since_start()
        assert [member.ID for member in remove(n1, old_id).members] == sorted(
            member.ID for member in n1.members()
        )
        join(n1, n3, [n1, n2])
        assert id_of(n1, n3) != old_id
        retry_until(lambda: n3.status().leader, "n3 follows")
        # With its old data it has the removed ID and must exit.
        n3.kill()
        shutil.rmtree(n3.data)
        shutil.copytree(saved, n3.data)
        n3.start(initial_cluster(*members))
        assert n3.process.wait(PATIENCE_SECONDS) == 0
        assert "has been removed" in n3.log_since_start()
    writer.assert_nothing_lost(n1)
    writer.assert_nothing_lost(n2, serializable=True)


@pytest.mark.slow
@pytest.mark.parametrize("flags", [(), ("--self-heal",)], ids=["by flags", "self-healing"])
def test_members_start_with_what_member_add_prints_beside_others_that_have_not_started(processes, flags):
    first, *learners, voter = [processes.new(f"n{number}") for number in range(1, 5)]
    first.start(initial_cluster(first), "new", "--max-learners=2", *flags)
    retry_until(first.members, "n1 serves")
    printed = {}
    for member in (*learners, voter):
        role = () if member is voter else ("--learner",)
        adding = (f"--endpoints={first.client}", "member", "add", member.name, *role)
        output = subprocess.check_output(
            [sys.executable, "-m", "etcdctl_py", *adding, f"--peer-urls={member.peer_url}"], text=True
        )
        printed[member] = re.search('ETCD_INITIAL_CLUSTER="(.*)"', output)[1]
    assert [sum(part[0] == "=" for part in value.split(",")) for value in printed.values()] == [0, 1, 2]
    for member in (voter, learners[1]):
        member.start(printed[member], "existing", *flags)
        retry_until(member.status, f"{member.name} serves")
    retry_until(lambda: sorted(member.name for member in voter.members()) == ["", "n1", "n3", "n4"], "names")


def test_membership_changes_that_risk_the_quorum_are_refused(processes):
    n1, n2 = processes.new("n1"), processes.new("n2")
    n1.start(initial_cluster(n1))
    retry_until(n1.status, "n1 is up")
    own_id = id_of(n1, n1)
    not_started = ("UNKNOWN", "etcdserver: re-configuration failed due to not enough started members")
    assert n1.fails("Cluster/MemberRemove", MemberRemoveRequest(ID=own_id)) == not_started
    assert n1.fails("Cluster/MemberRemove", MemberRemoveRequest(ID=4711)) == (
        "NOT_FOUND",
        "etcdserver: member not found",
    )
    add(n1, n2)
    third = MemberAddRequest(peerURLs=["http://127.0.0.1:1"])
    assert n1.fails("Cluster/MemberAdd", third) == not_started
    before_connection = time.monotonic()
    n2.start(initial_cluster(n1, n2), "existing")
    retry_until(lambda: all(member.name for member in n1.members()), "n2 is up")
    # Learners may be added without a started majority, and removed at any time.
    learner = once_healthy(
        lambda: n1.call(
            "Cluster/MemberAdd",
            MemberAddRequest(peerURLs=third.peerURLs, isLearner=True),
            MemberAddResponse,
        )
    ).member
    assert time.monotonic() - before_connection >= 5, "a younger connection does not count as healthy"
    assert n2.fails("Cluster/MemberPromote", MemberPromoteRequest(ID=learner.ID)) == (
        "FAILED_PRECONDITION",
        "etcdserver: can only promote a learner member which is in sync with leader",
    )
    assert n2.fails("Cluster/MemberPromote", MemberPromoteRequest(ID=own_id)) == (
        "FAILED_PRECONDITION",
        "etcdserver: can only promote a learner member",
    )
    n1.call("Cluster/MemberRemove", MemberRemoveRequest(ID=learner.ID), MemberRemoveResponse)
    n2.kill()
    retry_until(lambda: not n1.status().leader, "n1 has noticed the loss")
    assert n1.fails("Cluster/MemberAdd", third) == ("UNAVAILABLE", "etcdserver: unhealthy cluster")
    assert "refused to add a member, to protect the quorum" in n1.log()
