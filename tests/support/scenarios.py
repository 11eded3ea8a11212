"""Runs the scenarios of the web UI unattended, by pressing each of their buttons once."""

import pytest

from tests.support.browser import open_panels

_PREPARED = """() => {
    const shown = (selector) => [...document.querySelectorAll(selector)].find((one) => one.checkVisibility());
    const button = shown("#guide .repair button.do:enabled");
    return shown("#guide .steps") ? "ready" : button && (shown("#guide .repair .bad") ? "failed" : "prepare");
}"""
# In one go, because the web UI disables its buttons whenever it lacks news.
_PRESSED = """(index) => {
    const button = document.querySelectorAll(".steps > li")[index].querySelector("button.do:enabled");
    return button?.checkVisibility() && (button.click(), true);
}"""

# In one go, because a step shows nothing while the members are not yet in the state that it needs.
_ASKED = """(index) => {
    const step = document.querySelectorAll(".steps > li")[index];
    const lines = [...step.querySelectorAll(".line code")].map((code) => code.textContent);
    const isShown = step.matches(".next:not(.astray)") && step.checkVisibility();
    return isShown && [lines, step.querySelector(".typed-it").checkVisibility()];
}"""


def titles(page):
    """The scenarios that the web UI offers."""
    page.locator("#scenario option").first.wait_for(state="attached")
    return page.locator("#scenario option:not([value=introduction])").all_text_contents()


def prepare_scenario(page, title):
    """Chooses a scenario, and has the web UI give the cluster what that needs."""
    page.locator("#scenario").select_option(label=title)
    while (state := page.wait_for_function(_PREPARED, polling=200).json_value()) != "ready":
        assert state != "failed", page.locator("#guide").inner_text()
        page.locator("#guide .repair button.do").evaluate(
            "(button) => button.click()"
        )  # it may be gone by now


def press_step(page, index):
    """Presses the button of a step, as soon as the web UI offers it."""
    page.wait_for_function(_PRESSED, arg=index, polling=100)


def run_step(page, index):
    """Carries out a step, waits until the web UI has observed the expected result, and returns its words."""
    from playwright.sync_api import TimeoutError as TimedOut

    try:
        press_step(page, index)
        return (
            page.locator(".steps > li").nth(index).and_(page.locator(".seen")).locator("p.seen").inner_text()
        )
    except TimedOut:
        open_panels(page)
        page.wait_for_timeout(2000)  # until they are drawn
        parts = [
            page.locator(part).inner_text()[-3000:] for part in ("header", "#guide", "#members", "#events")
        ]
    return pytest.fail("\n\n".join((f"step {index + 1} has not had its expected result", *parts)))


def run_scenario(page, title, after_step=lambda: None):
    """Returns what the web UI has observed after each step. Fails if one lacks its expected result."""
    prepare_scenario(page, title)
    observed = []
    for index in range(page.locator(".steps > li").count()):
        observed.append(run_step(page, index))
        after_step()
    return observed


def type_step(page, index, type_line):
    """Types the commands that a step shows, without pressing "do it", and returns what the web UI observes.

    `type_line` runs one line. If the web UI says that it cannot see a command, this presses "I typed it".
    """
    step = page.locator(".steps > li").nth(index)
    lines, leaves_no_trace = page.wait_for_function(_ASKED, arg=index, polling=100).json_value()
    for line in lines:
        type_line(line)
    if leaves_no_trace:
        step.get_by_role("button", name="I typed it").click()
    elif not lines:
        press_step(page, index)
    return step.and_(page.locator(".seen")).locator("p.seen").inner_text()
