"""When each RPC checks its caller: before it does any work, and again after it has waited."""

import base64

import bcrypt
import pytest

from miniraft.common.tasks import InlineFuture
from miniraft.errors import (
    AuthFailed,
    Code,
    InvalidAuthToken,
    PermissionDenied,
    TimedOut,
    TooManyOperations,
    UserNameEmpty,
)
from miniraft.member.auth.users import AuthenticatedUser
from miniraft.pb import rpc_pb2 as rpc
from miniraft.pb.auth_pb2 import Permission, Role
from miniraft.storage.steps import STEP_KEYS
from miniraft.storage.store import Bucket
from tests.api.direct_client import BY_NAME, Client
from tests.storage.keyspace.helpers import delete_keys, put
from tests.support.memory_service import resolved

KEY = {"key": b"e/1"}
LOCAL_KEY = KEY | {"serializable": True}
CHANGES = [
    ("KV/Compact", {"revision": 2}),
    ("KV/Compact", {"revision": 2, "physical": True}),
    ("Maintenance/Alarm", {"action": "ACTIVATE", "memberID": 1, "alarm": "CORRUPT"}),
    ("Maintenance/Alarm", {"action": "DEACTIVATE", "memberID": 1, "alarm": "CORRUPT"}),
    ("Maintenance/Alarm", {"action": "ACTIVATE", "memberID": 1, "alarm": "NOSPACE"}),
    ("Maintenance/Alarm", {"action": "DEACTIVATE", "memberID": 1, "alarm": "NOSPACE"}),
    ("Cluster/MemberAdd", {"peerURLs": ["http://127.0.0.1:1"]}),
    ("Cluster/MemberAdd", {"peerURLs": ["http://127.0.0.1:1"], "isLearner": True}),
    ("Cluster/MemberRemove", {"ID": 1}),
    ("Cluster/MemberUpdate", {"ID": 1, "peerURLs": ["http://127.0.0.1:1"]}),
    ("Cluster/MemberPromote", {"ID": 1}),
    ("Auth/UserAdd", {"name": "eve", "password": "word"}),
    ("Auth/UserChangePassword", {"name": "ada", "password": "other"}),
]
CHANGES_CHECKED_AT_APPLY = [
    ("Auth/AuthEnable", {}),
    ("Auth/AuthDisable", {}),
    ("Auth/UserDelete", {"name": "ada"}),
    ("Auth/UserGrantRole", {"user": "ada", "role": "root"}),
    ("Auth/UserRevokeRole", {"name": "ada", "role": "r"}),
    ("Auth/RoleAdd", {"name": "new"}),
    ("Auth/RoleDelete", {"role": "r"}),
    ("Auth/RoleGrantPermission", {"name": "r", "perm": KEY}),
    ("Auth/RoleRevokePermission", {"role": "r", "key": b"a", "range_end": b"x"}),
]
LINEARIZABLE_READS = [
    ("KV/Range", KEY),
    ("KV/RangeStream", KEY),
    *[
        (name, KEY | option)
        for name in ("KV/Range", "KV/RangeStream")
        for option in ({"revision": 2}, {"keys_only": True}, {"count_only": True}, {"range_end": b"f"})
    ],
    ("KV/Txn", {"success": [{"request_range": LOCAL_KEY}, {"request_range": KEY}]}),
    ("KV/Txn", {"success": [{"request_range": LOCAL_KEY}], "failure": [{"request_range": KEY}]}),
    ("KV/Txn", {"success": [{"request_range": KEY}]}),
    ("KV/Txn", {"compare": [KEY]}),
    ("Lease/LeaseLeases", {}),
    ("Election/Leader", {"name": b"e"}),
    ("Election/Observe", {"name": b"e"}),
    ("Maintenance/Alarm", {}),
    ("Cluster/MemberList", {"linearizable": True}),
    ("Auth/UserGet", {"name": "ada"}),
    ("Auth/UserList", {}),
    ("Auth/RoleGet", {"role": "r"}),
    ("Auth/RoleList", {}),
]
LOCAL_FOR_ROOT = [
    ("Maintenance/Snapshot", {}),
    ("Maintenance/Hash", {}),
    ("Maintenance/HashKV", {}),
    ("Maintenance/Defragment", {}),
    ("Maintenance/MoveLeader", {}),
    ("Maintenance/Downgrade", {"action": "CANCEL"}),
    ("Observer/Sample", {}),
]
LOCAL_FOR_USERS = [
    ("KV/Range", LOCAL_KEY),
    ("KV/RangeStream", LOCAL_KEY),
    ("KV/Txn", {"success": [{"request_range": LOCAL_KEY}]}),
    ("Maintenance/Status", {}),
    ("Cluster/MemberList", {}),
]


