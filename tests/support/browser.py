"""Chromium, controlled by Playwright."""

import contextlib
import shutil

from tests.support.requirements import require, require_package

# These save CPU time.
_FLAGS = (
    *("--disable-gpu", "--disable-software-rasterizer", "--in-process-gpu"),  # no emulated graphics card
    "--force-prefers-reduced-motion",  # a spinner would be drawn sixty times a second
    "--js-flags=--liftoff-only",  # optimizing Pyodide takes longer than it saves
)


@contextlib.contextmanager
def running_browser(provoked=()):
    """Prefers the headless shell: the same engine without the browser around it, for less CPU time.

    Fails at the end if any page had an uncaught error, except one whose message is in `provoked`.
    """
    require_package("playwright")
    from playwright.sync_api import sync_playwright

    program = shutil.which("chromium-headless-shell") or shutil.which("chromium")
    require(program is not None, "Chromium", "install it with: apt-get install chromium-headless-shell")
    with (
        sync_playwright() as playwright,
        contextlib.closing(playwright.chromium.launch(executable_path=program, args=_FLAGS)) as browser,
    ):
        errors = []
        browser.new_page = _listening(browser.new_page, "pageerror", errors.append)
        browser.new_context = _listening(
            browser.new_context, "weberror", lambda event: errors.append(event.error)
        )
        yield browser
        unexpected = [error.stack or error.message for error in errors if error.message not in provoked]
        assert not unexpected, unexpected


def _listening(create, event, listener):
    def create_and_listen(**options):
        created = create(**options)
        created.on(event, listener)
        return created

    return create_and_listen


def open_panels(page):
    """Opens all that the web UI keeps closed at first."""
    page.locator("#scenario option").first.wait_for(state="attached")
    page.locator("details.panel, details.options").evaluate_all("all => all.forEach(one => one.open = true)")


def wait_for_text(page, selector, words):
    """Waits until a visible element contains the words; returns its text."""
    element = page.locator(selector).filter(has_text=words).first
    element.wait_for()
    return element.inner_text()
