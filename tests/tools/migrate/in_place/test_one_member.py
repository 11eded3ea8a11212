"""miniraft starts on the directory of a single real etcd, and serves what that etcd serves from a copy."""

import os
import re
import shutil
import signal
import subprocess
import sys
from contextlib import contextmanager
from itertools import count

import pytest

from miniraft.datadir.layout import is_etcds_directory
from miniraft.pb import auth_pb2
from miniraft.pb import rpc_pb2 as pb
from tests.support.free_ports import free_ports
from tests.support.member_processes import Processes, initial_cluster
from tests.support.requirements import require
from tests.support.values import incompressible
from tests.tools.migrate.in_place.etcds import (
    VERSIONS,
    Session,
    files_in,
    real,
    refusal,
    start_etcd,
    start_miniraft,
    stop,
)

CHEAP_PASSWORDS = ("--bcrypt-cost", "4")


@pytest.fixture
def member(tmp_path):
    with Processes(tmp_path) as processes:
        yield processes.new("one")


def etcd(member, version="3.5", *flags):
    start_etcd(member, version, initial_cluster(member), *flags)
    return Session(member)


def miniraft(member, *flags):
    start_miniraft(member, initial_cluster(member), *flags)
    return Session(member)


def served_by_etcd_from_a_copy(member, version, *login):
    own = member.data
    member.data = shutil.copytree(own, own.with_name("copy"))
    etcd(member, version)
    try:
        return Session(member, *login).served()
    finally:
        member.kill()
        member.data = own


def write_keys_and_leases(call):
    """Every kind of request for keys and leases, including some that fail when they are applied."""
    for lease in (1, 2, 3):
        call("Lease/LeaseGrant", pb.LeaseGrantRequest(ID=lease, TTL=1000 * lease))
    for number in range(30):
        revision = call.put(b"key%d" % (number % 12), b"%d" % number, lease=number % 4)
    call.put(b"large", bytes(300_000))
    call.put(b"key1", b"", ignore_value=True, lease=3)
    call("Lease/LeaseRevoke", pb.LeaseRevokeRequest(ID=2))
    assert "lease not found" in call.refused("KV/Put", pb.PutRequest(key=b"refused", lease=2))
    assert "already exists" in call.refused("Lease/LeaseGrant", pb.LeaseGrantRequest(ID=1, TTL=7))
    call("KV/DeleteRange", pb.DeleteRangeRequest(key=b"key3", range_end=b"key5"))
    for value in (b"24", b"other"):
        txn = pb.TxnRequest(compare=[pb.Compare(key=b"key0", target=pb.Compare.VALUE, value=value)])
        txn.success.add().request_put.key = b"equal to " + value
        txn.failure.add().request_txn.success.add().request_put.key = b"not " + value
        call("KV/Txn", txn)
    call("KV/Compact", pb.CompactionRequest(revision=revision - 5, physical=True))


def raise_and_disarm_alarms(call):
    alarm = pb.AlarmRequest(action=pb.AlarmRequest.ACTIVATE, memberID=7, alarm=pb.NOSPACE)
    call("Maintenance/Alarm", alarm)
    call("Maintenance/Alarm", pb.AlarmRequest(action=pb.AlarmRequest.GET, memberID=7, alarm=pb.NOSPACE))
    assert "space exceeded" in call.refused("KV/Put", pb.PutRequest(key=b"refused"))
    alarm.action = pb.AlarmRequest.DEACTIVATE
    call("Maintenance/Alarm", alarm)


