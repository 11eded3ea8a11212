"""Creates docs/killed-leader.svg, an animation of a real cluster that loses its leader.

    python -m docs.tools.killed_leader          needs playwright and chromium

Starts a cluster, and kills and restarts its leader. Then it steps through the events on the cluster's web
page and uses the picture of each event as a frame. The animation is slower than the election, which takes
only milliseconds.
"""

from __future__ import annotations

import html
import json
import shutil
import subprocess
import sys
import tempfile
import time
from pathlib import Path
from typing import TYPE_CHECKING, NamedTuple

from playwright.sync_api import sync_playwright

if TYPE_CHECKING:
    from playwright.sync_api import Page

TARGET = Path(__file__).parents[2] / "docs" / "killed-leader.svg"
BASE_PORT = 14001
PATIENCE_MS = 60_000
WIDTH, PICTURE_HEIGHT = 520, 350
LINE_LENGTH = 66  # characters in a line of the caption
# Duration of a frame in seconds, by text in its caption; the last one is the default.
STAYS = {"killed": 1.8, "elected": 2.4, "started": 1.2, "": 0.75}
LEFT_OUT = (
    "vote to itself",
    "received the",
    "ready to serve",
    "lost connection",
    "cannot connect",
    "lost its leader",
    "published",
    "event loop stalled",
)
MAX_FRAMES = 13  # an election with a split vote needs more, and is repeated

# Extracts the rules that the picture needs from the page's style sheet.
_STYLE = """() => {
    const wanted = /^:root|node|follows|vote|ballot|tag|marker|path\\.tip|#picture text/;
    const text = (rules) => [...rules].map((rule) => rule.media
        ? `@media ${rule.conditionText}{${text(rule.cssRules)}}`
        : wanted.test(rule.selectorText) ? rule.cssText : "").join("");
    return text(document.styleSheets[0].cssRules);
}"""


class Frame(NamedTuple):
    """The parts of the page that show one event."""

    leads: str
    quorum: str
    caption: str
    picture: str

    @property
    def seconds(self) -> float:
        """The duration of the frame."""
        return next(seconds for words, seconds in STAYS.items() if words in self.caption)


def cluster(folder: str, *words: str) -> str:
    """Runs `miniraft cluster` with `words` as arguments; returns its output."""
    command = [sys.executable, "-m", "miniraft", "cluster", *words, "--data-dir", folder]
    return subprocess.run(command, check=True, capture_output=True, text=True).stdout


def look(page: Page) -> Frame:
    """Returns the current frame of the page."""
    page.evaluate("() => new Promise((done) => requestAnimationFrame(() => requestAnimationFrame(done)))")
    return Frame(
        page.locator("#leads").inner_text(),
        page.locator("#quorum-words").inner_text(),
        page.locator("#caption").inner_text(),
        page.locator("#picture").evaluate("(picture) => picture.innerHTML"),
    )


def film(page: Page, folder: str) -> list[Frame]:
    """Kills and restarts the leader; returns the frames of all events."""
    leader = json.loads(cluster(folder, "status", "--json"))["leader"]
    frames = [look(page)._replace(caption=f"three members: {leader} leads")]
    cluster(folder, "kill", leader)
    time.sleep(2)
    cluster(folder, "restart", leader)
    page.locator("#quorum-words", has_text="can lose 1").wait_for()
    time.sleep(2)
    page.locator("#events button", has_text="killed: kill -9").last.click()
    while len(frames) < 100:
        frame = look(page)
        if page.locator("#mode", has_text="live").count() or frame == frames[-1]:
            break
        frames.append(frame)
        page.locator("#forward").click()
    if page.locator("#live").is_enabled():
        page.locator("#live").click()
    return [frame for frame in frames if not any(words in frame.caption for words in LEFT_OUT)]


