"""Every scenario of the web UI, unattended, on real processes. One cluster grows and shrinks for them."""

import re

import pytest

from tests.learn.cluster.expected_scenarios import SCENARIOS
from tests.support.browser import running_browser, wait_for_text
from tests.support.free_ports import free_ports
from tests.support.introduction import check_introduction
from tests.support.local_cluster import hello_of, running
from tests.support.scenarios import run_scenario, titles
from tests.support.statements import wait_until_true

pytestmark = pytest.mark.programs


@pytest.fixture(scope="module")
def page(tmp_path_factory):
    words = ("--nodes", "1", "--no-tls", "--base-port", str(free_ports(15)[0] + 1))
    with running(tmp_path_factory.mktemp("scenarios"), *words) as cluster, running_browser() as browser:
        url = cluster.wait_for("^web url=").partition("=")[2]
        cluster.wait_for("^ready ")
        page = browser.new_page(viewport={"width": 1000, "height": 500}, reduced_motion="reduce")
        page.set_default_timeout(120_000)
        errors = []
        page.on("pageerror", lambda error: errors.append(str(error)))
        page.goto(url)
        yield page
        assert cluster.stop() == 0
        assert errors == []


def test_every_scenario_is_tested(page):
    assert sorted(titles(page)) == sorted(SCENARIOS)


@pytest.mark.timeout(600)
@pytest.mark.parametrize("title", SCENARIOS)
def test_a_scenario_has_its_expected_results(page, title):
    def check_statements():
        wait_until_true(page, [member["url"] for member in hello_of(page.url)["members"]])

    seen = "\n".join(run_scenario(page, title, check_statements))
    assert re.search(".*".join(SCENARIOS[title]), seen, re.DOTALL), seen
    if title == titles(page)[-1]:
        page.get_by_role("button", name="Finish").click()
        wait_for_text(page, ".step.cover", "That was the last lesson")


@pytest.mark.timeout(600)
def test_the_introduction_shows_that_four_members_are_no_safer_than_three(page):
    """It comes last, so it first has to bring the cluster to three members."""
    page.set_viewport_size({"width": 390, "height": 664})  # what a phone's browser leaves of its screen
    page.locator("#scenario").select_option("introduction")
    said = check_introduction(page)
    assert len(said) == 11
    assert "n1, n2 and n3 each have it" in said["Why three copies?"]
    assert "3 of 4" in said["Would four be safer?"]
    assert "can lose 1" in said["Would four be safer?"]
    assert "only half" in said["Two of four fail"]
    wait_for_text(page, "#quorum-words", "alive 3/3")
    wait_for_text(page, ".step.cover", "The first election")
