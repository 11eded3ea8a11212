"""The web UI serves only those who have its link, and the link stays out of files that others can read."""

import contextlib
import errno
import os
import re
import stat
import subprocess
import sys
import threading
import urllib.error
import urllib.request
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from itertools import product
from pathlib import Path
from types import SimpleNamespace

import aiohttp
import pytest

from miniraft.local.state import ClusterError
from miniraft.view.sources.source import Offer
from miniraft.view.terminal.plain import PlainOutput
from miniraft.view.web.guard import proof
from miniraft.view.web.link import LinkFile, issue_link, secret_of
from miniraft.view.web.locked import locked_page
from tests.support.browser import running_browser, wait_for_text
from tests.support.free_ports import free_port, free_ports
from tests.support.local_cluster import ENVIRONMENT, beside, hello_of, running
from tests.support.patience import PATIENCE_SECONDS
from tests.support.waiting import until

LINK = f"http://127.0.0.1:2378/?secret={'5a' * 16}"


def link_of(program):
    return program.wait_for("^web url=").removeprefix("web url=")


def viewing(directory, *words):
    return running(directory, f"--endpoints=127.0.0.1:{free_port()}", *words, command="view")


def get(url):
    try:
        with urllib.request.urlopen(url, timeout=PATIENCE_SECONDS) as response:
            return response.status, response.read().decode()
    except urllib.error.HTTPError as error:
        with error:
            return error.status, error.read().decode()


@pytest.mark.real_time
def test_only_the_link_opens_the_page_and_its_stream(tmp_path):
    with viewing(tmp_path, "--listen=0") as viewer:
        link = link_of(viewer)
        address, secret = beside(link, ""), secret_of(link)
        assert get(link)[0] == 200
        assert hello_of(link)["token"]
        for query in ("", "?secret=", "?secret=%ff", f"?secret={secret[:-1]}", f"?secret={secret}0"):
            status, text = get(address + query)
            assert status == 403, query
            assert "miniraft view</b> has printed" in text
            assert secret not in text
            with pytest.raises(aiohttp.WSServerHandshakeError, match="403"):
                hello_of(address + query)


@pytest.mark.real_time
def test_a_view_keeps_its_link_in_the_file_that_a_second_view_shows(tmp_path, monkeypatch):
    file = tmp_path / "link"
    monkeypatch.setitem(ENVIRONMENT, "MINIRAFT_LINK_FILE", str(file))
    monkeypatch.setitem(ENVIRONMENT, "MINIRAFT_LINK_ADDRESS", "127.0.0.1:8080")
    port = free_port()
    with viewing(tmp_path, f"--listen={port}", "--compose") as viewer:
        link = link_of(viewer)
        assert link.startswith("http://127.0.0.1:8080/?secret=")
        assert get(link.replace(":8080/", f":{port}/"))[0] == 200
        locked = re.sub("</?span>", "", get(f"http://127.0.0.1:{port}/")[1])
        assert f"<code>docker compose exec view cat {file}</code>" in locked
    with viewing(tmp_path, "--no-web") as second:
        assert link_of(second) == link


@pytest.mark.real_time
@pytest.mark.parametrize(("address", "is_warned"), [("127.0.0.1:2378", False), ("10.0.0.1:2378", True)])
def test_the_log_of_a_container_says_how_to_get_the_link(tmp_path, address, is_warned):
    file, log = tmp_path / "link", tmp_path / "log"
    words = ("view", "--compose", "--listen=0.0.0.0:0", f"--endpoints=127.0.0.1:{free_port()}")
    environment = ENVIRONMENT | {"MINIRAFT_LINK_FILE": str(file), "MINIRAFT_LINK_ADDRESS": address}
    command = [sys.executable, "-m", "miniraft", *words]
    with (
        log.open("w") as errors,
        subprocess.Popen(command, env=environment, stdout=subprocess.PIPE, stderr=errors, text=True) as view,
    ):
        try:
            assert view.stdout.readline().startswith("web url=")
        finally:
            view.terminate()
    said = log.read_text()
    assert f"run: docker compose exec view cat {file}\n" in said
    assert secret_of(file.read_text().strip()) not in said
    assert ("warning: the web UI has no TLS" in said) is is_warned


def test_a_secret_is_new_unless_the_file_has_one(tmp_path):
    assert issue_link("127.0.0.1:1", None) != issue_link("127.0.0.1:1", None)
    file = LinkFile(tmp_path / "link", "")
    first = issue_link("127.0.0.1:1", file)
    assert stat.S_IMODE(file.path.stat().st_mode) == 0o600
    moved = issue_link("[::1]:2", file)
    assert moved == file.read() == f"http://[::1]:2/?secret={secret_of(first)}"


@pytest.mark.parametrize("content", [b"", b"\xff", b"http://127.0.0.1:1/?secret=", LINK[:-1].encode()])
def test_a_damaged_file_gets_a_whole_new_secret(tmp_path, content):
    file = LinkFile(tmp_path / "link", "")
    file.path.write_bytes(content)
    assert re.fullmatch("[0-9a-f]{32}", secret_of(issue_link("127.0.0.1:1", file)))
    assert file.read()


