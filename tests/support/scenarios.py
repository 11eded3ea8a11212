"""Runs the scenarios of the page unattended, by pressing their buttons."""

import pytest

# Some steps race the cluster, such as a write to a leader that is about to step down, or a read from a member
# that is catching up. The page says so when a busy machine makes them lose, and offers to repeat them.
ATTEMPTS = 3

_PREPARED = """() => {
    const shown = (selector) => [...document.querySelectorAll(selector)].find((one) => one.checkVisibility());
    const button = shown("#guide .repair button:enabled");
    return shown("#guide .steps") ? "ready" : button && (shown("#guide .repair .bad") ? "failed" : "prepare");
}"""


def titles(page):
    """The scenarios that the page offers."""
    page.locator("#scenario option").first.wait_for(state="attached")
    return page.locator("#scenario option").all_text_contents()


def prepare_scenario(page, title):
    """Chooses a scenario, and has the page give the cluster what that needs."""
    page.locator("#scenario").select_option(label=title)
    failures = 0
    while (state := page.wait_for_function(_PREPARED, polling=200).json_value()) != "ready":
        failures += state == "failed"
        assert failures < ATTEMPTS, page.locator("#guide").inner_text()
        page.locator("#guide .repair button").evaluate("(button) => button.click()")  # it may be gone by now


def run_step(page, index):
    """Returns what the page has observed after a step, or None if the step has failed."""
    step = page.locator(".steps > li").nth(index)
    step.locator("button:enabled").wait_for()
    for _ in range(ATTEMPTS):
        step.locator("button").evaluate("(button) => button.click()")
        step.and_(page.locator(":not(.to-do)")).wait_for()
        step.and_(page.locator(".seen, .failed")).wait_for()
        if step.and_(page.locator(".seen")).count():
            return step.locator("p.seen").inner_text()
        if step.locator("button").is_disabled():
            break
    return None


def run_scenario(page, title):
    """Returns what the page has observed after each step. Fails if one does not have its expected result."""
    from playwright.sync_api import TimeoutError as TimedOut

    try:
        for _ in range(ATTEMPTS):
            prepare_scenario(page, title)
            seen = []
            while len(seen) < page.locator(".steps > li").count() and None not in seen:
                seen.append(run_step(page, len(seen)))
            if None not in seen:
                return seen
    except TimedOut:
        pass
    parts = ("header", "#guide", "#members", "#events")
    return pytest.fail("\n\n".join((title, *(page.locator(part).inner_text()[-3000:] for part in parts))))
