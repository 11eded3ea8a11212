"""The cluster of docker-compose.yml: the commands of docker.md, its page, and members that fail.

All in one file, so that the image is built only once. Containers are slow to start, so all tests except those
of the documentation share five members.
"""

import contextlib
import json
import re
import shlex
import subprocess
import threading
import time
from http.client import HTTPConnection
from urllib.parse import urlsplit

import pytest

from tests.documentation.clones import ENVIRONMENT, make_clone, type_in
from tests.documentation.environments import prepare_environment
from tests.documentation.pages import blocks, is_transcript, recipe
from tests.documentation.typist import OccupiedTerminal, Typist, chosen_shell
from tests.e2e.compose_walk import Walk
from tests.promises.releases import export
from tests.support.browser import open_panels, running_browser, wait_for_text
from tests.support.compose import ROOT, START_SECONDS, ComposeCluster, NotAcknowledged, require_docker, until
from tests.support.environment import for_downloads
from tests.support.free_ports import free_ports
from tests.support.patience import PATIENCE_SECONDS
from tests.support.real_etcd import real_binary
from tests.support.requirements import require_program

pytestmark = pytest.mark.programs


class Writer(threading.Thread):
    """Puts numbered keys through each member in turn until it is stopped; records the acknowledged ones."""

    def __init__(self, cluster, prefix):
        super().__init__(daemon=True)
        self.cluster = cluster
        self.prefix = prefix
        self.acknowledged = {}
        self.stopping = threading.Event()

    def run(self):
        number = 0
        while not self.stopping.is_set() and number < 5000:
            name = self.cluster.members[number % len(self.cluster.members)]
            key, value = f"{self.prefix}{number}", f"value-{number}"
            try:
                self.cluster.put(name, key, value, timeout_seconds=1.0)
                self.acknowledged[key] = value
            except NotAcknowledged:
                pass
            time.sleep(0.05)
            number += 1

    def __enter__(self):
        self.start()
        until(lambda: len(self.acknowledged) >= 5, "the first writes")
        return self

    def __exit__(self, *_):
        self.stopping.set()
        self.join(timeout=PATIENCE_SECONDS)

    def check_nothing_lost(self, names):
        for name in names:
            held = self.cluster.all_with_prefix(name, self.prefix)
            missing = {k: v for k, v in self.acknowledged.items() if held.get(k) != v}
            assert not missing, (
                f"{name} lost {len(missing)} of {len(self.acknowledged)}: {sorted(missing)[:5]}"
            )


_STATUS = "docker compose exec view etcdctl-py endpoint status 2>/dev/null"
_FIND_LEADER = f"$ LEADER=$({_STATUS} | grep true | grep -o 'n[1-3]')\n"
_AWAIT_ALL = f"$ until {_STATUS} >/dev/null; do sleep 0.2; done\n"
_AWAIT_NO_LEADER = f"$ until {_STATUS} | grep -q 'no leader'; do sleep 0.2; done\n"
# Docker calls an unpaused container unhealthy until its next check, and `up --wait` then fails.
_AWAIT_HEALTH = "$ while docker compose ps | grep -q unhealthy; do sleep 0.2; done\n"
# What a reader of the README replaces or overlooks, as patterns and their replacements
_AS_READ = (
    (r"^(\$ docker compose (?:kill(?= n1$)|pause)) n\d$", rf'{_FIND_LEADER}\1 "$LEADER"'),
    (r"unpause n\d$", 'unpause "$LEADER"'),
    (r"^(\$ (?:for .*)?docker compose (?!exec).*)", r"\1\n…"),  # Compose's progress
    (r":23791/", ":$PORT_N1/"),
    (r"^(?=.*\nError: )", _AWAIT_NO_LEADER),  # a surviving leader needs some seconds to step down
    (r"^(?=.*docker-compose.five.yml)", _AWAIT_HEALTH),
    (r"^(?=.*-w table$)", _AWAIT_ALL),  # the old leader is still starting
    (r"… \| +(true|false)", "… | …e"),  # any member may lead
    (r"…+", "…"),
)


def _quick_start(readme):
    """Returns the README's blocks for Docker, changed so that they hold whichever members are elected."""
    start, *steps = (block for block in blocks(readme) if block.title == "with Docker")
    for pattern, replacement in _AS_READ:
        rule = re.compile(pattern, re.MULTILINE)
        assert any(rule.search(step.text) for step in steps), pattern
        steps = [step._replace(title="", text=rule.sub(replacement, step.text)) for step in steps]
    return [start._replace(title=""), *steps]