class Member(Client):
    """A member with the key e/1, and the users root and ada, who may use the keys from a up to x."""

    def __init__(self):
        super().__init__()
        self.host.in_thread = lambda function, *arguments: resolved(function(*arguments))
        self.keyspace = self.service.member.keyspace
        self.authorization = self.service.authorization
        self.tokens = {None: {}}
        self.put(b"e/1")
        users = self.authorization.users
        users.add_role("r")
        users.grant_permission("r", Permission(permType="READWRITE", key=b"a", range_end=b"x"))
        for name, role in (("root", "root"), ("ada", "r")):
            users.add_user(name, b"", no_password=False)
            users.grant_role(name, role)
        self.authorization.enable()
        for name in ("root", "ada"):
            token = self.authorization.create_token(name, 1, AuthenticatedUser(name, users.revision))
            self.tokens[name] = {b"token": token.encode()}

    def ask(self, name, fields, user, **options):
        """Returns the call and the list of its responses."""
        operation = BY_NAME[name]
        request = operation.request(**fields)
        if operation.is_unary:
            return self.call(operation.path, request, metadata=self.tokens[user])
        return self.stream(operation.path, request, operation.response, metadata=self.tokens[user], **options)

    def fall_behind(self):
        """Makes read indexes wait, until the returned function is called."""
        waiting = []
        self.service.read_index = lambda: waiting.append(InlineFuture()) or waiting[-1]

        def catch_up():
            while waiting:
                waiting.pop(0).resolve(None)
            self.host.pass_time(0)

        return catch_up

    def revoke_role(self):
        self.authorization.users.revoke_role("ada", "r")

    @property
    def refusals(self):
        return [error.message for error in self.errors if error]


@pytest.fixture
def member():
    member = Member()
    yield member
    member.context.stop()


# Before any work ------------------------------------------------------------------------------
@pytest.mark.parametrize(("name", "fields"), LOCAL_FOR_ROOT)
def test_local_administration_is_refused_without_a_read_index(member, name, fields):
    member.fall_behind()
    member.ask(name, fields, "ada")
    assert member.refusals == [PermissionDenied.message]


@pytest.mark.parametrize(("name", "fields"), [*LOCAL_FOR_USERS, ("Maintenance/Alarm", {})])
def test_a_client_without_a_user_is_refused_at_once(member, name, fields):
    member.fall_behind()
    member.ask(name, fields, None)
    assert member.refusals == [UserNameEmpty.message]


OTHERS_KEY = {"key": b"y/1"}
WRITES = [
    ("KV/Put", OTHERS_KEY),
    ("KV/Put", OTHERS_KEY | {"prev_kv": True}),
    ("KV/DeleteRange", OTHERS_KEY),
    ("KV/DeleteRange", {"key": b"z", "range_end": b"a"}),
    ("KV/Txn", {"success": [{"request_put": OTHERS_KEY}]}),
    ("Lease/LeaseRevoke", {"ID": 7}),
    ("Lock/Lock", {"name": b"z"}),
    ("Lock/Lock", {"name": b"z", "lease": 7}),
    ("Lock/Unlock", OTHERS_KEY),
    ("Election/Campaign", {"name": b"z"}),
    ("Election/Proclaim", {"leader": OTHERS_KEY | {"rev": 3}}),
    ("Election/Resign", {"leader": OTHERS_KEY}),
]


