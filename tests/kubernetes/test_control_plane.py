"""A real control plane on three members. The tests share it, and each begins by making it whole."""

import json
import re
import shlex
import subprocess
import sys
from pathlib import Path

import pytest

from miniraft.learn.lab.settings import PORT_OFFSET
from tests.documentation.pages import blocks, matches
from tests.documentation.typist import Shell
from tests.support.browser import running_browser
from tests.support.free_ports import free_ports
from tests.support.kubernetes import KUBERNETES_PATIENCE_SECONDS, components, is_running, require_kubernetes
from tests.support.local_cluster import ENVIRONMENT, ROOT, miniraft, running, status
from tests.support.requirements import needs_linux, require
from tests.support.scenarios import (
    count_steps,
    is_in_view,
    open_step,
    prepare_scenario,
    run_scenario,
    titles,
    type_step,
)
from tests.support.waiting import until

pytestmark = [pytest.mark.timeout(1800), pytest.mark.programs]


def wait(condition, what=""):
    return until(condition, what, KUBERNETES_PATIENCE_SECONDS)


class Lab:
    """The cluster, and a shell that has evaluated `miniraft cluster env`. Its home is an empty directory."""

    def __init__(self, cluster, home):
        self.cluster, self.directory, self.home = cluster, cluster.directory, home
        path = f"{Path(sys.executable).parent}:{ENVIRONMENT['PATH']}"
        self.shell = Shell(self.directory, ENVIRONMENT | {"HOME": str(home), "PATH": path})

    def run(self, line):
        """Runs a command, which must succeed. Returns its output."""
        code, output = self.shell.run(line)
        assert code == 0, f"{line}\n{output}"
        return output

    def in_rotation(self):
        """The nodes to which the load balancer sends new connections."""
        return {node["name"] for node in status(self.directory)["kubernetes"]["nodes"] if node["in_rotation"]}

    def roles(self):
        return {name: component["role"] for name, component in components(self.directory).items()}

    def active(self):
        roles = self.roles().items()
        return next((name for name, role in roles if "manager" in name and role == "active"), "")

    def wait_for_pods(self, name, pods):
        wait(lambda: self.run(f"kubectl get pods -l app={name}").count(" Pending ") == pods, f"{pods} pods")

    def make_whole(self):
        for words in (("topology", "stacked"), ("restart", "control-plane")):
            miniraft(self.directory, *words)
        whole = sorted(["running", *["ready"] * 3, *["active", "standby", "standby"] * 2])
        wait(lambda: sorted(self.roles().values()) == whole, self.roles)
        wait(lambda: len(self.in_rotation()) == 3, "the load balancer uses all nodes")


@pytest.fixture(scope="module")
def started(tmp_path_factory):
    programs = require_kubernetes()
    require(programs.haproxy is not None, "HAProxy", "install it with: apt-get install haproxy")
    page_port = free_ports(1 + PORT_OFFSET + 5)[0]
    directory, home = tmp_path_factory.mktemp("plane"), tmp_path_factory.mktemp("home")
    with running(directory, "--kubernetes", f"--base-port={page_port + 1}") as cluster:
        wait(
            lambda: cluster.process.poll() is not None or "\nkubernetes ready " in cluster.output.read_text(),
            cluster.output.read_text,
        )
        cluster.wait_for("^kubernetes ready ")
        lab = Lab(cluster, home)
        try:
            lab.run('eval "$(miniraft cluster env)"')
            yield lab
        finally:
            lab.shell.close()
        assert list(home.iterdir()) == []


@pytest.fixture
def lab(started):
    started.make_whole()
    return started


def test_the_start_shows_progress(started):
    lines = [line for line in started.cluster.lines if line.startswith("kubernetes ")]
    assert lines[0] == "kubernetes topology=stacked apiservers=0/3 controller-manager=- scheduler=-"
    ready = next(place for place, line in enumerate(lines) if line.startswith("kubernetes ready "))
    assert re.search(r"apiservers=3/3 controller-manager=node\d scheduler=node\d$", lines[ready - 1])


@needs_linux("reads /proc/net")
def test_everything_stays_on_loopback(lab):
    """Reads the sockets of all components, listening or connected."""
    inodes = {
        found[1]
        for component in components(lab.directory).values()
        for link in subprocess.getoutput(f"ls -l /proc/{component['pid']}/fd").splitlines()
        if (found := re.search(r"socket:\[(\d+)\]", link))
    }
    tables = [file for name in ("tcp", "tcp6", "udp", "udp6") if (file := Path("/proc/net", name)).exists()]
    sockets = [
        row for file in tables for row in map(str.split, file.read_text().splitlines()) if row[9] in inodes
    ]
    loopback, nobody = "0100007F", "00000000"
    assert {(row[1].split(":")[0], row[2].split(":")[0]) for row in sockets} == {
        (loopback, loopback),
        (loopback, nobody),
    }


