"""What a page on another port of the same machine can do with a member, in Chromium."""

import pytest

from miniraft.client import Client
from miniraft.testing import Etcd
from tests.support.browser import running_browser

pytestmark = pytest.mark.programs

# Requests with a body of plain text need no preflight, so the browser sends them whatever the server thinks.
ATTEMPTS = """async (url) => {
    const post = (path, body) => fetch(url + path, {method: "POST", body: JSON.stringify(body)});
    await post("/v3/kv/put", {key: btoa("written")}).catch(() => {});
    const text = await post("/v3/kv/range", {key: btoa("secret")}).then((answer) => answer.text(), () => "");
    const socket = new WebSocket(url.replace("http", "ws") + "/v3/watch");
    const watches = await new Promise((resolve) => {
        socket.onopen = () => resolve(true);
        socket.onerror = () => resolve(false);
    });
    return {reads: text.includes(btoa("hidden")), watches};
}"""


@pytest.fixture(scope="module")
def page():
    with Etcd() as site, running_browser() as browser:
        page = browser.new_page()
        page.goto(f"{site.url}/version")
        yield page


@pytest.mark.parametrize(
    ("cors", "is_allowed"), [(None, False), ("http://other.example:80", False), ("{site}", True), ("*", True)]
)
def test_a_page_reads_writes_and_watches_only_if_cors_allows_its_site(page, cors, is_allowed):
    flags = [f"--cors={cors.format(site=page.url.removesuffix('/version'))}"] if cors else []
    with Etcd(*flags) as etcd, Client(etcd.endpoint) as client:
        client.put("secret", "hidden")
        assert page.evaluate(ATTEMPTS, etcd.url) == {"reads": is_allowed, "watches": is_allowed}
        assert (client.get("written") is not None) == is_allowed
