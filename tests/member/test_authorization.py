"""Authorization: every check for every kind of caller, the checks at apply, and tokens."""

import base64
from itertools import product

import pytest

from miniraft import errors
from miniraft.api.operations import COMMANDS
from miniraft.errors import EtcdError
from miniraft.member.apply import Applied, StateMachine
from miniraft.member.auth.authorization import Authorization
from miniraft.member.auth.inverted_ranges import InvertedRange
from miniraft.member.auth.users import ANONYMOUS, AuthenticatedUser
from miniraft.member.commands import RequestKind
from miniraft.member.membership.member_list import Cluster
from miniraft.member.proposals import encode_proposal
from miniraft.pb import rpc_pb2 as rpc
from miniraft.pb.auth_pb2 import Permission
from miniraft.pb.log_pb2 import AssignToken, ProposalHeader
from miniraft.raft.entry import Entry, EntryKind
from miniraft.storage.keyspace.keyspace import Keyspace
from miniraft.storage.keyspace.results import OperationCounters
from miniraft.storage.leases import Lessor
from miniraft.storage.steps import run
from tests.member.harness import REQUEST_KINDS
from tests.support.dict_store import DictStore

LEASE, FOREIGN_LEASE = 7, 8


@pytest.fixture
def store():
    return DictStore()


@pytest.fixture
def authorization(store):
    """Authentication is on. `ann` may read [a, c) and write [b, d); keys b and x have a lease each."""
    authorization = Authorization(store, token_ttl_ms=1000)
    authorization.leases = Lessor(store)
    for lease_id, key in ((LEASE, b"b"), (FOREIGN_LEASE, b"x")):
        authorization.leases.grant(lease_id, 60)
        authorization.leases.attach(lease_id, key)
    users = authorization.users
    for name in ("root", "ann"):
        users.add_user(name, b"hash", no_password=False)
    users.grant_role("root", "root")
    users.add_role("r")
    users.grant_role("ann", "r")
    for key, end, kind in ((b"a", b"c", Permission.READ), (b"b", b"d", Permission.WRITE)):
        users.grant_permission("r", Permission(permType=kind, key=key, range_end=end))
    authorization.enable()
    return authorization


class Applier:
    """A state machine that uses `authorization`. A call applies one entry and returns its error message."""

    def __init__(self, authorization, store):
        leases = authorization.leases
        self.state = StateMachine(
            store, Keyspace(store), Cluster(store), authorization, COMMANDS, OperationCounters()
        )
        authorization.leases = leases

    def __call__(self, kind, header=b"", request=None, index=5):
        raw = b"" if request is None else request.SerializeToString()
        applied = self.state.apply(Entry(3, index, EntryKind.NORMAL, encode_proposal(1, kind, raw, header)))
        if not isinstance(applied, Applied):
            applied = run(applied)
        self.result = applied.result
        return None if applied.error is None else applied.error.message


@pytest.fixture
def apply(authorization, store):
    return Applier(authorization, store)


def callers(authorization):
    revision = authorization.users.revision
    return {
        "ann": AuthenticatedUser("ann", revision),
        "root": AuthenticatedUser("root", revision),
        "anonymous": ANONYMOUS,
        "stale": AuthenticatedUser("ann", revision - 1),
        "deleted": AuthenticatedUser("nobody", revision),
    }


def refusal_of(check, *arguments):
    try:
        check(*arguments)
    except EtcdError as error:
        return error.message
    return None


DENIED = errors.PermissionDenied.message


def put(key, **fields):
    return rpc.RequestOp(request_put=rpc.PutRequest(key=key, **fields))


def read(key, end=b""):
    return rpc.RequestOp(request_range=rpc.RangeRequest(key=key, range_end=end))


def delete(key, end=b"", **fields):
    return rpc.RequestOp(request_delete_range=rpc.DeleteRangeRequest(key=key, range_end=end, **fields))


