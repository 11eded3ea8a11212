"""A cluster of the previous releases is upgraded one member at a time, while it serves."""

import sys

import pytest

from miniraft.datadir.layout import FORMAT
from miniraft.pb.rpc_pb2 import HashRequest, HashResponse, MoveLeaderRequest, MoveLeaderResponse
from tests.promises.releases import LAST_RELEASE, assert_local_cluster_continues, export, launcher
from tests.support.member_processes import Processes, Writer, initial_cluster, wait_for_leader
from tests.support.patience import PATIENCE_SECONDS
from tests.support.values import incompressible
from tests.support.waiting import retry_until, until

pytestmark = pytest.mark.programs

SAME_FORMAT = "ddc585ad"  # the first release with today's directory format
PREVIOUS_RELEASE = "b5d33a54"  # format 4, the last that does not compress values
RELEASE_BEFORE = "8ce5d93"
TODAY = (sys.executable,)
# A member that misses 60 writes needs a snapshot.
FLAGS = ("--snapshot-count=20", "--snapshot-catchup-entries=5")
INSTALLED = "installed the snapshot from the leader"
# Today's members keep these plain, compressed, and cut into parts; the earlier ones know only the first.
PADDINGS = (b"", b"repeated " * 1000, incompressible(6500))


@pytest.fixture(scope="module")
def old(tmp_path_factory):
    return launcher(export(PREVIOUS_RELEASE, tmp_path_factory.mktemp("previous") / "release"))


@pytest.mark.parametrize("releases", [(RELEASE_BEFORE, PREVIOUS_RELEASE), (LAST_RELEASE,)], ids="-".join)
def test_members_are_upgraded_one_at_a_time_under_writes(releases, tmp_path):
    """Each release sends a snapshot to today's, and receives one."""
    launchers = [launcher(export(release, tmp_path / release)) for release in releases]
    older, old = launchers[0], launchers[-1]
    with Processes(tmp_path) as processes:
        members = first, second, third = [processes.new(name) for name in ("n1", "n2", "n3")]

        def start(member, release):
            member.launcher = release
            member.start(initial_cluster(*members), "new", *FLAGS)

        def wait_for_writes(count):
            target = len(writer.acknowledged) + count
            until(lambda: len(writer.acknowledged) >= target, "writes to be acknowledged")

        def restart(member, release, leader):
            """The other two serve meanwhile, and `leader` then sends the member a snapshot."""

            def leads():
                request = MoveLeaderRequest(targetID=leader.status().header.member_id)
                wait_for_leader(members).call("Maintenance/MoveLeader", request, MoveLeaderResponse)
                return leader.is_leader()

            retry_until(leads, f"{leader.name} to lead")
            member.process.terminate()
            member.process.wait(PATIENCE_SECONDS)
            writer.members = [other for other in members if other is not member]
            for _ in range(2):
                wait_for_writes(30)
                for other in writer.members:  # makes it commit its keyspace, which lets it cut its log
                    other.call("Maintenance/Hash", HashRequest(), HashResponse)
            installations = member.log().count(INSTALLED)
            start(member, release)
            until(lambda: member.log().count(INSTALLED) > installations, member.log)
            member.status()
            writer.members = [member]
            wait_for_writes(5)
            writer.members = members

        for member, release in ((first, older), (second, older), (third, old)):
            start(member, release)
        wait_for_leader(members)
        with Writer(members, paddings=PADDINGS) as writer:
            restart(first, TODAY, leader=second)
            restart(second, older, leader=first)
            restart(third, old, leader=first)
            restart(second, TODAY, leader=third)
            restart(third, TODAY, leader=first)
            restart(first, TODAY, leader=third)

        revision = wait_for_leader(members).status().header.revision
        assert len({member.hash_kv(revision) for member in members}) == 1
        for member in members:
            retry_until(lambda member=member: writer.assert_nothing_lost(member) is None, member.log)
            assert (member.data / "member" / "format").read_text() == FORMAT
            assert "Traceback" not in member.log()
            assert "damaged" not in member.log()

        first.kill()
        start(first, old)
        if LAST_RELEASE in releases:  # it has the same format
            retry_until(lambda: writer.assert_nothing_lost(first) is None, first.log)
        else:
            assert first.process.wait(PATIENCE_SECONDS) != 0
            assert f"has the layout {FORMAT.strip()!r}" in first.log()


def test_a_local_cluster_of_the_previous_release_continues(old, tmp_path):
    assert_local_cluster_continues(old, tmp_path)


def test_a_local_cluster_of_a_release_with_the_same_format_continues(tmp_path_factory, tmp_path):
    release = export(SAME_FORMAT, tmp_path_factory.mktemp("same") / "release")
    assert_local_cluster_continues(launcher(release), tmp_path)
