"""One member with authentication enabled, over gRPC and JSON: permissions, and attempts to bypass them."""

import threading
import time
import urllib.error
import urllib.request
from pathlib import Path
from typing import NamedTuple

import grpc
import pytest
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import rsa

from miniraft.api.operations import OPERATIONS
from miniraft.pb import rpc_pb2 as rpc
from miniraft.pb.auth_pb2 import Permission
from miniraft.pb.lock_pb2 import LockRequest, LockResponse
from tests.support.auth_client import METHODS, PATIENCE_SECONDS, Failure, GrpcClient, JsonClient, tls_context
from tests.support.certificates import CertificateAuthority
from tests.support.committed import wait_until_committed
from tests.support.etcdctl import run_ours, run_real
from tests.support.server_under_test import MINIRAFT, Tls, running_server
from tests.support.waiting import until

pytestmark = pytest.mark.real_time


FAST_BCRYPT = ("--bcrypt-cost", "4")
NO_USER = Failure(3, "etcdserver: user name is empty")
DENIED = Failure(7, "etcdserver: permission denied")
BAD_TOKEN = Failure(16, "etcdserver: invalid auth token")
OLD_REVISION = Failure(3, "etcdserver: revision of auth store is old")
WRONG_PASSWORD = Failure(3, "etcdserver: authentication failed, invalid user ID or password")

ANNS_LEASE, OTHERS_LEASE = 7, 8
UNCHECKED = {"Authenticate", "AuthStatus"}
# Requests that pass validation, for the RPCs that need more than an empty one.
VALID_REQUESTS = {
    "Range": rpc.RangeRequest(key=b"x"),
    "RangeStream": rpc.RangeRequest(key=b"x"),
    "Put": rpc.PutRequest(key=b"x"),
    "DeleteRange": rpc.DeleteRangeRequest(key=b"x"),
    "Txn": rpc.TxnRequest(compare=[rpc.Compare(key=b"x")]),
    "LeaseGrant": rpc.LeaseGrantRequest(TTL=60),
    "LeaseRevoke": rpc.LeaseRevokeRequest(ID=OTHERS_LEASE),
    "LeaseTimeToLive": rpc.LeaseTimeToLiveRequest(ID=OTHERS_LEASE, keys=True),
    "LeaseKeepAlive": rpc.LeaseKeepAliveRequest(ID=OTHERS_LEASE),
    "MemberAdd": rpc.MemberAddRequest(peerURLs=["http://127.0.0.1:1"]),
    "Downgrade": rpc.DowngradeRequest(version="3.6"),
    "UserGet": rpc.AuthUserGetRequest(name="root"),
    "UserAdd": rpc.AuthUserAddRequest(name="new", password="p"),
    "RoleGet": rpc.AuthRoleGetRequest(role="other"),
    "Watch": rpc.WatchRequest(create_request=rpc.WatchCreateRequest(key=b"x")),
}


UNARY = [name for name, method in METHODS.items() if method.is_unary and name not in UNCHECKED]
STREAMS = [name for name, method in METHODS.items() if not method.is_unary]
# The RPCs whose requests above succeed for a user with permission for [a, b) only.
FOR_ANY_USER = {"MemberList", "Status", "Alarm", "LeaseGrant"}


def request_for(name):
    known = VALID_REQUESTS.get(name)
    if known is not None:
        return known
    return METHODS[name].request()


