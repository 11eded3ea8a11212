"""The explanation of a lost quorum says only what the members' reports show."""

import pytest

from miniraft.cli.quorum import MemberReport, explain
from miniraft.client import messages as pb


def report(number, connected=None, leader=0, cluster_id=1):
    status = pb.StatusResponse(
        header=pb.ResponseHeader(member_id=number, cluster_id=cluster_id), leader=leader
    )
    return MemberReport(status, {voter: f"n{voter}" for voter in range(1, 6)}, connected)


def test_members_are_counted_by_their_endpoints_or_else_by_their_peers():
    assert explain([report(1), report(2), None, None, None]) == (
        "2 of 5 members are reachable from here; 3 are needed.",
        "n3, n4, n5 may be down, paused, or behind a network partition.",
        "Start or reconnect n3, n4, n5. If they are running, read their logs.",
    )
    assert explain([report(1, {2})]) == (
        "n1 reaches 2 of 5 members, counting itself; 3 are needed.",
        "n3, n4, n5 may be down or paused, or a network partition may have cut n1 off.",
        "To see which members answer, run 'etcdctl-py endpoint status' with all their endpoints.",
    )
    assert explain([report(1, {2}), report(2, {1})]).seen.startswith("n1, n2 reach 2 of 5 members")


def test_a_leader_that_is_named_but_not_connected_counts_as_missing():
    assert explain([report(1, {2}, leader=3)]).causes.startswith("n3, n4, n5 may be down")


def test_members_that_are_up_are_not_blamed():
    seen = explain([report(number) for number in range(1, 6)]).seen
    assert seen == "n1, n2, n3, n4, n5 have no leader, although 5 of 5 members seem to be up."


@pytest.mark.parametrize("endpoints", [(1, 2, 3), (1, 2, 3, 4, 5)])
def test_the_sides_of_a_partition_are_not_added_up(endpoints):
    peers = {1: {2}, 2: {1}, 3: {4}, 4: {3}, 5: set()}
    reports = [report(number, peers[number]) for number in endpoints]
    assert explain(reports).seen == "no endpoint reaches more than 2 of 5 members; 3 are needed."
    assert "have no leader, although" in explain([report(1, {2, 3}), *reports[1:]]).seen


@pytest.mark.parametrize(
    "reports",
    [
        [None],
        [report(1)],
        [report(1, {3}, leader=3)],
        [report(1, set(), leader=1)],
        [report(1, leader=3), *[None] * 4],
        [report(1, set()), report(2, set(), cluster_id=2)],
    ],
)
def test_nothing_is_claimed_without_evidence(reports):
    assert explain(reports) is None
