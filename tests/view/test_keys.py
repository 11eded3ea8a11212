"""The key browser ("Keys"): its requests on miniraft and etcd with TLS and users, and its UI in a browser."""

import asyncio
import contextlib
import itertools
import json
import os
import shlex
import shutil
import subprocess
import sys
import threading
import urllib.error
import urllib.request
from pathlib import Path

import pytest

from miniraft.client import Client, prefix, put, rpcs
from miniraft.client import messages as pb
from miniraft.client.transport.certificates import TlsFiles, make_context
from miniraft.view.keys import reader, shown
from miniraft.view.sources.caller import Access
from miniraft.view.sources.live import LiveSource
from miniraft.view.sources.source import Offer
from miniraft.view.web import key_routes
from miniraft.view.web.link import secret_of
from tests.support.browser import running_browser, wait_for_text
from tests.support.doctor import FaultyCluster, make_certificates
from tests.support.etcdctl import run_ours
from tests.support.free_ports import free_port, free_ports
from tests.support.local_cluster import ENVIRONMENT, beside, hello_of, miniraft, running
from tests.support.patience import PATIENCE_SECONDS
from tests.support.requirements import require
from tests.support.server_under_test import PROGRAMS
from tests.support.stored_objects import secret
from tests.support.waiting import until

pytestmark = pytest.mark.slow

ODD = b"/odd/it's $(a) *\xff\n<img src=x>"


class Page:
    """Makes the requests that the view makes."""

    def __init__(self, viewer):
        self.url = viewer.wait_for("^web url=").removeprefix("web url=")
        self.hello = hello_of(self.url)
        self._tickets = itertools.count(1)

    def post(self, path, body, **headers):
        own = {"Content-Type": "application/json", "X-Miniraft-Token": self.hello["token"]}
        request = urllib.request.Request(
            beside(self.url, path), body and json.dumps(body).encode(), own | headers
        )
        try:
            with urllib.request.urlopen(request, timeout=PATIENCE_SECONDS) as response:
                return response.status, json.load(response)
        except urllib.error.HTTPError as error:
            with error:
                return error.status, error.read().decode()

    def ask(self, name, key=b"", **fields):
        body = {"id": key.hex(), "ticket": next(self._tickets)} | fields
        while "percent" in (answer := self.post(f"keys/{name}", body)[1]):
            pass  # each request waits for a while
        return answer

    def pages(self, name, key, field, place="start", **fields):
        found = [self.ask(name, key, **fields)]
        while found[-1]["next"]:
            found.append(self.ask(name, key, **fields, **{place: found[-1]["next"]}))
        return [page[field] for page in found]

    def names(self, name, key, **fields):
        return [entry["name"] for page in self.pages(name, key, "entries", **fields) for entry in page]


@contextlib.contextmanager
def viewing(folder, *words):
    with running(folder, "--listen=0", *words, command="view") as viewer:
        viewer.wait_for("^ready ")
        yield Page(viewer)
        assert viewer.stop() == 0
        assert "Traceback" not in viewer.output.read_text()


def run(line, shell="bash", **variables):
    """Runs a copied command in a new terminal."""
    path = {"PATH": f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}"}
    timeouts = (name for name in ("command", "dial") if f"--{name}-timeout" not in line)
    patience = {f"ETCDCTL_{name.upper()}_TIMEOUT": f"{PATIENCE_SECONDS}s" for name in timeouts}
    environment = ENVIRONMENT | path | patience | variables
    done = subprocess.run([shell, "-c", line], env=environment, capture_output=True, timeout=PATIENCE_SECONDS)
    assert done.returncode == 0, (line, done.stderr)
    return done.stdout