def set_up(client):
    """Users root and ann (may use [a, b)), one lease with ann's key and one with another, auth on."""
    for name, request in (
        ("UserAdd", rpc.AuthUserAddRequest(name="root", password="p")),
        ("UserAdd", rpc.AuthUserAddRequest(name="ann", password="p")),
        ("UserGrantRole", rpc.AuthUserGrantRoleRequest(user="root", role="root")),
        ("RoleAdd", rpc.AuthRoleAddRequest(name="r")),
        ("RoleAdd", rpc.AuthRoleAddRequest(name="other")),
        ("UserGrantRole", rpc.AuthUserGrantRoleRequest(user="ann", role="r")),
        (
            "RoleGrantPermission",
            rpc.AuthRoleGrantPermissionRequest(
                name="r", perm=Permission(permType=Permission.READWRITE, key=b"a", range_end=b"b")
            ),
        ),
        ("LeaseGrant", rpc.LeaseGrantRequest(ID=ANNS_LEASE, TTL=3600)),
        ("LeaseGrant", rpc.LeaseGrantRequest(ID=OTHERS_LEASE, TTL=3600)),
        ("Put", rpc.PutRequest(key=b"a", value=b"ann's", lease=ANNS_LEASE)),
        ("Put", rpc.PutRequest(key=b"x", value=b"secret", lease=OTHERS_LEASE)),
        ("AuthEnable", rpc.AuthEnableRequest()),
    ):
        answer = client.call(name, request)
        assert not isinstance(answer, Failure), (name, answer)


class Served(NamedTuple):
    address: str
    root: str  # tokens
    ann: str


@pytest.fixture(scope="module")
def member(tmp_path_factory):
    with running_server(tmp_path_factory.mktemp("member"), *FAST_BCRYPT, program=MINIRAFT) as address:
        client = GrpcClient(address)
        set_up(client)
        yield Served(address, client.login("root", "p"), client.login("ann", "p"))
        client.close()


@pytest.fixture(params=[GrpcClient, JsonClient], ids=["grpc", "json"])
def client(request, member):
    client = request.param(member.address)
    yield client
    client.close()


@pytest.fixture
def grpc_client(member):
    client = GrpcClient(member.address)
    yield client
    client.close()


# Permissions ----------------------------------------------------------------------------------
@pytest.mark.parametrize("name", UNARY)
def test_a_call_without_a_token_is_refused(client, name):
    assert client.call(name, request_for(name)) == NO_USER


@pytest.mark.parametrize("name", UNARY)
@pytest.mark.parametrize("token", ["", "letters.1", "no-token-at-all", "ann"])
def test_a_call_with_an_invalid_token_is_refused(grpc_client, name, token):
    assert grpc_client.call(name, request_for(name), token) == BAD_TOKEN


@pytest.mark.parametrize("name", UNARY)
def test_unary_calls_check_permissions(client, member, name):
    answer = client.call(name, request_for(name), member.ann)
    if name in FOR_ANY_USER:
        assert not isinstance(answer, Failure)
    else:
        assert answer == DENIED  # LeaseLeases too: one lease has a key that is not hers


@pytest.mark.parametrize("name", ["RangeStream", "Snapshot", "LeaseKeepAlive"])
def test_streams_check_tokens_and_permissions(grpc_client, member, name):
    assert set(STREAMS) == {"RangeStream", "Snapshot", "LeaseKeepAlive", "Watch"}
    assert grpc_client.first_of_stream(name, request_for(name)) == NO_USER
    assert grpc_client.first_of_stream(name, request_for(name), "letters.1") == BAD_TOKEN
    assert grpc_client.first_of_stream(name, request_for(name), member.ann) == DENIED


def test_the_services_beyond_the_core_api_need_a_token(grpc_client):
    leader = {"name": b"x", "key": b"x", "lease": OTHERS_LEASE}
    values = {"name": b"x", "key": b"x", "leader": leader}
    for operation in OPERATIONS:
        if operation.path.startswith(("/etcdserverpb.", "/grpc.health.", "/grpc.reflection.")):
            continue
        fields = {name: value for name, value in values.items() if hasattr(operation.request(), name)}
        call = grpc_client.channel.unary_stream(operation.path, operation.request.SerializeToString)
        with pytest.raises(grpc.RpcError) as raised:
            next(call(operation.request(**fields), timeout=PATIENCE_SECONDS))
        assert raised.value.details() == NO_USER.message, operation.path


