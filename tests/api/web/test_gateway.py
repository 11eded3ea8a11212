"""The JSON gateway over HTTP/1.1."""

import asyncio

import aiohttp
import pytest

from miniraft.api.application import ApiOptions
from miniraft.errors import Code, EtcdError
from miniraft.member.config import Limits
from tests.support.client_api import served
from tests.support.http2_client import request
from tests.support.http_client import encoded, first_line
from tests.support.memory_service import CLUSTER_ID, MEMBER_ID, MemoryService

pytestmark = pytest.mark.real_time


KEY, VALUE = encoded(b"key"), encoded(b"value")


def test_put_and_range(api):
    put = api.post("/v3/kv/put", {"key": KEY, "value": VALUE})
    assert put.status == 200
    assert put.headers["content-type"] == "application/json"
    assert put.headers["grpc-metadata-content-type"] == "application/grpc"
    header = {"cluster_id": str(CLUSTER_ID), "member_id": str(MEMBER_ID), "revision": "2", "raft_term": "3"}
    assert put.json == {"header": header}
    assert api.post("/v3/kv/range", {"key": KEY}).json == {
        "header": header,
        "kvs": [{"key": KEY, "create_revision": "2", "mod_revision": "2", "version": "1", "value": VALUE}],
        "count": "1",
    }
    assert api.post("/v3/kv/range", {"key": encoded(b"absent")}).json == {"header": header}


def test_output_is_compact(api):
    assert b" " not in api.post("/v3/kv/put", {"key": KEY}).body


@pytest.mark.parametrize("prefix", ["/v3", "/v3beta", "/v3alpha"])
def test_every_prefix(api, prefix):
    assert api.post(f"{prefix}/kv/put", {"key": KEY}).status == 200


@pytest.mark.parametrize("content_type", ["application/x-www-form-urlencoded", "text/plain", "x/y", ""])
def test_content_type_does_not_matter(api, content_type):
    answer = api.post("/v3/kv/put", {"key": KEY}, {"Content-Type": content_type})
    assert answer.status == 200


PUT = {"key": KEY, "value": VALUE}


@pytest.mark.parametrize(
    ("path", "body", "wrong", "right"),
    [
        ("kv/txn", {"compares": [{"key": KEY}], "success": [{"request_put": PUT}]}, "compares", "compare"),
        ("kv/txn", {"if": [{"key": KEY}], "success": [{"request_put": PUT}]}, "if", "compare"),
        ("kv/txn", {"success": [{"request_txn": {"condition": {"key": KEY}}}]}, "condition", "compare"),
        ("kv/txn", {"sucess": [{"request_put": PUT}]}, "sucess", "success"),
        ("kv/txn", {"success": [{"requestPut": PUT | {"leaseID": 7}}]}, "leaseID", "lease"),
        ("kv/txn", {"compare": [{"key": KEY, "target": "MOD", "revision": 7}]}, "revision", "mod_revision"),
        ("kv/put", {"key": KEY, "val": VALUE}, "val", "value"),
        ("kv/deleterange", {"key": KEY, "range-end": KEY}, "range-end", "range_end"),
        ("lease/grant", {"ttl": 60}, "ttl", "TTL"),
        ("lock/lock", {"name": KEY, "lease_id": 7}, "lease_id", "lease"),
        ("cluster/member/add", {"peerURLs": ["http://a:1"], "learner": True}, "learner", "isLearner"),
    ],
)
def test_a_write_with_a_misspelt_field_is_refused(api, path, body, wrong, right):
    answer = api.post(f"/v3/{path}", body)
    assert answer.status == 400
    assert f'has no field "{wrong}": write "{right}"' in answer.json["message"]
    assert api.service.revision == 1


@pytest.mark.parametrize(
    "extra",
    [
        {"retry": 3, "timeout": 5, "limit": 1, "ttl": 0},
        {"ttl": "0"},
        {"lease_id": 0},
        {"Value": VALUE},
        {"k" * 99: 1},
    ],
)
def test_unknown_fields_that_change_no_meaning_are_ignored(api, extra):
    assert api.post("/v3/kv/put", PUT | extra).status == 200


def test_the_response_of_a_campaign_can_be_sent_back_to_resign(api):
    lease = api.post("/v3/lease/grant", {"TTL": 60}).json["ID"]
    campaign = api.post("/v3/election/campaign", {"name": KEY, "lease": lease}).json
    assert api.post("/v3/election/resign", campaign).status == 200
    assert "no leader" in api.post("/v3/election/leader", {"name": KEY}).json["message"]


