"""Makes docs/images/cluster-page.png: five real members, with the leader cut off in a minority.

python -m tests.learn.cluster.page_picture
"""

import tempfile
from pathlib import Path

from tests.support.browser import running_browser
from tests.support.free_ports import free_ports
from tests.support.local_cluster import ROOT, running
from tests.support.scenarios import prepare_scenario, run_step

FILE = ROOT / "docs" / "images" / "cluster-page.png"


def take(page, url):
    page.set_default_timeout(120_000)
    page.goto(url)
    prepare_scenario(page, "A leader is cut off")
    for index in range(4):  # all but the healing
        run_step(page, index)
    page.locator("#way .passed", has_text="answers").wait_for()
    page.screenshot(path=FILE, clip={"x": 0, "y": 0, "width": 1400, "height": 890})


def main():
    words = ("--nodes", "5", "--base-port", str(free_ports(11)[0] + 1))
    with tempfile.TemporaryDirectory() as directory, running(Path(directory), *words) as cluster:
        url = cluster.wait_for("^web url=").partition("=")[2]
        cluster.wait_for("^ready ")
        with running_browser() as browser:
            take(browser.new_page(viewport={"width": 1400, "height": 920}), url)
        cluster.stop()


if __name__ == "__main__":
    main()