def test_auth_status_needs_no_token(client, member):
    for token in (None, member.ann, member.root):
        assert client.call("AuthStatus", rpc.AuthStatusRequest(), token).enabled
    assert client.call("AuthStatus", rpc.AuthStatusRequest(), "letters.1") == BAD_TOKEN


def test_a_user_may_make_calls_within_their_permissions(client, member):
    ann = member.ann
    assert client.call("Put", rpc.PutRequest(key=b"aa", value=b"1"), ann).HasField("header")
    assert client.call("Range", rpc.RangeRequest(key=b"a", range_end=b"b"), ann).count == 2
    assert client.call("Range", rpc.RangeRequest(key=b"aa", serializable=True), ann).kvs[0].value == b"1"
    assert client.call("DeleteRange", rpc.DeleteRangeRequest(key=b"aa"), ann).deleted == 1
    assert list(client.call("UserGet", rpc.AuthUserGetRequest(name="ann"), ann).roles) == ["r"]
    assert client.call("RoleGet", rpc.AuthRoleGetRequest(role="r"), ann).perm[0].key == b"a"
    keys = client.call("LeaseTimeToLive", rpc.LeaseTimeToLiveRequest(ID=ANNS_LEASE, keys=True), ann).keys
    assert list(keys) == [b"a"]
    without_keys = client.call("LeaseTimeToLive", rpc.LeaseTimeToLiveRequest(ID=OTHERS_LEASE), ann)
    assert (without_keys.grantedTTL, list(without_keys.keys)) == (3600, [])


def test_keeping_a_lease_alive(grpc_client, member):
    request = rpc.LeaseKeepAliveRequest(ID=ANNS_LEASE)
    assert grpc_client.first_of_stream("LeaseKeepAlive", request, member.ann).TTL == 3600


def test_root_may_do_everything(client, member):
    root = member.root
    assert client.call("Range", rpc.RangeRequest(key=b"\0", range_end=b"\0"), root).count >= 2
    assert list(client.call("UserList", rpc.AuthUserListRequest(), root).users) == ["ann", "root"]
    assert not isinstance(client.call("HashKV", rpc.HashKVRequest(), root), Failure)
    assert len(client.call("LeaseLeases", rpc.LeaseLeasesRequest(), root).leases) >= 2


# Bypass attempts (from etcd's security advisories) --------------------------------------------
def secret_put(**fields):
    return rpc.RequestOp(request_put=rpc.PutRequest(key=b"x", **fields))


@pytest.mark.parametrize(
    "operation",
    [
        secret_put(),
        rpc.RequestOp(request_put=rpc.PutRequest(key=b"a", lease=OTHERS_LEASE)),
        rpc.RequestOp(request_range=rpc.RangeRequest(key=b"a", range_end=b"\0")),
        rpc.RequestOp(request_delete_range=rpc.DeleteRangeRequest(key=b"a", range_end=b"z", prev_kv=True)),
        rpc.RequestOp(request_txn=rpc.TxnRequest(success=[secret_put(prev_kv=True)])),
        rpc.RequestOp(request_txn=rpc.TxnRequest(failure=[secret_put()])),
        rpc.RequestOp(request_txn=rpc.TxnRequest(compare=[rpc.Compare(key=b"x")])),
    ],
)
def test_every_operation_of_a_transaction_is_checked(client, member, operation):
    mine = rpc.RequestOp(request_put=rpc.PutRequest(key=b"a"))
    for txn in (
        rpc.TxnRequest(success=[operation]),
        rpc.TxnRequest(failure=[operation]),
        rpc.TxnRequest(success=[rpc.RequestOp(request_txn=rpc.TxnRequest(failure=[operation]))]),
        rpc.TxnRequest(failure=[mine], success=[operation]),
    ):
        assert client.call("Txn", txn, member.ann) == DENIED
    found = client.call("Range", rpc.RangeRequest(key=b"x"), member.root)
    assert (found.kvs[0].value, found.kvs[0].version) == (b"secret", 1)