@pytest.fixture(scope="module", params=["miniraft", "etcd"])
def server(request, tmp_path_factory):
    folder = tmp_path_factory.mktemp("keys")
    certificates = folder / "my certificates"
    make_certificates(f"--out={certificates}", "--member=n1")
    program = PROGRAMS[request.param]()
    with FaultyCluster(folder, program, 1, "--bcrypt-cost=4", certificates=certificates) as server:
        auth = server.client.auth
        for user in ("root", "ann"):
            auth.add_user(user, "sesame")
        auth.grant_role("root", "root")
        auth.enable()
        server.folder, server.url = folder, server.members[0].url
        server.flags = [f"--endpoints={server.url}", *server.flags]
        files = {"cacert": "ca.crt", "cert": "client.crt", "key": "client.key"}
        files = {name: certificates / file for name, file in files.items()}
        with Client(server.url, user="root", password="sesame", timeout=PATIENCE_SECONDS, **files) as root:
            server.root = root
            yield server


@pytest.fixture(scope="module")
def page(server):
    with viewing(server.folder, *server.flags, "--user=root:sesame") as page:
        yield page


def test_the_tree_and_the_search_go_page_by_page(server, page):
    names = [f"{number:03}" for number in range(250)]
    for part in (names[:125], names[125:]):
        server.root.transaction(then=[put(f"/tree/many/{name}", "private") for name in part])
    long = b"/tree/" + b"x" * shown.MAX_KEY_BYTES
    server.root.transaction(
        then=[put(key, "private") for key in (b"/tree/a", b"/tree/many", long, b"x/tree/")]
    )
    assert page.names("folder", b"/tree/") == ["a", "many", "many/", "x" * shown.MAX_NAME_BYTES + "…"]
    assert page.names("folder", b"/tree/many/") == names
    assert max(map(len, page.pages("folder", b"/tree/many/", "entries"))) <= reader.PAGE_KEYS
    assert page.names("search", b"/tree/many/", isAnywhere=False) == [f"/tree/many/{name}" for name in names]
    assert page.names("search", b"/tree/", isAnywhere=True) == ["x/tree/"]
    assert page.ask("about", b"/tree/many/")["keys"] == 250

    usage = page.ask("room", b"/tree/")
    groups = [(group["name"], group["id"], group["keys"]) for group in usage["groups"]]
    assert groups == [("keys directly here", None, 3), ("many/", b"/tree/many/".hex(), 250)]
    changes = page.ask("changes", b"/tree/", isFolder=True, withPuts=True)
    assert [(change["puts"], len(change["keys"])) for change in changes["changes"]] == [
        (3, 3),
        (125, 3),
        (125, 3),
    ]
    others = [page.ask("folder", b"/tree/"), page.ask("versions", b"/tree/a")]
    table = page.ask("table", b"/tree/")
    assert (table["keys"], len(table["rows"])) == (253, reader.TABLE_ROWS)
    assert [table["rows"][0][name] for name in ("name", "bytes", "version")] == ["a", len("private"), 1]
    assert "private" not in str([usage, changes, others, table])


@pytest.mark.parametrize("shell", ["bash", pytest.param("zsh", marks=pytest.mark.programs)])
def test_the_copied_commands_bring_back_a_value_and_a_deleted_folder(server, page, shell):
    if shell == "zsh":
        require(shutil.which(shell) is not None, shell, "install the package zsh")
    server.root.delete(ODD)
    revisions = [server.root.put(ODD, f"same\nline {number}").revision for number in range(25)]
    pages = page.pages("versions", ODD, "versions", place="revision")
    assert [[change["revision"] for change in part] for part in pages] == [revisions[:4:-1], revisions[4::-1]]
    found = page.ask("value", ODD, revision=revisions[3])
    assert (found["value"]["text"], found["difference"]["text"]) == (
        "same\nline 3",
        "  same\n- line 2\n+ line 3",
    )
    assert "sesame" not in found["revert"]
    run(f"{found['revert']} --yes", shell, ETCDCTL_PASSWORD="sesame")
    assert server.root.get(ODD).text == "same\nline 3"

    deleted = server.root.delete(prefix("/odd/")).revision
    server.root.put("/odd/later", "stays")
    assert page.ask("versions", ODD)["versions"] == []
    last = page.ask("changes", b"/odd/", isFolder=True, withPuts=False)["changes"][0]
    assert last["revision"] == deleted
    run(f"{last['revert']} --yes", shell, ETCDCTL_PASSWORD="sesame")
    assert [pair.text for pair in server.root.get_range(prefix("/odd/"))] == ["same\nline 3", "stays"]
    listed = page.pages("changes", ODD, "changes", place="revision", isFolder=False, withPuts=True)
    assert [change["revision"] for part in listed for change in part][3:28] == revisions[::-1]