def give_others_a_lease(member):
    member.keyspace.leases.grant(7, 60)
    member.keyspace.put(rpc.PutRequest(**OTHERS_KEY, lease=7))


@pytest.mark.parametrize("has_space", [True, False])
@pytest.mark.parametrize(("user", "refusal"), [("ada", PermissionDenied), (None, UserNameEmpty)])
@pytest.mark.parametrize(("name", "fields"), WRITES + CHANGES + CHANGES_CHECKED_AT_APPLY)
def test_a_forbidden_change_costs_no_entry_no_alarm_and_no_hash(
    member, name, fields, user, refusal, has_space
):
    give_others_a_lease(member)
    member.host.in_thread = lambda *_: InlineFuture()
    member.service.hold_writes = True
    member.service.has_space = has_space
    member.ask(name, fields, user)
    assert (member.service.held, member.refusals) == ([], [refusal.message])


@pytest.mark.parametrize(("name", "fields"), [*WRITES, *CHANGES[:4], ("Auth/UserAdd", {"name": "eve"})])
def test_a_member_that_has_missed_a_grant_does_not_refuse_the_change(member, name, fields):
    give_others_a_lease(member)
    catch_up = member.fall_behind()
    _, responses = member.ask(name, fields, "ada")
    member.authorization.users.grant_role("ada", "root")
    catch_up()
    assert (len(responses), member.refusals) == (1, [])


def test_an_allowed_write_needs_no_read_index(member):
    _, responses = member.ask("KV/Put", KEY, "ada")
    assert (len(responses), member.service.read_index_rounds) == (1, 0)


def test_an_invalid_write_raises_no_alarm(member):
    member.service.has_space = False
    member.ask("KV/Txn", {"success": [{"request_put": KEY}] * 200}, "root")
    assert member.refusals == [TooManyOperations.message]
    assert not member.service.member.alarms.any


@pytest.mark.parametrize("has_space", [True, False])
@pytest.mark.parametrize("name", ["Lease/LeaseGrant", "Lease/LeaseRevoke"])
def test_the_certificate_of_a_deleted_user_changes_no_lease(member, monkeypatch, name, has_space):
    monkeypatch.setattr("miniraft.api.call.base.Call.client_certificate", lambda _: b"ada")
    monkeypatch.setattr("miniraft.api.call.base.common_name", bytes.decode)
    member.service.credentials.accepts_certificates = True
    member.authorization.delete_user("ada")
    member.service.hold_writes = True
    member.service.has_space = has_space
    member.ask(name, {"ID": 7}, None)
    assert (member.service.held, member.refusals) == ([], [PermissionDenied.message])


def test_a_grant_replaces_every_copy_of_a_permission_from_etcd(member):
    keys = {"key": b"a", "range_end": b"x"}
    role = Role(name=b"r", keyPermission=[Permission(permType="READWRITE", **keys)] * 2)
    store = member.service.member.store
    store.put(Bucket.AUTH_ROLES, b"r", role.SerializeToString())
    member.authorization.load(store)
    member.ask("Auth/RoleGrantPermission", {"name": "r", "perm": Permission(permType="READ", **keys)}, "root")
    member.ask("KV/Range", KEY, "ada")
    assert member.refusals == []
    member.ask("KV/Put", KEY, "ada")
    assert member.refusals == [PermissionDenied.message]