def nested(*operations, **fields):
    return rpc.RequestOp(request_txn=rpc.TxnRequest(success=operations, **fields))


@pytest.mark.parametrize(
    ("operation", "is_allowed"),
    [
        (read(b"a"), True),
        (read(b"a", b"c"), True),
        (read(b"a", b"d"), False),
        (read(b"a", b"\0"), False),
        (read(b"\0", b"\0"), False),
        (read(b"c"), False),
        (put(b"b"), True),
        (put(b"a"), False),
        (put(b"b", prev_kv=True), True),
        (put(b"c"), True),
        (put(b"c", prev_kv=True), False),  # c may be written, but not read
        (put(b"b", lease=LEASE), True),
        (put(b"b", lease=FOREIGN_LEASE), False),  # its revocation would delete x
        (put(b"b", lease=99), True),  # no such lease, which the keyspace reports
        (delete(b"b", b"d"), True),
        (delete(b"b", b"\0"), False),
        (delete(b"b", b"c", prev_kv=True), True),
        (delete(b"b", b"d", prev_kv=True), False),
        (put(b"a", ignore_value=True), False),
        (put(b"a", ignore_lease=True), False),
        (put(b"a", lease=LEASE), False),
        (put(b"c", lease=LEASE, prev_kv=True), False),
        (put(b"b", lease=FOREIGN_LEASE, ignore_value=True), False),
        (delete(b"a", prev_kv=True), False),
        (delete(b"c", prev_kv=True), False),
        (rpc.RequestOp(request_range={"key": b"x", "count_only": True}), False),
        (rpc.RequestOp(request_range={"key": b"x", "keys_only": True}), False),
        (nested(put(b"b")), True),
        (nested(put(b"a")), False),
        (nested(nested(read(b"x"))), False),
        (nested(put(b"b", lease=FOREIGN_LEASE)), False),
        (nested(delete(b"b", b"d", prev_kv=True)), False),
        (nested(compare=[rpc.Compare(key=b"x")]), False),
        (nested(compare=[rpc.Compare(key=b"a")]), True),
        (nested(failure=[put(b"x")]), False),
    ],
)
def test_every_operation_of_a_txn_is_checked_in_any_position(authorization, operation, is_allowed):
    ann = callers(authorization)["ann"]
    expected = None if is_allowed else DENIED
    for txn in (
        rpc.TxnRequest(success=[operation]),
        rpc.TxnRequest(failure=[operation]),
        rpc.TxnRequest(success=[read(b"a"), operation]),
        rpc.TxnRequest(success=[operation, read(b"a")]),
        rpc.TxnRequest(success=[read(b"a")], failure=[read(b"a"), operation, read(b"a")]),
        rpc.TxnRequest(success=[nested(operation)]),
    ):
        assert refusal_of(authorization.check_txn, ann, txn) == expected
        assert refusal_of(authorization.check_txn, callers(authorization)["root"], txn) is None
    kind = operation.WhichOneof("request")
    if kind == "request_put":
        assert refusal_of(authorization.check_put, ann, operation.request_put) == expected
    elif kind == "request_delete_range":
        assert refusal_of(authorization.check_delete_range, ann, operation.request_delete_range) == expected


@pytest.mark.parametrize(("end", "is_allowed"), [(b"", True), (b"c", True), (b"d", False), (b"\0", False)])
def test_a_comparison_reads_its_whole_range(authorization, end, is_allowed):
    allowed = rpc.Compare(key=b"a")
    expected = None if is_allowed else DENIED
    for target, position in product(rpc.Compare.CompareTarget.values(), range(3)):
        txn = rpc.TxnRequest(compare=[allowed, allowed])
        txn.compare.insert(position, rpc.Compare(key=b"a", range_end=end, target=target))
        assert refusal_of(authorization.check_txn, callers(authorization)["ann"], txn) == expected


