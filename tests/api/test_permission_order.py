"""When each RPC checks its caller: before it does any work, and again after it has waited."""

import base64

import bcrypt
import pytest

from miniraft.api.operations import OPERATIONS
from miniraft.common.tasks import InlineFuture
from miniraft.errors import AuthFailed, Code, InvalidAuthToken, PermissionDenied, TimedOut, UserNameEmpty
from miniraft.member.auth.users import AuthenticatedUser
from miniraft.pb import rpc_pb2 as rpc
from miniraft.pb.auth_pb2 import Permission
from miniraft.storage.steps import STEP_KEYS
from tests.api.test_direct import Client
from tests.storage.keyspace.helpers import delete_keys, put
from tests.support.memory_service import resolved

BY_NAME = {operation.path.rpartition(".")[2]: operation for operation in OPERATIONS}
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
@pytest.mark.parametrize(("name", "fields"), CHANGES + LOCAL_FOR_ROOT)
def test_administration_is_refused_before_it_costs_a_read_index_or_a_hash(member, name, fields):
    member.host.in_thread = lambda *_: InlineFuture()
    member.fall_behind()
    member.ask(name, fields, "ada")
    assert member.refusals == [PermissionDenied.message]


@pytest.mark.parametrize(("name", "fields"), [*LOCAL_FOR_USERS, ("Maintenance/Alarm", {}), ("Lock/Lock", {})])
def test_a_client_without_a_user_is_refused_at_once(member, name, fields):
    member.fall_behind()
    member.service.hold_writes = True
    member.ask(name, fields, None)
    assert member.refusals == [UserNameEmpty.message]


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
@pytest.mark.parametrize(("name", "fields"), CHANGES + CHANGES_CHECKED_AT_APPLY + LINEARIZABLE_READS)
def test_a_member_catches_up_before_it_trusts_a_token(member, name, fields):
    catch_up = member.fall_behind()
    _, responses = member.ask(name, fields, "root")
    member.authorization.change_password("root", b"other")
    catch_up()
    assert (responses, member.refusals) == ([], [InvalidAuthToken.message])


@pytest.mark.parametrize(("name", "fields"), LOCAL_FOR_ROOT + LOCAL_FOR_USERS)
def test_local_requests_are_admitted_without_a_majority(member, name, fields):
    member.fall_behind()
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


def test_an_observation_outlives_its_permission_until_the_leader_changes(member):
    member.ask("Election/Observe", {"name": b"e"}, "root")  # observers share the search for the next leader
    _, seen = member.ask("Election/Observe", {"name": b"e"}, "ada")
    member.revoke_role()
    put(member.keyspace, b"e/1", b"proclaimed")
    put(member.keyspace, b"e/2", b"successor")
    delete_keys(member.keyspace, [b"e/1"])
    member.host.pass_time(0)
    assert [response.kv.value for response in seen] == [b"", b"proclaimed"]
    assert member.refusals == [PermissionDenied.message]


def test_a_slow_observer_is_checked_before_it_follows_the_leaders_values(member):
    stream, seen = member.ask("Election/Observe", {"name": b"e"}, "ada", max_unread=1)
    member.revoke_role()
    put(member.keyspace, b"e/1", b"secret")
    stream.read()
    member.host.pass_time(0)
    assert (len(seen), member.refusals) == (1, [PermissionDenied.message])


# New watches ----------------------------------------------------------------------------------
def watch(member, **creation):
    return member.ask("Watch/Watch", {"create_request": creation}, "ada")


def add_watch(stream, **creation):
    stream.add_request(rpc.WatchRequest(create_request=creation).SerializeToString())


def values(responses):
    return [event.kv.value for response in responses for event in response.events]


def allow_only(member, key):
    member.authorization.users.revoke_permission("r", b"a", b"x")
    member.authorization.users.grant_permission("r", Permission(key=key))


def test_the_whole_range_of_a_new_watch_is_checked_again(member):
    catch_up = member.fall_behind()
    _, responses = watch(member, key=b"a", range_end=b"c")
    allow_only(member, b"a")
    put(member.keyspace, b"b", b"secret")
    catch_up()
    assert (values(responses), member.errors[0].code) == ([], Code.UNAVAILABLE)