def test_a_grant_through_a_member_without_the_copies_replaces_them_too(member):
    """That member proposes no revocation, so this one only applies the grant."""
    keys = {"key": b"a", "range_end": b"x"}
    role = Role(name=b"r", keyPermission=[Permission(permType="READWRITE", **keys)] * 2)
    store = member.service.member.store
    store.put(Bucket.AUTH_ROLES, b"r", role.SerializeToString())
    member.authorization.load(store)
    member.authorization.users.grant_permission("r", Permission(permType="READ", **keys))
    member.ask("KV/Range", KEY, "ada")
    assert member.refusals == []
    member.ask("KV/Put", KEY, "ada")
    assert member.refusals == [PermissionDenied.message]


def test_a_user_who_is_added_with_an_empty_password_gets_no_hash(member):
    """Members of 0.11.10 would accept the hash of an empty password."""
    member.ask("Auth/UserAdd", {"name": "eve"}, "root")
    assert member.authorization.users.user("eve").password == b""


FORBIDDEN = {"key": b"a", "range_end": b"z", "revision": 99}  # reading it would fail with another error
INVERTED = {"key": b"z", "range_end": b"a"}


@pytest.mark.parametrize(
    ("name", "fields"),
    [
        ("KV/Range", FORBIDDEN),
        ("KV/RangeStream", FORBIDDEN),
        *[
            (name, FORBIDDEN | {option: True})
            for name in ("KV/Range", "KV/RangeStream")
            for option in ("serializable", "keys_only", "count_only")
        ],
        ("KV/Txn", {"failure": [{"request_range": FORBIDDEN | {"serializable": True}}]}),
        ("KV/Txn", {"compare": [{"key": b"y"}]}),
        ("KV/Txn", {"failure": [{"request_put": KEY}, {"request_delete_range": INVERTED}]}),
        ("KV/Txn", {"success": [{"request_txn": {"failure": [{"request_delete_range": INVERTED}]}}]}),
        ("KV/Txn", {"success": [{"request_range": FORBIDDEN}]}),
        ("KV/DeleteRange", INVERTED),
        ("KV/Txn", {"success": [{"request_delete_range": INVERTED}]}),
        ("Auth/UserGet", {"name": "root"}),
        ("Auth/UserList", {}),
        ("Auth/RoleGet", {"role": "root"}),
        ("Auth/RoleList", {}),
    ],
)
def test_nothing_is_read_or_proposed_beyond_a_users_permissions(member, name, fields):
    member.service.hold_writes = True
    member.ask(name, fields, "ada")
    assert member.refusals == [PermissionDenied.message]


@pytest.mark.parametrize("name", ["Auth/UserAdd", "Auth/UserChangePassword"])
def test_only_the_hash_of_a_password_is_proposed(member, name):
    proposed = []
    member.service.propose = lambda _kind, request, _header: proposed.append(request) or resolved(None)
    member.ask(name, {"name": "ada", "password": "plain text"}, "root")
    request = BY_NAME[name].request.FromString(*proposed)
    assert request.password == ""
    assert bcrypt.checkpw(b"plain text", base64.b64decode(request.hashedPassword))


def test_a_hash_that_would_stop_an_earlier_release_is_not_proposed(member):
    member.service.hold_writes = True
    member.ask("Auth/UserChangePassword", {"name": "ada", "hashedPassword": "\xe9"}, "root")
    assert (member.service.held, len(member.refusals)) == ([], 1)


def test_a_forbidden_write_does_not_reveal_the_size_of_what_it_would_return(member):
    put(member.keyspace, b"y", bytes(100_000))
    member.keyspace.max_response_bytes = 50_000
    member.ask("KV/DeleteRange", {"key": b"y", "prev_kv": True}, "ada")
    member.host.pass_time(0)
    assert member.refusals == [PermissionDenied.message]


def test_a_client_without_a_user_learns_that_authentication_is_on(member):
    _, responses = member.ask("Auth/AuthStatus", {}, None)
    assert rpc.AuthStatusResponse.FromString(*responses).enabled


def test_deleting_a_role_takes_its_permissions_from_its_users(member):
    member.ask("Auth/RoleDelete", {"role": "r"}, "root")
    member.ask("KV/Range", KEY, "ada")
    assert member.refusals == [PermissionDenied.message]


