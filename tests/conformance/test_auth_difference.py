"""Random users, roles, grants, and requests by those users: etcd and miniraft answer and refuse alike."""

from itertools import product

import pytest
from hypothesis import given
from hypothesis import strategies as st

from miniraft.member.auth.inverted_ranges import inverted_ranges, is_inverted
from miniraft.pb import rpc_pb2 as rpc
from miniraft.pb.auth_pb2 import Permission, UserAddOptions
from tests.conformance.examples import examples
from tests.conformance.requests import mixed
from tests.conformance.server import GRPC, anonymize, both_running, protocols
from tests.support.auth_client import Failure

pytestmark = pytest.mark.programs

_FLAGS = ("--bcrypt-cost", "4")

USERS = ("root", "ann", "bob")
ROLES = ("root", "r1", "r2")
KEYS = (b"a", b"b", b"c")
LEASES = (7, 8)
ENDS = (b"", b"b", b"c", b"d", b"\0")

NO_USER = Failure(3, "etcdserver: user name is empty")
DENIED = Failure(7, "etcdserver: permission denied")
NO_PASSWORD = Failure(2, "auth: authentication failed, password was given for no password user")
LOGIN_FAILED = Failure(3, "etcdserver: authentication failed, invalid user ID or password")

# Where 3.5 differs from 3.7, which miniraft follows, and why.
_MAPPED_SINCE_36 = {
    # 3.5 does not convert the errors of Maintenance's admin checks to gRPC codes.
    Failure(2, "auth: user name is empty"): NO_USER,
    Failure(2, "auth: invalid auth token"): Failure(16, "etcdserver: invalid auth token"),
    Failure(2, "auth: permission denied"): DENIED,
}
# 3.5 allows these only for root; now any user may read a member's status, and any client whether
# authentication is on.
_FOR_ROOT_IN_35 = (rpc.StatusRequest, rpc.AuthStatusRequest)
EVERYTHING = [Permission(permType=Permission.READWRITE, range_end=b"\0")]


def is_known_difference(request, expected, actual):
    """Whether 3.5's answer is one of those that have changed since, and ours the new one."""
    answered = not isinstance(actual, Failure)
    if isinstance(request, rpc.AuthRoleGetRequest) and request.role == "root":
        # 3.5 shows what was granted, which is nothing.
        return answered and not isinstance(expected, Failure) and actual.perm == EVERYTHING
    if isinstance(request, rpc.WatchRequest) and request.create_request.range_end == b"\0":
        # 3.5.30 checks read permission only for the first key (GHSA-xg4h-6gfc-h4m8).
        return not expected.canceled and actual.cancel_reason.endswith(DENIED.message)
    if not isinstance(expected, Failure):
        return False
    if _MAPPED_SINCE_36.get(expected, expected) == actual:
        return True
    return isinstance(request, _FOR_ROOT_IN_35) and expected in (NO_USER, DENIED) and answered


@pytest.fixture(scope="module")
def servers(tmp_path_factory):
    with both_running(tmp_path_factory.mktemp("auth"), *_FLAGS) as pair:
        yield pair


def keys_and_ends():
    return st.fixed_dictionaries({"key": st.sampled_from(KEYS), "range_end": st.sampled_from(ENDS)})


def permissions():
    kinds = st.sampled_from((Permission.READ, Permission.WRITE, Permission.READWRITE))
    return st.builds(
        lambda kind, keys: Permission(permType=kind, **keys),
        kinds,
        st.one_of(keys_and_ends(), st.just({"key": b"", "range_end": b"\0"})),
    )


def administration():
    users, roles = st.sampled_from((*USERS, "")), st.sampled_from((*ROLES, ""))
    passwords = st.sampled_from(("p", "q", ""))
    return st.one_of(
        st.builds(rpc.AuthUserAddRequest, name=users, password=passwords),
        st.builds(
            lambda name: rpc.AuthUserAddRequest(name=name, options=UserAddOptions(no_password=True)), users
        ),
        st.builds(rpc.AuthUserDeleteRequest, name=users),
        st.builds(rpc.AuthUserChangePasswordRequest, name=users, password=passwords),
        st.builds(rpc.AuthUserGetRequest, name=users),
        st.builds(rpc.AuthUserGrantRoleRequest, user=users, role=roles),
        st.builds(rpc.AuthUserRevokeRoleRequest, name=users, role=roles),
        st.builds(rpc.AuthRoleAddRequest, name=roles),
        st.builds(rpc.AuthRoleDeleteRequest, role=roles),
        st.builds(rpc.AuthRoleGetRequest, role=roles),
        st.builds(rpc.AuthRoleGrantPermissionRequest, name=roles, perm=st.one_of(st.none(), permissions())),
        st.builds(
            lambda role, keys: rpc.AuthRoleRevokePermissionRequest(role=role, **keys), roles, keys_and_ends()
        ),
        st.sampled_from(
            (
                rpc.AuthUserListRequest(),
                rpc.AuthRoleListRequest(),
                rpc.AuthEnableRequest(),
                rpc.AuthDisableRequest(),
            )
        ),
    )


