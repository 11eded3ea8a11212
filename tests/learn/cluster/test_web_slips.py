"""A learner who slips finds the way back in every lesson of the web UI.

MINIRAFT_SLIP_SEED chooses other slips. A failure prints what the learner did, and what the page said last.
"""

import contextlib
import os
import re

import pytest

from tests.learn.cluster.careless_learner import CarelessLearner, check_stories
from tests.learn.cluster.expected_scenarios import SCENARIOS
from tests.learn.cluster.typing_terminal import Terminal, cluster_with_two_pages
from tests.support.browser import running_browser, wait_for_text
from tests.support.local_cluster import miniraft
from tests.support.patience import PATIENCE_SECONDS
from tests.support.scenarios import count_steps, open_step, prepare_scenario, result_of, run_step, type_step

pytestmark = [pytest.mark.programs, pytest.mark.timeout(1200)]

SEED = os.environ.get("MINIRAFT_SLIP_SEED", "1")
INTRODUCTION = "Introduction from zero"
NOT_UNDER_COMPOSE = ("Grow from one to three", "A write that reached a minority")
OF_ONE_SIZE = ("Grow from one to three", "Split five members 3 + 2", "Split four members 2 + 2")
LESSONS = [
    *(("local", title) for title in (INTRODUCTION, *SCENARIOS)),
    *(("compose", title) for title in (INTRODUCTION, *SCENARIOS) if title not in NOT_UNDER_COMPOSE),
    *(("local with five", title) for title in SCENARIOS if title not in OF_ONE_SIZE),
]


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with cluster_with_two_pages(tmp_path_factory.mktemp("slips")) as cluster:
        yield cluster


@pytest.fixture(scope="module")
def browser():
    with running_browser() as browser:
        yield browser


@pytest.fixture
def terminal(cluster):
    with contextlib.closing(Terminal(cluster.directory)) as terminal:
        yield terminal


@pytest.fixture
def page(cluster, browser, terminal):
    """The cluster's own web UI, with three members that are up and connected."""
    with contextlib.closing(browser.new_page()) as page:
        page.set_default_timeout(1000 * PATIENCE_SECONDS)
        page.goto(cluster.urls["local"])
        prepare_scenario(page, "Kill the leader")
        for name in list(terminal.states())[3:]:
            miniraft(cluster.directory, "remove", name)
        wait_for_text(page, "#quorum-words", "alive 3/3")
        yield page


def test_a_member_that_is_killed_by_mistake_is_started_and_the_scenario_goes_on(page, terminal):
    prepare_scenario(page, "Lose the quorum")
    run_step(page, 0)
    run_step(page, 1)
    open_step(page, 2)
    (survivor,) = (name for name, state in terminal.states().items() if state == "running")
    terminal.type(f"miniraft cluster kill {survivor}")
    wait_for_text(page, ".repair", f"{survivor} is killed, but this step needs it running.")
    assert "Expected" not in page.locator("#guide").inner_text()
    page.reload()
    terminal.type(wait_for_text(page, ".repair code", f"restart {survivor}"))
    wait_for_text(page, ".step.next:not(.astray)", f"Write through {survivor}.")
    assert page.locator(".dots .seen").count() == 2

    page.get_by_role("button", name="I typed it").click()
    wait_for_text(page, ".repair", f"{survivor} was restarted, and serves no clients")


def test_a_leader_that_was_resumed_too_early_is_not_said_to_lead_still(page, terminal):
    prepare_scenario(page, "A paused leader")
    leader = page.locator(".step.next .line code").text_content().split()[3]
    type_step(page, 0, terminal.type)
    open_step(page, 1)
    terminal.type(f"miniraft cluster resume {leader}")
    wait_for_text(page, ".repair", "knows of the new term. The scenario has to begin again.")
    assert "Expected" not in page.locator("#guide").inner_text()
    page.get_by_role("button", name="restart scenario").click()
    wait_for_text(page, ".step.next", "Pause the leader")