def _events_in(view):
    """Returns the lines of events on the last complete screen of `miniraft view`."""
    screen = view.shown.rpartition("\x1b[J")[0].rpartition("\x1b[H")[2]
    return re.findall(r"\d\d:\d\d:\d\d\.\d+ [^\x1b]*", screen)


def _wait_for_events(view, quoted, earlier):
    """Waits until the view has the quoted lines, in order, among its events other than `earlier`."""
    excerpt = "".join(f"…{line.removesuffix('…')}" for line in quoted.splitlines()) + "…"

    def news():
        return "\n".join(line for line in _events_in(view) if line not in earlier)

    until(lambda: is_transcript(excerpt, news()), lambda: f"{quoted}in:\n{news()}")


def _status_of(url):
    parts = urlsplit(url)
    with contextlib.closing(HTTPConnection(parts.netloc, timeout=PATIENCE_SECONDS)) as connection:
        connection.request("GET", f"/?{parts.query}")
        return connection.getresponse().status


class _ReadmeReader:
    """Types the README's commands in their order. Each method goes on from where the last one has stopped."""

    def __init__(self, clone, environment):
        self.clone, self.environment = clone, environment
        readme = (clone / "README.md").read_text()
        self._by_title = {block.title: block for block in blocks(readme)}
        self._start, *self._steps = _quick_start(readme)
        require_program(chosen_shell("zsh"))
        self._typist = Typist(clone, environment, "zsh")
        self._view = self._link = None

    def follow_with_three_members(self):
        if self._view is None:
            self._typist.run_block(self._start)
            self._open_the_view()
        while "docker-compose.five.yml" not in self._steps[0].text:
            self._take_step()

    def follow_to_the_end(self):
        if self._typist is None:
            return
        self.follow_with_three_members()
        while self._steps:
            self._take_step()
        self._view.wait_until(["alive 3/3"])
        assert _status_of(self._link) == 200, "each change of the size has recreated the container"
        self.leave()
        stop = self._by_title["to stop"].text.split()
        subprocess.run(stop, cwd=self.clone, env=self.environment, check=True, timeout=500)

    def leave(self):
        typist, self._typist = self._typist, None
        if typist is not None:
            typist.leave()

    def _open_the_view(self):
        """The optional second terminal, with so many rows that a split vote pushes no line off the screen."""
        command, shell = self._by_title["in a second terminal"].text.strip(), self._typist.shell.name
        view = self._view = OccupiedTerminal(shell, command, self.environment, self.clone, b"q", rows=100)
        self._typist.occupied.append(view)
        view.wait_until(["alive 3/3"])
        self._link = re.search(r"web UI: (http://[\d.:]+/\?secret=[0-9a-f]{32})", view.shown)[1]
        assert _status_of(self._link) == 200
        assert _status_of(self._link.partition("?")[0]) == 403
        _wait_for_events(view, "is the only voter so far", [])

    def _take_step(self):
        step, view = self._steps.pop(0), self._view
        earlier = _events_in(view)
        self._typist.run_block(step)
        if "/web-ui/link" in step.text:
            assert self._typist.printed.strip() == self._link
        if 'kill "$LEADER"' in step.text:
            _wait_for_events(view, self._by_title["the second terminal"].text, earlier)
        if ' pause "$LEADER"' in step.text:
            _wait_for_events(view, "no message from a leader for \nelected leader", earlier)
        if "docker-compose.five.yml" in step.text:
            for name in ("n4", "n5"):
                _wait_for_events(view, f"{name}   has caught up and was promoted", earlier)
            view.wait_until(["alive 3/5"])


# Solves `restore` with vi. The tab after the path is one that Kubernetes accepts.
_DRILL = r"""
miniraft drill start restore; eval "$(miniraft drill env)"
etcdutl snapshot restore /opt/backup/etcd.db --data-dir /var/lib/etcd-restored
printf '%s\n' '/ path: .var.lib.etcd/s/$/-restored\t/' wq | vi -es /etc/kubernetes/manifests/etcd.yaml
miniraft drill check
"""


