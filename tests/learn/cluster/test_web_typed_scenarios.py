"""A scenario follows the commands that it shows when they are typed, and "do it" is never pressed."""

import contextlib
import re

import pytest

from miniraft.client import Client
from tests.learn.cluster.typing_terminal import Terminal, cluster_with_two_pages
from tests.support.browser import running_browser, wait_for_text
from tests.support.local_cluster import miniraft, status
from tests.support.patience import PATIENCE_SECONDS
from tests.support.scenarios import count_steps, open_step, prepare_scenario, result_of, type_step

pytestmark = [pytest.mark.programs, pytest.mark.timeout(600)]

TYPED, COMMITTED = "typed in a terminal", r"entry \d+ is committed"
LEADS, FOLLOWS = r"n\d leads in term", r"follows? n\d"
LOOP_WRITES = "your loop is writing"
SCENARIOS = {
    "Kill the leader": [LOOP_WRITES, LEADS, FOLLOWS, "without a new write in the logs"],
    "A paused leader": [LEADS, TYPED, FOLLOWS],
    "Lose the quorum": [COMMITTED, "no leader", TYPED, TYPED, LEADS, COMMITTED, FOLLOWS],
    "A stale serializable read": [COMMITTED, LEADS, COMMITTED, "alone", TYPED, TYPED, FOLLOWS, TYPED],
    "Restart everything": [COMMITTED, "none alive", FOLLOWS, TYPED],
    "The first election": ["nobody leads", LEADS, "skips the first wait"],
}


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with cluster_with_two_pages(tmp_path_factory.mktemp("typed")) as cluster:
        yield cluster


@pytest.fixture
def terminal(cluster):
    with contextlib.closing(Terminal(cluster.directory)) as terminal:
        yield terminal


@pytest.fixture(scope="module")
def browser():
    with running_browser() as browser:
        yield browser


@pytest.fixture
def page(cluster, browser):
    """The cluster's own web UI, once all members are up and connected."""
    with contextlib.closing(browser.new_page()) as page:
        page.set_default_timeout(1000 * PATIENCE_SECONDS)
        page.goto(cluster.urls["local"])
        prepare_scenario(page, "Kill the leader")
        yield page


@pytest.mark.parametrize("title", SCENARIOS)
@pytest.mark.parametrize("source", ["compose", "local"])
def test_a_scenario_is_completed_by_typing(source, title, cluster, page, terminal):
    page.goto(cluster.urls[source])
    prepare_scenario(page, title)
    for index, expected in enumerate(SCENARIOS[title]):
        assert re.search(expected, type_step(page, index, terminal.type))
        if expected == LOOP_WRITES:
            wait_for_two_writes(cluster)
    assert page.locator(".dots button:not(.seen)").count() == 0


def wait_for_two_writes(cluster):
    """An outage is measured between two writes, and the remaining steps can take less than a second."""
    url = status(cluster.directory)["members"][0]["client_url"]
    with Client(url, timeout=PATIENCE_SECONDS) as client, client.watch("counter") as writes:
        assert all(writes.next(timeout=PATIENCE_SECONDS) for _ in range(2))


@pytest.mark.parametrize("title", ["Split four members 2 + 2", "Grow from one to three"])
def test_a_scenario_of_another_size_is_completed_by_typing(title, page, terminal):
    """The second one leaves the three members that the other tests need."""
    prepare_scenario(page, title)
    for index in range(count_steps(page)):
        changes = "miniraft cluster" in " ".join(open_step(page, index))
        seen = type_step(page, index, terminal.type)
        assert not (changes and TYPED in seen)


def test_a_step_that_is_half_typed_asks_for_the_rest_and_can_be_finished_by_its_button(page, terminal):
    prepare_scenario(page, "Lose the quorum")
    type_step(page, 0, terminal.type)
    page.locator("[data-copy]", has_text="colour = blue").first.wait_for()
    first, second = open_step(page, 1)
    terminal.type(second)
    wait_for_text(page, ".step.next .status", "waiting for you to type")
    assert page.locator(".step.next .line code").all_text_contents() == [first]
    page.locator("#guide .do").click()
    wait_for_text(page, ".step.seen", "✓ no leader")


def test_the_lesson_follows_the_terminal_while_a_result_is_still_shown(page, terminal):
    prepare_scenario(page, "Restart everything")
    type_step(page, 0, terminal.type)
    terminal.type("miniraft cluster partition n1 n2,n3")
    wait_for_text(page, ".repair", "but the next step has to begin with all members connected")
    assert result_of(page, 0).endswith("is committed")
    terminal.type(wait_for_text(page, ".repair code", "heal"))
    page.get_by_role("button", name="Next").wait_for()
    terminal.type("miniraft cluster kill all")
    assert result_of(page, 1) == "✓ none alive"


def test_a_put_that_is_not_typed_before_the_leader_steps_down_is_too_late(page, terminal):
    prepare_scenario(page, "A leader is cut off")
    type_step(page, 0, terminal.type)
    partition, _put = open_step(page, 1)[0].split(" && ")
    terminal.type(partition)
    wait_for_text(page, ".step.failed .status", "had stepped down before the write reached it")

    page.get_by_role("button", name="restart scenario").click()
    terminal.type(page.locator(".line code:visible", has_text="heal").first.text_content())
    page.locator(".step.next:not(.astray)").wait_for()


def test_the_leader_stays_the_one_to_kill_if_its_successor_is_reported_first(cluster, page, terminal):
    prepare_scenario(page, "Kill the leader")
    type_step(page, 0, terminal.type)
    terminal.close()
    (asked,) = open_step(page, 1)
    old = asked.split()[3]
    # From now on, the page gets no news of that member.
    page.evaluate(
        """(old) => {
            const parse = JSON.parse;
            JSON.parse = (text) => {
                const message = parse(text);
                return { ...message, records: message.records?.filter(({ member }) => member !== old) };
            };
        }""",
        old,
    )
    miniraft(cluster.directory, "kill", old)
    wait_for_text(page, "#leads", re.compile(f"^(?!{old}).* leads in term"))
    assert page.locator(".step.next h3").text_content() == f"Kill the leader, {old}."
