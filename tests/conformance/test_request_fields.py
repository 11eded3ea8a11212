"""Every request field in proto/ is sent to etcd and miniraft, which must answer alike, or is listed here.

The requests are chosen so that a field changes the answer to its own request, or to a later one.
"""

import base64

import bcrypt
import pytest

from miniraft.api.operations import OPERATIONS
from miniraft.pb import election_pb2 as election
from miniraft.pb import lock_pb2 as lock
from miniraft.pb import rpc_pb2 as rpc
from tests.conformance.server import both_running, same
from tests.support.auth_client import Failure

# By the beginning of a field's full name
NOT_SENT_HERE = {
    "etcdserverpb.Member": "ids differ between the servers: compared in test_administration_difference.py",
    "etcdserverpb.WatchRequest.": "needs a stream: compared in test_watch_difference.py",
    "etcdserverpb.WatchC": "needs a stream: compared in test_watch_difference.py",
    "grpc.health.": "gRPC's own service, not a part of etcd's API",
    "grpc.reflection.": "etcd has no such service",
    "miniraft.observer.": "etcd has no such service",
}
WITH_EMPTY_PASSWORD = rpc.AuthenticateRequest(name="added")  # both ignore the hash that it was added with
ALL = {"key": b"a", "range_end": b"z"}


def hashed(password, encode=base64.b64encode):
    return encode(bcrypt.hashpw(password, bcrypt.gensalt(4, b"2a"))).decode()


def elections_and_locks():
    yield rpc.LeaseGrantRequest(ID=9, TTL=600)
    yield election.CampaignRequest(name=b"e", lease=9, value=b"first")
    leader = {"name": b"e", "key": b"e/9", "rev": 2, "lease": 9}
    yield election.LeaderRequest(name=b"e")
    yield election.ProclaimRequest(leader=leader | {"rev": 1}, value=b"stale")
    yield election.ProclaimRequest(leader=leader, value=b"second")
    yield lock.LockRequest(name=b"l", lease=9)
    yield rpc.RangeRequest(**ALL)
    yield election.ResignRequest(leader=leader)
    yield lock.UnlockRequest(key=b"l/9")
    yield rpc.RangeRequest(**ALL)


def keys_and_leases():
    yield rpc.PutRequest(key=b"a", value=b"3", lease=9)  # revision 7
    yield rpc.PutRequest(key=b"b", value=b"2")
    yield rpc.PutRequest(key=b"a", value=b"4", ignore_lease=True, prev_kv=True)
    yield rpc.PutRequest(key=b"b", ignore_value=True)
    options = {"limit": 1, "revision": 7, "sort_order": "DESCEND", "sort_target": "VALUE"}
    options |= dict.fromkeys(("serializable", "keys_only", "count_only"), True)
    options |= {"min_mod_revision": 10, "max_mod_revision": 9}
    options |= {"min_create_revision": 8, "max_create_revision": 7}
    for name, value in options.items():
        yield rpc.RangeRequest(**ALL, **{name: value})
    for compare in (
        {"target": "VERSION", "version": 2},
        {"target": "CREATE", "create_revision": 7},
        {"target": "MOD", "mod_revision": 10, "result": "LESS"},
        {"target": "VALUE", "value": b"4"},
        {"target": "LEASE", "lease": 9},
        {"target": "LEASE", "lease": 9, "range_end": b"z"},
    ):
        nested = {"success": [{"request_put": {"key": b"c"}}, {"request_range": ALL}]}
        yield rpc.TxnRequest(
            compare=[{"key": b"a", **compare}],
            success=[{"request_txn": nested}],
            failure=[{"request_delete_range": {"key": b"c"}}],
        )
    yield rpc.LeaseKeepAliveRequest(ID=9)
    yield rpc.LeaseTimeToLiveRequest(ID=9, keys=True)
    yield rpc.LeaseRevokeRequest(ID=9)
    yield rpc.DeleteRangeRequest(**ALL, prev_kv=True)