def administer_users(call):
    """Leaves authentication on, with the users root and ada."""
    for name in ("root", "ada", "gone"):
        call("Auth/UserAdd", pb.AuthUserAddRequest(name=name, password="first"))
        call("Auth/RoleAdd", pb.AuthRoleAddRequest(name=name))
        call("Auth/UserGrantRole", pb.AuthUserGrantRoleRequest(user=name, role=name))
    for key in (b"own", b"former"):
        permission = auth_pb2.Permission(permType=auth_pb2.Permission.READWRITE, key=key)
        call("Auth/RoleGrantPermission", pb.AuthRoleGrantPermissionRequest(name="ada", perm=permission))
    call("Auth/AuthEnable", pb.AuthEnableRequest())
    Session(call.member, "root", "first")("Auth/AuthDisable", pb.AuthDisableRequest())
    call("Auth/AuthEnable", pb.AuthEnableRequest())
    root = Session(call.member, "root", "first")
    root("Auth/RoleRevokePermission", pb.AuthRoleRevokePermissionRequest(role="ada", key=b"former"))
    root("Auth/UserRevokeRole", pb.AuthUserRevokeRoleRequest(name="gone", role="gone"))
    root("Auth/UserDelete", pb.AuthUserDeleteRequest(name="gone"))
    root("Auth/RoleDelete", pb.AuthRoleDeleteRequest(role="gone"))
    root("Auth/UserChangePassword", pb.AuthUserChangePasswordRequest(name="ada", password="second"))
    root.served()  # etcd logs these reads
    ada = Session(call.member, "ada", "second")
    ada.put(b"own")
    assert "permission denied" in ada.refused("KV/Put", pb.PutRequest(key=b"former"))
    assert "permission denied" in ada.refused("Auth/RoleAdd", pb.AuthRoleAddRequest(name="refused"))


@pytest.mark.programs
@pytest.mark.parametrize("version", VERSIONS)
@pytest.mark.parametrize("source", ["log", "keyspace"])
def test_every_kind_of_request_is_kept(member, version, source, tmp_path):
    """For `log`, the keyspace is put back to its first state, as if it had not been committed since."""
    database = member.data / "member" / "snap" / "db"
    etcd(member, version).put(b"first")
    stop(member)
    first = shutil.copy(database, tmp_path)
    call = etcd(member, version, *CHEAP_PASSWORDS)
    call.put(b"second")
    write_keys_and_leases(call)
    raise_and_disarm_alarms(call)
    administer_users(call)
    before = Session(member, "root", "first").served()
    member.kill()
    if source == "log":
        shutil.copy(first, database)
    assert served_by_etcd_from_a_copy(member, version, "root", "first") == before
    original = files_in(member.data / "member")

    for _ in ("migration", "restart"):
        miniraft(member, *CHEAP_PASSWORDS)
        assert Session(member, "root", "first").served() == before
        assert Session(member, "ada", "second")("KV/Range", pb.RangeRequest(key=b"own")).count == 1
        old_password = pb.AuthenticateRequest(name="ada", password="first")
        assert "authentication failed" in Session(member).refused("Auth/Authenticate", old_password)
        member.kill()
    assert member.log().count("migrated etcd's data") == 1
    assert "copying etcd's keyspace" in member.log()
    assert files_in(member.data / "member.etcd") == original
    (segment,) = (member.data / "member" / "wal").iterdir()
    assert b"ada\x12\x06second" not in segment.read_bytes()


@pytest.mark.programs
@pytest.mark.parametrize("version", VERSIONS)
def test_an_etcd_that_never_wrote_a_key(member, version):
    """3.4 has then stored the lease, but no index."""
    call = etcd(member, version)
    call.soon("Lease/LeaseGrant", pb.LeaseGrantRequest(ID=5, TTL=1000))
    before = call.served()
    stop(member)
    assert miniraft(member).served() == before


