"""When a member may stop during a rollout, and which pods it replaces."""

import pytest

from miniraft.member.healing.rollout import Pod, Rollout, awaited, stuck

READY, UNREADY, STOPPING = Pod(), Pod(unready_since="1"), Pod(is_stopping=True)


def waits_for(own, replicas, voters, *, silent=(), pods=None, has_waited=False):
    """Takes and returns the numbers of pods."""
    names = [f"db-{number}" for number in voters]
    following = [f"db-{number}" for number in voters if number not in silent]
    known = {f"db-{number}": pod for number, pod in (pods or {}).items()}
    found = awaited(f"db-{own}", Rollout("db", replicas), names, following, known, has_waited=has_waited)
    return [int(name[3:]) for name in found]


def test_a_member_stops_only_if_the_others_are_a_majority():
    assert waits_for(2, 3, range(3)) == []
    assert waits_for(2, 3, range(3), silent=[0], pods={0: READY}) == [0]
    assert waits_for(2, 3, range(3), pods={0: UNREADY}) == [0]
    assert waits_for(4, 5, range(5), silent=[0]) == []
    assert waits_for(4, 5, range(5), silent=[0, 2]) == [0, 2]


def test_it_waits_while_another_is_replaced():
    assert waits_for(2, 3, [1, 2]) == [0]
    assert waits_for(0, 3, [1, 2]) == []


@pytest.mark.parametrize("replicas", [0, 1, 2])
def test_it_does_not_wait_where_no_member_is_ever_spare(replicas):
    assert waits_for(0, replicas, range(replicas or 3), silent=[1]) == []


def test_it_does_not_count_on_members_that_are_scaled_away():
    assert waits_for(2, 3, range(5)) == [3, 4]
    assert waits_for(0, 1, range(3)) == [1, 2]
    assert waits_for(4, 3, range(5), silent=[0, 1]) == []  # the healer has it removed


def test_of_two_that_are_stopping_the_later_goes_first():
    both = {1: STOPPING, 2: STOPPING}
    assert waits_for(2, 3, range(3), pods=both) == [1]
    assert waits_for(2, 3, range(3), pods=both, has_waited=True) == []
    assert waits_for(1, 3, range(3), pods=both, has_waited=True) == [2]


BROKEN = Pod(revision="old", unready_since="7", trouble="CrashLoopBackOff")


@pytest.mark.parametrize(
    ("pod", "rollout", "is_stuck"),
    [
        (BROKEN, {}, True),
        (Pod(revision="old", unready_since="3"), {}, True),
        (Pod(revision="old", unready_since="7"), {}, False),
        (Pod(revision="old"), {}, False),
        (BROKEN._replace(revision="new"), {}, False),
        (BROKEN._replace(is_stopping=True), {}, False),
        (BROKEN, {"revision": ""}, False),
        (BROKEN, {"first_replaced": 1}, False),
    ],
)
def test_only_outdated_pods_that_serve_nobody_are_replaced(pod, rollout, is_stuck):
    pods = {"db-0": pod, "db-2": Pod(revision="new", created_at="5", unready_since="5")}
    assert stuck("db-2", Rollout("db", 3, "new")._replace(**rollout), pods) == ["db-0"] * is_stuck