def test_the_introduction_shows_both_ways_back_for_a_container_that_is_silent(cluster, page, terminal):
    page.goto(cluster.urls["compose"])
    for label in ("Start the introduction", "skip", "skip"):
        page.locator("#guide").get_by_role("button", name=label).click()
    leader = wait_for_text(page, ".step .line", "docker compose pause").split()[-1]
    follower = "n2" if leader == "n1" else "n1"
    terminal.type(f"docker compose pause {follower}")
    shown = wait_for_text(page, "#guide", f"{follower} is unreachable, but this step needs it running.")
    assert f"Or, if {follower} is stopped" in shown
    assert f"pause {leader}" not in page.locator("body").inner_text()
    terminal.type(wait_for_text(page, "#guide .line code", f"docker compose unpause {follower}"))
    wait_for_text(page, ".step .line", "docker compose pause")


@pytest.mark.parametrize("typed", ["kill", "stop"])
def test_a_leader_that_is_ended_instead_of_paused_gets_no_tick(cluster, page, terminal, typed):
    page.goto(cluster.urls["compose"])
    prepare_scenario(page, "A paused leader")
    terminal.type(wait_for_text(page, ".step.next .line code", "pause").replace("pause", typed))
    wait_for_text(page, ".repair", re.compile("stopped, .* paused. The scenario has to begin again."))
    assert "Why" not in page.locator("#guide").inner_text()
    page.get_by_role("button", name="restart scenario").click()
    assert "compose start" in wait_for_text(page, ".repair .line code", "docker")


def test_a_pause_gets_no_tick_before_the_new_leader_has_told_why_it_stood(page):
    """A member's status can name it as the leader before the records of its election arrive."""
    results = page.evaluate("""async () => {
        const { scenarios } = await import("./scenarios.js");
        const { seen } = scenarios.find(({ title }) => title === "A paused leader").steps[0];
        const leader = { name: "n2", term: 3, log: {} };
        const after = (record) => seen({ leader, members: [leader] },
            { term: 2, history: { tracks: new Map([["n2", { raft: [record] }]]) } });
        return [after({ role: "follower", term: 2 }), after({ role: "leader", term: 3 })];
    }""")
    assert results == [False, "n2 leads in term 3"]


@pytest.mark.parametrize(("typed", "way_back"), [("pause", "unpause"), ("stop", "start")])
def test_a_leader_that_is_not_killed_gets_its_own_story(cluster, page, terminal, typed, way_back):
    page.goto(cluster.urls["compose"])
    prepare_scenario(page, "Kill the leader")
    run_step(page, 0)
    leader = open_step(page, 1)[0].split()[-1]
    terminal.type(f"docker compose {typed} {leader}")
    assert result_of(page, 1).startswith("✓ n")
    assert len(check_stories(page)) == 1
    open_step(page, 2)
    terminal.type(wait_for_text(page, ".step.next .line code", f"compose {way_back} {leader}"))
    assert "the longest time without an acknowledged write" in run_step(page, 3)
    page.get_by_role("button", name="Next: Lose the quorum").click()
    open_step(page, 0)
    wait_for_text(page, ".step.next", "Write a key while all members are up.")


def test_the_introduction_takes_up_an_early_action_and_outlasts_a_change_of_the_size(cluster, page, terminal):
    def press(*labels):
        for label in labels:
            page.locator("#guide").get_by_role("button", name=label).click()

    page.goto(cluster.urls["compose"])
    press("Start the introduction", "skip", "skip")
    leader = wait_for_text(page, ".step .line", "docker compose pause").split()[-1]
    terminal.type(f"docker compose stop {leader}")
    wait_for_text(page, "#guide .result", "won the election")
    assert len(check_stories(page)) == 1
    terminal.type(f"docker compose start {leader}")
    terminal.type("docker compose -f docker-compose.yml -f docker-compose.five.yml up -d --wait")
    press("Next")
    page.reload()
    wait_for_text(page, "#guide", "This needs 3 members, and the cluster has 5.")
    assert page.locator("#guide h3").inner_text() == "A majority is enough"
    press("skip", "skip", "Next", "skip", "skip")
    terminal.type(wait_for_text(page, "#guide .line code", "docker-compose.four.yml"))
    wait_for_text(page, "#guide .result", "3 of 4")


def test_the_introduction_accepts_other_two_of_four_than_it_names(cluster, page, terminal):
    def press(*labels):
        for label in labels:
            page.locator("#guide").get_by_role("button", name=label).click()

    prepare_scenario(page, "Split four members 2 + 2")
    page.goto(cluster.urls["compose"])
    page.locator("#scenario").select_option(label=INTRODUCTION)
    press("Start the introduction")
    for _ in range(9):
        page.locator("#guide").get_by_role("button", name=re.compile("^(skip|Next)$")).dispatch_event("click")
    assert page.locator("#guide h3").inner_text() == "Two of four fail"
    named = re.findall(r"n\d", wait_for_text(page, ".step .line", "docker compose kill"))
    named.sort()
    for name in sorted(set(terminal.states()) - set(named)):
        terminal.type(f"docker compose kill {name}")
    wait_for_text(page, "#guide .result", f"{named[0]} and {named[1]} are only half")