def lines(caption: str) -> list[str]:
    """Removes the time from a caption and wraps it, to at most two lines."""
    words = caption.split()
    if words and words[0][:2].isdigit():
        words = words[1:]
    found = [""]
    for word in words:
        if len(found[-1]) + len(word) >= LINE_LENGTH:
            found.append("")
        found[-1] = f"{found[-1]} {word}".strip()
    return found[:2]


def drawing(frames: list[Frame], style: str) -> str:
    """Returns an animated SVG. If the viewer prefers reduced motion, it shows only the first frame."""
    arrow_heads = frames[0].picture.partition("</defs>")[0] + "</defs>"  # identical in all frames
    frames = [frame._replace(picture=frame.picture.partition("</defs>")[2]) for frame in frames]
    whole = sum(frame.seconds for frame in frames)
    begun, moves, groups = 0.0, [], []
    for number, frame in enumerate(frames):
        from_, until = 100 * begun / whole, 100 * (begun + frame.seconds) / whole
        begun += frame.seconds
        moves.append(
            f"@keyframes f{number}{{0%{{visibility:hidden}}{from_:.2f}%{{visibility:visible}}"
            f"{until:.2f}%,100%{{visibility:{'visible' if until > 99.99 else 'hidden'}}}}}"
            f"#f{number}{{animation:f{number} {whole:.2f}s step-end infinite}}"
        )
        quorum = "good" if "can lose" in frame.quorum else "bad"
        caption = "".join(
            f'<text class="caption" x="20" y="{PICTURE_HEIGHT + 62 + 17 * line}">{html.escape(text)}</text>'
            for line, text in enumerate(lines(frame.caption))
        )
        groups.append(
            f'<g id="f{number}" class="{"later" if number else "first"}">'
            f'<text class="head {"bad" if frame.leads.startswith("no") else "good"}" x="20" y="30">'
            f"{html.escape(frame.leads)}</text>"
            f'<text class="head {quorum}" x="{WIDTH - 20}" y="30" text-anchor="end">'
            f"{html.escape(frame.quorum)}</text>"
            f'<g id="picture" transform="translate(0 36)">{frame.picture}</g>{caption}</g>'
        )
    own = (
        ".later{visibility:hidden}.head{font-size:15px;font-weight:700}.head.good{fill:var(--good)}"
        ".head.bad{fill:var(--bad)}.caption{font:12px var(--mono);fill:var(--ink)}"
        ".sheet{fill:var(--panel);stroke:var(--line)}"
        f"@media (prefers-reduced-motion:no-preference){{{''.join(moves)}}}"
    )
    height = PICTURE_HEIGHT + 92
    return (
        f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {WIDTH} {height}" '
        f'width="{WIDTH}" height="{height}" role="img" aria-label="The leader of three members is killed; '
        f'the other members vote and elect a new one"><style>{style}{own}</style>{arrow_heads}'
        f'<rect class="sheet" x=".5" y=".5" width="{WIDTH - 1}" height="{height - 1}" rx="12"/>'
        f"{''.join(groups)}</svg>\n"
    )


def main() -> None:
    """Creates the SVG file."""
    with tempfile.TemporaryDirectory() as folder:
        words = ["--plain", "--base-port", str(BASE_PORT), "--data-dir", f"{folder}/cluster"]
        command = [sys.executable, "-m", "miniraft", "cluster", *words]
        with (
            subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as process,
            sync_playwright() as browsers,
        ):
            try:
                while "ready " not in (process.stdout or sys.stdin).readline():
                    pass
                browser = browsers.chromium.launch(executable_path=shutil.which("chromium"))
                page = browser.new_page(viewport={"width": 1440, "height": 900})
                page.set_default_timeout(PATIENCE_MS)
                page.goto(f"http://127.0.0.1:{BASE_PORT - 1}/")
                page.locator("#quorum-words", has_text="can lose 1").wait_for()
                while len(frames := film(page, f"{folder}/cluster")) > MAX_FRAMES:
                    pass
                TARGET.write_text(drawing(frames, page.evaluate(_STYLE)))
                browser.close()
            finally:
                process.terminate()


if __name__ == "__main__":
    main()
