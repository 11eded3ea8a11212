"""Requests in the shapes that published client libraries give them. No refusal of ours may break one.

Each row was written after reading how that library builds its request. It runs on the real etcd too, which
shows that the expected outcome is etcd's. Before each row, the only key is `old`, and the lease 7 exists.
"""

import http.client
import json
from contextlib import closing
from typing import NamedTuple

import grpc
import pytest
from google.protobuf.json_format import MessageToDict, ParseDict

from miniraft.api.operations import OPERATIONS
from tests.support.http_client import encoded, post
from tests.support.patience import PATIENCE_SECONDS
from tests.support.server_under_test import PROGRAMS, running_server

pytestmark = pytest.mark.slow

OLD, NEW, VALUE, ZERO, NUL = map(encoded, (b"old", b"new", b"value", b"0", b"\0"))
EVERY_KEY = {"key": NUL, "range_end": NUL}
LEASE = 7
REVISION = "<revision>"  # stands for the revision at which `old` was written
PUT = {"key": NEW, "value": VALUE, "lease": LEASE}
CREATE, DELETE = {"request_put": PUT}, {"request_delete_range": {"key": OLD}}
READ = {"request_range": {"key": NEW}}
BY_AGE = {"sort_target": "CREATE", "limit": 1}
FIRST = {"request_range": EVERY_KEY | BY_AGE | {"sort_order": "ASCEND"}}
SUCCEEDED, HAS_OLD = '"succeeded": true', f'"key": "{OLD}"'


class Row(NamedTuple):
    """A request in JSON, even if the library sends it over gRPC, and its outcome."""

    path: str
    body: dict
    keys: tuple[str, ...] = (OLD,)  # that exist afterwards
    answer: str = '"header"'  # a part of the response


def creates(*compare, success=(CREATE,), **rest):
    return Row("kv/txn", {"compare": compare, "success": success, **rest}, (NEW, OLD), SUCCEEDED)


def deletes(*compare, **rest):
    return Row("kv/txn", {"compare": compare, "success": [DELETE], **rest}, (), SUCCEEDED)


def reads(**body):
    return Row("kv/range", body, answer=HAS_OLD)


def watches(**options):
    return Row(
        "watch", {"create_request": {"key": OLD, "start_revision": REVISION, **options}}, answer=HAS_OLD
    )


IS_MISSING = {"key": NEW, "target": "CREATE", "result": "EQUAL", "create_revision": 0}
IS_MINE = {"key": OLD, "target": "VALUE", "result": "EQUAL", "value": VALUE}
IS_UNCHANGED = {"key": OLD, "target": "MOD", "result": "EQUAL", "mod_revision": REVISION}
VERSION_IS_TEXT_0 = {"key": NEW, "target": "VERSION", "result": "EQUAL", "value": ZERO}
QUEUE = {"name": encoded(b"queue"), "lease": LEASE}
PLACE = encoded(b"queue/7")