@pytest.mark.parametrize("kind", ["READ", "WRITE"])
def test_an_inverted_range_is_refused_if_a_permission_of_its_kind_lies_within_it(authorization, kind):
    users = authorization.users
    users.grant_permission("r", Permission(permType=kind, key=b"m", range_end=b"p"))
    users.grant_permission("r", Permission(permType="READWRITE", key=b"p", range_end=b"\0"))
    users.grant_role("root", "r")
    by_name = callers(authorization)

    def refusals(name, end):
        caller, written = by_name[name], [InvertedRange(b"p", end, is_write=True)]
        return {
            "READ": refusal_of(authorization.check_read, caller, b"p", end),
            "WRITE": refusal_of(authorization.check_inverted, caller, written),
        }

    allowed = {"READ": None, "WRITE": None}
    assert refusals("ann", b"m") == allowed | {kind: DENIED}
    assert refusals("ann", b"n") == refusals("root", b"m") == allowed
    assert refusal_of(authorization.check_read, by_name["ann"], b"p") is None
    authorization.disable()
    assert refusals("anonymous", b"m") == allowed


def test_the_errors_for_each_kind_of_caller(authorization):
    empty, old = errors.UserNameEmpty.message, errors.AuthRevisionOld.message
    expected = {
        # caller: (key check, root check, user check)
        "ann": (None, DENIED, None),
        "root": (None, None, None),
        "anonymous": (empty, empty, empty),
        "stale": (old, DENIED, None),  # the root check ignores the revision
        "deleted": (DENIED, errors.UserNotFound.message, None),
    }
    for name, caller in callers(authorization).items():
        actual = (
            refusal_of(authorization.check_read, caller, b"a"),
            refusal_of(authorization.check_root, caller),
            refusal_of(authorization.check_user, caller),
        )
        assert actual == expected[name], name


def test_roots_outdated_token_can_administer_but_neither_read_nor_write_keys(authorization):
    root = callers(authorization)["root"]
    authorization.change_password("root", b"new")
    assert authorization.users.user("root").password == b"new"
    assert refusal_of(authorization.check_root, root) is None
    assert refusal_of(authorization.check_lease_write, root, LEASE) is None
    for check in (authorization.check_read, authorization.check_write):
        assert refusal_of(check, root, b"a") == errors.AuthRevisionOld.message


def test_enabling_authentication_changes_the_version_as_a_change_of_roles_does(authorization):
    authorization.disable()
    versions = {authorization.version}
    authorization.enable()
    versions.add(authorization.version)
    authorization.users.delete_role("r")
    versions.add(authorization.version)
    assert len(versions) == 3


def test_users_see_themselves_and_their_roles_only(authorization):
    ann = callers(authorization)["ann"]
    assert refusal_of(authorization.check_user_shown, ann, "ann") is None
    assert refusal_of(authorization.check_user_shown, ann, "root") == DENIED
    assert refusal_of(authorization.check_role_shown, ann, "r") is None
    assert refusal_of(authorization.check_role_shown, ann, "root") == DENIED
    assert refusal_of(authorization.check_role_shown, ANONYMOUS, "r") == errors.UserNameEmpty.message


def test_access_to_a_lease_requires_access_to_its_keys(authorization):
    by_name = callers(authorization)
    assert refusal_of(authorization.check_lease_write, by_name["ann"], LEASE) is None
    assert refusal_of(authorization.check_lease_write, by_name["ann"], FOREIGN_LEASE) == DENIED
    assert refusal_of(authorization.check_lease_write, by_name["root"], FOREIGN_LEASE) is None
    assert refusal_of(authorization.check_lease_read, by_name["ann"], LEASE) is None
    assert refusal_of(authorization.check_lease_read, by_name["ann"], FOREIGN_LEASE) == DENIED
    assert refusal_of(authorization.check_lease_read, by_name["root"], FOREIGN_LEASE) is None
    assert refusal_of(authorization.check_lease_write, ANONYMOUS, LEASE) == errors.UserNameEmpty.message