def test_a_compaction_leaves_the_last_value_and_its_command(server, page):
    server.root.put("/kept", "gone")
    kept = server.root.put("/kept", "old").revision
    server.root.compact(server.root.put("/other", "").revision, physical=True)
    server.root.put("/kept", "new")
    found = page.ask("versions", b"/kept")
    assert ([version["version"] for version in found["versions"]], found["isCompacted"]) == ([3, 2], True)
    assert "compacted" in page.ask("value", b"/kept", revision=kept - 1)["message"]
    old = page.ask("value", b"/kept", revision=kept)
    assert (old["value"]["text"], old["difference"]) == ("old", None)
    run(f"{old['revert']} --yes", ETCDCTL_PASSWORD="sesame")
    assert server.root.get("/kept").text == "old"


def test_secrets_stay_hidden_and_values_are_bounded(server, page):
    name = b"/registry/secrets/shop/db"
    for password in ("hunter1", "hunter2"):
        server.root.put(name, secret(password))
    found = page.ask("value", name)
    assert (found["summary"], found["isSecret"]) == ("Secret shop/db", True)
    get = {"operation": "get", "key": name.decode(), "member": "any", "serializable": False}
    assert page.post("key", get)[1]["text"] == "(a Secret, hidden)"
    assert "hunter" not in str(found)

    server.root.put("/large", "é" * 100_000)
    found = page.ask("value", b"/large")
    assert found["value"] == {"text": "é" * shown.MAX_CHARACTERS, "isCut": True}
    assert run(found["get"], ETCDCTL_PASSWORD="sesame").decode() == "é" * 100_000 + "\n"
    server.root.put(b"/large\0x", "a shell would name the other key")
    assert page.ask("value", b"/large\0x")["revert"] == ""


def test_doctors_commands_fix_what_it_finds(server, page):
    server.root.call(rpcs.ALARM, pb.AlarmRequest(action="ACTIVATE", memberID=1, alarm="NOSPACE"))
    (finding,) = until(
        lambda: [finding for finding in page.ask("doctor")["findings"] if finding["name"] == "alarm-nospace"],
        "the alarm",
    )
    assert finding["needs_action"]
    for line in finding["commands"]:
        run(line, ETCDCTL_PASSWORD="sesame")
    assert server.root.maintenance.alarms() == ()


def test_every_route_is_guarded_and_checks_its_input(page):
    for path in (path.lstrip("/") for path in key_routes.PATHS):
        body = {"id": b"/kept".hex()}
        assert page.post(path, body, **{"X-Miniraft-Token": "guess"})[0] == 403
        assert page.post(path, body, Origin="http://other.example")[0] == 403
        assert page.post(path, body, Host="other.example")[0] == 421
        assert page.post(path, None)[0] == 403
        assert page.post(f"{path}?secret={secret_of(page.url)}", None)[0] == 405
    for wrong in ({"id": "xyz"}, {"id": ""}, {"id": "61" * 9000}, {"revision": -1}, {"ticket": "a"}):
        status, text = page.post("keys/value", {"id": "61"} | wrong)
        assert (status, next(iter(wrong)) in text) == (400, True)
    assert "future revision" in page.ask("value", b"a", revision=1 << 62)["message"]


