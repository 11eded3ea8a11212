"""Makes the screenshots of the web UI in docs/images, from real members.

python -m tests.learn.cluster.page_picture
"""

import tempfile
from pathlib import Path

from tests.support.browser import running_browser, wait_for_text
from tests.support.free_ports import free_ports
from tests.support.local_cluster import ROOT, miniraft, running
from tests.support.scenarios import prepare_scenario, run_step

IMAGES = ROOT / "docs" / "images"


def take_election(page, cluster):
    """Three members, just after their leader was killed."""
    prepare_scenario(page, "Kill the leader")
    page.get_by_role("button", name="put", exact=True).click()
    page.locator("#way .passed", has_text="answers").wait_for()
    miniraft(cluster.directory, "kill", "leader")
    wait_for_text(page, "#why", "connection closed")
    wait_for_text(page, "#quorum-words", "alive 2/3")
    page.evaluate("scrollTo(0, 0)")
    stage = page.locator("#stage").bounding_box()
    page.locator("#way").evaluate("way => way.style.visibility = 'hidden'")  # the margin would cut it
    clip = {"x": 0, "y": 0, "width": page.viewport_size["width"], "height": stage["y"] + stage["height"] + 14}
    page.screenshot(path=IMAGES / "election.png", clip=clip)


def take_partition(page, _cluster):
    """Five members, with the leader cut off in a minority."""
    prepare_scenario(page, "A leader is cut off")
    for index in range(4):  # all but the healing
        run_step(page, index)
    page.locator("#way .passed", has_text="answers").wait_for()
    page.screenshot(path=IMAGES / "cluster-page.png", clip={"x": 0, "y": 0, "width": 1400, "height": 890})


def run(take, nodes, **page_options):
    words = ("--nodes", str(nodes), "--base-port", str(free_ports(11)[0] + 1))
    with tempfile.TemporaryDirectory() as directory, running(Path(directory), *words) as cluster:
        url = cluster.wait_for("^web url=").partition("=")[2]
        cluster.wait_for("^ready ")
        with running_browser() as browser:
            page = browser.new_page(**page_options)
            page.set_default_timeout(120_000)
            page.goto(url)
            take(page, cluster)
        cluster.stop()


if __name__ == "__main__":
    run(take_election, 3, viewport={"width": 800, "height": 700}, device_scale_factor=1.5)
    run(take_partition, 5, viewport={"width": 1400, "height": 920})