def test_a_put_may_not_attach_a_lease_that_has_forbidden_keys(client, member):
    put = rpc.PutRequest(key=b"a", value=b"ann's", lease=OTHERS_LEASE)
    assert client.call("Put", put, member.ann) == DENIED


@pytest.mark.parametrize(
    ("key", "end"), [(b"x", b""), (b"a", b"\0"), (b"a", b"c"), (b"", b""), (b"", b"\0"), (b"b", b"a")]
)
def test_a_watch_on_a_forbidden_range_is_refused(client, member, key, end):
    """Open-ended watches too (GHSA-xg4h-6gfc-h4m8)."""
    request = rpc.WatchRequest(create_request=rpc.WatchCreateRequest(key=key, range_end=end))
    reasons = {
        None: "rpc error: code = InvalidArgument desc = etcdserver: user name is empty",
        "letters.1": "rpc error: code = Unauthenticated desc = etcdserver: invalid auth token",
        member.ann: "rpc error: code = PermissionDenied desc = etcdserver: permission denied",
    }
    for token, reason in reasons.items():
        answer = client.first_of_stream("Watch", request, token)
        assert (answer.created, answer.canceled, answer.watch_id) == (True, True, -1)
        assert answer.cancel_reason == reason


def test_a_watch_on_a_permitted_range_is_created(client, member):
    request = rpc.WatchRequest(create_request=rpc.WatchCreateRequest(key=b"a", range_end=b"b"))
    answer = client.first_of_stream("Watch", request, member.ann)
    assert (answer.created, answer.canceled) == (True, False)


def test_a_watch_stream_stays_open_after_a_refusal(grpc_client, member):
    creates = [rpc.WatchCreateRequest(key=b"x"), rpc.WatchCreateRequest(key=b"a")]
    requests = iter([rpc.WatchRequest(create_request=create) for create in creates])
    stream = grpc_client.channel.stream_stream(
        METHODS["Watch"].path, rpc.WatchRequest.SerializeToString, rpc.WatchResponse.FromString
    )(requests, metadata=[("token", member.ann)], timeout=PATIENCE_SECONDS)
    assert [next(stream).canceled, next(stream).canceled] == [True, False]
    stream.cancel()


def test_locks_need_permission_for_their_keys(grpc_client, member):
    lock = grpc_client.channel.unary_unary(
        "/v3lockpb.Lock/Lock", LockRequest.SerializeToString, LockResponse.FromString
    )

    def outcome(name, token, timeout=PATIENCE_SECONDS):
        metadata = [] if token is None else [("token", token)]
        try:
            return lock(LockRequest(name=name), timeout=timeout, metadata=metadata)
        except grpc.RpcError as error:
            return Failure(error.code().value[0], error.details())

    def leases():
        return len(grpc_client.call("LeaseLeases", rpc.LeaseLeasesRequest(), member.root).leases)

    before = leases()
    assert outcome(b"a/lock", None).message == NO_USER.message
    assert leases() == before  # the refused call was granted no lease
    assert outcome(b"x", member.ann).message == DENIED.message
    held = outcome(b"a/lock", member.ann)
    assert held.key.startswith(b"a/lock/")
    assert outcome(b"a/lock", member.ann, timeout=0.2).code == grpc.StatusCode.DEADLINE_EXCEEDED.value[0]
    # The caller that timed out leaves the queue.
    queue = rpc.RangeRequest(key=b"a/lock/", range_end=b"a/lock0")
    until(lambda: grpc_client.call("Range", queue, member.ann).count <= 1)
    grpc_client.call("DeleteRange", rpc.DeleteRangeRequest(key=held.key), member.ann)