@pytest.mark.parametrize(
    ("path", "body", "wrong", "right"),
    [
        ("kv/range", {"key": KEY, "range_ends": KEY}, "range_ends", "range_end"),
        ("watch", {"create_request": {"key": KEY, "start_revison": 1}}, "start_revison", "start_revision"),
    ],
)
def test_a_read_with_a_misspelt_field_is_refused(api, path, body, wrong, right):
    answer = first_line(api.address, f"/v3/{path}", body)  # a watch that is not refused never ends
    error = answer["error"] if path == "watch" else answer
    assert f'has no field "{wrong}": write "{right}"' in error["message"]


@pytest.mark.parametrize(
    ("path", "body"),
    [
        ("kv/put", PUT | {"ttl": 9}),
        ("kv/put", PUT | {"ttl": 9, "lease": "0"}),
        ("kv/txn", {"success": [{"request_put": PUT | {"TTL": "9"}}]}),
    ],
)
def test_a_put_with_a_ttl_and_no_lease_is_refused(api, path, body):
    assert 'grant a lease, and give its ID in "lease"' in api.post(f"/v3/{path}", body).json["message"]
    assert api.service.revision == 1


def test_a_put_may_repeat_the_ttl_of_its_lease(api):
    lease = api.post("/v3/lease/grant", {"TTL": 60}).json["ID"]
    assert api.post("/v3/kv/put", PUT | {"lease": lease, "ttl": 60}).status == 200


def test_the_unknown_fields_of_a_write_are_limited(api):
    unknown = {str(number): 1 for number in range(100)}
    assert api.post("/v3/kv/put", PUT | unknown).status == 200
    assert "more than 100 unknown" in api.post("/v3/kv/put", PUT | unknown | {"x": 1}).json["message"]


def test_txn_in_every_spelling(api):
    api.post("/v3/kv/put", {"key": KEY, "value": VALUE})
    txn = {
        "compare": [{"key": KEY, "target": "VALUE", "value": VALUE}],
        "success": [
            {"requestPut": {"key": KEY, "value": "MQ", "prevKv": True}},
            {"request_range": {"key": KEY}},
        ],
        "failure": [],
    }
    answer = api.post("/v3/kv/txn", txn).json
    assert answer["succeeded"] is True
    put, ranged = answer["responses"]
    assert put["response_put"]["header"] == {"revision": "3"}
    assert put["response_put"]["prev_kv"]["value"] == VALUE
    assert ranged["response_range"]["kvs"][0]["value"] == "MQ=="
    txn["compare"] = [{"key": KEY, "target": 1, "result": "EQUAL", "create_revision": 77}]
    assert "succeeded" not in api.post("/v3/kv/txn", txn).json


def test_delete_compaction_members_status(api):
    api.post("/v3/kv/put", {"key": KEY, "value": VALUE})
    deleted = api.post("/v3/kv/deleterange", {"key": KEY, "prev_kv": True}).json
    assert (deleted["deleted"], deleted["prev_kvs"][0]["value"]) == ("1", VALUE)
    assert api.post("/v3/kv/compaction", {"revision": 3}).status == 200
    (member,) = api.post("/v3/cluster/member/list").json["members"]
    assert member == {
        "ID": str(MEMBER_ID),
        "name": "one",
        "peerURLs": ["http://127.0.0.1:2380"],
        "clientURLs": ["http://127.0.0.1:2379"],
    }
    status = api.post("/v3/maintenance/status", b"").json
    assert (status["version"], status["dbSize"], status["raftTerm"]) == ("3.7.1", "20480", "3")
    assert isinstance(api.post("/v3/maintenance/hashkv").json["hash"], int)


def test_empty_body_is_an_empty_object(api):
    assert api.fetch("POST", "/v3/maintenance/status").status == 200
    answer = api.fetch("POST", "/v3/kv/range")
    assert (answer.status, answer.json["message"]) == (400, "etcdserver: key is not provided")


# Errors ---------------------------------------------------------------------------------------
def test_an_error_has_the_fields_of_old_and_new_gateways(api):
    answer = api.post("/v3/kv/put", {"key": KEY, "lease": "7"})
    assert answer.status == 404
    text = "etcdserver: requested lease not found"
    assert answer.json == {"error": text, "code": 5, "message": text}
    assert answer.headers["content-type"] == "application/json"


