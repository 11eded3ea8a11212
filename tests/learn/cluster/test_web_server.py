"""The web server over HTTP, with stub members: files, the record stream, actions and refusals."""

import asyncio
import contextlib
import functools
import json
import socket
from urllib.parse import urlsplit

import aiohttp
import pytest

from miniraft.learn.cluster.page import served_page
from miniraft.learn.cluster.run import Options, page_place, prepare
from miniraft.learn.cluster.supervisor import Supervisor
from miniraft.local.cluster import LocalCluster
from miniraft.local.layout import WebPort, plan
from miniraft.local.state import ClusterError
from miniraft.view.model.records import History
from miniraft.view.web import server as web_server
from tests.learn.cluster.helpers import STUBS, async_test
from tests.support.free_ports import free_ports
from tests.support.local_cluster import beside, stream_of
from tests.support.patience import PATIENCE_SECONDS
from tests.support.processes import fork_server
from tests.support.waiting import eventually


def is_up(supervisor):
    view = supervisor.source.view()
    return view.alive == len(view.members) and view.leader and view.events


class Page:
    """Makes the requests that a browser would make."""

    def __init__(self, supervisor, url, session):
        self.supervisor, self.url, self.session = supervisor, url, session
        self.token = ""

    @contextlib.asynccontextmanager
    async def stream(self, **headers):
        async with self.session.ws_connect(stream_of(self.url), headers=headers) as stream:
            yield stream

    async def hello(self):
        async with self.stream() as stream:
            message = await stream.receive_json()
        assert message["type"] == "hello"
        self.token = message["token"]
        return message

    async def get(self, path="", **headers):
        query = "?" + self.url.partition("?")[2]
        async with self.session.get(beside(self.url, path) + query, headers=headers) as response:
            return response.status, await response.text(), response.headers

    async def post(self, path, body, **headers):
        content = body if isinstance(body, bytes) else json.dumps(body).encode()
        own = {"X-Miniraft-Token": self.token, "Content-Type": "application/json"}
        async with self.session.post(beside(self.url, path), data=content, headers=own | headers) as response:
            text = await response.text()
            return response.status, json.loads(text) if text.startswith("{") else text


@contextlib.asynccontextmanager
async def page(directory, nodes=3, tls=False):
    layout = prepare(Options(directory / "cluster", nodes, free_ports(2 * nodes + 1)[0] + 1, tls))
    supervisor = Supervisor(LocalCluster(layout, fork_server(), STUBS))
    async with served_page(supervisor.source, layout.directory, WebPort(layout.page_port, chosen=True)):
        await supervisor.start()
        async with aiohttp.ClientSession() as session:
            try:
                await eventually(lambda: is_up(supervisor), "all up")
                yield Page(supervisor, supervisor.source.page_url, session)
            finally:
                await supervisor.shut_down()


@pytest.fixture
def directory(tmp_path):
    (tmp_path / "cluster").mkdir()
    return tmp_path


@pytest.mark.real_time
@async_test
async def test_only_the_files_of_the_page_are_served(directory):
    async with page(directory, 1) as browser:
        status, text, headers = await browser.get()
        assert (status, headers["Content-Type"]) == (200, "text/html; charset=utf-8")
        assert "<title>miniraft cluster</title>" in text
        assert "default-src 'none'" in headers["Content-Security-Policy"]
        for name in ("app.js", "style.css", "icon.svg"):
            status, _, headers = await browser.get(name)
            assert status == 200
            assert headers["X-Content-Type-Options"] == "nosniff"
        for name in ("nope", "server.py", "..%2fserver.py", "../server.py", "page/app.js"):
            status, _, headers = await browser.get(name)
            assert status == 404, name
            assert "Content-Security-Policy" in headers