def test_a_file_that_cannot_be_used_is_named(tmp_path):
    with pytest.raises(ClusterError, match=r"cannot write the web UI's link to .*missing/link: No such"):
        issue_link("127.0.0.1:1", LinkFile(tmp_path / "missing" / "link", ""))
    with pytest.raises(ClusterError, match=r"cannot read the web UI's link in .*: Is a directory"):
        issue_link("127.0.0.1:1", LinkFile(tmp_path, ""))


def test_the_command_stays_text():
    page = locked_page("cat <b>/link", has_secret=False)
    assert "<code><span>cat</span> <span>&lt;b&gt;/link</span></code>" in page


def write_plain_output(log):
    with log.open("w") as stream:
        log.chmod(0o644)
        with PlainOutput(SimpleNamespace(offer=Offer(), page_url=LINK, link_path="link"), stream).shown():
            pass
    return log.read_text().splitlines()[0]


def test_a_log_file_becomes_private_before_it_gets_the_link(tmp_path):
    assert write_plain_output(tmp_path / "log") == f"web url={LINK}"
    assert stat.S_IMODE((tmp_path / "log").stat().st_mode) == 0o600


def test_a_log_file_that_stays_open_to_others_does_not_get_the_secret(tmp_path, monkeypatch):
    def refuse(*_):
        raise PermissionError(errno.EPERM, "another user's file")

    monkeypatch.setattr(os, "fchmod", refuse)
    assert write_plain_output(tmp_path / "log") == "web url=http://127.0.0.1:2378/"


@pytest.mark.real_time
@pytest.mark.parametrize("is_named", [False, True])
def test_a_pipe_gets_the_name_of_a_private_file_instead_of_the_secret(tmp_path, is_named):
    words = [sys.executable, "-m", "miniraft", "view", f"--endpoints=127.0.0.1:{free_port()}", "--listen=0"]
    variables = {"TMPDIR": str(tmp_path), "MINIRAFT_LINK_FILE": str(tmp_path / "link") if is_named else ""}
    with subprocess.Popen(words, env=ENVIRONMENT | variables, stdout=subprocess.PIPE, text=True) as viewer:
        try:
            assert re.fullmatch(r"web url=http://127\.0\.0\.1:\d+/\n", viewer.stdout.readline())
            file = Path(viewer.stdout.readline().removeprefix("link file=").strip())
            assert stat.S_IMODE(file.stat().st_mode) == 0o600
            assert get(file.read_text().strip())[0] == 200
        finally:
            viewer.terminate()
        assert "secret" not in viewer.stdout.read()
    assert list(tmp_path.iterdir()) == ([file] if is_named else [])


def test_a_proof_holds_only_for_its_secret_address_and_challenge():
    proofs = {proof(*inputs) for inputs in product("ab", ("127.0.0.1:1", "127.0.0.1:2"), "cd")}
    assert len(proofs) == 8


@contextlib.contextmanager
def another_program(port):
    """Answers every request on the port, and yields the list of their paths and headers."""
    requests = []

    class Recorder(BaseHTTPRequestHandler):
        def do_GET(self):
            self.send_error(403)

        def do_HEAD(self):
            self.send_error(403)

        def log_error(self, *_):
            pass

        def log_request(self, *_):
            requests.append(f"{self.path} {self.headers}")

    with ThreadingHTTPServer(("127.0.0.1", port), Recorder) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        try:
            yield requests
        finally:
            server.shutdown()


@pytest.mark.programs
def test_in_a_browser_the_page_leads_to_the_link_which_outlasts_a_restart(tmp_path):
    port = free_ports(3)[0]
    words = ("--nodes=1", "--no-tls", f"--base-port={port + 1}", "--data-dir=my cluster")
    with running_browser() as browser, contextlib.closing(browser.new_page()) as page:
        page.set_default_timeout(1000 * PATIENCE_SECONDS)
        with running(tmp_path, *words) as cluster:
            link = link_of(cluster)
            page.goto(f"http://127.0.0.1:{port}/")
            wait_for_text(page, ".locked p", "The web UI needs a secret")
            printed = subprocess.check_output(["sh", "-c", page.inner_text("code")], text=True)
            assert printed == f"{link}\n"
            page.goto(link)
            page.get_by_role("link", name="Keys").click()
            page.reload()
            page.get_by_role("link", name="Keys").wait_for()  # its modules load after the rest of the page
            wait_for_text(page, "#leads", "n1 leads in term")
            assert page.context.cookies() == []
            assert cluster.stop() == 0
        wait_for_text(page, "#mode", "not connected")
        with running(tmp_path, *words) as cluster:
            assert link_of(cluster) == link
            wait_for_text(page, "#leads", "n1 leads in term")
            page.get_by_role("link", name="Keys").wait_for()
            assert cluster.stop() == 0
        with another_program(port) as requests:
            wait_for_text(page, "#leads", "this link is out of date")
            until(lambda: len(requests) >= 2, "a second attempt")
        assert secret_of(link) not in "".join(requests)
        until(lambda: "out of date" not in page.inner_text("#leads"), "the end of the other program")
        (tmp_path / "my cluster" / "link").unlink()
        with running(tmp_path, *words) as cluster:
            wait_for_text(page, "#leads", "this link is out of date")
            page.reload()
            wait_for_text(page, ".locked p", "The secret in this address is wrong or out of date")
            assert cluster.stop() == 0
