"""Every RPC in proto/ is implemented, and none hangs."""

import contextlib
import http.client
import itertools
import json
from importlib import import_module
from pathlib import Path

import grpc
import pytest

import miniraft.pb
from miniraft.api.operations import OPERATIONS
from miniraft.api.web.gateway import PREFIX
from miniraft.common.wire import embedded
from miniraft.errors import Code
from miniraft.pb.election_pb2 import CampaignRequest, LeaderRequest
from miniraft.pb.lock_pb2 import LockRequest
from miniraft.pb.rpc_pb2 import WatchCreateRequest, WatchRequest
from tests.support.client_api import served
from tests.support.http2_client import framed, request
from tests.support.http_client import encoded
from tests.support.json_messages import spelled
from tests.support.memory_service import MemoryService
from tests.support.patience import PATIENCE_SECONDS

BY_PATH = {operation.path: operation for operation in OPERATIONS}
OBSERVER = "miniraft.observer.Observer"  # needs a whole member: see test_observer.py
ETCDS = [operation for operation in OPERATIONS if operation.service != OBSERVER]
PEER_PACKAGE = "miniraft.peer"  # RPCs between members, not part of the client API

# The paths of etcd's gateway. Clients rely on them, and the .proto files here do not list them.
JSON_PATHS = {
    "etcdserverpb.KV": {
        "Range": "kv/range",
        "Put": "kv/put",
        "DeleteRange": "kv/deleterange",
        "Txn": "kv/txn",
        "Compact": "kv/compaction",
    },
    "etcdserverpb.Watch": {"Watch": "watch"},
    "etcdserverpb.Lease": {
        "LeaseGrant": "lease/grant",
        "LeaseRevoke": "lease/revoke",
        "LeaseKeepAlive": "lease/keepalive",
        "LeaseTimeToLive": "lease/timetolive",
        "LeaseLeases": "lease/leases",
    },
    "etcdserverpb.Cluster": {
        "MemberAdd": "cluster/member/add",
        "MemberRemove": "cluster/member/remove",
        "MemberUpdate": "cluster/member/update",
        "MemberList": "cluster/member/list",
        "MemberPromote": "cluster/member/promote",
    },
    "etcdserverpb.Maintenance": {
        "Alarm": "maintenance/alarm",
        "Status": "maintenance/status",
        "Defragment": "maintenance/defragment",
        "Hash": "maintenance/hash",
        "HashKV": "maintenance/hashkv",
        "Snapshot": "maintenance/snapshot",
        "MoveLeader": "maintenance/transfer-leadership",
        "Downgrade": "maintenance/downgrade",
    },
    "etcdserverpb.Auth": {
        "AuthEnable": "auth/enable",
        "AuthDisable": "auth/disable",
        "AuthStatus": "auth/status",
        "Authenticate": "auth/authenticate",
        "UserAdd": "auth/user/add",
        "UserGet": "auth/user/get",
        "UserList": "auth/user/list",
        "UserDelete": "auth/user/delete",
        "UserChangePassword": "auth/user/changepw",
        "UserGrantRole": "auth/user/grant",
        "UserRevokeRole": "auth/user/revoke",
        "RoleAdd": "auth/role/add",
        "RoleGet": "auth/role/get",
        "RoleList": "auth/role/list",
        "RoleDelete": "auth/role/delete",
        "RoleGrantPermission": "auth/role/grant",
        "RoleRevokePermission": "auth/role/revoke",
    },
    "v3lockpb.Lock": {"Lock": "lock/lock", "Unlock": "lock/unlock"},
    "v3electionpb.Election": {
        "Campaign": "election/campaign",
        "Proclaim": "election/proclaim",
        "Leader": "election/leader",
        "Observe": "election/observe",
        "Resign": "election/resign",
    },
    OBSERVER: {
        "Observe": "observer/observe",
        "Cut": "observer/cut",
        "Sample": "observer/sample",
    },  # miniraft's own
}
BEFORE_ETCD_3_4 = {"kv/lease/revoke", "kv/lease/timetolive", "kv/lease/leases"}

ELECTION = b"with a leader"
_fresh_names = map(b"%d".__mod__, itertools.count())
REQUESTS = {
    "Watch/Watch": lambda: WatchRequest(create_request=WatchCreateRequest(key=b"a")),
    "Lock/Lock": lambda: LockRequest(name=next(_fresh_names)),
    "Election/Campaign": lambda: CampaignRequest(name=next(_fresh_names)),
    "Election/Observe": lambda: LeaderRequest(name=ELECTION),
}


def request_of(operation):
    """An empty request, or one that need not wait for others."""
    return REQUESTS.get(operation.path.rpartition(".")[2], operation.request)()


def declared_in_proto():
    """Yields every method of the client API in the .proto files."""
    for file in sorted(Path(miniraft.pb.__file__).parent.glob("*_pb2.py")):
        descriptor = import_module(f"miniraft.pb.{file.stem}").DESCRIPTOR
        if not descriptor.package.startswith(PEER_PACKAGE):
            for service in descriptor.services_by_name.values():
                yield from service.methods