def test_four_members_may_be_split_in_another_way_than_the_step_names(page, terminal):
    prepare_scenario(page, "Split four members 2 + 2")
    run_step(page, 0)
    (line,) = open_step(page, 1)
    leader, partner, third, fourth = re.findall(r"\bn\d\b", line)
    terminal.type(f"miniraft cluster partition {leader},{third} {partner},{fourth}")
    wait_for_text(page, ".step.seen", "no leader on either side")
    run_step(page, 2)
    open_step(page, 3)
    wait_for_text(page, ".step.next", f"Write through {min(partner, fourth)}, on the other side.")


def test_another_split_counts_if_it_is_first_seen_after_the_election(cluster, browser, page, terminal):
    prepare_scenario(page, "Split five members 3 + 2")
    run_step(page, 0)
    (line,) = open_step(page, 1)
    leader, partner, third, *rest = re.findall(r"\bn\d\b", line)
    page.goto("about:blank")
    terminal.type(f"miniraft cluster partition {leader},{third} {partner},{','.join(rest)}")
    with contextlib.closing(browser.new_page()) as other:
        other.goto(cluster.urls["local"])
        wait_for_text(other, "#leads", re.compile(rf"^(?!{leader})n\d leads in"))
    page.goto(cluster.urls["local"])
    open_step(page, 2)
    wait_for_text(page, ".step.next:not(.astray)", "one of the three")


def test_counts_that_have_begun_again_say_so(page):
    prepare_scenario(page, "Kill the leader")
    run_step(page, 0)
    run_step(page, 1)
    page.reload()
    page.get_by_role("button", name="write again").click()
    run_step(page, 2)
    assert "counted only since the writing began again" in run_step(page, 3)


def test_a_command_that_the_introduction_has_shown_counts_after_a_slip_and_a_reload(cluster, page, terminal):
    page.goto(cluster.urls["compose"])
    for label in ("Start the introduction", "skip", "skip"):
        page.locator("#guide").get_by_role("button", name=label).click()
    leader = wait_for_text(page, ".step .line", "docker compose pause").split()[-1]
    terminal.type(f"docker compose kill {'n2' if leader == 'n1' else 'n1'}")
    terminal.type(wait_for_text(page, "#guide .line code", "docker compose start"))
    wait_for_text(page, ".step .line", "docker compose pause")
    page.reload()
    terminal.type(wait_for_text(page, ".step .line code", "docker compose pause"))
    wait_for_text(page, "#guide .result", "won the election")


def test_the_introduction_asks_for_the_member_that_was_killed_by_mistake(cluster, page, terminal):
    page.goto(cluster.urls["compose"])
    for label in ("Start the introduction", "skip", "skip"):
        page.locator("#guide").get_by_role("button", name=label).click()
    paused = wait_for_text(page, ".step .line", "docker compose pause").split()[-1]
    terminal.type(f"docker compose pause {paused}")
    for label in ("Next", "skip"):
        page.locator("#guide").get_by_role("button", name=label).click()
    leader = wait_for_text(page, "#guide .line", "docker compose kill").split()[-1]
    (follower,) = {"n1", "n2", "n3"} - {paused, leader}
    terminal.type(f"docker compose kill {follower}")
    words = f"{follower} is unreachable, but this step needs it running. {paused} is down too"
    assert f"docker compose start {follower}" in wait_for_text(page, "#guide", words)


@pytest.mark.parametrize(("source", "title"), LESSONS)
def test_a_careless_learner_reaches_the_end(source, title, cluster, page, terminal):
    if "five" in source + title:
        prepare_scenario(page, "Split five members 3 + 2")  # under Compose, in place of its second file
    page.goto(cluster.urls[source.split()[0]])
    learner = CarelessLearner(page, terminal, f"{SEED} {source} {title}", types=source == "compose")
    slipped = learner.follow(title)
    assert 2 * len(slipped) >= count_steps(page), "a slip can finish the next step, but no more than that"
