"""The way up from a release before the last: stop all members, upgrade them, and start them again.

`first_release.py` has the format 1, whose release needs dependencies of its own.
"""

import sys

import pytest

from miniraft.datadir.layout import FORMAT
from tests.promises.releases import assert_local_cluster_continues, export, launcher
from tests.support.member_processes import Processes, Writer, initial_cluster, wait_for_leader
from tests.support.patience import PATIENCE_SECONDS
from tests.support.waiting import until

pytestmark = [pytest.mark.programs, pytest.mark.slow]

FIRST_RELEASES = {2: "965372b", 3: "8ce5d93", 4: "b5d33a54", 5: "6b634f15", 6: "ddc585ad"}  # by format
WITH_THE_OLD_PROTOCOL = "d48ce450"  # 0.11.10, which sends no protocol number
TODAY = (sys.executable,)


def start(members, release, everyone):
    for member in members:
        member.launcher = release
        member.start(initial_cluster(*everyone))


def stop(members):
    for member in members:
        member.process.terminate()
    for member in members:
        member.process.wait(PATIENCE_SECONDS)


def write(members, prefix):
    wait_for_leader(members)
    with Writer(members, prefix) as writer:
        until(lambda: len(writer.acknowledged) >= 20, "writes to be acknowledged")
    return writer


@pytest.mark.parametrize("number", FIRST_RELEASES)
def test_a_stopped_cluster_of_each_format_continues(tmp_path, number):
    with Processes(tmp_path) as processes:
        members = [processes.new(name) for name in ("n1", "n2", "n3")]
        start(members, launcher(export(FIRST_RELEASES[number], tmp_path / "release")), members)
        before = write(members, b"before")
        stop(members)
        assert (members[0].data / "member" / "format").read_text() == f"miniraft {number}\n"
        start(members, TODAY, members)
        after = write(members, b"after")
        for member in members:
            before.assert_nothing_lost(member)
            after.assert_nothing_lost(member)
            assert (member.data / "member" / "format").read_text() == FORMAT
            assert "data-differs" not in member.log()


def test_a_rolling_upgrade_is_refused_on_both_sides_with_a_link_to_the_steps(tmp_path):
    with Processes(tmp_path) as processes:
        members = first, *others = [processes.new(name) for name in ("n1", "n2", "n3")]
        start(members, launcher(export(WITH_THE_OLD_PROTOCOL, tmp_path / "release")), members)
        before = write(members, b"before")
        stop([first])
        start([first], TODAY, members)
        for member in members:
            until(lambda member=member: "upgrade.md#from-an-older-release" in member.log(), member.log)
        meanwhile = write(others, b"meanwhile")
        stop(members)
        start(members, TODAY, members)
        wait_for_leader(members)
        for writer in (before, meanwhile):
            writer.assert_nothing_lost(first)


@pytest.mark.parametrize("number", [3, 4, 6])
def test_a_local_cluster_continues(tmp_path_factory, tmp_path, number):
    release = export(FIRST_RELEASES[number], tmp_path_factory.mktemp("old") / "release")
    assert_local_cluster_continues(launcher(release), tmp_path)