@pytest.mark.programs
@pytest.mark.parametrize("version", VERSIONS)
def test_members_come_from_the_snap_file_and_the_entries_after_it(member, version):
    """After `member update`, etcd lists a learner as a voter and accepts another. Neither votes."""
    lenient = "--strict-reconfig-check=false"
    call = etcd(member, version, lenient, "--snapshot-count", "10")
    urls = [f"http://127.0.0.1:{port}" for port in free_ports(4)]

    def add_learner(url):
        return call.soon("Cluster/MemberAdd", pb.MemberAddRequest(peerURLs=[url], isLearner=True)).member.ID

    call("Cluster/MemberRemove", pb.MemberRemoveRequest(ID=add_learner(urls[0])))
    moved = add_learner(urls[1])
    call("Cluster/MemberUpdate", pb.MemberUpdateRequest(ID=moved, peerURLs=[urls[2]]))
    for number in range(25):
        call.put(b"%d" % number)
    stop(member)
    assert list(member.data.glob("member/snap/*.snap"))
    call = etcd(member, version, lenient)
    add_learner(urls[3])
    call.put(b"last")
    stop(member)
    expected = served_by_etcd_from_a_copy(member, version)
    assert len(expected["members"]) == 3
    next(member for member in expected["members"] if moved == member.ID).isLearner = True
    assert miniraft(member).served() == expected


@pytest.mark.programs
@pytest.mark.parametrize(
    ("version", "flags"), [("3.5", ()), ("3.5", ("--bump-revision=1000", "--mark-compacted")), ("3.4", ())]
)
def test_a_directory_that_etcdutl_restored(member, version, flags, tmp_path):
    call = etcd(member, version)
    call.put(b"first")
    write_keys_and_leases(call)
    real("etcdctl", "--endpoints", member.client, "snapshot", "save", tmp_path / "backup.db", version=version)
    member.kill()
    shutil.rmtree(member.data)
    real(
        *("etcdutl", "snapshot", "restore", tmp_path / "backup.db", "--data-dir", member.data, *flags),
        *("--name", member.name, "--initial-cluster", initial_cluster(member)),
        *("--initial-advertise-peer-urls", member.peer_url, "--initial-cluster-token", "new"),
        version=version,
    )
    expected = served_by_etcd_from_a_copy(member, version)
    served = miniraft(member).served()
    # Unlike etcd, miniraft bumps the revision itself, beyond any amount, and compacts the history.
    assert served["hash"][1] == served["revision"] > expected["revision"] + 10**9
    expected |= {"revision": served["revision"], "hash": served["hash"], "earliest pairs": expected["pairs"]}
    assert served == expected
    assert Session(member).put(b"more") == expected["revision"] + 1


@pytest.mark.programs
@pytest.mark.parametrize("version", VERSIONS)
def test_a_restored_keyspace_beside_etcds_old_log_is_refused(member, version, tmp_path):
    call = etcd(member, version)
    call.put(b"in the backup")
    real("etcdctl", "--endpoints", member.client, "snapshot", "save", tmp_path / "backup.db", version=version)
    call.put(b"later")
    member.kill()
    restored = tmp_path / "restored"
    real("etcdutl", "snapshot", "restore", tmp_path / "backup.db", "--data-dir", restored, version=version)
    shutil.copy(restored / "member" / "snap" / "db", member.data / "member" / "snap" / "db")
    miniraft(member)
    assert "the keyspace and the write-ahead log do not belong together" in refusal(member)
    assert is_etcds_directory(member.data)


@pytest.mark.programs
def test_a_restore_without_the_wal_dir_is_not_taken_for_damage(member, tmp_path):
    wal = tmp_path / "wal"
    call = etcd(member, "3.5", "--wal-dir", str(wal), "--snapshot-count=5")
    real("etcdctl", "--endpoints", member.client, "snapshot", "save", tmp_path / "backup.db")
    for _ in range(75):  # more than one segment
        call.put(b"key", bytes(1 << 20))
    member.kill()
    member.data.rename(tmp_path / "old")
    real("etcdutl", "snapshot", "restore", tmp_path / "backup.db", "--data-dir", member.data)
    min(wal.glob("*.wal")).unlink()  # as etcd does after a while
    for wal_dir in (wal, tmp_path / "empty"):
        miniraft(member, "--wal-dir", str(wal_dir))
        assert f"{member.data}/member/wal" in refusal(member)


