"""What the web UI says, against what a simulated cluster has done. The test sends each message itself."""

import contextlib
import json
import re
from pathlib import Path

import pytest

from miniraft import view
from tests.learn.playground.static_site import serving
from tests.support.browser import open_panels, running_browser, wait_for_text
from tests.support.patience import PATIENCE_SECONDS
from tests.support.statements import contradictions, statements_of
from tests.view.feeding import Viewer
from tests.view.outages import START_MS, Outages, at_random, staged

pytestmark = pytest.mark.programs

# In place of connection.js, as in the playground. Its clock moves only with the messages.
CONNECTION = """
export const now = () => window.nowMs;
export const isSlowed = () => false;
export const lostWords = () => ({});
export const post = async () => ({ ok: false });
export const connect = (listeners) => { window.listeners = listeners; };
"""
DELIVER = """([text, nowMs]) => {
    const message = JSON.parse(text);
    window.nowMs = nowMs;
    listeners[message.type](message);
}"""


@pytest.fixture(scope="module")
def browser():
    with running_browser() as browser:
        yield browser


@pytest.fixture
def page(browser):
    with (
        serving(Path(view.__file__).with_name("page")) as url,
        contextlib.closing(browser.new_page()) as page,
    ):
        page.set_default_timeout(1000 * PATIENCE_SECONDS)
        page.emulate_media(reduced_motion="reduce")
        page.route(
            "**/connection.js", lambda route: route.fulfill(body=CONNECTION, content_type="text/javascript")
        )
        page.goto(url)
        page.wait_for_function("() => window.listeners")
        yield page


def show(page, message, time_ms):
    """Returns the web UI's statements once it has drawn the message, which a banner proves."""
    banner = {"kind": "mismatch", "time": time_ms, "text": f"drawn at {time_ms}"}
    page.evaluate(DELIVER, [json.dumps(message | {"records": [*message["records"], banner]}), time_ms])
    wait_for_text(page, "#mismatch", banner["text"])
    return statements_of(page)


def check(page, outages):
    """Returns the statements at the last moment."""
    for moment in outages.moments:
        said = show(page, moment.message, moment.time_ms)
        truth = {"takes_puts": moment.takes_puts, "has_put_failed": not moment.is_put_acknowledged}
        assert contradictions(said, **truth) == [], (moment.story, said)
        assert moment.alarm in said.headline, moment.story
        assert ("quorum lost" in said.headline) == (moment.view.can_lose < 0), moment.story
        if moment.is_put_acknowledged:
            assert re.match("put mine.*committed", said.way), moment.story
    return said


def test_staged_outages(page):
    outages = staged()
    counts = check(page, outages).counts
    applied = outages.applied("counter")
    assert counts["acknowledged"] < applied <= counts["acknowledged"] + counts["unknown"]
    open_panels(page)
    page.locator("#span").select_option("Infinity")
    page.locator("#lanes .request.unknown", has_text="put counter").first.wait_for(state="attached")
    assert page.locator("#lanes .request", has_text=re.compile("put counter.*refused")).count() == 0


@pytest.mark.parametrize("seed", [15, 16, 17, 218])
def test_random_outages(page, seed):
    check(page, at_random(seed))


def test_members_that_got_a_write_in_a_snapshot_have_it(page):
    outages = Outages(seed=0, size=1, catchup_entries=100)
    outages.put()
    for _ in range(2):
        outages.command("add", "")
    outages.wait(1)
    assert outages.snapshots == 2
    hello, now_ms = outages.run.session.hello(), outages.cluster.now_ms()
    assert "3 of 3 have it: committed" in show(page, hello, now_ms).way
    # As if the viewer had never got the logs of the new members
    records = [record for record in hello["records"] if record["kind"] != "log" or record["member"] == "n1"]
    said = show(page, hello | {"records": records}, now_ms + 1)
    assert "committed" in said.way
    assert contradictions(said, takes_puts=True, has_put_failed=False) == []


@pytest.mark.parametrize("command", ["kill", "pause"])
def test_a_timer_is_announced_only_if_one_starts_the_election(page, command):
    outages = Outages(seed=0)
    body = json.dumps({"command": command, "member": outages.leader_first()[0]})
    outages.run.act("/member", body, lambda _answer: None)
    while outages.run.step(outages.run.scheduler.now_us):
        pass
    show(page, outages.run.session.hello(), outages.cluster.now_ms())
    assert ("timer" in page.locator("#why").inner_text()) == (command == "pause")


def test_a_viewer_that_reaches_no_member_counts_none(page):
    hello = Outages(seed=0).run.session.hello() | {"members": [], "records": []}
    assert show(page, hello, START_MS).headline == "the viewer reaches no member quorum unknown"


def test_a_leader_that_only_its_follower_reaches_still_leads(page):
    viewer = Viewer()
    viewer.hears(2)
    viewer.waits()
    hello = Outages(seed=0).run.session.hello() | {"records": viewer.model.history.all()}
    said = show(page, hello, START_MS)
    assert said.headline.startswith("n1 leads")
    assert contradictions(said, takes_puts=True, has_put_failed=False) == []


def test_under_compose_a_member_that_has_only_fallen_silent_is_unpaused(page):
    commands = {command: f"{command} {{name}}" for command in ("kill", "restart", "pause", "resume")}
    compose = {"source": "compose", "can": ["key", "writer", "partition"], "commands": commands}
    hello, viewer = Outages(seed=0).run.session.hello() | compose, Viewer()
    viewer.hears(1, 2, 3)
    viewer.waits()
    show(page, hello | {"records": viewer.model.history.all()}, START_MS)
    open_panels(page)
    page.locator("#scenario").select_option(label="Split four members 2 + 2")
    wait_for_text(page, ".repair code", "docker-compose.four.yml up")
    page.locator("#scenario").select_option(label="Kill the leader")
    viewer.loses(3)
    viewer.waits()
    show(page, hello | {"records": viewer.model.history.all()}, START_MS + 1)
    assert page.locator(".repair code").all_inner_texts() == ["resume n3", "restart n3"]
