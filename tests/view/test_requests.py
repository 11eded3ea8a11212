"""Which requests the web server accepts, and how it parses and executes them."""

import base64
import hashlib
import json

import pytest

from miniraft.client import messages as pb
from miniraft.client import rpcs
from miniraft.client.runtime.threads import Threads
from miniraft.client.transport.interfaces import ConnectionFailure, RpcFailure
from miniraft.errors import Code
from miniraft.view.model.requests import (
    BadRequest,
    KeyRequest,
    read_action,
    read_key_request,
    read_partition,
    read_sequence,
    read_writer_switch,
    why_refused,
    why_silent,
)
from miniraft.view.model.state import Answer, ClusterView, MemberView
from miniraft.view.sources.members import NotSent, exchange
from miniraft.view.web.guard import protecting_headers, refusal

OWN = {"Host": "127.0.0.1:2378"}
POST = OWN | {"X-Miniraft-Token": "secret", "Content-Type": "application/json"}


def refused(method, headers, port=2378):
    found = refusal(method, headers, port, "secret")
    return found.status if found else None


@pytest.mark.parametrize(
    ("method", "headers", "status"),
    [
        ("GET", OWN, None),
        ("HEAD", OWN, None),
        ("GET", {"Host": "localhost:2378"}, None),
        ("GET", {"Host": "LOCALHOST:2378", "Origin": "http://localhost:2378"}, None),
        ("GET", OWN | {"Origin": "http://127.0.0.1:2378"}, None),
        ("GET", {}, 421),
        ("GET", {"Host": "127.0.0.1"}, 421),
        ("GET", {"Host": "127.0.0.1:2379"}, 421),
        ("GET", {"Host": "evil.example:2378"}, 421),
        ("GET", {"Host": "127.0.0.1.evil.example:2378"}, 421),
        ("GET", OWN | {"Origin": "http://evil.example"}, 403),
        ("GET", OWN | {"Origin": "http://localhost:3000"}, 403),
        ("GET", OWN | {"Origin": "https://127.0.0.1:2378"}, 403),
        ("GET", OWN | {"Origin": "null"}, 403),
        ("DELETE", OWN, 405),
        ("POST", POST, None),
        ("POST", POST | {"Content-Type": "application/json; charset=utf-8"}, None),
        ("POST", POST | {"Origin": "http://evil.example"}, 403),
        ("POST", POST | {"X-Miniraft-Token": ""}, 403),
        ("POST", POST | {"X-Miniraft-Token": "secreT"}, 403),
        ("POST", POST | {"X-Miniraft-Token": "gehe\udce4m"}, 403),
        ("POST", POST | {"Content-Type": "text/plain"}, 415),
    ],
)
def test_only_the_page_itself_is_answered(method, headers, status):
    assert refused(method, headers) == status


@pytest.mark.parametrize(
    ("host", "origin", "status"),
    [
        ("127.0.0.1:9000", "http://127.0.0.1:9000", None),
        ("localhost", None, None),
        ("[::1]:9000", "http://[::1]:9000", None),
        ("192.0.2.7:2378", "http://192.0.2.7:2378", None),
        ("127.0.0.1:9000", "http://127.0.0.1:3000", 403),
        ("127.0.0.1:9000", "http://127.0.0.1:2378", 403),
        ("evil.example:9000", "http://evil.example:9000", 421),
        ("127.0.0.1.evil.example", None, 421),
        ("1.2.3:9000", None, 421),
        ("127.0.0.1:9000; script-src *", None, 421),
    ],
)
def test_behind_a_forwarded_port_any_address_is_answered_but_no_other_site(host, origin, status):
    headers = {"Host": host} | ({"Origin": origin} if origin else {})
    found = refusal("GET", headers, 2378, "secret", is_anywhere=True)
    assert (found and found.status) == status