def test_operations_match_the_proto_files():
    methods = {
        f"/{method.containing_service.full_name}/{method.name}": method for method in declared_in_proto()
    }
    assert set(BY_PATH) == set(methods)
    assert len(BY_PATH) == len(OPERATIONS)
    for path, method in methods.items():
        operation = BY_PATH[path]
        assert operation.request.DESCRIPTOR.full_name == method.input_type.full_name, path
        assert operation.response.DESCRIPTOR.full_name == method.output_type.full_name, path
        assert operation.many_requests == method.client_streaming, path
        assert operation.many_responses == method.server_streaming, path


def test_json_paths_are_etcds():
    served_at = {}
    for operation in OPERATIONS:
        for path in operation.json[:1]:
            served_at.setdefault(operation.service, {})[operation.method] = path
    assert served_at == JSON_PATHS
    assert {path for operation in OPERATIONS for path in operation.json[1:]} == BEFORE_ETCD_3_4


@pytest.fixture(scope="module")
def api():
    with served(MemoryService()) as api:
        api.post("/v3/election/campaign", {"name": encoded(ELECTION)})
        yield api


@pytest.mark.real_time
@pytest.mark.parametrize("path", [operation.path for operation in ETCDS])
def test_by_grpc(api, path):
    operation = BY_PATH[path]
    call = api.own_channel.stream_stream(path)(
        iter([request_of(operation).SerializeToString()]), timeout=PATIENCE_SECONDS
    )
    code, text = grpc.StatusCode.OK, ""
    try:
        operation.response.FromString(next(call))
        call.cancel()  # a stream may stay open after its first message
    except StopIteration:
        pass
    except grpc.RpcError as error:
        code, text = error.code(), error.details()
    # An empty request gets a response, or an error that says what is missing.
    assert code in (
        grpc.StatusCode.OK,
        grpc.StatusCode.INVALID_ARGUMENT,
        grpc.StatusCode.OUT_OF_RANGE,
        grpc.StatusCode.FAILED_PRECONDITION,
        grpc.StatusCode.NOT_FOUND,  # a lease
        grpc.StatusCode.UNKNOWN,  # elections
    )
    assert "unexpected" not in text


@pytest.mark.real_time
@pytest.mark.parametrize("levels", [48, 49, 60])
def test_the_nesting_of_transactions_has_a_limit_with_a_name(api, levels):
    raw = embedded(b"\x12", embedded(b"\x12", embedded(b"\x0a", b"nested")))  # success: put the key
    for _ in range(levels):
        raw = embedded(b"\x12", embedded(b"\x22", raw))  # success: that transaction
    answer = request(api.address, "/etcdserverpb.KV/Txn", [framed(raw)])
    assert answer.grpc_status == (Code.OK if levels == 48 else Code.INVALID_ARGUMENT)
    assert levels == 48 or answer.grpc_message.endswith("nested too deeply: use at most 48 levels")


@pytest.mark.real_time
@pytest.mark.parametrize("path", BY_PATH)
def test_bytes_that_are_not_a_message_are_refused(api, path):
    answer = request(api.address, path, [framed(b"\x08")])  # field 1 without its value
    assert answer.grpc_status == Code.INTERNAL
    expected = BY_PATH[path].request.DESCRIPTOR.full_name
    assert answer.grpc_message == f"grpc: error unmarshalling request: not a {expected} message"


@pytest.mark.real_time
@pytest.mark.parametrize("prefix", [PREFIX, "/v3beta/", "/v3alpha/"])
@pytest.mark.parametrize(
    ("operation", "path"), [(operation, path) for operation in ETCDS for path in operation.json]
)
def test_by_json(api, operation, path, prefix):
    with contextlib.closing(http.client.HTTPConnection(api.address, timeout=PATIENCE_SECONDS)) as connection:
        connection.request("POST", prefix + path, spelled(request_of(operation)))
        answer = connection.getresponse()
        body = json.loads(answer.readline())  # a stream stays open, so read only one line
    assert answer.status in (200, 400, 404, 500)
    assert "unexpected" not in body.get("message", "")
    if path in BEFORE_ETCD_3_4:
        assert "header" in body or body["message"] == "etcdserver: requested lease not found"


def names_of(flag):
    return {operation.path.rpartition(".")[2] for operation in OPERATIONS if getattr(operation, flag)}


def test_a_member_that_is_starting_answers_only_viewers():
    assert names_of("before_ready") == {"Observer/Observe", "Observer/Cut"}


def test_the_calls_that_keep_a_cluster_working_are_urgent():
    assert names_of("is_urgent") >= {
        *(f"Cluster/Member{change}" for change in ("Add", "Remove", "Update", "Promote")),
        *("Lease/LeaseKeepAlive", "Lease/LeaseRevoke", "KV/Compact", "Health/Check"),
        *("Maintenance/Status", "Maintenance/Alarm", "Maintenance/MoveLeader"),
    }


def test_an_extra_connection_may_read_and_take_backups_but_not_wait():
    assert names_of("is_finite") == {"KV/RangeStream", "Maintenance/Snapshot"}
    assert names_of("is_long") >= {"Watch/Watch", "Lease/LeaseKeepAlive", "Lock/Lock", "Election/Campaign"}