def puts():
    return st.builds(
        rpc.PutRequest,
        key=st.sampled_from(KEYS),
        value=st.just(b"v"),
        prev_kv=st.booleans(),
        lease=st.sampled_from((0, 0, *LEASES)),
    )


def lease_requests():
    ids = st.sampled_from(LEASES)
    return st.one_of(
        st.builds(rpc.LeaseGrantRequest, ID=ids, TTL=st.just(3600)),
        st.builds(rpc.LeaseRevokeRequest, ID=ids),
        st.builds(rpc.LeaseTimeToLiveRequest, ID=ids, keys=st.booleans()),
        st.just(rpc.LeaseLeasesRequest()),
        st.lists(st.builds(rpc.LeaseKeepAliveRequest, ID=ids), min_size=1, max_size=2),
    )


def watches():
    """Only watch creation; test_watch_difference.py compares events."""
    return st.builds(
        lambda keys: rpc.WatchRequest(create_request=rpc.WatchCreateRequest(**keys)),
        st.one_of(keys_and_ends(), st.just({})),
    )


def ranges():
    return st.builds(
        lambda keys, serializable: rpc.RangeRequest(serializable=serializable, **keys),
        keys_and_ends(),
        st.booleans(),
    )


def deletes():
    return st.builds(
        lambda keys, prev_kv: rpc.DeleteRangeRequest(prev_kv=prev_kv, **keys), keys_and_ends(), st.booleans()
    )


def txns():
    operations = st.one_of(
        puts().map(lambda r: rpc.RequestOp(request_put=r)),
        ranges().map(lambda r: rpc.RequestOp(request_range=r)),
        deletes().map(lambda r: rpc.RequestOp(request_delete_range=r)),
    )
    branches = st.lists(operations, max_size=2)
    compares = st.lists(
        st.builds(
            lambda keys: rpc.Compare(
                target=rpc.Compare.VERSION, result=rpc.Compare.GREATER, version=0, **keys
            ),
            keys_and_ends(),
        ),
        max_size=1,
    )
    flat = st.builds(rpc.TxnRequest, compare=compares, success=branches, failure=branches)
    nested = st.builds(
        lambda outer, inner: rpc.TxnRequest(
            compare=outer.compare,
            success=outer.success,
            failure=[rpc.RequestOp(request_txn=inner)],
        ),
        flat,
        flat,
    )
    return st.one_of(flat, nested)


def key_requests():
    others = st.sampled_from(
        (
            rpc.MemberListRequest(),
            rpc.StatusRequest(),
            rpc.AlarmRequest(),
            rpc.HashKVRequest(),
            rpc.HashRequest(),
            rpc.AuthStatusRequest(),
            rpc.CompactionRequest(revision=1_000_000),
            rpc.MoveLeaderRequest(targetID=1),
        )
    )
    return mixed(
        (2, puts()),
        (2, ranges()),
        (2, deletes()),
        (3, txns()),
        (4, lease_requests()),
        (1, watches()),
        (2, others),
    )


def logins():
    return st.builds(
        rpc.AuthenticateRequest, name=st.sampled_from(USERS), password=st.sampled_from(("p", "q", ""))
    )


# Each step: the caller (a user that may have a token, None, or "?" for a bad token), request, protocol.
# Most administration is by root, so that something happens.
steps = st.lists(
    mixed(
        (
            3,
            st.tuples(
                st.sampled_from(("root", "root", "root", *USERS, None, "?")), administration(), protocols
            ),
        ),
        (5, st.tuples(st.sampled_from((*USERS, "ann", "bob", None, "?")), key_requests(), protocols)),
        (1, st.tuples(st.none(), logins(), protocols)),
    ),
    min_size=25,
    max_size=50,
)
# Two users with roles, and authentication on: most random sequences would not get that far.
PROLOGUE = [
    rpc.AuthUserAddRequest(name="root", password="p"),
    rpc.AuthUserAddRequest(name="ann", password="p"),
    rpc.AuthUserGrantRoleRequest(user="root", role="root"),
    rpc.AuthRoleAddRequest(name="r1"),
    rpc.AuthUserGrantRoleRequest(user="ann", role="r1"),
    rpc.AuthRoleGrantPermissionRequest(
        name="r1", perm=Permission(permType=Permission.READWRITE, key=b"a", range_end=b"c")
    ),
    rpc.AuthEnableRequest(),
]


