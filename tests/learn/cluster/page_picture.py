"""Makes the screenshots of the web UI in docs/images, from real members.

python -m tests.learn.cluster.page_picture [election] [partition] [kubernetes]

The first needs Docker, and the last the programs of Kubernetes. Without a name, it makes all three.
"""

import sys
import tempfile
from pathlib import Path

from tests.learn.cluster.lesson_pictures import new_cluster
from tests.support.browser import running_browser, wait_for_text
from tests.support.compose import ComposeCluster
from tests.support.free_ports import free_ports
from tests.support.local_cluster import ROOT
from tests.support.scenarios import prepare_scenario, run_step

IMAGES = ROOT / "docs" / "images"


def take_election():
    """The README's first commands, under Compose. Its text and the picture's description name the winner."""
    page_port, *ports = free_ports(4)
    by_name = {f"n{number}": port for number, port in enumerate(ports, 1)}
    with tempfile.TemporaryDirectory() as directory, running_browser() as browser:
        files = ["docker-compose.yml"]
        cluster = ComposeCluster(
            "miniraft-picture", files, by_name, page_port, Path(directory), has_health_checks=True
        )
        try:
            cluster.compose("up", "--detach", "--wait")
            cluster.compose("exec", "n2", "etcdctl-py", "put", "greeting", "hello")
            page = browser.new_page(
                viewport={"width": 800, "height": 700}, device_scale_factor=1.5, reduced_motion="reduce"
            )
            page.set_default_timeout(120_000)
            page.goto(cluster.page_url)
            wait_for_text(page, "#stage", "greeting = hello")
            cluster.compose("kill", "n1")
            cluster.compose("exec", "view", "etcdctl-py", "put", "greeting", "hi")
            wait_for_text(page, "#why", "connection closed")
            wait_for_text(page, "#stage", "greeting = hi")
            page.locator("#way").evaluate("way => way.style.visibility = 'hidden'")  # the margin would cut it
            stage = page.locator("#stage").bounding_box()
            clip = {"x": 0, "y": 0, "width": 800, "height": stage["y"] + stage["height"] + 14}
            page.screenshot(path=IMAGES / "election.png", clip=clip, full_page=True)
        finally:
            cluster.destroy()


def take_partition(page):
    """Five members, with the leader cut off in a minority."""
    prepare_scenario(page, "A leader is cut off")
    for index in range(3):  # up to the comparison of the logs
        run_step(page, index)
    wait_for_text(page, "#stage", "fruit: not set")
    legend = page.locator("#logs-legend").bounding_box()
    clip = {"x": 0, "y": 0, "width": 1400, "height": legend["y"] + legend["height"] + 8}
    page.screenshot(path=IMAGES / "cluster-page.png", clip=clip, full_page=True)


def take_control_plane(page):
    """The node of the active controller-manager has been killed, and its lease has not yet run out."""
    page.locator("#scenario option", has_text="Kubernetes").first.wait_for(state="attached")
    prepare_scenario(page, "Kubernetes: a node dies")
    for index in range(2):
        run_step(page, index)
    page.locator("#plane").screenshot(path=IMAGES / "kubernetes-page.png")


def run(take, cluster):
    with cluster as url, running_browser() as browser:
        # Messages in flight would cover the labels.
        page = browser.new_page(viewport={"width": 1400, "height": 860}, reduced_motion="reduce")
        page.set_default_timeout(120_000)
        page.goto(url)
        take(page)


PICTURES = {
    "election": take_election,
    "partition": lambda: run(take_partition, new_cluster(5)),
    "kubernetes": lambda: run(take_control_plane, new_cluster(3, kubernetes=True)),
}

if __name__ == "__main__":
    for name in sys.argv[1:] or PICTURES:
        PICTURES[name]()
