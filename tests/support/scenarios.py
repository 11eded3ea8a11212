"""Runs the scenarios of the web UI unattended, by pressing each of their buttons once."""

import pytest

from tests.support.browser import open_panels

# Presses what the web UI offers to prepare the cluster.
_PREPARED = """() => {
    const part = (selector) => document.querySelector(`#guide ${selector}`);
    if (part("> .bad").textContent) return "failed";
    if (part(".do").textContent === "Start") return "ready";
    part(".do").click();
}"""
# Goes on from the cover, or from the result of the step before. Returns the step once it asks for its action:
# it shows nothing while the members are not yet in the state that it needs.
_OPEN = """(index) => {
    const [step, button] = [".step", "#guide .do"].map((selector) => document.querySelector(selector));
    if (!step) return false; // the page is still loading
    if (step.dataset.index < index && /^(Start|Next)$/.test(button.textContent)) button.click();
    return step.dataset.index == index && !step.matches(".astray") && step;
}"""
# In one go, because the web UI disables its buttons whenever it lacks news.
# A step without an action has no button.
_PRESSED = f"""(index) => {{
    const step = ({_OPEN})(index);
    const button = document.querySelector("#guide .do[aria-disabled=false]");
    return step && (step.matches(".seen") || (button && (button.click(), true)));
}}"""
_ASKED = f"""(index) => {{
    const step = ({_OPEN})(index);
    const lines = step && [...step.querySelectorAll(".line code")].map((code) => code.textContent);
    return step && [lines, step.querySelector(".typed-it").checkVisibility()];
}}"""

_IN_VIEW = """() => {
    const parts = [...document.querySelectorAll(".picture, .module, .guide, .panel.needed")];
    return scrollY === 0 && parts.every((part) => part.getBoundingClientRect().bottom <= innerHeight);
}"""


def is_in_view(page):
    """Whether the step, its picture and its panel can be seen without scrolling."""
    return page.evaluate(_IN_VIEW)


def titles(page):
    """The scenarios that the web UI offers."""
    page.locator("#scenario option").first.wait_for(state="attached")
    return page.locator("#scenario option:not([value=introduction])").all_text_contents()


def prepare_scenario(page, title, *, start=True):
    """Chooses a scenario, and has the web UI give the cluster what that needs."""
    page.locator("#scenario").select_option(label=title)
    state = page.wait_for_function(_PREPARED, polling=200).json_value()
    assert state == "ready", page.locator("#guide").inner_text()
    if start:
        open_step(page, 0)


def count_steps(page):
    return page.locator(".dots button").count()


def open_step(page, index):
    """Goes on to a step, and returns the lines that it shows."""
    return page.wait_for_function(_ASKED, arg=index, polling=100).json_value()[0]


def result_of(page, index):
    """Waits until the web UI has observed the expected result of a step, and returns its words."""
    return page.locator(f".step.seen[data-index='{index}'] .result").inner_text()


def press_step(page, index):
    """Presses the button of a step, as soon as the web UI offers it."""
    page.wait_for_function(_PRESSED, arg=index, polling=100)


def run_step(page, index):
    """Carries out a step, waits until the web UI has observed the expected result, and returns its words."""
    from playwright.sync_api import TimeoutError as TimedOut

    try:
        press_step(page, index)
        return result_of(page, index)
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
    for index in range(count_steps(page)):
        observed.append(run_step(page, index))
        after_step()
    return observed


def type_step(page, index, type_line):
    """Types the commands that a step shows, without pressing "do it", and returns what the web UI observes.

    `type_line` runs one line. If the web UI says that it cannot see a command, this presses "I typed it".
    """
    lines, leaves_no_trace = page.wait_for_function(_ASKED, arg=index, polling=100).json_value()
    for line in lines:
        type_line(line)
    if leaves_no_trace:
        page.get_by_role("button", name="I typed it").click()
    elif not lines:
        press_step(page, index)
    return result_of(page, index)