def maintenance():
    yield rpc.HashKVRequest(revision=8)
    yield rpc.CompactionRequest(revision=8, physical=True)
    yield rpc.RangeRequest(**ALL, revision=7)
    for action in ("ACTIVATE", "DEACTIVATE"):
        yield rpc.AlarmRequest(action=action, memberID=5, alarm="NOSPACE")
    yield rpc.MoveLeaderRequest(targetID=5)
    yield rpc.DowngradeRequest(action="ENABLE", version="1.0.0")


def roles():
    yield rpc.AuthRoleAddRequest(name="staff")
    yield rpc.AuthUserAddRequest(name="ann", password="text")
    for change in (
        rpc.AuthRoleGrantPermissionRequest(name="staff", perm={"permType": "WRITE", **ALL}),
        rpc.AuthUserGrantRoleRequest(user="ann", role="staff"),
        rpc.AuthRoleRevokePermissionRequest(role="staff", **ALL),
        rpc.AuthUserRevokeRoleRequest(name="ann", role="staff"),
        rpc.AuthRoleDeleteRequest(role="staff"),
        rpc.AuthUserDeleteRequest(name="ann"),
    ):
        yield from (change, rpc.AuthUserGetRequest(name="ann"), rpc.AuthRoleGetRequest(role="staff"))


def passwords():
    changes = {
        "root": {"password": "text"},
        "by hash": {"hashedPassword": hashed(b"hash")},
        "in lines": {"hashedPassword": hashed(b"hash", base64.encodebytes)},
        "by both": {"password": "text", "hashedPassword": hashed(b"hash")},
        "not base64": {"hashedPassword": "$2a$"},
        "not ASCII": {"hashedPassword": "é"},
        "not bcrypt": {"hashedPassword": "AAAA"},
    }
    for name, change in changes.items():
        yield rpc.AuthUserAddRequest(name=name, password="old")
        yield rpc.AuthUserChangePasswordRequest(name=name, **change)
    yield rpc.AuthUserAddRequest(name="added", hashedPassword=hashed(b"hash"))
    yield rpc.AuthUserAddRequest(name="none", options={"no_password": True})
    yield rpc.AuthUserGrantRoleRequest(user="root", role="root")
    yield rpc.AuthEnableRequest()
    for name in (*changes, "added", "none"):
        for password in ("old", "text", "hash", ""):
            login = rpc.AuthenticateRequest(name=name, password=password)
            if login != WITH_EMPTY_PASSWORD:
                yield login


def requests():
    return [*elections_and_locks(), *keys_and_leases(), *maintenance(), *roles(), *passwords()]


def declared_fields():
    names = set()
    messages = [operation.request.DESCRIPTOR for operation in OPERATIONS]
    while messages:
        fields = [field for field in messages.pop().fields if field.full_name not in names]
        names.update(field.full_name for field in fields)
        messages += [field.message_type for field in fields if field.message_type]
    return names


def set_fields(message):
    for field, value in message.ListFields():
        yield field.full_name
        if field.message_type:
            for inner in [value] if hasattr(value, "ListFields") else value:
                yield from set_fields(inner)


def test_every_field_is_sent_or_has_a_reason():
    sent = {name for request in requests() for name in set_fields(request)}
    assert sent == {name for name in declared_fields() if not name.startswith(tuple(NOT_SENT_HERE))}


def comparable(answer):
    if isinstance(answer, rpc.AuthenticateResponse):
        answer.token = "a token"
    elif isinstance(answer, rpc.LeaseTimeToLiveResponse):
        answer.TTL = min(answer.TTL, 1)
    elif isinstance(answer, rpc.HashKVResponse):
        answer.ClearField("hash_revision")  # since etcd 3.6
    return answer


@pytest.mark.programs
def test_etcd_answers_alike(tmp_path):
    with both_running(tmp_path, "--bcrypt-cost=4") as servers:
        for request in requests():
            same(servers, request, comparable=comparable)
        assert [isinstance(server.call(WITH_EMPTY_PASSWORD), Failure) for server in servers] == [False, True]
        assert not isinstance(
            servers[1].call(rpc.AuthenticateRequest(name="by hash", password="hash")), Failure
        )