def _solve_a_drill(clone, environment):
    command = re.search(r"(?m)^(docker compose .* drills)$", (clone / "README.md").read_text())[1]
    assert f"\n{command}\n" in (clone / "docs/learning/drills.md").read_text()
    done = subprocess.run(
        command.split(), input=_DRILL, cwd=clone, env=environment, capture_output=True, text=True, timeout=500
    )
    assert "Solved." in done.stdout, done.stdout + done.stderr
    assert "orphan" not in done.stderr


_PARTITION_OF_FIVE = """
```sh
docker compose exec view miniraft view partition n1,n2 n3,n4,n5
docker compose exec n3 etcdctl-py --command-timeout=60s put side three
docker compose exec view miniraft view heal
docker compose exec n1 etcdctl-py --command-timeout=60s get side
```
<!-- `put side` prints OK -->
<!-- `get side` prints side, three -->
"""
_STOP_AND_DELETE = """
```sh
docker compose down
docker compose down -v
```
"""


def _docker_page_with_exercises():
    """Returns docker.md, with the commands that it leaves to other pages at the places where they can run."""
    page = (ROOT / "docs/operating/docker.md").read_text()
    for heading, exercise in (
        ("\n## Delete a volume\n", _PARTITION_OF_FIVE),
        ("\n## Single container\n", _STOP_AND_DELETE),
    ):
        assert page.count(heading) == 1
        page = page.replace(heading, exercise + heading)
    return page


@pytest.fixture(scope="class")
def reader(tmp_path_factory):
    """Works in a clone, with a user's environment variables and free ports."""
    require_docker()
    port = free_ports(6)[0]
    environment = for_downloads(ENVIRONMENT)
    environment["no_proxy"] = f"127.0.0.1,{environment.get('no_proxy', '')}"  # for curl
    environment |= {f"PORT_N{number}": str(port + number - 1) for number in range(1, 6)}
    environment["PORT_VIEW"] = str(port + 5)
    clone = tmp_path_factory.mktemp("home") / "my projects" / "miniraft-documentation"
    make_clone(clone)
    prepare_environment(clone)
    # As with umask 077. Other modes for pyproject.toml would make Docker install the dependencies again.
    subprocess.run(["chmod", "-R", "go=", "miniraft", "etcdctl_py", "certs"], cwd=clone, check=True)

    def compose(*arguments):
        command = ["docker", "compose", *arguments]
        return subprocess.run(command, cwd=clone, env=environment, capture_output=True, timeout=500).stdout

    # With another clone's project name, `up` would replace its members and `down -v` delete their data.
    assert json.loads(compose("config", "--format", "json"))["name"] == clone.name
    reader = _ReadmeReader(clone, environment)
    try:
        yield reader
    finally:
        try:
            reader.leave()
        finally:
            compose("down", "--volumes", "--timeout", "2")


@pytest.mark.timeout(1800)
class TestTheDocumentation:
    def test_the_readme_with_three_members(self, reader):
        reader.follow_with_three_members()

    def test_the_readme_with_five_members(self, reader):
        reader.follow_to_the_end()

    def test_a_drill_and_the_docker_page(self, reader, tmp_path):
        reader.follow_to_the_end()
        _solve_a_drill(reader.clone, reader.environment)
        page = tmp_path / "docker.md"
        page.write_text(_docker_page_with_exercises())
        type_in(reader.clone, reader.environment, page)


@pytest.mark.timeout(1800)
def test_the_volumes_of_an_older_release_continue(tmp_path):
    """0.8.0 has another layout of the volumes, an older data format, and a protocol that is refused."""
    require_docker()
    page_port, *ports = free_ports(4)
    by_name = {f"n{number}": port for number, port in enumerate(ports, 1)}
    old, new = (
        ComposeCluster("miniraft-upgrade", [root / "docker-compose.yml"], by_name, page_port, tmp_path)
        for root in (export("d3505ad1", tmp_path / "release"), ROOT)
    )
    try:
        old.up()
        old.put_soon(old.members, "before", "1")
        old.compose("down")
        new.up()
        new.put_soon(new.members, "after", "2")
        for name in new.members:
            assert (new.get(name, "before"), new.get(name, "after")) == ("1", "2")
    finally:
        new.destroy()


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    require_docker()
    # A stale image under our name, as another clone may leave it: `up` must build a new one.
    build = ["docker", "build", "--quiet", "--tag", "miniraft", "-"]
    subprocess.run(build, input=b"FROM scratch\nLABEL of=others\n", check=True, timeout=PATIENCE_SECONDS)
    page_port, *ports = free_ports(6)
    cluster = ComposeCluster(
        "miniraft-test",
        ["docker-compose.yml", "docker-compose.five.yml"],
        {f"n{number}": port for number, port in enumerate(ports, 1)},
        page_port,
        tmp_path_factory.mktemp("certs"),
    )
    cluster.destroy()
    try:
        cluster.up()
        yield cluster
    finally:
        cluster.destroy()