@pytest.mark.programs
def test_a_damaged_log_beside_an_old_copy_can_still_be_rescued(member, tmp_path):
    wal = tmp_path / "wal"
    etcd(member, "3.5", "--wal-dir", str(wal)).put(b"key", b"value" * 100)
    member.kill()
    shutil.copytree(wal, member.data / "member" / "wal")
    with min(wal.glob("*.wal")).open("r+b") as segment:
        segment.seek(100)
        segment.write(b"\xff" * 16)
    miniraft(member, "--wal-dir", str(wal))
    assert "miniraft rescue" in refusal(member)


@pytest.mark.programs
def test_a_log_in_a_wal_dir(member, tmp_path):
    wal = tmp_path / "wal"
    call = etcd(member, "3.5", "--wal-dir", str(wal))
    call.put(b"key")
    before = call.served()
    member.kill()
    original = files_in(wal)
    miniraft(member)
    assert "Start with the --wal-dir that etcd had" in refusal(member)
    assert miniraft(member, "--wal-dir", str(wal)).served() == before
    assert files_in(wal / "member.etcd") == original


@pytest.mark.programs
@pytest.mark.parametrize("version", VERSIONS)
def test_a_directory_in_use_is_refused(member, version, tmp_path):
    call = etcd(member, version)
    call.put(b"before")
    with Processes(tmp_path) as processes:
        second = processes.new("second")
        second.data = member.data
        miniraft(second)
        assert "is in use: an etcd has locked" in refusal(second)
        database = member.data / "member" / "snap" / "db"
        database.rename(tmp_path / "db")  # an unlocked keyspace, as for a moment in a defragmentation
        shutil.copy(tmp_path / "db", database)
        miniraft(second)
        assert ".wal. Nothing was changed" in refusal(second)
    assert [path.name for path in member.data.iterdir()] == ["member"]
    call.put(b"after")


@pytest.mark.programs
def test_a_damaged_log_is_refused_and_nothing_changes(member):
    call = etcd(member)
    for key in (b"early", b"late"):
        call.put(key)
    member.kill()
    (segment,) = member.data.glob("member/wal/*.wal")
    segment.write_bytes(segment.read_bytes().replace(b"early", b"Early"))
    original = files_in(member.data)
    miniraft(member)
    assert f"{segment} is damaged at offset" in refusal(member)
    assert files_in(member.data) == original


@pytest.mark.programs
def test_going_back_to_the_original_and_taking_it_over_again(member):
    etcd(member).put(b"first")
    stop(member)
    miniraft(member).put(b"lost on the way back")
    stop(member)
    shutil.rmtree(member.data / "member")
    shutil.copytree(member.data / "member.etcd", member.data / "member")
    etcd(member).put(b"second")
    stop(member)
    assert [pair.key for pair in miniraft(member).served()["pairs"]] == [b"first", b"second"]
    assert sorted(path.name for path in member.data.glob("member.*")) == ["member.etcd", "member.etcd2"]


@pytest.mark.programs
@pytest.mark.slow
@pytest.mark.parametrize("source", ["log", "keyspace"])
def test_a_keyspace_that_would_fill_the_quota_is_refused_with_the_quota_it_needs(member, source, tmp_path):
    quota = f"--quota-backend-bytes={4 << 20}"
    database = member.data / "member" / "snap" / "db"
    etcd(member).put(b"first")
    stop(member)
    first = shutil.copy(database, tmp_path)
    call = etcd(member, "3.5")
    value = incompressible(4200 if source == "log" else 7600)  # entries count twice, for what they may take
    for number in range(5):
        puts = [pb.PutRequest(key=b"%d/%d" % (number, index), value=value) for index in range(100)]
        call.soon("KV/Txn", pb.TxnRequest(success=[pb.RequestOp(request_put=put) for put in puts]))
    call.put(b"last")
    stop(member)
    if source == "log":
        shutil.copy(first, database)
    original = files_in(member.data)
    miniraft(member, quota)
    (advised,) = re.findall(r"--quota-backend-bytes=\d+", refusal(member))
    assert files_in(member.data) == original
    assert advised == f"--quota-backend-bytes={8 << 20}"
    miniraft(member, advised).put(b"miniraft has room")