def test_a_user_sees_only_what_it_may_read(server):
    server.root.put("/team/a", "1")
    for words in (
        "role add team",
        "role grant-permission team read /team/ --prefix",
        "user grant-role ann team",
    ):
        assert run_ours(*server.flags, "--user=root:sesame", *words.split()).code == 0
    with running(server.folder, "--listen=0", *server.flags, "--user=ann:sesame", command="view") as viewer:
        page = Page(viewer)
        assert page.names("search", b"/team/", isAnywhere=False) == ["/team/a"]
        assert page.ask("value", b"/team/a")["value"]["text"] == "1"
        assert page.ask("room", b"/team/")["total"]["keys"] == 1
        for name, key in (("folder", b""), ("value", b"/kept"), ("room", b"")):
            assert "may not read this" in page.ask(name, key)["message"]


def test_a_large_database_is_not_read_unasked(server, page):
    before = page.ask("state")
    assert 0 < before["bytes"] <= before["cheapBytes"]
    for _ in range(11):
        server.root.put("/heavy", os.urandom(1_000_000))
    until(lambda: page.ask("state")["bytes"] > key_routes.CHEAP_BYTES, "the file to grow")
    assert page.ask("state")["applied"] > before["applied"]
    assert "only up to a database of 10,000,000 bytes" in page.ask("table")["message"]
    server.root.delete("/heavy")
    server.root.compact(server.root.put("/other", "").revision, physical=True)
    server.root.maintenance.defragment()
    until(lambda: page.ask("table")["ok"], "the file to shrink")


def test_beyond_loopback_it_needs_a_flag(tmp_path):
    words = (f"--endpoints=127.0.0.1:{free_port()}", "--listen=0.0.0.0:0")
    with running(tmp_path, *words, command="view") as viewer:
        page = Page(viewer)
        viewer.wait_for("--keys turns it on")
        assert (page.hello["keys"], page.post("keys/folder", {"id": ""})[0]) == (False, 404)


def test_work_that_is_stopped_ends_at_its_next_step():
    async def main():
        may_go_on = threading.Event()

        def work(progress):
            may_go_on.wait(PATIENCE_SECONDS)
            progress(1, 2)
            return {"finished": True}

        access = Access(TlsFiles((None, None, None), make_context))
        routes = key_routes.KeyRoutes(LiveSource(access, Offer(), ""))
        routes._work = lambda *_: work
        assert await routes.post("/keys/room", b'{"ticket": 1}') == {"ok": True, "percent": 0}
        (job,) = routes._jobs.values()
        await routes.post("/keys/stop", b'{"ticket": 1}')
        may_go_on.set()
        assert "given up" in (await job.result)["message"]

    asyncio.run(main())