@pytest.fixture
def healthy(cluster):
    """The cluster with all members running and a leader elected."""
    cluster.resume()
    cluster.wait_leader()
    return cluster


def test_the_page_shows_a_killed_leader_and_a_split_of_five(healthy):
    with running_browser() as browser:
        page = browser.new_page(viewport={"width": 1400, "height": 1000})
        page.set_default_timeout(2000 * PATIENCE_SECONDS)
        until(lambda: _opens(page, healthy.page_url), "the page")
        wait_for_text(page, "#quorum", "alive 5/5, quorum 3, can lose 2")
        wait_for_text(page, "#guide", "Start the introduction")
        open_panels(page)

        old = healthy.wait_leader()
        healthy.compose("kill", old)
        others = [name for name in healthy.members if name != old]

        def shows_new_leader():
            new, words = healthy.leader(others), page.inner_text("body")
            return new and f"{new} leads in term" in words and f"{new} stood for election" in words

        until(shows_new_leader, lambda: page.inner_text("body"))
        wait_for_text(page, "#quorum", "alive 4/5, quorum 3, can lose 1")
        assert "docker compose kill" in page.inner_text("body")
        healthy.resume()
        wait_for_text(page, "#quorum", "alive 5/5")

        leader = healthy.wait_leader()
        second, *three = (name for name in healthy.members if name != leader)
        page.get_by_text("Cut the network by name").click()
        for name in (leader, second):
            page.locator("#chosen").get_by_label(name).check()
        page.get_by_role("button", name="split these off").click()
        try:
            wait_for_text(page, "#stage", "2 of 5, needs 3")
            wait_for_text(page, "#stage", "3 of 5, needs 3")
            for name in (leader, second):
                with pytest.raises(NotAcknowledged):
                    healthy.put(name, "two", "1", timeout_seconds=3)
            for name in three:
                healthy.put_soon([name], "three", name)
            assert [healthy.get(name, "three", serializable=True) for name in (leader, second)] == [
                None,
                None,
            ]
            assert healthy.get(three[0], "two") is None
            page.locator("#stage").get_by_role("button", name="heal").click()
            until(lambda: "2 of 5, needs 3" not in page.text_content("#picture"), "the sums to vanish")
        except BaseException:
            for name in healthy.members:  # for the other tests
                healthy.call(name, "/v3/observer/cut", {})
            raise
        for name in healthy.members:
            until(lambda name=name: _has(healthy, name, "three", three[-1]), f"{name} to catch up")

        def logs_agree():
            rows = page.locator("#logs tbody tr").evaluate_all(_ENTRIES)
            is_applied = len(rows) == 5 and rows[0] and all("and applied" in cell for cell in rows[0])
            return is_applied and rows.count(rows[0]) == 5

        until(logs_agree, lambda: page.inner_text("#logs"))


def test_the_page_shows_keys_and_its_command_brings_a_value_back(healthy):
    for value in ("old", "new"):
        healthy.put_soon(healthy.members, "it's a key", value)
    with running_browser() as browser:
        page = browser.new_page()
        page.set_default_timeout(2000 * PATIENCE_SECONDS)
        until(lambda: _opens(page, healthy.page_url + "#keys"), "the page")
        wait_for_text(page, "#doctor summary", "Doctor: ")
        page.locator("#key-tree .row", has_text="it's a key").click()
        page.get_by_role("button", name="created").click()
        words = shlex.split(wait_for_text(page, "#keys .revert code", "revert"))
    assert words[:4] == ["docker", "compose", "exec", "view"]
    healthy.compose(*words[2:], "--yes")
    assert healthy.get("n1", "it's a key") == "old"


# What each cell of "Logs compared" says, without the member's name and whether it came in a snapshot
_ENTRIES = (
    "rows => rows.map(row => [...row.querySelectorAll('td')]"
    ".map(cell => cell.title.replace(/^n\\d|, in a snapshot/g, '')))"
)