OVER_GRPC = {
    "Go clientv3: a lock or a campaign": creates(IS_MISSING, success=[CREATE, FIRST], failure=[READ, FIRST]),
    "Go clientv3: the holder to wait for": reads(
        **EVERY_KEY, **BY_AGE, sort_order="DESCEND", max_create_revision=REVISION
    ),
    "Go clientv3: resign": deletes({"key": OLD, "target": "CREATE", "create_revision": REVISION}),
    "Go clientv3: a key without a lease": deletes({"key": OLD, "target": "LEASE", "lease": 0}),
    "Java jetcd: a missing key": creates({"key": NEW, "target": "VERSION", "version": 0}),
    "Java jetcd: a lock": Row("lock/lock", QUEUE, (OLD, PLACE), PLACE),
    "Java jetcd: a campaign": Row("election/campaign", QUEUE | {"value": VALUE}, (OLD, PLACE), PLACE),
    "Node etcd3: a lock or a campaign": creates(IS_MISSING, failure=[READ]),
    "Node etcd3: a transaction in memory": creates(
        IS_UNCHANGED, {"key": NEW, "target": "MOD", "result": "LESS", "mod_revision": REVISION}
    ),
    "Python etcd3: a lock": creates(IS_MISSING, failure=[READ]),
    "Python etcd3: its release": deletes(IS_MINE, failure=[]),
    "C++ etcd-cpp-apiv3: add": creates(
        {"key": NEW, "target": "MOD", "mod_revision": 0, "range_end": ""},
        success=[CREATE, READ],
        failure=[READ],
    ),
    "C++ etcd-cpp-apiv3: modify": creates({"key": OLD, "result": "GREATER", "version": 0}),
    "Rust etcd-client: a comparison of a range": creates(EVERY_KEY | {"result": "GREATER", "version": 0}),
    "C# dotnet-etcd: compare and swap": creates(IS_MINE),
    "Ruby etcdv3: numbers for names": deletes({"key": OLD, "target": 2, "result": 3, "mod_revision": 0}),
    "Erlang eetcd: an empty value": deletes(IS_MINE | {"result": "NOT_EQUAL", "value": ""}),
    "PHP aternos/etcd: putIf for a missing key": creates(VERSION_IS_TEXT_0, failure=[READ]),
    "PHP aternos/etcd: deleteIf": deletes(IS_MINE),
}
OVER_JSON = {
    "Patroni: the leader's key": creates(
        {"key": NEW, "target": "CREATE", "create_revision": "0"}, retry=None
    ),
    "Patroni: its release": deletes({"key": OLD, "target": "MOD", "mod_revision": REVISION}, retry=None),
    "Patroni: a read": reads(**EVERY_KEY, serializable=True, retry=None),
    "Patroni: a watch": watches(filters=[]),
    "Python etcd3gw: a lock": creates(IS_MISSING, failure=[READ]),
    "Python etcd3gw: its release": deletes(IS_MINE),
    "Python etcd3gw: a read": reads(key=OLD, sort_order=0, sort_target=0),
    "Python etcd3-py: a watch": watches(filters=["NODELETE"], prev_kv=True),
    "Lua resty-etcd: setnx": creates(
        {"key": NEW, "target": "CREATE", "createRevision": 0}, success=[{"requestPut": PUT}]
    ),
    "Lua resty-etcd: setx": Row(
        "kv/txn",
        {
            "compare": [{"key": OLD, "target": "CREATE", "createRevision": 0}],
            "failure": [{"requestPut": {"key": OLD, "value": ZERO}}],
        },
        answer="response_put",
    ),
    "Lua resty-etcd: a read": reads(
        key=OLD, limit=0, revision=0, sort_order=0, sort_target=0, keys_only=False
    ),
    "Lua resty-etcd: a watch": watches(progress_notify=True, fragment=True, watch_id=1),
    "PHP etcd-php: a request without arguments": Row("auth/role/list", {"php-etcd-client": 1}),
    "Perl Net::Etcd: a comparison": deletes(
        IS_MISSING | {"key": OLD, "result": "NOT_EQUAL", "create_revision": "0"}
    ),
    "Perl Net::Etcd: a read with prev_key": reads(key=OLD, prev_key=True),
    "Perl Net::Etcd: a watch with prev_key": watches(prev_key=True),
    "Crystal etcd: put_not_exists": creates(
        VERSION_IS_TEXT_0, success=[{"request_put": PUT | {"ignore_lease": False}}]
    ),
    "Crystal etcd: move": creates(
        VERSION_IS_TEXT_0,
        VERSION_IS_TEXT_0 | {"key": OLD, "result": "NOT_EQUAL"},
        success=[CREATE, {"request_delete_range": PUT | {"key": OLD, "ignore_lease": False}}],
    )._replace(keys=(NEW,)),
    "Crystal etcd: a watch with a filter in lower case": watches(filters=["nodelete"]),
}


@pytest.fixture(scope="module", params=["miniraft", "etcd"])
def address(request, tmp_path_factory):
    with running_server(tmp_path_factory.mktemp("member"), program=PROGRAMS[request.param]()) as address:
        assert post(address, "/v3/lease/grant", {"ID": LEASE, "TTL": 3600}).status == 200
        yield address


def over_grpc(address, path, body):
    (operation,) = (operation for operation in OPERATIONS if path in operation.json)
    request = ParseDict(body, operation.request()).SerializeToString()
    with grpc.insecure_channel(address) as channel:
        response = channel.unary_unary(operation.path)(request, timeout=PATIENCE_SECONDS)
    return MessageToDict(operation.response.FromString(response), preserving_proto_field_name=True)


def over_json(address, path, body):
    """Returns the response; for a watch, the one after its creation."""
    with closing(http.client.HTTPConnection(address, timeout=PATIENCE_SECONDS)) as connection:
        connection.request("POST", f"/v3/{path}", json.dumps(body))
        with connection.getresponse() as response:
            first = response.readline()
            assert response.status == 200, first
            return json.loads(response.readline() if path == "watch" else first)


@pytest.mark.parametrize("name", [*OVER_GRPC, *OVER_JSON])
def test_a_request_does_what_its_library_means(address, name):
    send, row = (over_grpc, OVER_GRPC[name]) if name in OVER_GRPC else (over_json, OVER_JSON[name])
    over_json(address, "kv/deleterange", EVERY_KEY)
    revision = over_json(address, "kv/put", {"key": OLD, "value": VALUE})["header"]["revision"]
    body = json.loads(json.dumps(row.body).replace(REVISION, revision))

    assert row.answer in json.dumps(send(address, row.path, body))
    pairs = over_json(address, "kv/range", EVERY_KEY).get("kvs", ())
    assert tuple(pair["key"] for pair in pairs) == row.keys