@pytest.mark.parametrize(
    ("is_accepted", "token_of", "refusals"),
    [(True, None, []), (False, None, [UserNameEmpty.message]), (True, "ada", [PermissionDenied.message])],
)
def test_a_certificate_names_the_user_only_with_its_flag_and_without_a_token(
    member, monkeypatch, is_accepted, token_of, refusals
):
    monkeypatch.setattr("miniraft.api.call.base.Call.client_certificate", lambda _: b"root")
    monkeypatch.setattr("miniraft.api.call.base.common_name", bytes.decode)
    member.service.credentials.accepts_certificates = is_accepted
    member.ask("Maintenance/Defragment", {}, token_of)
    assert (member.refusals, member.host.defragmented) == (refusals, not refusals)


# On a member that is behind -------------------------------------------------------------------
@pytest.mark.parametrize(
    ("name", "fields"),
    [*CHANGES, *CHANGES_CHECKED_AT_APPLY, *LINEARIZABLE_READS, ("Maintenance/Snapshot", {})],
)
def test_a_member_catches_up_before_it_trusts_a_token(member, name, fields):
    catch_up = member.fall_behind()
    _, responses = member.ask(name, fields, "root")
    member.authorization.change_password("root", b"other")
    catch_up()
    assert (responses, member.refusals) == ([], [InvalidAuthToken.message])


@pytest.mark.parametrize(("name", "fields"), LOCAL_FOR_ROOT + LOCAL_FOR_USERS)
def test_local_requests_are_admitted_without_a_majority(member, name, fields):
    member.fall_behind()
    member.tokens["root"] = {**member.tokens["root"], b"miniraft-serializable": b"true"}  # for a snapshot
    _, responses = member.ask(name, fields, "root")
    member.host.pass_time(0)
    assert responses


@pytest.mark.parametrize("name", ["Auth/Authenticate", "Auth/AuthStatus"])
def test_a_login_times_out_without_a_majority(member, name):
    member.service.read_error = TimedOut()
    member.ask(name, {}, None)
    assert member.refusals == [TimedOut.message]


@pytest.mark.parametrize("is_signed", [False, True], ids=["simple", "jwt"])
@pytest.mark.parametrize("changed_user", ["ada", "root"])
def test_a_password_is_checked_again_if_one_has_changed_during_the_check(member, is_signed, changed_user):
    async def is_password(password, stored):
        await member.host.sleep(100)
        return stored == password.encode()

    member.service.credentials.is_password = is_password
    if is_signed:
        member.service.credentials.signed_token = lambda _caller: "signed"
    member.authorization.change_password("ada", b"old")
    _, tokens = member.ask("Auth/Authenticate", {"name": "ada", "password": "old"}, None)
    member.authorization.change_password(changed_user, b"new")
    member.host.pass_time(200)
    assert (len(tokens), member.refusals) == ((0, [AuthFailed.message]) if changed_user == "ada" else (1, []))


# After a wait ---------------------------------------------------------------------------------
def test_a_backup_that_waits_behind_four_others_is_checked_again(member):
    backups = [member.ask("Maintenance/Snapshot", {}, "root", max_unread=1) for _ in range(5)]
    member.authorization.change_password("root", b"other")
    backups[0][0].cancel()
    member.host.pass_time(1000)
    assert [len(responses) for _, responses in backups] == [1, 1, 1, 1, 0]
    assert member.refusals == [InvalidAuthToken.message]


def test_a_sample_of_the_traffic_is_checked_again_at_its_end(member):
    member.ask("Observer/Sample", {"duration_ms": 1000}, "root")
    member.authorization.change_password("root", b"other")
    member.host.pass_time(1000)
    assert member.refusals == [InvalidAuthToken.message]