def test_a_refusal_says_what_to_do():
    found = refusal("GET", {"Host": "evil.example"}, 2378, "secret")
    assert found.text == "this server is not 'evil.example'; open http://127.0.0.1:2378/"
    assert "reload the page" in refusal("POST", OWN, 2378, "secret").text


def test_port_80_may_be_left_out():
    assert refused("GET", {"Host": "localhost"}, port=80) is None
    assert refused("GET", {"Host": "localhost:80"}, port=80) is None


def test_the_content_security_policy_allows_only_the_pages_own_content():
    policy = protecting_headers(2378, b"<script>own()</script>")["Content-Security-Policy"]
    own = base64.b64encode(hashlib.sha256(b"own()").digest()).decode()
    assert policy.startswith(f"default-src 'none'; script-src 'self' 'sha256-{own}'; style-src 'self';")
    assert "unsafe" not in policy
    assert "frame-ancestors 'none'" in policy


def test_valid_requests_are_parsed():
    assert read_action(b'{"command": "kill", "member": "n1"}') == ("kill", "n1")
    assert read_writer_switch(b'{"on": true, "member": "any"}') == (True, "any")
    body = {"operation": "get", "key": "k", "value": "x", "member": "n2", "serializable": True}
    assert read_key_request(json.dumps(body).encode()) == KeyRequest("get", "k", "", "n2", True)
    body = {"operation": "put", "key": "k", "value": "", "member": "any"}
    assert read_key_request(json.dumps(body).encode()) == KeyRequest("put", "k", "", "any", False)


KEY = {"operation": "put", "key": "k", "value": "v", "member": "any"}


@pytest.mark.parametrize(
    ("read", "document", "words"),
    [
        (read_action, [], "not a JSON object"),
        (read_action, {}, '"command" is missing or not a string'),
        (read_action, {"command": "kill", "member": 1}, '"member" is missing or not a string'),
        (read_action, {"command": "k" * 21, "member": "n1"}, "has 21 bytes; send at most 20"),
        (read_partition, {}, '"groups" is missing'),
        (read_partition, {"groups": ["n1"]}, "send a list of names"),
        (read_partition, {"groups": [[1]]}, "send a string"),
        (read_partition, {"link": ["n1"], "cut": True}, "the names of two members"),
        (read_partition, {"link": ["n1", "n2"]}, '"cut" is missing'),
        (read_sequence, {"requests": []}, "a list of 1 to 16"),
        (read_sequence, {"requests": [{"path": "/key", "body": KEY}] * 17}, "a list of 1 to 16"),
        (read_sequence, {"requests": [{"path": "/sequence"}]}, "send one of /member, /partition, /key"),
        (read_sequence, {"requests": [{"path": "/key", "body": KEY}, {"path": "/key"}]}, "not a JSON object"),
        (read_writer_switch, {"on": "yes", "member": "n1"}, "send true or false"),
        (read_key_request, KEY | {"operation": "delete"}, "unknown operation 'delete'; send put or get"),
        (read_key_request, KEY | {"key": ""}, "the key is empty"),
        (read_key_request, KEY | {"key": "ä" * 600}, "has 1200 bytes; send at most 1024"),
        (read_key_request, KEY | {"value": "v" * 65537}, "send at most 65536"),
        (read_key_request, KEY | {"key": "\ud800"}, "unpaired surrogate"),
        (read_key_request, KEY | {"operation": "get"}, '"serializable" is missing'),
    ],
)
def test_bad_input_is_explained(read, document, words):
    with pytest.raises(BadRequest, match=words):
        read(json.dumps(document).encode())


@pytest.mark.parametrize("body", [b"", b"{", b"\xff", b"[" * 100_000])
def test_invalid_json_is_refused(body):
    with pytest.raises(BadRequest, match="not a JSON object"):
        read_action(body)


PUT = KeyRequest("put", "k", "v", "any", False)
GET = KeyRequest("get", "k", "", "any", True)