def test_permissions_are_checked_during_a_nospace_alarm(tmp_path):
    """etcd#22386."""
    with running_server(tmp_path, *FAST_BCRYPT, program=MINIRAFT) as address:
        client = GrpcClient(address)
        set_up(client)
        root, ann = client.login("root", "p"), client.login("ann", "p")
        member_id = client.call("MemberList", rpc.MemberListRequest(), root).members[0].ID
        raised = rpc.AlarmRequest(action=rpc.AlarmRequest.ACTIVATE, memberID=member_id, alarm=rpc.NOSPACE)
        assert not isinstance(client.call("Alarm", raised, root), Failure)
        no_space = Failure(8, "etcdserver: mvcc: database space exceeded")
        assert client.call("Put", rpc.PutRequest(key=b"a"), ann) == no_space
        delete = rpc.DeleteRangeRequest(key=b"x")
        assert client.call("DeleteRange", delete, ann) == DENIED
        assert client.call("DeleteRange", delete) == NO_USER
        reading = rpc.RequestOp(request_range=rpc.RangeRequest(key=b"x"))
        deleting = rpc.RequestOp(request_delete_range=delete)
        assert client.call("Txn", rpc.TxnRequest(success=[reading]), ann) == DENIED
        assert client.call("Txn", rpc.TxnRequest(success=[deleting]), ann) == DENIED
        assert client.call("LeaseRevoke", rpc.LeaseRevokeRequest(ID=OTHERS_LEASE), ann) == DENIED
        assert client.call("DeleteRange", rpc.DeleteRangeRequest(key=b"a"), ann).deleted == 1
        client.close()


# Logging in -----------------------------------------------------------------------------------
def test_wrong_passwords_are_refused(client):
    assert client.login("ann", "q") == WRONG_PASSWORD
    assert client.login("ann", "") == WRONG_PASSWORD
    assert client.login("nobody", "p") == WRONG_PASSWORD
    assert client.login("ann", "p" * 100) == WRONG_PASSWORD


def test_a_password_that_is_too_long_is_refused(client, member):
    too_long = Failure(2, "bcrypt: password length exceeds 72 bytes")
    add = rpc.AuthUserAddRequest(name="long", password="é" * 37)
    assert client.call("UserAdd", add, member.root) == too_long
    change = rpc.AuthUserChangePasswordRequest(name="ann", password="p" * 73)
    assert client.call("UserChangePassword", change, member.root) == too_long


def test_a_user_without_password_cannot_log_in(client, member):
    add = rpc.AuthUserAddRequest(name="silent")
    add.options.no_password = True
    add.hashedPassword = "JDJhJDA0JA=="  # ignored in this request
    client.call("UserAdd", add, member.root)
    expected = Failure(2, "auth: authentication failed, password was given for no password user")
    assert client.login("silent", "p") == expected
    client.call("UserDelete", rpc.AuthUserDeleteRequest(name="silent"), member.root)
    assert client.login("silent", "p") == WRONG_PASSWORD


def test_a_password_change_invalidates_only_that_users_tokens(client, member):
    root = member.root
    client.call("UserAdd", rpc.AuthUserAddRequest(name="bob", password="p"), root)
    token, other = client.login("bob", "p"), client.login("ann", "p")
    get = rpc.AuthUserGetRequest(name="bob")
    assert not isinstance(client.call("UserGet", get, token), Failure)
    client.call("UserChangePassword", rpc.AuthUserChangePasswordRequest(name="bob", password="q"), root)
    assert client.call("UserGet", get, token) == BAD_TOKEN
    assert not isinstance(client.call("MemberList", rpc.MemberListRequest(), other), Failure)
    assert client.login("bob", "p") == WRONG_PASSWORD
    token = client.login("bob", "q")
    client.call("UserChangePassword", rpc.AuthUserChangePasswordRequest(name="bob"), root)
    assert client.call("UserGet", get, token) == BAD_TOKEN
    assert client.login("bob", "") == WRONG_PASSWORD  # no password is left
    client.call("UserDelete", rpc.AuthUserDeleteRequest(name="bob"), root)


