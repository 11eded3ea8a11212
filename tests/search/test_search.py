"""The first steps of each scenario, and that the search can fail. `python -m tests.search` goes deeper."""

from random import Random

import pytest

from tests.search.conditions import CONDITIONS
from tests.search.explore import search, walk
from tests.search.history import Violation
from tests.search.scenarios import SCENARIOS, Scenario
from tests.search.steps import SearchedCluster


@pytest.mark.slow
@pytest.mark.parametrize("name", SCENARIOS)
def test_no_execution_breaks_a_guarantee(name):
    outcome = search(SCENARIOS[name], SCENARIOS[name].quick_depth)
    assert not outcome.violation, str(outcome)
    assert outcome.states > 1


@pytest.mark.medium
@pytest.mark.parametrize(
    ("name", "violation"),
    [
        pytest.param("a commit stops at a change", "a write is lost", marks=pytest.mark.slow),
        pytest.param(
            "a candidate needs a majority of the voters that a removal leaves",
            "term 3 has two leaders",
            marks=pytest.mark.slow,
        ),
        ("a member gives up its turn only once", "no progress"),
        ("a member that doubts its leader grants pre-votes", "no progress"),
        ("a report is compared with the commit index", "a write is lost"),
        ("a heartbeat shows an entry of another term", "a write is lost"),
        ("a change is answered when the new voters know of it", "no progress"),
        ("a candidate learns of the commit from a vote request too", "no progress"),
        ("a stale member does not confirm its forwarded read", "a read is stale"),
        ("a leader accepts no number twice", "a request is applied twice"),
    ],
)
def test_the_search_finds_what_is_taken_out(name, violation):
    condition = CONDITIONS[name]
    with condition.taken_out():
        assert search(SCENARIOS[condition.noticed_by], max_depth=4).violation.startswith(violation)


def test_a_printed_execution_can_be_replayed():
    condition = CONDITIONS["a report is compared with the commit index"]
    scenario = SCENARIOS[condition.noticed_by]
    with condition.taken_out():
        execution = search(scenario, max_depth=2).execution
        with pytest.raises(Violation, match="a write is lost"):
            SearchedCluster(scenario).replay(execution)
    SearchedCluster(scenario).replay(execution)


def test_a_random_walk_finds_a_bug_too():
    condition = CONDITIONS["a stale member does not count for a commit"]
    with condition.taken_out():
        assert walk(SCENARIOS[condition.noticed_by], Random(1), walks=5, length=5).violation


def test_a_random_walk_ends_where_no_step_is_left():
    assert not walk(Scenario("nothing"), Random(1), walks=1, length=5).violation


def test_each_condition_is_still_in_the_code():
    for condition in CONDITIONS.values():
        assert condition.source_without()


def test_a_stale_member_is_told_by_a_voter_that_was_added_after_its_copy():
    """Otherwise its vote would elect c, which lacks the write that a and b have committed."""
    scenario = SCENARIOS["among ab, a adds the voter c: b is stale, a syncs late"]
    cluster = SearchedCluster(scenario)
    steps = (
        *("a crashes", "b times out; 1 wave in ab", "c times out", "c times out"),
        *("b times out; 1 wave in abc", "b times out; 9 waves in ab", "c times out"),
        *("b sends heartbeats; 5 waves in abc", "b takes a write; 3 waves in abc"),
        *("b is rolled back", "c times out; all in bc"),
    )
    state = cluster.replay((*scenario.beginning, *steps))
    b, c = (cluster.views[state.members[member_id]] for member_id in (2, 3))
    assert b.disk.is_catching_up
    assert not c.leads