def test_each_part_of_a_range_stream_is_checked(member):
    for number in range(20):
        put(member.keyspace, b"k%d" % number, b"")
    stream, parts = member.ask("KV/RangeStream", {"key": b"k", "range_end": b"l"}, "ada", max_unread=1)
    member.host.pass_time(0)
    member.revoke_role()
    stream.read()
    member.host.pass_time(0)
    assert (len(parts), member.refusals) == (1, [PermissionDenied.message])


@pytest.mark.parametrize("name", ["KV/Range", "KV/RangeStream"])
def test_the_whole_range_of_a_long_read_is_checked_again(member, name):
    for number in range(2 * STEP_KEYS):
        put(member.keyspace, b"k%d" % number, b"")
    _, responses = member.ask(name, {"key": b"k", "range_end": b"l"}, "ada")
    responses.clear()
    allow_only(member, b"k")
    member.authorization.users.grant_permission("r", Permission(key=b"k", range_end=b"k:"))
    member.host.pass_time(0)
    assert (responses, member.refusals) == ([], [PermissionDenied.message])


def test_the_leader_of_an_election_is_told_only_to_who_may_read_all_its_keys(member):
    member.ask("Election/Observe", {"name": b"e"}, "root")
    _, seen = member.ask("Election/Observe", {"name": b"e"}, "ada")
    allow_only(member, b"e/")
    put(member.keyspace, b"e/2", b"secret")
    delete_keys(member.keyspace, [b"e/1"])
    member.host.pass_time(0)
    member.ask("Election/Leader", {"name": b"e"}, "ada")
    assert (len(seen), member.refusals) == (1, [PermissionDenied.message] * 2)


def test_an_observer_waits_for_a_first_candidate_only_if_it_may_still_read_all_keys(member):
    async def read_slowly(request, read=member.service.read_range):
        await member.host.sleep(100)
        return await read(request)

    member.service.read_range = read_slowly
    _, seen = member.ask("Election/Observe", {"name": b"f"}, "ada")
    allow_only(member, b"f/")
    member.host.pass_time(100)
    put(member.keyspace, b"f/1", b"secret")
    member.host.pass_time(0)
    assert (seen, member.refusals) == ([], [PermissionDenied.message])


def test_a_waiter_that_has_lost_its_permission_does_not_get_the_lock(member):
    member.ask("Lock/Lock", {"name": b"e"}, "ada")
    member.revoke_role()
    delete_keys(member.keyspace, [b"e/1"])
    member.host.pass_time(0)
    assert member.refusals == [PermissionDenied.message]


def test_an_observation_ends_with_its_permission(member):
    member.ask("Election/Observe", {"name": b"e"}, "root")  # observers share the search for the next leader
    _, seen = member.ask("Election/Observe", {"name": b"e"}, "ada")
    member.revoke_role()
    put(member.keyspace, b"e/1", b"proclaimed")
    put(member.keyspace, b"e/2", b"successor")
    delete_keys(member.keyspace, [b"e/1"])
    member.host.pass_time(0)
    assert [response.kv.value for response in seen] == [b""]
    assert member.refusals == [PermissionDenied.message]


def test_observers_and_waiters_outlive_their_token(member):
    _, seen = member.ask("Election/Observe", {"name": b"e"}, "ada")
    _, locks = member.ask("Lock/Lock", {"name": b"e"}, "ada")
    member.authorization.tokens.clear()
    member.authorization.users.add_role("other")
    delete_keys(member.keyspace, [b"e/1"])
    member.host.pass_time(0)
    assert (len(seen), len(locks), member.refusals) == (2, 1, [])


def test_a_slow_observer_is_checked_before_it_follows_the_leaders_values(member):
    stream, seen = member.ask("Election/Observe", {"name": b"e"}, "ada", max_unread=1)
    member.revoke_role()
    put(member.keyspace, b"e/1", b"secret")
    stream.read()
    member.host.pass_time(0)
    assert (len(seen), member.refusals) == (1, [PermissionDenied.message])


# Watches --------------------------------------------------------------------------------------
def watch(member, **creation):
    return member.ask("Watch/Watch", {"create_request": creation}, "ada")


