"""Snapshots carry users, roles and passwords from etcd to miniraft and back."""

import contextlib

import pytest

from miniraft.pb import rpc_pb2 as rpc
from miniraft.pb.auth_pb2 import Permission, UserAddOptions
from tests.support.auth_client import Failure, GrpcClient
from tests.support.etcdctl import run_real
from tests.support.server_under_test import MINIRAFT, running_etcd, running_server
from tests.tools.migrate.snapshot.conftest import etcdutl, etcdutl_py

pytestmark = pytest.mark.programs

FAST_BCRYPT = ("--bcrypt-cost", "4")
SET_UP = [
    ("UserAdd", rpc.AuthUserAddRequest(name="root", password="p")),
    ("UserAdd", rpc.AuthUserAddRequest(name="ann", password="pä")),
    ("UserAdd", rpc.AuthUserAddRequest(name="silent", options=UserAddOptions(no_password=True))),
    ("UserGrantRole", rpc.AuthUserGrantRoleRequest(user="root", role="root")),
    ("RoleAdd", rpc.AuthRoleAddRequest(name="r")),
    ("UserGrantRole", rpc.AuthUserGrantRoleRequest(user="ann", role="r")),
    (
        "RoleGrantPermission",
        rpc.AuthRoleGrantPermissionRequest(
            name="r", perm=Permission(permType=Permission.READWRITE, key=b"a", range_end=b"b")
        ),
    ),
    (
        "RoleGrantPermission",
        rpc.AuthRoleGrantPermissionRequest(
            name="r", perm=Permission(permType=Permission.READ, key=b"z", range_end=b"\0")
        ),
    ),
    ("Put", rpc.PutRequest(key=b"a", value=b"1")),
    ("AuthEnable", rpc.AuthEnableRequest()),
]


def client_of(address):
    return contextlib.closing(GrpcClient(address))


def set_up_and_save(address, path):
    """Creates users, saves a snapshot, and returns the `auth_responses` from before the snapshot."""
    with client_of(address) as client:
        for name, request in SET_UP:
            assert not isinstance(client.call(name, request), Failure), name
        seen = auth_responses(client)
    saved = run_real("--endpoints", address, "--user", "root:p", "snapshot", "save", str(path))
    assert saved.code == 0, saved.error_text
    return seen


def auth_responses(client):
    """Logs in and returns responses that must be equal on two servers with the same users."""
    root, ann = client.login("root", "p"), client.login("ann", "pä")
    assert not isinstance(ann, Failure), ann
    return {
        "users": list(client.call("UserList", rpc.AuthUserListRequest(), root).users),
        "permissions": list(client.call("RoleGet", rpc.AuthRoleGetRequest(role="r"), ann).perm),
        "own": client.call("Range", rpc.RangeRequest(key=b"a"), ann).count,
        "open end": client.call("Range", rpc.RangeRequest(key=b"z", range_end=b"\0"), ann).count,
        "others": client.call("Range", rpc.RangeRequest(key=b"b"), ann),
        "anonymous": client.call("Range", rpc.RangeRequest(key=b"a")),
        "silent": client.login("silent", ""),
        "wrong": client.login("ann", "p"),
        "revision": client.call("AuthStatus", rpc.AuthStatusRequest(), root).authRevision,
    }


def check_password_change(client, revision):
    """Checks that users can still be changed, and that the auth revision continues from `revision`."""
    root = client.login("root", "p")
    change = rpc.AuthUserChangePasswordRequest(name="ann", password="new")
    assert not isinstance(client.call("UserChangePassword", change, root), Failure)
    assert client.call("AuthStatus", rpc.AuthStatusRequest(), root).authRevision == revision + 1
    assert not isinstance(client.login("ann", "new"), Failure)


def test_from_etcd_to_miniraft(tmp_path):
    snapshot = tmp_path / "snapshot.db"
    with running_etcd(tmp_path, *FAST_BCRYPT) as address:
        before = set_up_and_save(address, snapshot)
    restored = etcdutl_py("snapshot", "restore", snapshot, "--data-dir", tmp_path / "ours" / "data")
    assert restored.returncode == 0, restored.stderr
    with (
        running_server(tmp_path / "ours", *FAST_BCRYPT, program=MINIRAFT, name="default") as address,
        client_of(address) as client,
    ):
        assert auth_responses(client) == before
        check_password_change(client, before["revision"])


def test_from_miniraft_to_etcd(tmp_path):
    snapshot = tmp_path / "snapshot.db"
    with running_server(tmp_path / "ours", *FAST_BCRYPT, program=MINIRAFT) as address:
        before = set_up_and_save(address, snapshot)
    (tmp_path / "etcd").mkdir()
    restored = etcdutl("snapshot", "restore", snapshot, "--data-dir", tmp_path / "etcd" / "data")
    assert restored.returncode == 0, restored.stderr
    with running_etcd(tmp_path / "etcd", *FAST_BCRYPT) as address, client_of(address) as client:
        assert auth_responses(client) == before
        check_password_change(client, before["revision"])
