"""Users and roles: changes, refusals, and the storage format."""

import struct

import pytest

from miniraft import errors
from miniraft.errors import EtcdError
from miniraft.member.auth.users import AuthStore
from miniraft.pb.auth_pb2 import Permission, Role, User
from miniraft.storage.store import Bucket
from tests.support.dict_store import DictStore

READ, WRITE, READWRITE = Permission.READ, Permission.WRITE, Permission.READWRITE


@pytest.fixture
def store():
    return DictStore()


@pytest.fixture
def auth(store):
    return AuthStore(store)


def assert_refused(error, function, *arguments, **options):
    with pytest.raises(EtcdError) as caught:
        function(*arguments, **options)
    assert caught.value.message == error.message


def add_root(auth):
    auth.add_user("root", b"", no_password=True)
    auth.grant_role("root", "root")


def test_authentication_is_off_by_default_and_enabling_it_needs_root(auth):
    assert (auth.enabled, auth.revision) == (False, 1)
    assert_refused(errors.RootUserMissing, auth.enable)
    auth.add_user("root", b"", no_password=True)
    assert_refused(errors.RootRoleNotGranted, auth.enable)
    auth.grant_role("root", "root")  # the role itself need not exist
    revision = auth.revision
    auth.enable()
    auth.enable()
    assert (auth.enabled, auth.revision) == (True, revision)
    auth.disable()
    auth.disable()
    assert (auth.enabled, auth.revision) == (False, revision + 1)


def test_every_change_increments_the_revision_but_a_repeated_grant_does_not(auth):
    changes = [
        lambda: auth.add_user("u", b"hash", no_password=False),
        lambda: auth.add_role("r"),
        lambda: auth.grant_role("u", "r"),
        lambda: auth.grant_permission("r", Permission(permType=READ, key=b"a")),
        lambda: auth.change_password("u", b"other"),
        lambda: auth.revoke_permission("r", b"a", b""),
        lambda: auth.revoke_role("u", "r"),
        lambda: auth.delete_role("r"),
        lambda: auth.delete_user("u"),
    ]
    for number, change in enumerate(changes, 2):
        change()
        assert auth.revision == number
    auth.add_user("u", b"", no_password=False)
    auth.grant_role("u", "root")
    revision = auth.revision
    auth.grant_role("u", "root")
    assert auth.revision == revision


def test_a_refused_request_changes_nothing(auth, store):
    add_root(auth)
    auth.add_role("r")
    auth.enable()
    before, revision = dict(store.scan(Bucket.AUTH_USERS)), auth.revision
    assert_refused(errors.UserNameEmpty, auth.add_user, "", b"", no_password=False)
    assert_refused(errors.UserExists, auth.add_user, "root", b"", no_password=False)
    assert_refused(errors.UserNotFound, auth.delete_user, "u")
    assert_refused(errors.UserNotFound, auth.change_password, "u", b"")
    assert_refused(errors.UserNotFound, auth.grant_role, "u", "nothing")
    assert_refused(errors.RoleNotFound, auth.grant_role, "root", "nothing")
    assert_refused(errors.UserNotFound, auth.revoke_role, "u", "r")
    assert_refused(errors.RoleNotGranted, auth.revoke_role, "root", "r")
    assert_refused(errors.RoleNameEmpty, auth.add_role, "")
    assert_refused(errors.RoleExists, auth.add_role, "r")
    assert_refused(errors.RoleNotFound, auth.delete_role, "nothing")
    assert_refused(errors.RoleNotFound, auth.role_permissions, "nothing")
    assert_refused(errors.PermissionNotGiven, auth.grant_permission, "nothing", None)
    for key, end in ((b"", b""), (b"b", b"a"), (b"b", b"b")):
        broken = Permission(permType=READ, key=key, range_end=end)
        assert_refused(errors.InvalidAuthManagement, auth.grant_permission, "r", broken)
    assert_refused(errors.RoleNotFound, auth.grant_permission, "nothing", Permission(key=b"a"))
    assert_refused(errors.PermissionNotGranted, auth.revoke_permission, "r", b"a", b"")
    assert_refused(errors.InvalidAuthManagement, auth.delete_user, "root")
    assert_refused(errors.InvalidAuthManagement, auth.revoke_role, "root", "root")
    assert_refused(errors.InvalidAuthManagement, auth.delete_role, "root")
    assert (dict(store.scan(Bucket.AUTH_USERS)), auth.revision) == (before, revision)


def test_the_role_root_can_be_revoked_from_other_users_and_deleted_while_authentication_is_off(auth):
    add_root(auth)
    auth.add_role("root")
    auth.add_user("ann", b"", no_password=True)
    auth.grant_role("ann", "root")
    auth.enable()
    auth.revoke_role("ann", "root")
    assert not auth.permissions("ann").is_root
    auth.disable()
    auth.delete_role("root")
    assert auth.roles() == []


def test_root_can_be_deleted_while_authentication_is_off(auth):
    add_root(auth)
    auth.revoke_role("root", "root")
    auth.delete_user("root")
    assert auth.users() == []


def test_too_long_names_are_refused_with_the_limit_in_the_message(auth):
    with pytest.raises(EtcdError, match="at most 511"):
        auth.add_user("é" * 256, b"", no_password=True)
    with pytest.raises(EtcdError, match="at most 511"):
        auth.add_role("r" * 512)
    auth.add_role("r" * 511)


def test_a_permission_on_the_same_range_is_replaced_and_keys_ascend(auth):
    auth.add_role("r")
    for key, end, kind in (
        (b"b", b"", READ),
        (b"a", b"z", READ),
        (b"a", b"", WRITE),
        (b"b", b"", READWRITE),
        (b"c", b"\0", READ),
    ):
        auth.grant_permission("r", Permission(permType=kind, key=key, range_end=end))
    granted = [(p.key, p.range_end, p.permType) for p in auth.role_permissions("r")]
    assert granted == [
        (b"a", b"z", READ),
        (b"a", b"", WRITE),
        (b"b", b"", READWRITE),
        (b"c", b"\0", READ),
    ]