@pytest.mark.parametrize("key", [b"0", b"m", b"z"], ids=["first", "middle", "last"])
def test_one_forbidden_key_forbids_the_whole_lease(authorization, key):
    authorization.users.grant_permission("r", Permission(permType="READWRITE", key=b"y"))
    ann = callers(authorization)["ann"]
    for attached, expected in ((b"y", None), (key, DENIED)):
        authorization.leases.attach(LEASE, attached)
        assert refusal_of(authorization.check_lease_read, ann, LEASE) == expected
        assert refusal_of(authorization.check_lease_write, ann, LEASE) == expected


@pytest.mark.parametrize(("key", "of_read", "of_write"), [(b"a", None, DENIED), (b"c", DENIED, None)])
def test_reading_and_writing_a_lease_each_need_their_own_permission(authorization, key, of_read, of_write):
    ann = callers(authorization)["ann"]
    authorization.leases.attach(LEASE, key)
    assert refusal_of(authorization.check_lease_read, ann, LEASE) == of_read
    assert refusal_of(authorization.check_lease_write, ann, LEASE) == of_write
    assert refusal_of(authorization.check_put, ann, rpc.PutRequest(key=b"b", lease=LEASE)) == of_write


# At apply -------------------------------------------------------------------------------------
def header(caller, **fields):
    return ProposalHeader(
        username=caller.username, auth_revision=caller.auth_revision, **fields
    ).SerializeToString()


PUT = rpc.PutRequest(key=b"b")
INTERNAL_COMMANDS = {
    RequestKind.LEASE_CHECKPOINT,
    RequestKind.SET_CLUSTER_VERSION,
    RequestKind.PUBLISH_MEMBER,
    RequestKind.BUMP_REVISION,
}
CHECKED_BEFORE_PROPOSAL = {RequestKind.COMPACT, RequestKind.LEASE_GRANT, RequestKind.ALARM}


@pytest.mark.parametrize("kind", sorted(REQUEST_KINDS - INTERNAL_COMMANDS - CHECKED_BEFORE_PROPOSAL))
def test_every_kind_of_request_is_authorized(apply, kind):
    """An anonymous entry is refused, except for the kinds that are authorized only before the proposal."""
    requests = {
        RequestKind.TXN: rpc.TxnRequest(success=[put(b"b")]),
        RequestKind.LEASE_REVOKE: rpc.LeaseRevokeRequest(ID=LEASE),
        RequestKind.DELETE_RANGE: rpc.DeleteRangeRequest(key=b"b"),
        RequestKind.PUT: PUT,
    }
    refusal = errors.AuthRevisionOld if kind == RequestKind.AUTHENTICATE else errors.UserNameEmpty
    assert apply(kind, b"", requests.get(kind)) == refusal.message


def test_administration_requires_root(apply, authorization):
    by_name = callers(authorization)
    request = rpc.AuthRoleAddRequest(name="another")
    assert apply(RequestKind.ROLE_ADD, header(by_name["ann"]), request) == DENIED
    names = [name for name in dir(RequestKind) if name.startswith(("AUTH_", "USER_", "ROLE_"))]
    assert {apply(getattr(RequestKind, name), header(by_name["ann"])) for name in names} == {DENIED}
    assert apply(RequestKind.ROLE_ADD, header(by_name["root"]), request) is None


def test_an_entry_is_checked_against_the_users_as_they_are_when_it_is_applied(apply, authorization):
    entry = header(callers(authorization)["ann"])
    assert apply(RequestKind.PUT, entry, PUT) is None
    authorization.users.add_role("another")
    assert apply(RequestKind.PUT, entry, PUT) == errors.AuthRevisionOld.message