@pytest.mark.parametrize("keys", [b"b a a", b"a b a", b"a a b"])
def test_each_new_watch_of_a_stream_is_checked_again(member, keys):
    catch_up = member.fall_behind()
    stream, responses = member.ask("Watch/Watch", {}, "ada")
    for key in keys.split():
        add_watch(stream, key=key)
    allow_only(member, b"a")
    put(member.keyspace, b"b", b"secret")
    catch_up()
    assert (values(responses), member.errors[0].code) == ([], Code.UNAVAILABLE)


@pytest.mark.parametrize("option", ["start_revision", "watch_id", "prev_kv", "progress_notify", "fragment"])
def test_no_option_exempts_a_watch_from_either_check(member, option):
    options = {option: 3 if option in ("start_revision", "watch_id") else True}
    catch_up = member.fall_behind()
    stream, responses = watch(member, key=b"b", **options)
    add_watch(stream, key=b"y", **options)
    assert PermissionDenied.message in responses[1].cancel_reason
    member.revoke_role()
    put(member.keyspace, b"b", b"secret")
    catch_up()
    assert (values(responses), member.errors[0].code) == ([], Code.UNAVAILABLE)


def test_a_later_watch_does_not_vouch_for_an_earlier_one(member):
    catch_up = member.fall_behind()
    stream, responses = watch(member, key=b"b")
    allow_only(member, b"a")
    add_watch(stream, key=b"a")
    put(member.keyspace, b"b", b"secret")
    catch_up()
    assert (values(responses), member.errors[0].code) == ([], Code.UNAVAILABLE)


@pytest.mark.parametrize("is_overlapping", [True, False])
def test_a_read_index_confirms_only_the_watches_from_before_it(member, is_overlapping):
    first_round, second_round = InlineFuture(), InlineFuture()
    member.service.read_index = iter([first_round, second_round]).__next__
    stream, responses = watch(member, key=b"a")
    if is_overlapping:
        add_watch(stream, key=b"b")
    first_round.resolve(None)
    if not is_overlapping:
        add_watch(stream, key=b"b")
    allow_only(member, b"a")
    put(member.keyspace, b"b", b"secret")
    second_round.resolve(None)
    assert (values(responses), member.errors[0].code) == ([], Code.UNAVAILABLE)


def test_events_flow_again_once_all_new_watches_have_passed_the_new_rules(member):
    first_round = InlineFuture()
    member.service.read_index = iter([first_round, InlineFuture()]).__next__
    stream, responses = watch(member, key=b"a")
    add_watch(stream, key=b"a")
    allow_only(member, b"a")
    put(member.keyspace, b"a", b"v")
    assert values(responses) == []
    first_round.resolve(None)
    assert values(responses) == [b"v", b"v"]


@pytest.mark.parametrize(("has_authentication", "rounds"), [(True, 30), (False, 2)])
def test_new_watches_wait_to_share_a_read_index_only_without_authentication(
    member, has_authentication, rounds
):
    if not has_authentication:
        member.authorization.disable()
    stream, _ = member.ask("Watch/Watch", {}, "ada" if has_authentication else None)
    for _ in range(30):
        add_watch(stream, key=b"a")
    assert member.service.read_index_rounds == rounds


def test_a_confirmation_is_retried_with_pauses_until_the_stream_ends(member):
    member.service.read_error = TimedOut()
    stream, _ = watch(member, key=b"a")
    member.host.pass_time(1000)
    stream.cancel()
    rounds = member.service.read_index_rounds
    member.host.pass_time(1000)
    assert 1 < member.service.read_index_rounds == rounds < 20


def test_a_watch_can_be_cancelled_after_its_permission_was_revoked(member):
    stream, responses = watch(member, key=b"a", watch_id=7)
    member.revoke_role()
    stream.add_request(rpc.WatchRequest(cancel_request={"watch_id": 7}).SerializeToString())
    assert (responses[-1].watch_id, responses[-1].canceled) == (7, True)


def test_a_refused_watch_gets_no_events(member):
    _, responses = watch(member, key=b"a", range_end=b"z")
    put(member.keyspace, b"y", b"secret")
    assert [response.canceled for response in responses] == [True]