@pytest.mark.real_time
@async_test
async def test_other_sites_and_bad_input_are_refused(directory):
    async with page(directory, 1) as browser:
        await browser.hello()
        kill = {"command": "kill", "member": "n1"}
        port = urlsplit(browser.url).port
        assert (await browser.get(Host=f"evil.example:{port}"))[0] == 421
        assert (await browser.get("app.js", Host="evil.example"))[0] == 421
        assert (await browser.get(Host=f"localhost:{port}"))[0] == 200
        assert (await browser.post("member", kill, Origin="http://evil.example"))[0] == 403
        assert (await browser.post("member", kill, Host="evil.example"))[0] == 421
        assert (await browser.post("member", kill, **{"Content-Type": "text/plain"}))[0] == 415
        status, answer = await browser.post("member", kill, **{"X-Miniraft-Token": "guess"})
        assert status == 403
        assert "reload the page" in answer["message"]
        for headers in ({"Origin": "http://evil.example"}, {"Origin": "null"}, {"Host": "evil.example"}):
            with pytest.raises(aiohttp.WSServerHandshakeError) as refused:
                async with browser.stream(**headers):
                    pass
            assert refused.value.status in (403, 421), headers
        assert browser.supervisor.source.view().members[0].state == "running", "nobody killed it"
        assert (await browser.post("member", b"x" * 200_000))[0] == 413
        assert (await browser.post("member", b"nonsense"))[0] == 400
        assert (await browser.post("member", {"command": "dance", "member": "n1"}))[0] == 409
        assert (await browser.post("nowhere", kill))[0] == 404
        assert (await browser.get("member"))[0] == 405


@pytest.mark.real_time
@async_test
async def test_a_page_gets_the_full_history_and_then_updates(directory):
    async with page(directory) as browser:
        hello = await browser.hello()
        assert [member["name"] for member in hello["members"]] == ["n1", "n2", "n3"]
        assert hello["arguments"] == f" --data-dir {directory / 'cluster'}"
        assert hello["members"][0]["start"].startswith("miniraft --name=n1 --data-dir=")
        kinds = {record["kind"] for record in hello["records"]}
        assert {"process", "answer", "event"} <= kinds
        async with browser.stream(Origin=beside(browser.url, "").rstrip("/")) as stream:
            await stream.receive_json()
            status, answer = await browser.post("member", {"command": "kill", "member": "n2"})
            assert (status, answer["ok"]) == (200, True)
            assert answer["message"].startswith("n2 killed: kill -9 ")
            records = []
            while not any(record["kind"] == "process" and record["state"] == "killed" for record in records):
                message = await asyncio.wait_for(stream.receive_json(), PATIENCE_SECONDS)
                assert message["type"] == "news"
                records += message["records"]
            assert any(record.get("action") == "killed" for record in records)
        status, answer = await browser.post("member", {"command": "kill", "member": "n2"})
        assert (status, answer["ok"]) == (409, False)
        assert "restart n2" in answer["message"]


@pytest.mark.real_time
@async_test
async def test_puts_over_tls_go_to_the_chosen_member(directory):
    async with page(directory, tls=True) as browser:
        await browser.hello()
        put = {"operation": "put", "key": "k", "value": "v", "member": "n1"}
        status, answer = await browser.post("key", put)
        assert (status, answer["ok"], answer["text"], answer["member"]) == (200, True, "OK", "n1")
        await browser.post("member", {"command": "kill", "member": "n1"})
        _, answer = await browser.post("key", put)
        assert (answer["ok"], answer["member"]) == (False, "n1")
        assert "n1 refuses connections: its process is killed" in answer["text"]
        _, answer = await browser.post("key", put | {"member": "any"})
        assert (answer["ok"], answer["member"]) == (True, "n2"), "the next member is tried"
        status, answer = await browser.post("key", put | {"member": "n9"})
        assert status == 409
        assert "no member 'n9'" in answer["message"]
        records = (await browser.hello())["records"]
        requests = [
            (record["member"], record["ok"], record["writer"])
            for record in records
            if record["kind"] == "request"
        ]
        assert requests == [("n1", True, False), ("n1", False, False), ("n2", True, False)]