def test_a_members_own_proposal_needs_no_user(apply):
    entry = header(ANONYMOUS, leader_term=3)
    assert apply(RequestKind.LEASE_REVOKE, entry, rpc.LeaseRevokeRequest(ID=FOREIGN_LEASE)) is None


# Tokens ---------------------------------------------------------------------------------------
LETTERS = AssignToken(letters="letters")


def token_of(apply, authorization, name="ann"):
    caller = AuthenticatedUser(name, authorization.users.revision)
    assert apply(RequestKind.AUTHENTICATE, header(caller), LETTERS) is None
    assert apply.result == "letters.5", "a member that lags waits for this index"
    return apply.result


def test_no_token_is_issued_for_an_old_auth_revision(apply, authorization):
    entry = header(callers(authorization)["stale"])
    assert apply(RequestKind.AUTHENTICATE, entry, LETTERS) == errors.AuthRevisionOld.message
    assert len(authorization.tokens) == 0


def test_changing_the_password_deleting_the_user_or_disabling_auth_invalidates_tokens(apply, authorization):
    encoded = base64.b64encode(b"other").decode()
    for change, request in (
        (
            RequestKind.USER_CHANGE_PASSWORD,
            rpc.AuthUserChangePasswordRequest(name="ann", hashedPassword=encoded),
        ),
        (RequestKind.USER_DELETE, rpc.AuthUserDeleteRequest(name="ann")),
        (RequestKind.AUTH_DISABLE, rpc.AuthDisableRequest()),
    ):
        tokens = [authorization.tokens.create("a", index, "ann") for index in (1, 2)]
        root_token = authorization.tokens.create("b", 1, "root")
        assert apply(change, header(callers(authorization)["root"]), request) is None
        assert [authorization.tokens.use(token) for token in tokens] == [None, None]
        expected = None if change == RequestKind.AUTH_DISABLE else "root"
        assert authorization.tokens.use(root_token) == expected
    assert not authorization.enabled
    assert not authorization.users.enabled
    assert apply(RequestKind.AUTHENTICATE, b"", LETTERS) == errors.AuthNotEnabled.message


def test_other_changes_leave_tokens_alone(apply, authorization):
    token = token_of(apply, authorization)
    authorization.users.add_role("another")
    assert authorization.tokens.use(token) == "ann"


def test_a_snapshot_with_different_users_invalidates_all_tokens(apply, authorization, store):
    token = token_of(apply, authorization)
    authorization.load(store)
    assert authorization.enabled
    assert authorization.tokens.use(token) == "ann"  # the users are unchanged
    other = Authorization(store, 1000)
    other.users.add_role("another")
    authorization.load(store)
    assert authorization.tokens.use(token) is None


def test_everything_passes_while_authentication_is_off(store):
    authorization = Authorization(store, 1000)
    assert not authorization.enabled
    for check in (authorization.check_user, authorization.check_root):
        assert refusal_of(check, ANONYMOUS) is None
    assert refusal_of(authorization.check_read, ANONYMOUS, b"a") is None
    assert refusal_of(authorization.check_write, ANONYMOUS, b"a") is None
    assert refusal_of(authorization.check_txn, ANONYMOUS, rpc.TxnRequest(success=[put(b"a")])) is None


def test_an_invalid_password_hash_is_refused(apply, authorization):
    request = rpc.AuthUserAddRequest(name="u", hashedPassword="!")
    actual = apply(RequestKind.USER_ADD, header(callers(authorization)["root"]), request)
    assert actual == errors.NoPasswordUser.message
    assert authorization.users.user("u") is None


@pytest.mark.parametrize("check", [Authorization.check_lease_read, Authorization.check_lease_write])
def test_without_the_leases_a_check_of_their_keys_fails(authorization, store, check):
    ann = AuthenticatedUser("ann", authorization.users.revision)
    with pytest.raises(RuntimeError, match="is not set"):
        check(Authorization(store, 1000), ann, FOREIGN_LEASE)