class Side:
    """One of the two servers, and the tokens it has issued."""

    def __init__(self, server):
        self.deleted_users = set()
        self._server = server
        self._tokens = {}

    def reset(self):
        """Disables authentication and removes all users, roles, keys and leases."""
        call = self._server.call
        call(rpc.AuthDisableRequest(), token=self._tokens.get("root"))
        for name in call(rpc.AuthUserListRequest()).users:
            self.ask(None, rpc.AuthUserDeleteRequest(name=name))
        for name in call(rpc.AuthRoleListRequest()).roles:
            call(rpc.AuthRoleDeleteRequest(role=name))
        call(rpc.DeleteRangeRequest(key=b"\0", range_end=b"\0"))
        for lease in call(rpc.LeaseLeasesRequest()).leases:
            call(rpc.LeaseRevokeRequest(ID=lease.ID))
        self._tokens = {}

    def ask(self, caller, request, protocol=GRPC):
        token = "letters.1" if caller == "?" else self._tokens.get(caller)
        answer = self._server.call(request, protocol, token)
        if isinstance(answer, rpc.AuthenticateResponse):
            self._tokens[request.name] = answer.token
            answer.token = "a token"
        elif isinstance(answer, rpc.AuthUserDeleteResponse):
            self.deleted_users.add(request.name)
        elif isinstance(answer, rpc.AuthUserAddResponse):
            self.deleted_users.discard(request.name)
        return [comparable(each) for each in answer] if isinstance(answer, list) else comparable(answer)

    def login(self, name, password="p"):
        """Returns whether that worked."""
        answer = self.ask(None, rpc.AuthenticateRequest(name=name, password=password))
        return not isinstance(answer, Failure)

    def become_root(self):
        """Makes sure that root can do everything, whatever the previous sequence has done to it."""
        any(self.login("root", password) for password in ("p", "q", ""))


def comparable(response):
    """Removes what differs between any two servers: ids, revisions, sizes and hashes."""
    if isinstance(response, Failure):
        return response
    anonymize(response).header.ClearField("revision")
    for field in ("kvs", "prev_kvs", "members", "responses", "prev_kv", "hash", "hash_revision"):
        if field in response.DESCRIPTOR.fields_by_name:
            response.ClearField(field)
    if isinstance(response, rpc.StatusResponse | rpc.HashKVResponse | rpc.HashResponse):
        response.Clear()
    if isinstance(response, rpc.LeaseTimeToLiveResponse):
        response.TTL = min(response.TTL, 0)  # -1: there is no such lease
        response.keys.sort()
    if isinstance(response, rpc.LeaseLeasesResponse):
        response.leases.sort(key=lambda lease: lease.ID)
    return response


def has_inverted_range(request):
    if isinstance(request, rpc.RangeRequest):
        return is_inverted(request.key, request.range_end)
    return isinstance(request, rpc.DeleteRangeRequest | rpc.TxnRequest) and any(inverted_ranges(request))


def may_lock_out_root(request):
    """Whether a request could lock everybody out, so that the servers could not be used again."""
    changes_user = isinstance(request, rpc.AuthUserChangePasswordRequest | rpc.AuthUserDeleteRequest)
    return changes_user and request.name == "root"


@pytest.mark.parametrize(
    "granted",
    [("be",), ("c",), ("bd", "dg"), ("ac", "eg"), ("b", "e"), ("ab", "cd", "eg"), ("ag", "cd", "ef")],
    ids="-".join,
)
def test_no_range_is_allowed_that_etcd_denies(servers, granted):
    """With three permissions, etcd's answer for an inverted range depends on the shape of its tree."""
    sides = [Side(server) for server in servers]
    grants = [
        rpc.AuthRoleGrantPermissionRequest(
            name="r1", perm=Permission(permType=Permission.READWRITE, key=keys[:1], range_end=keys[1:])
        )
        for keys in map(str.encode, granted)
    ]
    for side in sides:
        side.become_root()
        side.reset()
        for request in [*PROLOGUE[:-2], *grants, PROLOGUE[-1]]:
            side.ask(None, request)
        side.login("ann")
    for key, end in product("cdef", "abcdf"):
        keys = {"key": key.encode(), "range_end": end.encode()}
        deletion = rpc.DeleteRangeRequest(**keys)
        nested = rpc.RequestOp(
            request_txn=rpc.TxnRequest(failure=[rpc.RequestOp(request_delete_range=deletion)])
        )
        txns = (rpc.TxnRequest(compare=[rpc.Compare(**keys)]), rpc.TxnRequest(success=[nested]))
        for request in (rpc.RangeRequest(**keys), deletion, *txns):
            is_denied_by_etcd, is_denied = (side.ask("ann", request) == DENIED for side in sides)
            may_differ = is_denied and end < key and len(granted) > 2
            assert is_denied == is_denied_by_etcd or may_differ, request


def test_same_answers_to_all_users(servers):
    sides = [Side(server) for server in servers]

    @examples(35)
    @given(steps)
    def run(sequence):
        for side in sides:
            side.become_root()
            side.reset()
            for request in PROLOGUE:
                side.ask(None, request)
            side.login("root")
            side.login("ann")
        for caller, request, protocol in sequence:
            if may_lock_out_root(request):
                continue
            expected, actual = (side.ask(caller, request, protocol) for side in sides)
            if actual == DENIED != expected and has_inverted_range(request):
                return  # see the previous test; the keys may differ from now on
            if expected == NO_PASSWORD and request.name in sides[0].deleted_users:
                expected = LOGIN_FAILED  # 3.5.30 may still find a user that has just been deleted
            if not is_known_difference(request, expected, actual):
                assert actual == expected, (caller, request, protocol)

    run()