def add_watch(stream, **creation):
    stream.add_request(rpc.WatchRequest(create_request=creation).SerializeToString())


def values(responses):
    return [event.kv.value for response in responses for event in response.events]


def allow_only(member, key):
    member.authorization.users.revoke_permission("r", b"a", b"x")
    member.authorization.users.grant_permission("r", Permission(key=key))


def assert_ended_without_the_secret(member, responses):
    put(member.keyspace, b"b", b"secret")
    member.host.pass_time(0)
    assert (values(responses), member.errors[0].code) == ([], Code.UNAVAILABLE)


def narrow_to_a(member):
    """Takes away all keys but `a`, which is allowed throughout."""
    member.authorization.users.grant_permission("r", Permission(key=b"a"))
    member.authorization.users.revoke_permission("r", b"a", b"x")


def test_the_whole_range_of_a_watch_is_checked_again(member):
    _, responses = watch(member, key=b"a", range_end=b"c")
    narrow_to_a(member)
    assert_ended_without_the_secret(member, responses)


@pytest.mark.parametrize("keys", [b"b a a", b"a b a", b"a a b"])
def test_each_watch_of_a_stream_is_checked_again(member, keys):
    stream, responses = member.ask("Watch/Watch", {}, "ada")
    for key in keys.split():
        add_watch(stream, key=key)
    narrow_to_a(member)
    assert_ended_without_the_secret(member, responses)


@pytest.mark.parametrize("option", ["start_revision", "watch_id", "prev_kv", "progress_notify", "fragment"])
def test_no_option_exempts_a_watch_from_either_check(member, option):
    options = {option: 3 if option in ("start_revision", "watch_id") else True}
    stream, responses = watch(member, key=b"b", **options)
    add_watch(stream, key=b"y", **options)
    assert PermissionDenied.message in responses[1].cancel_reason
    member.revoke_role()
    assert_ended_without_the_secret(member, responses)


def test_a_watch_from_while_authentication_was_off_is_checked_although_its_user_is_unchanged(member):
    narrow_to_a(member)
    stream, responses = watch(member, key=b"a")
    member.authorization.users.add_role("other")
    member.authorization.disable()
    add_watch(stream, key=b"b")
    member.authorization.enable()
    assert_ended_without_the_secret(member, responses)


def test_a_watch_is_checked_when_a_snapshot_brings_other_rules(member):
    _, responses = watch(member, key=b"b")
    store = member.service.member.store
    store.delete(Bucket.AUTH_USERS, b"ada")
    member.authorization.load(store)
    assert_ended_without_the_secret(member, responses)


def test_a_watch_that_is_still_allowed_outlives_its_token_and_other_changes(member):
    _, responses = watch(member, key=b"a")
    member.authorization.tokens.clear()
    narrow_to_a(member)
    member.authorization.change_password("root", b"other")
    put(member.keyspace, b"a", b"v")
    assert (values(responses), member.errors) == ([b"v"], [])


def test_a_certificate_keeps_its_watch_when_authentication_is_enabled_or_a_password_changes(
    member, monkeypatch
):
    monkeypatch.setattr("miniraft.api.call.base.Call.client_certificate", lambda _: b"ada")
    monkeypatch.setattr("miniraft.api.callers.common_name", bytes.decode)
    member.service.credentials.accepts_certificates = True
    member.authorization.disable()
    _, responses = member.ask("Watch/Watch", {"create_request": {"key": b"a"}}, None)
    member.authorization.enable()
    member.authorization.change_password("ada", b"other")
    put(member.keyspace, b"a", b"v")
    assert (values(responses), member.errors) == ([b"v"], [])


def test_a_refused_watch_gets_no_events(member):
    _, responses = watch(member, key=b"a", range_end=b"z")
    put(member.keyspace, b"y", b"secret")
    assert [response.canceled for response in responses] == [True]