@pytest.mark.programs
def test_in_a_browser_on_a_local_cluster_and_on_its_backup(tmp_path, tmp_path_factory):
    base, url = str(free_ports(3)[0] + 1), f"unix://{tmp_path_factory.mktemp('s')}/s"
    with running(tmp_path, "--nodes=1", f"--base-port={base}") as cluster, running_browser() as browser:
        cluster.wait_for("^ready ")
        exported = shlex.split(miniraft(tmp_path, "env").stdout)
        variables = dict(word.split("=", 1) for word in exported if word.startswith("ETCDCTL_"))
        given = {
            name: variables[f"ETCDCTL_{name.upper()}"] for name in ("endpoints", "cacert", "cert", "key")
        }
        tab, problems, asked = browser.new_page(viewport={"width": 390, "height": 800}), [], []
        tab.set_default_timeout(1000 * PATIENCE_SECONDS)
        tab.on("pageerror", problems.append)
        tab.on("request", lambda request: asked.append(request.url))
        with Client(**given, timeout=PATIENCE_SECONDS) as client:
            for value in ("<b>first</b>", "<b>second</b>\u202e"):
                client.put(ODD, value)
            tab.goto(cluster.wait_for("^web url=").removeprefix("web url="))
            tab.get_by_role("link", name="Keys").click()
            assert wait_for_text(tab, ".pairs tbody tr", "second").split("\t")[2:] == ["16\u00a0B", "2"]
            wait_for_text(tab, ".change", '= "<b>first</b>"')
            client.put("live", "news")
            for part in (".pairs", ".change", "#key-tree"):
                wait_for_text(tab, part, "live")
            assert tab.locator(".pairs th").first.bounding_box()["width"] > 60
            tab.get_by_role("button", name="measure").click()
            wait_for_text(tab, "#keys .tile", "/odd/")
            wait_for_text(tab, "#key-tree", "<img src=x>")
            wait_for_text(tab, "#doctor summary", "Doctor: nothing needs action")
            member_id = client.call(rpcs.STATUS, pb.StatusRequest()).header.member_id
            client.call(rpcs.ALARM, pb.AlarmRequest(action="ACTIVATE", alarm="NOSPACE", memberID=member_id))
            wait_for_text(tab, "#doctor summary", "Doctor: 1 problem")
            assert tab.locator("#doctor .finding code").last.text_content().endswith("alarm disarm")
            run("etcdctl-py alarm disarm", **variables)
            wait_for_text(tab, "#doctor summary", "Doctor: nothing needs action")
            assert not [url for url in asked if url.endswith("/keys/value")]

            tab.get_by_label("Search key names").fill("img")
            tab.keyboard.press("Enter")
            wait_for_text(tab, "#key-tree", "1 key found")
            tab.locator("#key-tree .row").click()
            assert wait_for_text(tab, "#keys .value", "second") == "<b>second</b>\\u202e"
            wait_for_text(tab, "#keys .difference del", "- <b>first</b>")
            assert tab.locator("#keys :is(img, pre b)").count() == 0
            assert tab.evaluate("document.documentElement.scrollWidth") <= 390
            tab.get_by_role("button", name="created").click()
            line = wait_for_text(tab, "#keys .revert code", "revert")
            client.put(ODD, "third")
            wait_for_text(tab, "#keys .newer", "show what has changed")
            assert tab.locator("#keys .revert code").inner_text() == line, "what the user opened stays"
            run(f"{line} --dry-run", **variables)
            run(f"{line} --yes")
            assert client.get(ODD).text == "<b>first</b>"

            tab.get_by_role("button", name="All keys").click()
            for part in (".pairs", ".change"):
                wait_for_text(tab, part, "news")
            client.auth.add_user("root", None)
            client.auth.grant_role("root", "root")
            client.auth.enable()
            assert "miniraft cluster --no-keys" in wait_for_text(tab, "#key-access", "reads as root")
            tab.locator("#key-details .summary").first.wait_for(state="detached")
            wait_for_text(tab, ".pairs", "live")
            client.auth.disable()
            tab.get_by_role("link", name="Cluster").click()
            tab.locator("#picture").wait_for()
            assert not tab.locator("#keys").is_visible()

            run(f"etcdctl-py snapshot save {tmp_path}/backup.db", **variables)
            client.delete(ODD)
            words = ("backup.db", f"--listen-client-urls={url}", f"--scratch-dir={tmp_path}")
            with (
                running(tmp_path, *words, command="open"),
                running(tmp_path, f"--endpoints={url}", "--listen=0", command="view") as viewer,
            ):
                viewer.wait_for("^ready ")
                tab.goto(viewer.wait_for("^web url=").removeprefix("web url=") + "#keys")
                assert "news" not in wait_for_text(tab, ".pairs", "live"), "only a local cluster's values"
                tab.locator("#key-tree .row", has_text="<img").click()
                run(f"{wait_for_text(tab, '#keys .revert code', '--from')} --yes", **variables)
            assert client.get(ODD).text == "<b>first</b>"
        assert problems == []