@contextmanager
def bound(source, target):
    done = subprocess.run(["mount", "--bind", source, target], capture_output=True, text=True)
    require(done.returncode == 0, f"mounting ({done.stderr.strip()})", "run the tests as root")
    try:
        yield
    finally:
        subprocess.run(["umount", "-l", target], check=True)


@pytest.mark.programs
@pytest.mark.slow
@pytest.mark.parametrize("kind", ["mount point", "symbolic link"])
def test_a_part_on_a_disk_of_its_own_is_refused(member, kind, tmp_path):
    call = etcd(member)
    call.put(b"key")
    before = call.served()
    stop(member)
    disk = tmp_path / "disk"
    for name in ("member", "member/snap", "member/wal"):
        part = member.data / name
        part.rename(disk)
        if kind == "symbolic link":
            part.symlink_to(disk)
            miniraft(member)
            line = refusal(member)
        else:
            part.mkdir()
            with bound(disk, part):
                miniraft(member)
                line = refusal(member)
        assert f"{part} is a {kind}" in line
        assert [path.name for path in member.data.iterdir()] == ["member"]
        if name != "member/wal":
            part.unlink() if part.is_symlink() else part.rmdir()
            disk.rename(part)
    assert (f"--wal-dir={disk}" if kind == "symbolic link" else "as --wal-dir") in line
    for _ in ("migration", "restart"):
        assert miniraft(member, f"--wal-dir={disk}").served() == before
        member.kill()


# Is killed at a step: halfway through the keyspace, or before a rename.
_KILLED_MIGRATION = """
import itertools, os, pathlib, signal, sys
from miniraft.tools.migrate.in_place.directory import migrate_in_place
from miniraft.etcd_files.log.entries import ApplySettings

root, steps, rename = pathlib.Path(sys.argv[1]), itertools.count(), pathlib.Path.rename

def step():
    if next(steps) == int(sys.argv[2]):
        os.kill(os.getpid(), signal.SIGKILL)

once = [step]
pathlib.Path.rename = lambda path, target: step() or rename(path, target)
importing = lambda done, _: done and once and once.pop()()
migrate_in_place(root, root / "log", ApplySettings(), importing=importing)
"""


@pytest.mark.programs
def test_a_kill_at_any_step_is_harmless(member, tmp_path):
    flags = ("--wal-dir", str(member.data / "log"))
    call = etcd(member, "3.5", *flags)
    call.put(b"key")
    before = call.served()
    member.kill()
    for file in (member.data / "log").iterdir():
        os.truncate(file, 1 << 16)  # preallocated zeros, which would take long to copy and compare
    original = member.data.rename(tmp_path / "original")
    states = set()
    for last_step in count():
        shutil.copytree(original, member.data)
        code = subprocess.run(
            [sys.executable, "-c", _KILLED_MIGRATION, member.data, str(last_step)]
        ).returncode
        if code == 0:
            break
        assert code == -signal.SIGKILL
        states.add(is_etcds_directory(member.data))
        expected, kept = before, (files_in(original / "member"), files_in(original / "log"))
        if (member.data / "restored.tmp").exists() and is_etcds_directory(member.data):
            call = etcd(member, "3.5", *flags)  # the conversion is whole, but the operator goes back
            call.put(b"later")
            expected = call.served()
            member.kill()
            log = {name: found for name, found in files_in(member.data / "log").items() if "/" not in name}
            kept = files_in(member.data / "member"), log
            states.add("went back")
        assert miniraft(member, *flags).served() == expected
        member.kill()
        assert (files_in(member.data / "member.etcd"), files_in(member.data / "log" / "member.etcd")) == kept
        shutil.rmtree(member.data)
    assert states == {True, "went back", False}