def test_revoking_a_role_takes_effect_immediately(client, member):
    root = member.root
    client.call("UserAdd", rpc.AuthUserAddRequest(name="eve", password="p"), root)
    client.call("UserGrantRole", rpc.AuthUserGrantRoleRequest(user="eve", role="r"), root)
    token = client.login("eve", "p")
    assert client.call("Range", rpc.RangeRequest(key=b"a"), token).count == 1
    client.call("UserRevokeRole", rpc.AuthUserRevokeRoleRequest(name="eve", role="r"), root)
    assert client.call("Range", rpc.RangeRequest(key=b"a"), token) == DENIED
    client.call("UserDelete", rpc.AuthUserDeleteRequest(name="eve"), root)
    assert client.call("Range", rpc.RangeRequest(key=b"a"), token) == BAD_TOKEN


@pytest.mark.parametrize("header", ["Authorization", "authorization", "Grpc-Metadata-Token"])
def test_the_http_headers_that_may_carry_a_token(member, header):
    client = JsonClient(member.address)
    for value in (member.ann, f"Bearer {member.ann}") if header != "Grpc-Metadata-Token" else (member.ann,):
        status, _ = client.post("/v3/kv/range", b'{"key":"YQ=="}', {header: value})
        assert status == 200
    status, _ = client.post("/v3/kv/range", b'{"key":"YQ=="}', {header: "wrong"})
    assert status == 401
    client.close()


def test_grpc_accepts_the_token_as_authorization_metadata(grpc_client, member):
    request = rpc.RangeRequest(key=b"a")
    for value in (member.ann, f"Bearer {member.ann}"):
        assert grpc_client.call("Range", request, metadata=[("authorization", value)]).count == 1


def test_concurrent_logins_get_distinct_tokens(member):
    clients = [GrpcClient(member.address) for _ in range(8)]
    tokens = {}
    threads = [
        threading.Thread(target=lambda c=c: tokens.setdefault(c, c.login("ann", "p"))) for c in clients
    ]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join(PATIENCE_SECONDS)
    assert len(set(tokens.values())) == len(clients)
    for client in clients:
        assert client.call("Range", rpc.RangeRequest(key=b"a"), tokens[client]).count == 1
        client.close()


def test_health_needs_no_token(member):
    with urllib.request.urlopen(f"http://{member.address}/health", timeout=PATIENCE_SECONDS) as answer:
        assert b'"health":"true"' in answer.read()


def test_an_unused_token_expires(tmp_path):
    with running_server(tmp_path, *FAST_BCRYPT, "--auth-token-ttl", "1", program=MINIRAFT) as address:
        client = GrpcClient(address)
        set_up(client)
        token = client.login("ann", "p")
        request = rpc.RangeRequest(key=b"a")
        used = began = time.monotonic()
        while used < began + 1.5:
            answer = client.call("Range", request, token)
            if time.monotonic() - used < 1:
                assert answer.count == 1, "each use renews the token"
            elif answer == BAD_TOKEN:  # the machine was too busy to use it in time
                token = client.login("ann", "p")
            used = time.monotonic()
            time.sleep(0.1)
        time.sleep(1.3)
        assert client.call("Range", request, token) == BAD_TOKEN
        client.close()


def test_users_survive_a_restart_but_tokens_do_not(tmp_path):
    token = ""
    for attempt in range(2):
        with running_server(tmp_path, *FAST_BCRYPT, program=MINIRAFT) as address:
            client = GrpcClient(address)
            if attempt == 0:
                set_up(client)
            else:
                assert client.call("Range", rpc.RangeRequest(key=b"a"), token) == BAD_TOKEN
            assert client.call("Range", rpc.RangeRequest(key=b"a")) == NO_USER
            token = client.login("ann", "p")
            assert client.call("Range", rpc.RangeRequest(key=b"a"), token).count == 1
            if attempt == 0:  # a login that is replayed from the log makes its token again
                client.call("Put", rpc.PutRequest(key=b"a", value=b"after the login"), token)
                wait_until_committed(tmp_path / "data", b"after the login")
            else:
                client.call("AuthDisable", rpc.AuthDisableRequest(), client.login("root", "p"))
                assert client.call("Range", rpc.RangeRequest(key=b"x")).count == 1
                assert client.login("ann", "p") == Failure(9, "etcdserver: authentication is not enabled")
            client.close()


