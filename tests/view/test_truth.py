"""What the view's model and the terminal say, against what the simulated cluster has done."""

import itertools

import pytest

from miniraft.view.model.state import Answer, ClusterView, MemberView
from miniraft.view.terminal.render import _GREEN, render
from tests.view.outages import Outages, at_random, staged


def headline_of(view):
    return render(view, 200, 40)[1]


def check_headlines(outages):
    for moment in outages.moments:
        headline = headline_of(moment.view)
        assert ("no puts" not in headline) == moment.takes_puts, (moment.story, headline)
        assert headline.startswith(_GREEN) == moment.takes_puts, (moment.story, headline)
        assert moment.alarm in headline, (moment.story, headline)


def check_outcomes(outages):
    requests = [record for record in outages.cluster.model.history.all() if record["kind"] == "request"]
    for key in ("counter", "mine"):
        acknowledged = [put for put in requests if put["key"] == key and put["ok"]]
        unknown = [put for put in requests if put["key"] == key and put["unknown"]]
        assert len(acknowledged) <= outages.applied(key) <= len(acknowledged) + len(unknown), outages.story
        assert [put for put in acknowledged if put["time"] < outages.applied_ms[put["modRevision"]]] == []


@pytest.mark.medium
def test_staged_outages():
    outages = staged()
    check_headlines(outages)
    check_outcomes(outages)
    counts = outages.run.session.writes.state
    assert counts["acknowledged"] < outages.applied("counter") <= counts["acknowledged"] + counts["unknown"]
    for moment in outages.moments:
        assert ("quorum lost" in headline_of(moment.view)) == (not moment.takes_puts and not moment.alarm)


@pytest.mark.medium
@pytest.mark.parametrize(
    "seed", [*range(3), *(pytest.param(n, marks=pytest.mark.slow) for n in range(3, 15))]
)
def test_random_outages(seed):
    outages = at_random(seed)
    check_headlines(outages)
    check_outcomes(outages)


def test_a_put_that_exceeds_the_quota_may_be_applied_and_later_ones_are_refused():
    outages = Outages(seed=0, quota_bytes=20_000)
    answers = [outages.put(value="v" * 3000) for _ in range(10)]
    assert [answer["is_unknown"] for answer in answers if not answer["ok"]][:2] == [True, False]
    outages.settle()
    check_headlines(outages)
    check_outcomes(outages)


@pytest.mark.medium
def test_no_member_is_elected_if_only_a_stale_one_reaches_a_quorum():
    outages = Outages(seed=0, size=5)
    *others, stale = outages.leader_first()
    outages.command("kill", stale)
    outages.settle(others[0])
    for ends in itertools.combinations(others, 2):
        outages.cut(*ends)
    outages.settle()
    outages.bring_back(stale)
    outages.settle()
    assert not outages.moments[-1].takes_puts
    check_headlines(outages)


def test_the_playground_records_a_role_only_with_the_event_that_gives_it():
    outages = Outages(seed=0)
    outages.command("pause", outages.leader_first()[0])
    outages.wait(8)
    leading = [record for record in outages.cluster.model.history.all() if record.get("role") == "leader"]
    assert len(leading) >= 2
    for record in leading:
        assert sum(vote["granted"] for vote in record["received"]["votes"]) == 2


def view_of(names, links=(), dead=()):
    members = (
        MemberView(0, name, "", None, "unreachable" if name in dead else "running", Answer(*[1] * 6), "")
        for name in names
    )
    return ClusterView("", tuple(members), links=links)


@pytest.mark.parametrize("names", ["abc", "abcd", "abcde"])
def test_a_quorum_is_left_whichever_members_it_can_lose_are_lost(names):
    pairs = list(itertools.combinations(names, 2))
    for are_cut in itertools.product((False, True), repeat=len(pairs)):
        links = tuple(itertools.compress(pairs, are_cut))
        can_lose = view_of(names, links).can_lose
        for dead in itertools.combinations(names, max(can_lose, 0)):
            working = [pair for pair in pairs if pair not in links and set(pair).isdisjoint(dead)]
            has_quorum = any(1 + sum(name in pair for pair in working) > len(names) / 2 for name in names)
            assert has_quorum == (can_lose >= 0), (links, dead)


def test_a_viewer_that_reaches_no_member_says_nothing_of_the_quorum():
    for view in (view_of(""), view_of("abc", dead="abc")):
        assert "no member" in headline_of(view)
        assert "quorum" not in headline_of(view)
