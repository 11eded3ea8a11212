"""Takes a screenshot before and after the action of each step of the lessons.

python -m tests.learn.cluster.lesson_pictures DIRECTORY [WIDTHxHEIGHT ...] [--only WORDS] [--dark]
    [--playground | --kubernetes] [--nodes N] [--restored]

Those two pictures alone should show what the step teaches. Contact sheets put them side by side.
The name of each picture in which a part of the step is out of view is printed.
"""

import argparse
import base64
import contextlib
import re
import tempfile
from pathlib import Path

from miniraft.learn.lab.settings import PORT_OFFSET
from miniraft.learn.playground.build import build
from tests.learn.cluster.typing_terminal import Terminal
from tests.learn.playground.static_site import serving
from tests.support.browser import running_browser
from tests.support.free_ports import free_ports
from tests.support.introduction import run_introduction
from tests.support.local_cluster import miniraft, running
from tests.support.scenarios import count_steps, is_in_view, open_step, prepare_scenario, run_step, titles

SETTLE_MS = 1500  # members glide to their places, and the replay of a write ends
SHEET_WIDTH = 2000


@contextlib.contextmanager
def new_cluster(nodes, *, kubernetes=False, restored=False):
    """Yields the URL of its page."""
    page_port = free_ports(PORT_OFFSET + 6 if kubernetes else 15)[0]
    words = [f"--nodes={nodes}", f"--base-port={page_port + 1}", *(["--kubernetes"] if kubernetes else [])]
    with tempfile.TemporaryDirectory() as directory, running(Path(directory), *words) as cluster:
        url = cluster.wait_for("^web url=").partition("=")[2]
        cluster.wait_for("^kubernetes ready " if kubernetes else "^ready ")
        if restored:
            save = 'eval "$(miniraft cluster env n1)" && etcdctl-py snapshot save backup.db'
            with contextlib.closing(Terminal(cluster.directory)) as terminal:
                terminal.type(save).check_returncode()
            miniraft(cluster.directory, "restore", "backup.db")
        yield url
        cluster.stop()


def take(page, title, prefix):
    """Returns the files, in order."""
    files = []

    def look(step, when):
        page.wait_for_timeout(SETTLE_MS if when == "after" else 500)
        files.append(
            Path(f"{prefix}-{step:02}-{sum(f'-{step:02}-' in file.name for file in files)}-{when}.png")
        )
        page.screenshot(path=files[-1])
        if not is_in_view(page):
            print(f"needs scrolling: {files[-1]}", flush=True)

    if title.startswith("Introduction"):
        page.locator("#scenario").select_option(label=title)
        run_introduction(page, look)
        return files
    prepare_scenario(page, title)
    for index in range(count_steps(page)):
        open_step(page, index)
        look(index + 1, "before")
        run_step(page, index)
        look(index + 1, "after")
    return files


def make_sheets(browser, files, prefix, width):
    columns, rows = (3, 4) if width > 900 else (4, 2)
    with contextlib.closing(
        browser.new_page(viewport={"width": min(SHEET_WIDTH, columns * (width + 8)), "height": 100})
    ) as page:
        for number, first in enumerate(range(0, len(files), columns * rows), 1):
            metrics = "".join(
                f'<div>{file.stem}<img width="100%" src="data:image/png;base64,'
                f'{base64.b64encode(file.read_bytes()).decode()}"></div>'
                for file in files[first : first + columns * rows]
            )
            style = f"margin: 0; display: grid; gap: 8px; grid-template-columns: repeat({columns}, 1fr)"
            page.set_content(f'<body style="{style}">{metrics}</body>')
            page.screenshot(path=f"{prefix}-{number}.png", full_page=True)


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("directory", type=Path)
    parser.add_argument("sizes", nargs="*", default=["1366x768"], metavar="WIDTHxHEIGHT")
    parser.add_argument("--playground", action="store_true", help="instead of a local cluster")
    parser.add_argument("--kubernetes", action="store_true", help="with a control plane and its lessons")
    parser.add_argument("--restored", action="store_true", help="after a restore, which has large terms")
    parser.add_argument("--nodes", type=int, default=3)
    parser.add_argument("--only", default="", help="a regular expression for the titles of the lessons")
    parser.add_argument("--dark", action="store_true")
    options = parser.parse_intermixed_args()
    options.directory.mkdir(parents=True, exist_ok=True)
    with running_browser() as browser, tempfile.TemporaryDirectory() as site:
        if options.playground:
            build(Path(site))
        for size in options.sizes:
            width, height = map(int, size.split("x"))
            name = f"{'playground' if options.playground else 'cluster'}-{size}"
            page = browser.new_page(
                viewport={"width": width, "height": height},
                reduced_motion="no-preference",
                color_scheme="dark" if options.dark else "light",
            )
            cluster = new_cluster(options.nodes, kubernetes=options.kubernetes, restored=options.restored)
            source = serving(Path(site)) if options.playground else cluster
            with source as url, contextlib.closing(page):
                page.set_default_timeout(120_000)
                page.on("pageerror", print)
                page.goto(url)
                if options.kubernetes:
                    page.locator("#scenario option", has_text="Kubernetes").first.wait_for(state="attached")
                for title in ("Introduction from zero", *titles(page)):
                    if re.search(options.only, title):
                        stem = re.sub(r"\W+", "-", f"{name} {title}")
                        files = take(page, title, options.directory / stem)
                        make_sheets(browser, files, options.directory / f"sheet-{stem}", width)


if __name__ == "__main__":
    main()