# Signed tokens --------------------------------------------------------------------------------
@pytest.fixture(scope="module")
def key_files(tmp_path_factory):
    directory = tmp_path_factory.mktemp("keys")
    key = rsa.generate_private_key(65537, 2048)
    private, public = directory / "private.pem", directory / "public.pem"
    private.write_bytes(
        key.private_bytes(
            serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
        )
    )
    public.write_bytes(
        key.public_key().public_bytes(
            serialization.Encoding.PEM, serialization.PublicFormat.SubjectPublicKeyInfo
        )
    )
    return private, public


def test_signed_tokens_are_valid_until_the_auth_revision_changes(tmp_path, key_files):
    private, public = key_files
    flag = f"jwt,pub-key={public},priv-key={private},sign-method=RS256,ttl=10m"
    with running_server(tmp_path, *FAST_BCRYPT, "--auth-token", flag, program=MINIRAFT) as address:
        client = GrpcClient(address)
        set_up(client)
        root, ann = client.login("root", "p"), client.login("ann", "p")
        assert ann.count(".") == 2
        request = rpc.RangeRequest(key=b"a")
        assert client.call("Range", request, ann).count == 1
        assert client.call("Put", rpc.PutRequest(key=b"x"), ann) == DENIED
        assert client.call("Range", request, ann + "x") == BAD_TOKEN
        client.call("RoleAdd", rpc.AuthRoleAddRequest(name="more"), root)
        assert client.call("Range", request, ann) == OLD_REVISION
        assert client.call("Put", rpc.PutRequest(key=b"a"), ann) == OLD_REVISION
        watch = rpc.WatchRequest(create_request=rpc.WatchCreateRequest(key=b"a"))
        assert client.first_of_stream("Watch", watch, ann).cancel_reason == (
            "rpc error: code = InvalidArgument desc = etcdserver: revision of auth store is old"
        )
        # Administrative calls check only the role, not the revision.
        assert not isinstance(client.call("UserList", rpc.AuthUserListRequest(), root), Failure)
        assert client.call("Range", request, client.login("ann", "p")).count == 1
        client.close()


def test_a_public_key_alone_verifies_only(tmp_path, key_files):
    flag = f"jwt,pub-key={key_files[1]},sign-method=RS256"
    with running_server(tmp_path, *FAST_BCRYPT, "--auth-token", flag, program=MINIRAFT) as address:
        client = GrpcClient(address)
        set_up(client)
        verify_only = Failure(2, "auth: token signing attempted with verify-only key")
        assert client.login("ann", "p") == verify_only
        assert client.login("ann", "q") == WRONG_PASSWORD
        client.close()