@pytest.mark.parametrize(
    ("code", "status"),
    [
        (Code.CANCELLED, 499),
        (Code.UNKNOWN, 500),
        (Code.INVALID_ARGUMENT, 400),
        (Code.DEADLINE_EXCEEDED, 504),
        (Code.NOT_FOUND, 404),
        (Code.ALREADY_EXISTS, 409),
        (Code.PERMISSION_DENIED, 403),
        (Code.RESOURCE_EXHAUSTED, 429),
        (Code.FAILED_PRECONDITION, 400),
        (Code.ABORTED, 409),
        (Code.OUT_OF_RANGE, 400),
        (Code.UNIMPLEMENTED, 501),
        (Code.INTERNAL, 500),
        (Code.UNAVAILABLE, 503),
        (Code.DATA_LOSS, 500),
        (Code.UNAUTHENTICATED, 401),
    ],
)
def test_http_status_of_every_code(api, code, status):
    api.service.fail_reads_with(EtcdError(code, "as planted"))
    answer = api.post("/v3/kv/range", {"key": KEY})
    assert answer.status == status
    assert answer.json == {"error": "as planted", "code": int(code), "message": "as planted"}
    assert answer.headers.get("www-authenticate") == ("as planted" if code == Code.UNAUTHENTICATED else None)


@pytest.mark.parametrize("body", [b"{", b"[]", b'{"key":"not base64!"}', b'{"limit":"many"}', b"\xff"])
def test_bad_json(api, body):
    answer = api.post("/v3/kv/range", body)
    assert (answer.status, answer.json["code"]) == (400, 3)
    assert answer.json["message"]


def test_wrong_method_and_unknown_path(api):
    answer = api.fetch("GET", "/v3/kv/range")
    assert answer.status == 501
    assert answer.json == {"error": "Method Not Allowed", "code": 12, "message": "Method Not Allowed"}
    for path in ("/v3/kv/nothing", "/v3/", "/v3/kv/range/", "/v3alpha/x"):
        answer = api.post(path)
        assert answer.status == 404
        assert answer.json == {"error": "Not Found", "code": 5, "message": "Not Found"}
    assert api.post("/v2/keys").text == "404 page not found\n"


def test_gateway_disabled():
    with served(MemoryService(), api=ApiOptions(enable_gateway=False)) as api:
        answer = api.post("/v3/kv/range", {"key": KEY})
        assert (answer.status, answer.text) == (404, "404 page not found\n")


def test_size_is_bounded():
    with served(MemoryService(Limits(max_request_bytes=1000))) as api:
        limit = 1000 + 512 * 1024
        message = api.post("/v3/kv/put", {"key": KEY, "value": encoded(b"v" * limit)})
        assert (message.status, message.json["code"]) == (429, 8)
        assert message.json["message"].startswith("grpc: received message larger than max (")
        body = api.post("/v3/kv/put", b" " * (2 * limit + 1))
        assert (body.status, body.json["code"]) == (429, 8)
        assert api.post("/v3/kv/put", {"key": KEY, "value": encoded(b"v" * 500_000)}).status == 200


def test_body_without_a_length_is_bounded(api):
    with api.connect() as connection:
        connection.sendall(b"POST /v3/kv/put HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\n\r\n")
        for _ in range(70):
            connection.sendall(b"10000\r\n" + b" " * 65536 + b"\r\n")
        assert connection.recv(65536).startswith(b"HTTP/1.1 429 ")
    assert api.post("/v3/kv/put", {"key": KEY}).status == 200


def test_metadata_in_headers(api):
    api.service.member.raft.leader = 0
    read = {"key": KEY, "serializable": True}
    answer = api.post("/v3/kv/range", read, {"Grpc-Metadata-hasleader": "true"})
    assert (answer.status, answer.json["message"]) == (503, "etcdserver: no leader")


def test_deadline_in_a_header(api):
    api.service.hold_writes = True
    answer = api.post("/v3/kv/put", {"key": KEY}, {"Grpc-Timeout": "50m"})
    assert (answer.status, answer.json["message"]) == (504, "context deadline exceeded")
    assert api.post("/v3/kv/put", {"key": KEY}, {"Grpc-Timeout": "soon"}).status == 400


def test_an_internal_error_is_logged_and_answered(api, caplog):
    api.service.fail_reads_with(ZeroDivisionError("planted"))
    answer = api.post("/v3/kv/range", {"key": KEY})
    assert (answer.status, answer.json["code"]) == (500, 2)
    assert "planted" in caplog.text


def test_many_requests_on_keep_alive_connections(api):
    async def run():
        connector = aiohttp.TCPConnector(limit=64)
        async with aiohttp.ClientSession(connector=connector) as session:

            async def put(number):
                value = {"key": encoded(b"k%d" % number), "value": VALUE}
                async with session.post(api.url + "/v3/kv/put", json=value) as answer:
                    return int((await answer.json())["header"]["revision"])

            return await asyncio.gather(*(put(number) for number in range(1000)))

    assert sorted(asyncio.run(run())) == list(range(2, 1002))


def test_json_over_cleartext_http2(api):
    """etcd refuses this."""
    answer = request(api.address, "/v3/kv/range", [b'{"key":"' + KEY.encode() + b'"}'], content_type=None)
    assert answer.headers[":status"] == "200"