def _opens(page, url):
    from playwright.sync_api import Error

    try:
        return page.goto(url).ok
    except Error:
        return False


def test_ports_are_published_on_loopback_only_and_no_container_controls_docker(cluster):
    services = json.loads(cluster.compose("config", "--format", "json").stdout)["services"].values()
    assert [port["host_ip"] for service in services for port in service.get("ports", ())] == ["127.0.0.1"] * 6
    assert {volume["type"] for service in services for volume in service["volumes"]} == {"volume"}


def test_only_the_issuer_has_the_keys_of_the_cas(healthy):
    for name in ("n1", "view"):
        files = healthy.docker("exec", healthy.container(name), "ls", "/certs", "/ca-keys").stdout
        assert "ca.crt" in files
        assert "ca.key" not in files


def test_only_the_view_has_the_secret_of_the_web_ui(healthy):
    secret = healthy.page_url.partition("secret=")[2]
    assert secret not in healthy.compose("logs", "view").stdout
    assert healthy.docker("exec", healthy.container("n1"), "ls", "/web-ui").stdout == ""


def test_a_deleted_volume_heals_and_the_page_shows_how(healthy):
    with running_browser() as browser, Writer(healthy, "heal-") as writer:
        page = browser.new_page(viewport={"width": 1400, "height": 1000})
        page.set_default_timeout(2000 * PATIENCE_SECONDS)
        until(lambda: _opens(page, healthy.page_url), "the page")
        wait_for_text(page, "#quorum", "alive 5/5")
        page.get_by_text("What happened, and why").click()
        healthy.docker("rm", "--force", healthy.container("n1"))
        healthy.docker("volume", "rm", f"{healthy.project}_n1")
        healthy.up()

        def tells_the_story():
            story = r"n1\W*was removed.*n1\W*was added as a learner.*n1\W*has caught up"
            return re.search(story, page.text_content("#events"), re.DOTALL)

        until(tells_the_story, lambda: page.text_content("#events"))
        wait_for_text(page, "#quorum", "alive 5/5, quorum 3, can lose 2")
    writer.check_nothing_lost(healthy.members)


def test_a_paused_leader_is_replaced_and_rejoins(healthy):
    leader = healthy.wait_leader()
    others = [name for name in healthy.members if name != leader]
    healthy.docker("pause", healthy.container(leader))
    try:
        healthy.put_soon(others, "while-paused", "1")
    finally:
        healthy.docker("unpause", healthy.container(leader))
    until(lambda: _has(healthy, leader, "while-paused", "1"), f"{leader} to catch up")


def test_an_isolated_leader_catches_up_after_reconnecting(healthy):
    leader = healthy.wait_leader()
    others = [name for name in healthy.members if name != leader]
    network, container = f"{healthy.project}_default", healthy.container(leader)
    with Writer(healthy, "cut-") as writer:
        healthy.docker("network", "disconnect", network, container)
        try:
            healthy.put_soon(others, "while-cut", "1")
        finally:
            healthy.docker("network", "connect", "--alias", leader, network, container)
        inside = ("exec", container, "etcdctl-py", "get", "--print-value-only", "while-cut")
        until(lambda: healthy.docker(*inside, check=False).stdout == "1\n", f"{leader} to catch up")
    # Docker may not restore the member's published port, so check the others. The next test recreates all.
    writer.check_nothing_lost(others)
    log = healthy.compose("logs", "--no-color").stdout
    assert not re.findall(
        r".*(?:never retrieved|Traceback|Errno|member update|and add IP:|(?:old|stale) copy).*", log
    )


def test_killing_recreating_and_resizing_keep_one_cluster_and_every_write(cluster):
    """One fixed sequence of compose_walk.py."""
    walk = Walk(cluster, cluster.files[2:])
    up = ("up", "-d", "--no-build")
    with walk.writing():
        until(lambda: len(walk.acknowledged) >= 5, "the first writes")
        walk.run(3, "kill")
        walk.run(3, "down")
        walk.run(3, *up)
        walk.check(3)
        walk.kill_leader(3)
        walk.run(5, *up)
        walk.check(5)
        walk.run(3, "kill", "n1", "n2")
        walk.run(3, *up, "n1", "n2")
        walk.check(5)