# Certificates ---------------------------------------------------------------------------------
def test_the_common_name_of_a_certificate_identifies_a_user_only_over_grpc(tmp_path):
    ca = CertificateAuthority(tmp_path / "ca")
    served = ca.issue("server")
    certificates = {name: ca.issue(name) for name in ("root", "ann", "nobody")}
    tls = Tls(served.cert_file, served.key_file, ca.cert_file)

    with running_server(tmp_path / "m", *FAST_BCRYPT, tls=tls, program=MINIRAFT) as address:
        clients = {
            name: GrpcClient(
                address,
                grpc.ssl_channel_credentials(
                    *(Path(file).read_bytes() for file in (ca.cert_file, issued.key_file, issued.cert_file))
                ),
            )
            for name, issued in certificates.items()
        }
        json_client = JsonClient(address, tls_context(certificates["ann"], ca.cert_file))
        status, _ = json_client.post("/v3/kv/range", b'{"key":"YQ=="}')
        assert status == 200  # authentication is off
        set_up(clients["root"])
        assert clients["root"].call("Range", rpc.RangeRequest(key=b"x")).count == 1
        assert clients["ann"].call("Range", rpc.RangeRequest(key=b"a")).count == 1
        assert clients["ann"].call("Range", rpc.RangeRequest(key=b"x")) == DENIED
        assert clients["ann"].call("Put", rpc.PutRequest(key=b"x")) == DENIED
        assert clients["nobody"].call("Range", rpc.RangeRequest(key=b"a")) == DENIED
        watch = rpc.WatchRequest(create_request=rpc.WatchCreateRequest(key=b"a"))
        assert not clients["ann"].first_of_stream("Watch", watch).canceled
        # A token takes precedence over the certificate.
        token = clients["ann"].login("root", "p")
        assert clients["ann"].call("Range", rpc.RangeRequest(key=b"x"), token).count == 1
        assert clients["root"].call("Range", rpc.RangeRequest(key=b"x"), "letters.1") == BAD_TOKEN
        for path in ("/v3/kv/range", "/v3/nothing"):
            status, body = json_client.post(path, b'{"key":"YQ=="}', {"Authorization": token})
            assert (status, body) == (
                400,
                b"CommonName of client sending a request against gateway will be ignored "
                b"and not used as expected\n",
            )
        json_client.close()
        for client in clients.values():
            client.close()


# The tools ------------------------------------------------------------------------------------
@pytest.mark.parametrize("tool", ["etcdctl 3.5", "etcdctl 3.4", "etcdctl-py"])
def test_the_command_line_clients(tmp_path, tool):
    def run(*words, stdin=b""):
        words = ("--endpoints", address, *words)
        if tool == "etcdctl-py":
            return run_ours(*words, stdin=stdin)
        return run_real(*words, stdin=stdin, old=tool == "etcdctl 3.4")

    with running_server(tmp_path, *FAST_BCRYPT, program=MINIRAFT) as address:
        for words in (
            ("user", "add", "root:p"),
            ("user", "add", "ann:p"),
            ("role", "add", "r"),
            ("role", "grant-permission", "r", "readwrite", "a/", "--prefix"),
            ("user", "grant-role", "ann", "r"),
            ("auth", "enable"),  # creates and grants the role root
        ):
            assert run(*words).code == 0, words
        assert run("put", "a/1", "x").code != 0
        assert run("--user", "ann:p", "put", "a/1", "x").out == b"OK\n"
        assert run("--user", "ann:p", "get", "a/", "--prefix", "--keys-only").out.strip() == b"a/1"
        denied = run("--user", "ann:p", "put", "b", "x")
        assert denied.code == 1
        assert b"permission denied" in denied.err
        assert b"authentication failed" in run("--user", "ann:wrong", "get", "a/1").err
        assert run("--user", "root:p", "user", "list").out == b"ann\nroot\n"
        shown = run("--user", "ann:p", "user", "get", "ann", "--detail")
        assert b"[a/, a0) (prefix a/)" in shown.out
        changed = run("--user", "root:p", "user", "passwd", "ann", "--interactive=false", stdin=b"q\n")
        assert changed.code == 0, changed.error_text
        assert run("--user", "ann:q", "get", "a/1").code == 0
        assert run("--user", "root:p", "role", "revoke-permission", "r", "a/", "--prefix").code == 0
        assert run("--user", "ann:q", "get", "a/1").code == 1
        assert run("--user", "root:p", "auth", "disable").out == b"Authentication Disabled\n"
        assert run("get", "a/1").code == 0
        for words, out in (
            (("role", "list"), b"r\nroot\n"),
            (("role", "get", "r"), b"Role r\nKV Read:\nKV Write:\n"),
            (("user", "revoke-role", "ann", "r"), b"Role r is revoked from user ann\n"),
            (("role", "delete", "r"), b"Role r deleted\n"),
            (("user", "delete", "ann"), b"User ann deleted\n"),
        ):
            assert run(*words).out == out
        if tool != "etcdctl 3.4":  # it does not know the command
            assert run("auth", "status").out.startswith(b"Authentication Status: false\n")