@pytest.mark.real_time
@async_test
async def test_the_writer_counts_until_it_is_stopped(directory, monkeypatch):
    monkeypatch.setattr("miniraft.view.web.server.PERIOD_SECONDS", 0.05)
    async with page(directory) as browser:
        await browser.hello()
        assert (await browser.post("writer", {"on": True, "member": "n9"}))[0] == 409
        status, _ = await browser.post("writer", {"on": True, "member": "n1"})
        assert status == 200
        async with browser.stream() as stream:
            writer = (await stream.receive_json())["writer"]
            assert (writer["on"], writer["member"]) == (True, "n1")
            while writer["acknowledged"] < 2:
                writer = (await asyncio.wait_for(stream.receive_json(), PATIENCE_SECONDS))["writer"]
            await browser.post("member", {"command": "kill", "member": "n1"})
            while writer["refused"] < 2:
                writer = (await asyncio.wait_for(stream.receive_json(), PATIENCE_SECONDS))["writer"]
            await browser.post("writer", {"on": False, "member": "n1"})
            while writer["on"]:
                writer = (await asyncio.wait_for(stream.receive_json(), PATIENCE_SECONDS))["writer"]
        await browser.post("writer", {"on": True, "member": "any"})
        assert (await browser.hello())["writer"]["refused"] == 0, "the counters are reset"


@pytest.mark.real_time
@async_test
async def test_pages_and_waiting_requests_are_bounded_and_a_paused_member_is_named(directory, monkeypatch):
    monkeypatch.setattr(web_server, "MAX_PAGES", 2)
    monkeypatch.setattr(web_server, "MAX_WAITING_REQUESTS", 2)
    monkeypatch.setattr("miniraft.view.sources.members.ANSWER_TIMEOUT_SECONDS", 0.5)
    async with page(directory, 1) as browser, contextlib.AsyncExitStack() as open_pages:
        for _ in range(2):
            stream = await open_pages.enter_async_context(browser.stream())
            browser.token = (await stream.receive_json())["token"]
        with pytest.raises(aiohttp.WSServerHandshakeError) as refused:
            await open_pages.enter_async_context(browser.stream())
        assert refused.value.status == 503
        await browser.post("member", {"command": "pause", "member": "n1"})
        get = {"operation": "get", "key": "k", "serializable": True, "member": "n1"}
        answers = await asyncio.gather(*(browser.post(path, get) for path in ("key", "copy", "copy")))
        assert sorted(status for status, _ in answers) == [200, 200, 429]
        assert all("n1 is paused. Resume n1" in answer["text"] for status, answer in answers if status == 200)


@pytest.mark.real_time
@async_test
async def test_a_page_that_missed_records_gets_the_full_history_again(directory, monkeypatch):
    monkeypatch.setattr("miniraft.view.model.model.History", functools.partial(History, 1))
    async with page(directory, 1) as browser, browser.stream() as stream:
        browser.token = (await stream.receive_json())["token"]
        status, _ = await browser.post("member", {"command": "kill", "member": "n1"})
        assert status == 200
        message = await asyncio.wait_for(stream.receive_json(), PATIENCE_SECONDS)
        while message["type"] != "hello":
            message = await asyncio.wait_for(stream.receive_json(), PATIENCE_SECONDS)


async def served_url(supervisor, place):
    async with served_page(supervisor.source, supervisor.cluster.layout.directory, place) as notice:
        return supervisor.source.page_url, notice


@pytest.mark.real_time
def test_a_port_in_use_moves_the_page_unless_it_was_chosen_explicitly(directory):
    layout = prepare(Options(directory / "cluster", 1, free_ports(3)[0] + 1, False))
    supervisor = Supervisor(LocalCluster(layout, fork_server(), STUBS))

    def served(**options):
        return asyncio.run(served_url(supervisor, page_place(layout, Options(directory, **options))))

    assert served(has_page=False) == ("", "")
    with socket.create_server(("127.0.0.1", layout.page_port)):
        url, notice = served()
        port = int(url.removeprefix("http://127.0.0.1:").partition("/")[0])
        assert port not in (0, layout.page_port)
        assert notice == f"port {layout.page_port} is in use: this cluster's web UI is on port {port}"
        with pytest.raises(ClusterError, match=r"cannot be used: .*; choose another --web-port, or --no-web"):
            served(web_port=layout.page_port)


def test_the_choice_of_the_web_port(directory):
    layout = plan(directory / "cluster", 3, None, tls=False)
    options = Options(directory)
    assert page_place(layout, options) == WebPort(2378)
    assert page_place(layout, options._replace(web_port=8000)) == WebPort(8000, chosen=True)
    assert page_place(layout, options._replace(web_port=0)) == WebPort(None)
    for port, words in ((22380, "a member has it"), (65536, "no port"), (-1, "no port")):
        with pytest.raises(ClusterError, match=words):
            page_place(layout, options._replace(web_port=port))