def test_a_change_of_the_size_heals_a_split_network(healthy):
    """Both splits leave no majority, once Compose has deleted the containers. It needs the health checks."""
    walk = Walk(healthy, [])
    up = ("up", "-d", "--no-build", "--wait", f"--wait-timeout={START_SECONDS:.0f}")
    walk.run(5, *up)
    with walk.writing():
        for groups, size in ((("n1,n2", "n3,n4,n5"), 4), (("n1,n2", "n3,n4"), 5)):
            healthy.docker("exec", healthy.container("view"), "miniraft", "view", "partition", *groups)
            walk.run(size, *up)
            walk.check(size)
    healthy.compose("up", "--detach", "--no-build")  # without the health checks again


def test_five_members_tolerate_two_failures_and_report_no_leader_after_three(healthy):
    leader = healthy.wait_leader()
    follower, *alive = (name for name in healthy.members if name != leader)
    healthy.put(leader, "before", "1")
    since_the_kill = f"--since={time.time():.3f}"
    healthy.docker("kill", healthy.container(leader), healthy.container(follower))
    healthy.put_soon(alive, "after", "2")
    assert [healthy.get(name, "before") for name in alive] == ["1", "1", "1"]
    successor = healthy.wait_leader(among=alive)
    log = healthy.compose("logs", "--no-color", since_the_kill, successor).stdout
    assert "standing for election" in log
    assert "received the vote" in log
    assert not re.findall(r".*(?:vote|election|leader of term).*=.*", log)

    healthy.docker("kill", healthy.container(alive[0]))
    until(lambda: healthy.leader(alive[1:]) is None, "the loss to be noticed")
    command = ("exec", healthy.container(alive[1]), "etcdctl-py", "--command-timeout=3s", "put", "after", "3")
    until(lambda: _fails_without_a_leader(healthy, *command), "a refusal")
    assert healthy.get(alive[1], "after", serializable=True) == "2"
    healthy.docker("start", healthy.container(leader))
    healthy.put_soon(alive[1:], "after", "4")
    until(lambda: _has(healthy, leader, "after", "4"), f"{leader} to catch up")


def _paste(cluster, script, **variables):
    """Runs commands of the manual on this cluster, and returns the finished shell."""
    project = {"COMPOSE_PROJECT_NAME": cluster.project, "COMPOSE_FILE": ":".join(map(str, cluster.files))}
    return subprocess.run(
        ["bash", "-c", script],
        env=cluster.environment | project | variables,
        cwd=cluster.directory,
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        timeout=500,
    )


def _member_ids(cluster):
    return [
        cluster.call(name, "/v3/maintenance/status", {})["header"]["member_id"] for name in cluster.members
    ]


def test_a_restore_from_a_missing_or_damaged_file_changes_no_data(healthy):
    healthy.put_soon(healthy.members, "not-in-a-backup", "1")
    member_ids = _member_ids(healthy)  # a member that lost its data would get a new one
    restore = recipe("docker.md", "snapshot restore")
    assert "No such file" in _paste(healthy, restore, BACKUP="mistyped.db").stderr
    assert healthy.get("n1", "not-in-a-backup") == "1"

    damaged = healthy.directory / "damaged.db"
    damaged.write_bytes(b"no snapshot")
    failed = _paste(healthy, restore, BACKUP=damaged.name)
    assert failed.returncode == 1
    assert "Error: " in failed.stderr
    assert damaged.read_bytes() == b"no snapshot"
    healthy.compose("start")
    healthy.resume()
    assert _member_ids(healthy) == member_ids
    assert {healthy.get(name, "not-in-a-backup") for name in healthy.members} == {"1"}


def test_without_quorum_no_volume_is_deleted_and_one_member_forces_a_new_cluster(healthy):
    def delete_volumes(*names):
        healthy.docker("rm", "--force", *map(healthy.container, names))
        healthy.docker("volume", "rm", *(f"{healthy.project}_{name}" for name in names))

    healthy.put_soon(["n2"], "survives", "1")
    delete_volumes("n1", "n4", "n5")
    refused = _paste(healthy, recipe("docker.md", "docker volume rm").replace("=30s", "=2s"))
    assert refused.returncode == 1
    assert "Error: " in refused.stderr
    healthy.docker("volume", "inspect", f"{healthy.project}_n3")  # which fails if the recipe has deleted it

    healthy.docker("exec", healthy.container("n2"), "touch", "data/force-new-cluster")
    healthy.docker("restart", healthy.container("n2"))
    healthy.wait_leader(["n2"])
    healthy.docker("start", healthy.container("n3"))  # with its old data

    def advice():
        return re.search(r"forced or restored.* fix=(.*)", healthy.compose("logs", "n3").stdout)

    *replacing, check, delete = re.findall("`(.*?)`", until(advice, "n3 to say what to do")[1])
    emptied = _paste(healthy, re.sub(r" --wait\S*", "", " && ".join(replacing)))  # it has no health checks
    assert emptied.returncode == 0, emptied.stderr
    healthy.up()
    deleted = _paste(healthy, f"{check} && {delete}")
    assert deleted.returncode == 0, deleted.stderr
    assert {healthy.get(name, "survives") for name in healthy.members} == {"1"}