def test_the_role_root_lists_all_permissions_once_it_exists(auth):
    assert_refused(errors.RoleNotFound, auth.role_permissions, "root")
    auth.add_role("root")
    (everything,) = auth.role_permissions("root")
    assert (everything.permType, everything.key, everything.range_end) == (READWRITE, b"", b"\0")


def test_a_deleted_role_is_revoked_from_all_users(auth):
    for name in ("a", "b"):
        auth.add_role(name)
    for user in ("u", "v"):
        auth.add_user(user, b"", no_password=True)
        auth.grant_role(user, "b")
        auth.grant_role(user, "a")
    assert list(auth.user("u").roles) == ["a", "b"]
    auth.delete_role("a")
    assert [list(auth.user(name).roles) for name in auth.users()] == [["b"], ["b"]]


def test_permissions_are_the_union_of_all_roles_and_follow_every_change(auth):
    auth.add_user("u", b"", no_password=True)
    for role, key, end, kind in (("r1", b"a", b"c", READ), ("r2", b"c", b"e", READWRITE)):
        auth.add_role(role)
        auth.grant_permission(role, Permission(permType=kind, key=key, range_end=end))
        auth.grant_role("u", role)
    assert auth.permissions("u").may_read(b"a", b"e")
    assert not auth.permissions("u").may_write(b"a", b"e")
    assert auth.permissions("u").may_write(b"c", b"e")
    assert not auth.permissions("u").may_read(b"e", b"")
    auth.revoke_role("u", "r2")
    assert not auth.permissions("u").may_read(b"a", b"e")
    auth.grant_role("u", "root")
    assert auth.permissions("u").is_root
    assert auth.permissions("u").may_write(b"\0", b"\0")
    auth.delete_user("u")
    assert auth.permissions("u") is None


def test_a_no_password_user_cannot_be_given_a_password(auth):
    auth.add_user("u", b"", no_password=True)
    auth.change_password("u", b"hash")
    assert (auth.user("u").password, auth.user("u").options.no_password) == (b"", True)


def test_the_storage_format_matches_etcd(auth, store):
    add_root(auth)
    auth.add_user("u", b"$2a$", no_password=False)
    auth.add_role("r")
    auth.grant_permission("r", Permission(permType=READ, key=b"a", range_end=b"b"))
    auth.enable()
    assert dict(store.scan(Bucket.AUTH)) == {
        b"authEnabled": b"\x01",
        b"authRevision": struct.pack(">Q", auth.revision),
    }
    user = User.FromString(store.get(Bucket.AUTH_USERS, b"u"))
    assert (user.name, user.password, list(user.roles)) == (b"u", b"$2a$", [])
    assert user.HasField("options")  # present in what etcd writes, with or without a password
    role = Role.FromString(store.get(Bucket.AUTH_ROLES, b"r"))
    assert role.name == b"r"
    assert [(p.permType, p.key, p.range_end) for p in role.keyPermission] == [(READ, b"a", b"b")]
    auth.disable()
    assert store.get(Bucket.AUTH, b"authEnabled") == b"\x00"


def test_users_and_roles_are_loaded_from_the_store(auth, store):
    add_root(auth)
    auth.add_role("r")
    auth.grant_permission("r", Permission(permType=READ, key=b"a"))
    auth.add_user("u", b"hash", no_password=False)
    auth.grant_role("u", "r")
    auth.enable()
    reloaded = AuthStore(store)
    assert (reloaded.enabled, reloaded.revision) == (True, auth.revision)
    assert reloaded.users() == ["root", "u"]
    assert reloaded.roles() == ["r"]
    assert reloaded.permissions("u").may_read(b"a", b"")


def test_a_malformed_revision_is_reported(store):
    store.put(Bucket.AUTH, b"authRevision", b"abc")
    with pytest.raises(ValueError, match="auth/authRevision holds 3 bytes"):
        AuthStore(store)


def contents(auth):
    users = {name: auth.user(name).SerializeToString() for name in auth.users()}
    roles = {name: [*auth.role_permissions(name)] for name in auth.roles()}
    return auth.enabled, users, roles


@pytest.mark.parametrize(
    ("method", "arguments"),
    [
        ("delete_user", ("ann",)),
        ("change_password", ("ann", b"new")),
        ("revoke_role", ("ann", "r")),
        ("delete_role", ("r",)),
        ("revoke_permission", ("r", b"a", b"")),
        ("grant_permission", ("r", Permission(permType=READ, key=b"a"))),
        ("disable", ()),
    ],
)
def test_each_revocation_outdates_earlier_logins_and_survives_a_restart(auth, store, method, arguments):
    add_root(auth)
    auth.add_user("ann", b"old", no_password=False)
    auth.add_role("r")
    auth.grant_role("ann", "r")
    auth.grant_permission("r", Permission(permType=READWRITE, key=b"a"))
    auth.enable()
    before = AuthStore(store)
    getattr(auth, method)(*arguments)
    after = AuthStore(store)
    assert contents(auth) == contents(after) != contents(before)
    assert auth.revision == after.revision == before.revision + 1


def test_a_snapshot_replaces_the_permissions_and_takes_later_changes(auth):
    add_root(auth)
    assert auth.permissions("root").is_root
    snapshot = DictStore()
    auth.load(snapshot)
    assert auth.permissions("root") is None
    auth.add_role("r")
    assert AuthStore(snapshot).roles() == ["r"]