class Transport:
    """Gives the same answer to every request."""

    def __init__(self, answer):
        self.answer = answer
        self.last_call = None

    async def call(self, endpoint, path, request, _metadata, _timeout):
        self.last_call = endpoint, path, request
        if isinstance(self.answer, Exception):
            raise self.answer
        return self.answer.SerializeToString()


def exchanged(request, answer):
    transport = Transport(answer)
    return Threads().run(exchange(transport, "http://n1", "n1", request)), transport.last_call


def test_key_requests_are_sent_as_rpcs():
    _, last_call = exchanged(PUT, pb.PutResponse())
    assert last_call == ("http://n1", rpcs.PUT.path, pb.PutRequest(key=b"k", value=b"v").SerializeToString())
    _, last_call = exchanged(GET, pb.RangeResponse())
    assert last_call[1:] == (
        rpcs.RANGE.path,
        pb.RangeRequest(key=b"k", serializable=True).SerializeToString(),
    )


def test_answers_are_formatted_as_text():
    def found(**pair):
        return exchanged(GET, pb.RangeResponse(header=header, kvs=[pb.KeyValue(mod_revision=4, **pair)]))[0]

    header = pb.ResponseHeader(revision=9)
    answer, _ = exchanged(PUT, pb.PutResponse(header=header))
    assert answer == (True, "OK", "n1", 0, "written at revision 9", 9, 0, False)
    answer, _ = exchanged(GET, pb.RangeResponse(header=header))
    assert answer == (True, "(no such key)", "n1", 0, "read at revision 9", 0, 9, False)
    assert found(value=b"hi") == (
        True,
        "hi",
        "n1",
        0,
        "written at revision 4, read at revision 9",
        4,
        9,
        False,
    )
    assert found().text == ""
    assert found(value=b"\xff\xfe").text == "(bytes, in base64) //4="
    assert found(value=b"x" * 9000).text.endswith("x… (9000 characters)")
    error, _ = exchanged(PUT, RpcFailure(Code.UNAVAILABLE, "etcdserver: no leader"))
    assert error == (False, "etcdserver: no leader", "n1", 0, "", 0, 0, False)


@pytest.mark.parametrize(
    ("failure", "raised"),
    [
        (ConnectionFailure(Code.UNAVAILABLE, "refused", sent=False), NotSent),
        (ConnectionFailure(Code.DEADLINE_EXCEEDED, "no connection", sent=False), NotSent),
        (ConnectionFailure(Code.DEADLINE_EXCEEDED, "no answer"), TimeoutError),
        (RpcFailure(Code.DEADLINE_EXCEEDED, "context deadline exceeded"), TimeoutError),
        (ConnectionFailure(Code.UNAVAILABLE, "reset"), ConnectionError),
    ],
)
def test_failures_are_classified_by_whether_the_request_was_sent(failure, raised):
    with pytest.raises(raised):
        exchanged(PUT, failure)


def test_a_missing_answer_is_explained():
    def view(state, status):
        members = (
            MemberView(1, "n1", "http://x", 5, state, status, ""),
            MemberView(2, "n2", "http://y", None, "killed", None, ""),
            MemberView(3, "n3", "http://z", None, "killed", None, ""),
        )
        return ClusterView("/d", members)

    alone = Answer(1, 0, 3, 1, 1, 1)
    assert why_silent(view("running", alone), PUT, "n1", 5.0) == (
        "no answer within 5 s; it is unknown whether the key was written. "
        "n1 has no leader: 1 of 3 members answer, and a quorum is 2"
    )
    assert "written" not in why_silent(view("running", alone), GET, "n1", 5.0)
    assert "n1 is paused. Resume n1" in why_silent(view("paused", None), GET, "n1", 5.0)
    assert why_refused(view("killed", None), "n1") == (
        "n1 refuses connections: its process is killed. Restart n1, or use another member"
    )
    assert "waiting for a leader" in why_refused(view("running", None), "n1")
    assert "not sent. n1 is paused. Resume n1" in why_refused(view("paused", None), "n1")