def test_scaling_creates_pods_after_the_active_node_and_then_the_leader_are_killed(lab):
    lab.run("kubectl create deployment shop --image=nginx")
    lab.wait_for_pods("shop", 1)
    first = wait(lab.active)
    node = first.partition("/")[0]
    pids = [
        component["pid"] for name, component in components(lab.directory).items() if name.startswith(node)
    ]
    miniraft(lab.directory, "kill", node)
    lab.run("kubectl scale deployment shop --replicas=3")  # at once, through another API server
    assert not any(map(is_running, pids))
    assert status(lab.directory)["members"][int(node[-1]) - 1]["state"] == "killed"
    lab.wait_for_pods("shop", 3)

    # Only its member comes back: a second one that fails would be the end of the majority.
    miniraft(lab.directory, "restart", node[-1])
    wait(
        lambda: all(member["leader"] for member in status(lab.directory)["members"]),
        "all members know a leader",
    )
    term = status(lab.directory)["term"]
    miniraft(lab.directory, "kill", "leader")
    alive = {
        f"node{member['name'][-1]}"
        for member in status(lab.directory)["members"]
        if member["state"] != "killed"
    }
    wait(lambda: lab.in_rotation() == alive - {node}, "only API servers that have their member are used")
    lab.run("kubectl scale deployment shop --replicas=5")
    lab.wait_for_pods("shop", 5)
    assert status(lab.directory)["term"] > term
    assert lab.roles()[first] == "killed"

    # The view names the process that the lease names.
    holder = wait(lab.active)
    lease = json.loads(lab.run("kubectl get lease -n kube-system kube-controller-manager -o json"))
    assert lease["spec"]["holderIdentity"] in miniraft(lab.directory, "logs", holder).stdout


def test_a_restore_reaches_the_running_api_servers(lab):
    lab.run("kubectl create configmap kept")
    endpoint = status(lab.directory)["members"][0]["client_url"]
    lab.run(f"ETCDCTL_ENDPOINTS={shlex.quote(endpoint)} etcdctl-py snapshot save backup.db")
    lab.run("kubectl delete configmap kept")
    lab.run("miniraft cluster restore backup.db")
    cached = "/api/v1/namespaces/default/configmaps?resourceVersion=0"  # answered without asking etcd
    for node in status(lab.directory)["kubernetes"]["nodes"]:
        line = f"kubectl get --server {node['url']} --raw '{cached}'"
        wait(lambda line=line: '"kept"' in lab.shell.run(line)[1], f"the cache of {node['name']} is restored")


def test_the_commands_of_the_documentation(lab):
    """All but the first two, which the fixture has done on other ports."""
    printed, skipped = "", []
    for block in blocks((ROOT / "docs/learning/kubernetes.md").read_text()):
        assert block.kind != "text" or matches(block.text, printed), printed
        for command in block.commands if block.kind == "sh" else ():
            if command.text.startswith(("make ", "eval ")):
                skipped.append(command.text)
                continue
            printed = lab.run(command.text)
            assert all(text in printed for text in command.prints), (command.text, printed)
    assert skipped == ["make cluster ARGS=--kubernetes", 'eval "$(.venv/bin/miniraft cluster env)"']


@pytest.mark.parametrize("words", ["to its key", "a node dies", "loses its majority", "stacked and external"])
def test_a_scenario_of_the_page(lab, words):
    with running_browser() as browser:
        page, errors = browser.new_page(viewport={"width": 1366, "height": 768}), []
        page.set_default_timeout(1000 * KUBERNETES_PATIENCE_SECONDS)
        page.on("pageerror", errors.append)
        page.goto(status(lab.directory)["page_url"])
        page.locator("[data-node=node3]").wait_for()
        (title,) = wait(lambda: [title for title in titles(page) if words in title])
        in_view = []
        run_scenario(page, title, lambda: in_view.append(is_in_view(page)))
        assert all(in_view), in_view
        assert page.locator("#plane").is_visible()
        assert errors == []


@pytest.mark.parametrize("words", ["to its key", "a node dies", "loses its majority", "stacked and external"])
def test_a_scenario_of_the_page_is_completed_by_typing(lab, words):
    with running_browser() as browser:
        page = browser.new_page()
        page.set_default_timeout(1000 * KUBERNETES_PATIENCE_SECONDS)
        page.goto(status(lab.directory)["page_url"])
        page.locator("[data-node=node3]").wait_for()
        (title,) = wait(lambda: [title for title in titles(page) if words in title])
        prepare_scenario(page, title)
        for index in range(count_steps(page)):
            lines = " ".join(open_step(page, index))
            seen = type_step(page, index, lab.shell.run)
            if re.search("cluster (kill|restart|topology external)", lines):
                assert "typed in a terminal" not in seen


def test_the_page_kills_and_starts_a_component(lab):
    with running_browser() as browser:
        page = browser.new_page()
        page.set_default_timeout(1000 * KUBERNETES_PATIENCE_SECONDS)
        page.goto(status(lab.directory)["page_url"])
        page.get_by_role("button", name="kill node2/scheduler").click()
        wait(lambda: lab.roles()["node2/scheduler"] == "killed")
        page.get_by_role("button", name="start node2/scheduler").click()
        wait(lambda: lab.roles()["node2/scheduler"] in ("standby", "active"))


def test_nothing_is_left_after_kill_9(started):
    """The last test of this file."""
    miniraft(started.directory, "restart", "control-plane")
    pids = [component["pid"] for component in components(started.directory).values() if component["pid"]]
    assert pids
    started.cluster.process.kill()
    wait(lambda: not any(map(is_running, pids)))
