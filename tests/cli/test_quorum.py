"""The sentence for a lost quorum says only what the members' reports show."""

import pytest

from miniraft.cli.quorum import MemberReport, explain
from miniraft.client import messages as pb


def report(number, connected=None, leader=0, cluster_id=1):
    status = pb.StatusResponse(
        header=pb.ResponseHeader(member_id=number, cluster_id=cluster_id), leader=leader
    )
    return MemberReport(status, {voter: f"n{voter}" for voter in range(1, 6)}, connected)


def test_members_are_counted_by_their_endpoints_or_else_by_their_peers():
    step = "Start or reconnect n3, n4, n5. If they are running, read their logs."
    assert explain([report(1), report(2), None, None, None]) == ("2 of 5 members are up; 3 are needed", step)
    assert explain([report(1, {2})]) == ("2 of 5 members are connected; 3 are needed", step)


def test_a_leader_that_is_named_but_not_connected_counts_as_missing():
    step = explain([report(1, {2}, leader=3)]).next_step
    assert step == "Start or reconnect n3, n4, n5. If they are running, read their logs."


def test_members_that_are_up_are_not_blamed():
    assert explain([report(number) for number in range(1, 6)]).sentence.startswith(
        "5 of 5 members are up, but"
    )


@pytest.mark.parametrize("endpoints", [(1, 2, 3), (1, 2, 3, 4, 5)])
def test_the_sides_of_a_partition_are_not_added_up(endpoints):
    peers = {1: {2}, 2: {1}, 3: {4}, 4: {3}, 5: set()}
    reports = [report(number, peers[number]) for number in endpoints]
    assert explain(reports).sentence == "no endpoint reaches more than 2 of 5 members; 3 are needed"
    assert "have not elected" in explain([report(1, {2, 3}), *reports[1:]]).sentence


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
