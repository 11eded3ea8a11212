"""Disaster recovery: two of three members lose their disks, the third continues alone with
--force-new-cluster, and the cluster grows back to three."""

import shutil
import subprocess

import pytest

from tests.e2e.joining import join
from tests.support.member_processes import Processes, Writer, initial_cluster, wait_for_leader
from tests.support.patience import PATIENCE_SECONDS
from tests.support.real_etcd import real_binary
from tests.support.waiting import retry_until

pytestmark = pytest.mark.programs


@pytest.fixture
def processes(tmp_path):
    with Processes(tmp_path) as made:
        yield made


def etcdctl(member, *words):
    command = [str(real_binary("etcdctl")), f"--endpoints={member.client}", *words]
    done = subprocess.run(command, capture_output=True, text=True, timeout=PATIENCE_SECONDS)
    assert done.returncode == 0, done.stderr
    return done.stdout


def test_recovery_after_losing_two_of_three_members(processes):
    members = [processes.new(f"n{number}") for number in (1, 2, 3)]
    for member in members:
        member.start(initial_cluster(*members))
    leader = wait_for_leader(members)
    lost = [member for member in members if member is not leader]
    # Kill all three at the same moment, with writes in progress.
    with Writer([leader]) as writer:
        writer.wait_for_more(301, "writes are acknowledged")
        for member in (leader, *lost):
            member.process.kill()
    for member in (leader, *lost):
        member.kill()
    acknowledged = dict(writer.acknowledged)
    old_data = shutil.copytree(lost[0].data, lost[0].data.with_name("saved"))
    for member in lost:
        shutil.rmtree(member.data)

    # Alone, the member waits for a majority; with the flag it continues without the others.
    leader.start(initial_cluster(*members))
    retry_until(lambda: "waiting for a majority" in leader.log_since_start(), "it waits for the others")
    leader.kill()
    leader.start(initial_cluster(*members), "new", "--force-new-cluster")
    assert [member.name for member in retry_until(leader.members, "it serves")] == [leader.name]
    writer.assert_nothing_lost(leader)
    listed = etcdctl(leader, "member", "list")
    assert listed.count("\n") == 1
    assert f"started, {leader.name}, {leader.peer_url}" in listed
    etcdctl(leader, "put", "alone", "yes")
    assert '"msg":"forcing restart member"' in leader.log_since_start()

    # Restart without the flag; the lost members rejoin as new ones.
    leader.kill()
    leader.start(initial_cluster(leader))
    retry_until(leader.members, "it serves without the flag")
    join(leader, lost[0], [leader])
    join(leader, lost[1], [leader, lost[0]])
    etcdctl(leader, "put", "three", "again")
    revision = leader.status().header.revision
    assert len({member.hash_kv(revision) for member in members}) == 1
    for member in members:
        found = member.keys()
        assert {key: found.get(key) for key in acknowledged} == acknowledged
        assert (found[b"alone"], found[b"three"]) == (b"yes", b"again")

    # With the flag left in the command line, a restart would remove the others. The flag counts again after
    # the start without it, so the member refuses to start.
    leader.kill()
    leader.start(initial_cluster(*members), "existing", "--force-new-cluster")
    assert leader.process.wait(PATIENCE_SECONDS) == 1
    assert "omit the flag" in leader.log_since_start()
    leader.start(initial_cluster(*members), "existing")
    retry_until(lambda: len(leader.members()) == 3, "the cluster has three members")

    # A member restarted with its data from the old cluster finds out that it has been removed.
    lost[0].kill()
    shutil.rmtree(lost[0].data)
    shutil.copytree(old_data, lost[0].data)
    lost[0].start(initial_cluster(*members))
    assert lost[0].process.wait(PATIENCE_SECONDS) == 0
    assert "has been removed" in lost[0].log_since_start()
