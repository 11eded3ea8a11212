"""Runs the scenarios of the page unattended, by pressing each of their buttons once."""

import pytest

from tests.support.browser import open_panels

_PREPARED = """() => {
    const shown = (selector) => [...document.querySelectorAll(selector)].find((one) => one.checkVisibility());
    const button = shown("#guide .repair button:enabled");
    return shown("#guide .steps") ? "ready" : button && (shown("#guide .repair .bad") ? "failed" : "prepare");
}"""
# In one go, because the page disables its buttons whenever it lacks news.
_PRESSED = """(index) => {
    const button = document.querySelectorAll(".steps > li")[index].querySelector("button:enabled");
    return button?.checkVisibility() && (button.click(), true);
}"""


def titles(page):
    """The scenarios that the page offers."""
    page.locator("#scenario option").first.wait_for(state="attached")
    return page.locator("#scenario option:not([value=introduction])").all_text_contents()


def prepare_scenario(page, title):
    """Chooses a scenario, and has the page give the cluster what that needs."""
    page.locator("#scenario").select_option(label=title)
    while (state := page.wait_for_function(_PREPARED, polling=200).json_value()) != "ready":
        assert state != "failed", page.locator("#guide").inner_text()
        page.locator("#guide .repair button").evaluate("(button) => button.click()")  # it may be gone by now


def press_step(page, index):
    """Presses the button of a step, as soon as the page offers it."""
    page.wait_for_function(_PRESSED, arg=index, polling=100)


def run_step(page, index):
    """Carries out a step, waits until the page has observed the expected result, and returns its words."""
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


def run_scenario(page, title):
    """Returns what the page has observed after each step. Fails if one does not have its expected result."""
    prepare_scenario(page, title)
    return [run_step(page, index) for index in range(page.locator(".steps > li").count())]


def run_introduction(page, look=lambda _step, _when: None):
    """Goes from the offer to the end. Returns what each screen, by its title, says after its action.

    Calls `look` with the step's number and "before" or "after" its action; in the slow motion of an
    election also with "silence" and "candidate".
    """
    button, result = page.locator("#introduction .do"), page.locator("#introduction .result")
    said, label = {}, ""
    button.filter(has_text="Start the introduction").click()
    while label != "Finish":
        title, step = page.locator("#introduction h3").inner_text(), len(said) + 1
        _wait_for(page, _READY_OR_PREPARING)
        look(step, "before")
        _wait_for(page, _PRESSED_OR_SEEN)
        if title == "The leader fails":
            for when, selector in (("silence", ".timer.runs-down"), ("candidate", ".request")):
                page.locator(f"#stage {selector}").first.wait_for(state="attached")
                look(step, when)
        _wait_for(page, "part('.result').textContent")
        look(step, "after")
        said[title], label = result.inner_text(), button.inner_text()
        button.click()
    return said


# Presses what the page offers to prepare a screen.
_READY_OR_PREPARING = """
    part(".note").textContent ? part(".do").click() : part(".do").ariaDisabled === "false"
"""
_PRESSED_OR_SEEN = f"""
    part(".result").textContent || (({_READY_OR_PREPARING}) && (part(".do").click(), true))
"""


def _wait_for(page, condition):
    """`part` is an element of the introduction's card. Fails if the card reports a failure."""
    script = f"""() => {{
        const part = (selector) => document.querySelector(`#introduction ${{selector}}`);
        return part(".bad").textContent || ({condition});
    }}"""
    page.wait_for_function(script, polling=100)
    assert page.locator("#introduction .bad").text_content() == ""