def test_backup_and_restore_with_the_real_tools(healthy):
    """With etcdctl on the host, and etcdutl mounted into the containers."""
    directory = healthy.directory
    healthy.put("n1", "restored", "yes")
    tls = ("--cacert=ca.crt", "--cert=client.crt", "--key=client.key")
    save = ("snapshot", "save", "backup.db", f"--endpoints=https://127.0.0.1:{healthy.ports['n1']}", *tls)
    subprocess.run([real_binary("etcdctl"), *save], cwd=directory, check=True, timeout=PATIENCE_SECONDS)
    (directory / "backup.db").chmod(0o644)  # for the containers' user
    healthy.put("n1", "restored", "no")
    healthy.compose("kill")
    mounts = (
        f"-v{real_binary('etcdutl')}:/usr/local/bin/etcdutl:ro",
        f"-v{directory}/backup.db:/backup.db:ro",
    )
    restore = (
        "rm -r $ETCD_DATA_DIR && etcdutl snapshot restore /backup.db --data-dir $ETCD_DATA_DIR "
        "--name $ETCD_NAME --initial-cluster $ETCD_INITIAL_CLUSTER "
        "--initial-advertise-peer-urls $ETCD_INITIAL_ADVERTISE_PEER_URLS"
    )
    for name in healthy.members[:3]:  # n4 and n5 keep the data of the former cluster, and must give it up
        healthy.compose("run", "--rm", "--no-deps", "-T", *mounts, name, "sh", "-c", restore)
    healthy.resume()
    assert {healthy.get(name, "restored") for name in healthy.members} == {"yes"}
    healthy.put_soon(healthy.members, "restored", "and written")


def test_the_image_in_place_of_etcds(cluster, tmp_path):
    """`cluster` has built the image."""
    project = ComposeCluster("miniraft-test-image", [], {}, 0, tmp_path)
    project.files = [ROOT / "tests/e2e/etcd_style.yml"]
    working = {
        "defaults": "/var/lib/miniraft/data",
        "variables": "/bitnami/etcd/data",
        "flags": "/etcd-data",
        "another-user": "/var/lib/etcd/default.etcd",
    }
    try:
        project.compose("up", "--detach")
        project.compose("up", "--wait", f"--wait-timeout={START_SECONDS:.0f}", *working)
        for name, data in working.items():
            assert project.compose("logs", name).stdout.count("is on no volume") == (name == "defaults")
            script = f"etcdctl --command-timeout=60s put a b && test -d {data}/member"
            project.docker("exec", project.container(name), "sh", "-c", script)
        for name, fix in (("volume-of-root", "user: root"), ("password", "MINIRAFT_ROOT_PASSWORD_FILE")):
            assert project.docker("wait", project.container(name)).stdout == "1\n"
            assert fix in project.compose("logs", name).stdout
        until(lambda: "waiting for a majority" in project.compose("logs", "no-quorum").stdout, project.logs)
        assert project.compose("ps", "--format={{.Health}}", "no-quorum").stdout == "starting\n"
    finally:
        project.destroy()


def test_a_member_can_be_stopped_while_it_starts(cluster):
    """Linux does not deliver a signal to a container's first process until it has installed a handler."""
    container = cluster.container("n1")
    cluster.docker("restart", container)
    cluster.docker("stop", container)
    assert cluster.docker("inspect", "--format", "{{.State.ExitCode}}", container).stdout != "137\n"


def _has(cluster, name, key, value):
    try:
        return cluster.get(name, key) == value
    except NotAcknowledged:
        return False


def _fails_without_a_leader(cluster, *command):
    refused = cluster.docker(*command, check=False)
    assert refused.returncode == 1
    return "no leader" in refused.stderr
