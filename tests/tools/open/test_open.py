"""`miniraft open` on the files of real members: what it serves, what it refuses, and what it leaves alone."""

import base64
import json
import shutil
import signal
import stat
import subprocess
from contextlib import closing
from http.client import HTTPConnection
from types import SimpleNamespace

import pytest
from click import UsageError

from miniraft.api.operations import OPERATIONS
from miniraft.pb import rpc_pb2 as pb
from miniraft.tools.migrate.restore import RestoreRequest, restore_snapshot
from miniraft.tools.open.command import command as open_command
from tests.promises import stored
from tests.promises.contents import EVERYTHING, Caller
from tests.support.member_processes import Processes, Writer, initial_cluster
from tests.support.patience import PATIENCE_SECONDS
from tests.support.processes import MINIRAFT
from tests.support.real_etcd import real_binary
from tests.support.small_disks import mounted_disk
from tests.support.waiting import until
from tests.tools.migrate.in_place.etcds import Session, files_in, real, start_etcd, start_miniraft, stop
from tests.tools.open.opened import Opened, besides_keys, events_between, pairs_at, save_snapshot, watch

SYSTEMS = ["miniraft", pytest.param("3.5", marks=pytest.mark.programs)]
LEASE = 77


def start(member, system, *flags):
    if system == "miniraft":
        start_miniraft(member, initial_cluster(member), "--bcrypt-cost=4", *flags)
    else:
        start_etcd(member, system, initial_cluster(member), "--bcrypt-cost=4", *flags)
    return Session(member)


def restore(system, snapshot, member):
    cluster = initial_cluster(member)
    if system == "miniraft":
        restore_snapshot(
            RestoreRequest(
                snapshot,
                member.data,
                None,
                member.name,
                cluster,
                initial_advertise_peer_urls=member.peer_url,
                bump_revision=0,
            )
        )
    else:
        flags = ("--name", member.name, "--initial-cluster", cluster, "--data-dir", member.data)
        real(
            "etcdutl",
            "snapshot",
            "restore",
            snapshot,
            *flags,
            "--initial-advertise-peer-urls",
            member.peer_url,
        )


def enable_auth(call):
    call("Auth/UserAdd", pb.AuthUserAddRequest(name="root", password="secret", options={}))
    call("Auth/RoleAdd", pb.AuthRoleAddRequest(name="root"))
    call("Auth/UserGrantRole", pb.AuthUserGrantRoleRequest(user="root", role="root"))
    call("Auth/AuthEnable", pb.AuthEnableRequest())


def have_accident(directory, system):
    """A backup at revision 3; keys up to 6; their deletion at 7, compacted; one more key at 8."""
    with Processes(directory) as processes:
        member = processes.new("n1")
        call = start(member, system)
        call.put(b"app/old", b"1")
        call.put(b"app/old", b"2")
        backup = save_snapshot(member.channel, directory / "backup.db")
        call("Lease/LeaseGrant", pb.LeaseGrantRequest(ID=LEASE, TTL=600))
        call.put(b"app/leased", lease=LEASE)
        enable_auth(call)
        call = Session(member, "root", "secret")
        call.put(b"app/new", b"after the backup")
        call.put(b"other")
        before = pairs_at(call), besides_keys(call)
        call("KV/DeleteRange", pb.DeleteRangeRequest(key=b"app/", range_end=b"app0"))
        call("Lease/LeaseRevoke", pb.LeaseRevokeRequest(ID=LEASE))
        call("Auth/RoleAdd", pb.AuthRoleAddRequest(name="later"))
        call("KV/Compact", pb.CompactionRequest(revision=call.put(b"meanwhile"), physical=True))
        call("Maintenance/Defragment", pb.DefragmentRequest())
        stop(member)
    return SimpleNamespace(system=system, directory=directory, backup=backup, data=member.data, before=before)


@pytest.fixture(scope="module")
def own(tmp_path_factory):
    return have_accident(tmp_path_factory.mktemp("own"), "miniraft")


@pytest.fixture(scope="module", params=SYSTEMS)
def accident(request, own, tmp_path_factory):
    return (
        own if request.param == "miniraft" else have_accident(tmp_path_factory.mktemp("etcd"), request.param)
    )


@pytest.fixture(scope="module")
def served(own):
    with Opened(own.backup, "--log", own.data) as opened:
        yield opened


# What is served -------------------------------------------------------------------------------
@pytest.mark.real_time
def test_keys_that_were_compacted_away_are_there_and_no_file_is_touched(accident):
    def state():
        return files_in(accident.directory), {
            path: path.stat().st_mtime_ns for path in accident.directory.rglob("*")
        }

    before = state()
    with Opened(accident.backup, "--log", accident.data) as opened:
        assert opened.revisions() == (1, 8)
        assert pairs_at(opened.call, 6) == accident.before[0]
        assert opened.keys().keys() == {b"other", b"meanwhile"}
        assert opened.said("Checked") == "equal to the member's own database at revision 8"
        assert opened.said("Login").startswith("none")
    with Opened(accident.data) as opened:
        assert opened.revisions() == (8, 8)
        assert "--log" in opened.said("Note")
    with Opened(accident.data / "member" / "snap" / "db") as opened:
        assert opened.keys().keys() == {b"other", b"meanwhile"}
    assert state() == before


@pytest.mark.real_time
@pytest.mark.parametrize("target", SYSTEMS)
def test_a_snapshot_of_an_earlier_revision_restores_a_cluster(accident, target, tmp_path):
    with Opened(accident.backup, "--log", accident.data, "--to-rev", 6) as opened:
        snapshot = save_snapshot(opened.channel, tmp_path / "revision-6.db")
    with Processes(tmp_path) as processes:
        member = processes.new("restored")
        restore(target, snapshot, member)
        start(member, target)
        call = Session(member, "root", "secret")
        assert "user name is empty" in Session(member).refused("KV/Range", pb.RangeRequest(key=b"other"))
        assert (pairs_at(call), besides_keys(call)) == accident.before
        assert call.put(b"next") == 7


@pytest.mark.real_time
def test_a_lease_that_ends_with_the_next_revision_or_before_the_backup_still_exists(tmp_path):
    with Processes(tmp_path) as processes:
        member = processes.new("n1")
        call = start(member, "miniraft")
        call.soon("Lease/LeaseGrant", pb.LeaseGrantRequest(ID=LEASE, TTL=600))
        call.put(b"lock", lease=LEASE)
        call("Lease/LeaseRevoke", pb.LeaseRevokeRequest(ID=LEASE))
        backup = save_snapshot(member.channel, tmp_path / "backup.db")
        stop(member)
    for words, ttl in ((["--log", member.data], 600), ([backup], 60)):
        with Opened(*words, "--to-rev", 2) as opened:
            assert besides_keys(opened.call)["leases"] == {LEASE: (ttl, [b"lock"])}
            assert ("granted again" in opened.log()) == (ttl == 60)


@pytest.mark.real_time
def test_a_watch_replays_history_and_answers_progress_requests(served):
    assert [event.kv.mod_revision for event in events_between(served.channel, 2, 8)] == [
        2,
        3,
        4,
        5,
        6,
        7,
        7,
        7,
        8,
    ]
    responses, requests = watch(served.channel, 8)
    assert next(responses).created
    assert len(next(responses).events) == 1
    requests.put(pb.WatchRequest(progress_request={}))
    progress = next(responses)
    assert (progress.header.revision, len(progress.events)) == (8, 0)
    responses.cancel()


@pytest.mark.real_time
def test_no_call_changes_anything(served):
    before = served.call("Maintenance/Hash", pb.HashRequest())
    requests = {
        "Txn": pb.TxnRequest(success=[{"request_put": {"key": b"k"}}]),
        "Alarm": pb.AlarmRequest(action="ACTIVATE", alarm="NOSPACE"),
    }
    others = (
        "MemberAdd",
        "MemberRemove",
        "Defragment",
        "MoveLeader",
        "LeaseKeepAlive",
        "Lock",
        "Campaign",
        "Cut",
    )
    writes = [operation for operation in OPERATIONS if operation.command or operation.method in others]
    assert len(writes) > 20
    for operation in writes:
        request = requests.get(operation.method, operation.request())
        responses = served.channel.unary_stream(operation.path)(request.SerializeToString())
        assert (responses.code().name, responses.details()[:27]) == (
            "FAILED_PRECONDITION",
            "this endpoint is read-only:",
        ), operation.path
    assert served.call("Maintenance/Hash", pb.HashRequest()) == before
    assert served.call("KV/Txn", pb.TxnRequest(success=[{"request_range": {"key": b"other"}}])).succeeded


@pytest.mark.real_time
def test_the_member_list_does_not_lead_to_the_live_cluster(served):
    listed = served.call("Cluster/MemberList", pb.MemberListRequest(linearizable=True))
    assert [list(member.clientURLs) for member in listed.members] == [[served.url]]
    assert f"{listed.header.cluster_id:x}" not in served.said("Cluster")


@pytest.mark.programs
def test_the_real_etcdctl_mirrors_it_even_with_a_user(served, tmp_path):
    with Processes(tmp_path) as processes:
        member = processes.new("n1")
        start(member, "miniraft").put(b"own")
        words = ("--endpoints", served.url, "--user", "root:secret", "make-mirror", member.client)
        with subprocess.Popen([real_binary("etcdctl"), *words], stderr=subprocess.DEVNULL) as mirror:
            try:
                until(lambda: member.keys().keys() == {b"own", b"other", b"meanwhile"}, "the mirrored keys")
            finally:
                mirror.kill()


@pytest.mark.parametrize("number", stored.FORMATS)
@pytest.mark.parametrize("name", ["killed", "joined", "snapshot"])
@pytest.mark.slow
def test_the_data_of_every_release_opens(tmp_path, number, name):
    directory, expected = stored.unpack(number, tmp_path), stored.expected(number, name)
    expected = expected.get("data", expected)
    with Opened(directory / ("snapshot.db" if name == "snapshot" else name)) as opened:
        assert opened.revisions()[1] == expected["revision"], opened.log()
        for revision, pairs in expected["history"].items():
            assert Caller(opened.url)("kv/range", revision=revision, **EVERYTHING).get("kvs") == pairs


@pytest.mark.slow
@pytest.mark.parametrize("system", SYSTEMS)
def test_the_log_of_a_member_that_is_being_written_to(tmp_path, system):
    with Processes(tmp_path) as processes:
        member = processes.new("n1")
        first = start(member, system).put(b"first")
        with Writer([member]) as writer:
            until(lambda: len(writer.acknowledged) > 20)
            with Opened("--log", member.data) as opened:
                last = opened.revisions()[1]
                assert last > first + 10
                assert pairs_at(opened.call) == pairs_at(Session(member), last)


# Who can read ---------------------------------------------------------------------------------
def post(opened, **headers):
    with closing(HTTPConnection(opened.url.removeprefix("http://"), timeout=PATIENCE_SECONDS)) as connection:
        if "Upgrade" in headers:
            connection.request("GET", "/v3/watch", None, headers)
        else:
            connection.request("POST", "/v3/kv/range", json.dumps({"key": "b3RoZXI="}), headers)
        response = connection.getresponse()
        return response.status, response.getheader("access-control-allow-origin")


@pytest.mark.real_time
def test_a_web_page_cannot_read_it(served):
    page = "http://page.example"
    socket = {"Upgrade": "websocket", "Connection": "Upgrade", "Sec-WebSocket-Version": "13"}
    socket["Sec-WebSocket-Key"] = base64.b64encode(bytes(16)).decode()
    assert post(served) == (200, None)
    assert post(served, **socket)[0] == 101
    assert post(served, Origin=page)[1] is None
    assert post(served, Origin=page, **socket)[0] == 403
    assert post(served, Host="page.example:2389")[0] == 421


@pytest.mark.parametrize("host", ["0.0.0.0", "[::]", "192.0.2.1", "backups.example"])
def test_other_addresses_than_loopback_need_a_flag(tmp_path, host):
    with pytest.raises(UsageError, match="--expose-without-login"):
        open_command.main(
            [str(tmp_path / "none"), f"--listen-client-urls=http://{host}:1"], standalone_mode=False
        )


@pytest.mark.real_time
@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGHUP])
def test_a_unix_socket_is_private_and_a_signal_removes_it(own, tmp_path_factory, number):
    path = tmp_path_factory.mktemp("s") / "s"
    with Opened(own.backup, url=f"unix://{path}") as opened:
        assert opened.keys() == {b"app/old": b"2"}
        assert stat.S_IMODE(path.stat().st_mode) & 0o077 == 0
        assert opened.stop(number) == 0
    assert not path.exists()


@pytest.mark.real_time
def test_a_port_in_use_is_reported(own, served):
    assert "--listen-client-urls" in Opened(own.backup, url=served.url).refusal()


@pytest.mark.programs
def test_read_only_media(own, tmp_path):
    mount = 'mount --bind "$0" "$0" && mount -o remount,bind,ro "$0" && ! touch "$0/probe" && exec "$@"'
    words = ("open", own.backup, "--log", own.data, "--listen-client-urls=http://127.0.0.1:0")
    command = ["unshare", "--map-root-user", "--mount", "sh", "-c", mount, own.directory, *MINIRAFT, *words]
    with subprocess.Popen(
        [*command, f"--scratch-dir={tmp_path}"], stdout=subprocess.PIPE, text=True
    ) as process:
        try:
            assert any(line.startswith("Checked:   equal") for line in process.stdout)
        finally:
            process.terminate()


@pytest.mark.programs
@pytest.mark.parametrize("size_bytes", [8 << 10, 64 << 10])
def test_too_little_scratch_space(own, tmp_path, size_bytes):
    with mounted_disk(tmp_path / "small", size_bytes) as small:
        line = Opened(own.backup, "--log", own.data, "--scratch-dir", small).refusal()
        assert all(words in line for words in ("No space left", "--scratch-dir"))
        assert not [*small.iterdir()]


# What is refused ------------------------------------------------------------------------------
def flip(data, offset):
    return data[:offset] + bytes([data[offset] ^ 1]) + data[offset + 1 :]


@pytest.mark.real_time
@pytest.mark.parametrize(
    ("change", "cause"),
    [
        (lambda data: b"", "is empty"),
        (lambda data: b"PK\x03\x04" + data, "packed with zip, but cannot be unpacked"),
        (lambda data: b"<html>Forbidden</html>", "does not begin like a snapshot"),
        (lambda data: data[:8192], "cut off or damaged: truncated"),
        (lambda data: data[:-5], "does not end with a hash"),
        (lambda data: flip(data, data.index(b"app/old")), "does not match the hash"),
        (lambda data: data[:-32].replace(b"key", b"kez"), "a bbolt database of another program"),
        (lambda data: data[:8192] + bytes(len(data) - 8192 - 32), "cut off or damaged: page"),
    ],
)
def test_a_bad_snapshot(own, tmp_path, change, cause):
    file = tmp_path / "bad.db"
    file.write_bytes(change(own.backup.read_bytes()))
    line = Opened(file).refusal()
    assert line.startswith(f"miniraft open: {file} ")
    assert cause in line


@pytest.mark.slow
def test_wrong_paths_and_revisions(own, tmp_path):
    assert "No such file" in Opened(tmp_path / "none").refusal()
    assert "is not a data directory" in Opened(tmp_path).refusal()
    assert "goes after --log" in Opened(tmp_path).refusal()
    assert f"name one of them; the newest is {own.backup}" in Opened(own.backup.parent).refusal()
    assert "has no .wal files" in Opened(own.backup, "--log", tmp_path).refusal()
    assert "which have 1 to 3" in Opened(own.backup, "--to-rev", 4).refusal()
    assert "which have 8 to 8: use an older backup" in Opened(own.data, "--to-rev", 7).refusal()


@pytest.mark.slow
def test_damage_in_a_data_directory(accident, tmp_path):
    data = shutil.copytree(accident.data, tmp_path / "copy")
    database, (segment,) = data / "member" / "snap" / "db", (data / "member" / "wal").glob("*.wal")
    database.write_bytes(database.read_bytes()[:9000])
    assert f"{database} is cut off or damaged" in Opened(data).refusal()
    with Opened(accident.backup, "--log", data) as opened:
        assert "cut off or damaged" in opened.said("Checked")
        assert opened.revisions() == (1, 8)

    with segment.open("r+b") as file:
        start = file.read(1 << 20)
        file.seek(0)
        file.write(flip(start, start.index(b"meanwhile")))
    line = Opened(accident.backup, "--log", data).refusal()
    assert all(words in line for words in ("damaged", segment.name, "at offset", "--to-rev 7"))
    with Opened(accident.backup, "--log", data, "--to-rev", 7) as opened:
        assert pairs_at(opened.call, 6) == accident.before[0]

    (data / "member" / "format").write_text("miniraft 99\n")
    assert "'miniraft 99'" in Opened(data).refusal()


@pytest.mark.slow
@pytest.mark.parametrize("system", SYSTEMS)
def test_logs_of_other_histories(own, tmp_path, system):
    """The restored cluster has the same ids, and reaches the same index in the same term."""

    def write(member, value, count):
        call = start(member, system)
        for number in range(count):
            call.put(b"key%d" % number, value)
        backup = save_snapshot(member.channel, tmp_path / f"{value.decode()}.db")
        for number in range(8):
            call.put(b"later%d" % number, value)
        stop(member)
        return backup, shutil.copytree(member.data / "member" / "wal", tmp_path / f"{value.decode()}-log")

    with Processes(tmp_path) as processes:
        member = processes.new("n1")
        first_backup, first_log = write(member, b"first", 6)
        member.data = tmp_path / "restored"
        restore(system, first_backup, member)
        second_backup, second_log = write(member, b"second", 3)

    assert "is of another cluster" in Opened(own.backup, "--log", first_log).refusal()
    for log in (second_log, member.data):
        assert "This log begins with a restore" in Opened(first_backup, "--log", log).refusal()
    assert "from before a restore" in Opened(second_backup, "--log", first_log).refusal()
    assert "only to a restore" in Opened("--log", second_log, "--to-rev", 9).refusal()
    with Opened(second_backup, "--log", second_log) as opened:
        assert opened.keys(10)[b"key2"] == b"second"
        assert not opened.said("In doubt")


@pytest.mark.real_time
def test_a_replay_that_differs_from_the_members_database(own, tmp_path):
    data = shutil.copytree(own.data, tmp_path / "copy")
    with Processes(tmp_path) as processes:
        member = processes.new("n1")
        call = start(member, "miniraft")
        for _ in range(7):
            call.put(b"key")
        stop(member)
    shutil.copy(member.data / "member" / "snap" / "db", data / "member" / "snap" / "db")
    assert "differs from the member's own database" in Opened("--log", data).refusal()
    with Opened("--log", data, "--skip-check") as opened:
        assert opened.said("Checked") == "no: --skip-check"


@pytest.mark.programs
@pytest.mark.slow
def test_members_of_etcd_disagree_about_a_transaction_that_read_a_compacted_revision(tmp_path):
    with Processes(tmp_path) as processes:
        members = asked, other = processes.new("n1"), processes.new("n2")
        for member in members:
            start_etcd(member, "3.5", initial_cluster(*members))
        call = Session(asked)
        call.put(b"key")
        call("KV/Compact", pb.CompactionRequest(revision=call.put(b"key")))
        operations = [
            {"request_range": {"key": b"key", "revision": 2}},
            {"request_put": {"key": b"disputed"}},
        ]
        assert "compacted" in call.refused("KV/Txn", pb.TxnRequest(success=operations))
        call.put(b"last")
        assert b"disputed" in other.keys().keys() - asked.keys().keys()
        for member in members:
            Session(member)("Maintenance/Hash", pb.HashRequest())  # commits the database
    with Opened("--log", asked.data) as opened:
        assert opened.keys().keys() == {b"key", b"last"}
        assert "other members may have applied it" in opened.said("In doubt")
    assert "other members may have applied it" in Opened("--log", other.data).refusal()


@pytest.mark.programs
def test_a_backup_of_etcd_3_4_has_the_end_of_an_alarm_but_not_its_index(tmp_path):
    with Processes(tmp_path) as processes:
        member = processes.new("n1")
        call = start(member, "3.4")
        call.put(b"key")
        call("Maintenance/Alarm", pb.AlarmRequest(action="ACTIVATE", memberID=1, alarm="NOSPACE"))
        call("KV/DeleteRange", pb.DeleteRangeRequest(key=b"key"))
        assert "space exceeded" in call.refused("KV/Put", pb.PutRequest(key=b"refused"))
        call("Maintenance/Alarm", pb.AlarmRequest(action="DEACTIVATE", memberID=1, alarm="NOSPACE"))
        backup = save_snapshot(member.channel, tmp_path / "backup.db")
        call.put(b"accepted")
        stop(member)
    with Opened(backup, "--log", member.data) as opened:
        assert (opened.keys(), opened.said("In doubt")) == ({b"accepted": b"v"}, "")


@pytest.mark.programs
@pytest.mark.slow
def test_etcd_3_5_checks_no_permissions_during_an_alarm_until_it_restarts(tmp_path):
    def delete(key):
        return "KV/DeleteRange", pb.DeleteRangeRequest(key=key)

    with Processes(tmp_path) as processes:
        member = processes.new("n1")
        call = start(member, "3.5")
        call.put(b"first")
        call.put(b"second")
        enable_auth(call)
        Session(member, "root", "secret")(
            "Maintenance/Alarm", pb.AlarmRequest(action="ACTIVATE", alarm="NOSPACE")
        )
        assert call(*delete(b"first")).deleted == 1
        stop(member)
        start(member, "3.5")
        root = Session(member, "root", "secret")
        assert "user name is empty" in call.refused(*delete(b"second"))
        root("Maintenance/Alarm", pb.AlarmRequest(action="DEACTIVATE", alarm="NOSPACE"))
        stop(member)
    assert "--etcd-version" in Opened("--log", member.data).refusal()
    with Opened("--log", member.data, "--etcd-version", "3.5.30") as opened:
        assert opened.keys().keys() == {b"second"}
        assert "during an alarm" in opened.said("In doubt")
        assert opened.said("Checked").startswith("equal")


@pytest.mark.programs
@pytest.mark.slow
def test_a_backup_of_etcd_and_the_logs_on_both_sides_of_an_in_place_migration(tmp_path):
    with Processes(tmp_path) as processes:
        member = processes.new("n1")
        call = start(member, "3.5")
        call.put(b"in the backup")
        backup = save_snapshot(member.channel, tmp_path / "backup.db")
        call.put(b"on etcd")
        stop(member)
        start(member, "miniraft").put(b"on miniraft")
        stop(member)
    for log, last in ((member.data / "member.etcd", 3), (member.data, 4)):
        with Opened(backup, "--log", log) as opened:
            assert opened.said("Checked").endswith(f"database at revision {last}")


@pytest.mark.real_time
def test_a_backup_is_rolled_forward_across_the_bump_of_a_forced_start(tmp_path):
    with Processes(tmp_path) as processes:
        member = processes.new("n1")
        call = start(member, "miniraft")
        before = call.put(b"before")
        backup = save_snapshot(member.channel, tmp_path / "backup.db")
        call.soon("Cluster/MemberAdd", pb.MemberAddRequest(peerURLs=[processes.new("lost").peer_url]))
        stop(member)
        after = start(member, "miniraft", "--force-new-cluster").put(b"after")
        stop(member)
    assert after > 10**9
    with Opened(backup, "--log", member.data) as opened:
        assert [sorted(opened.keys(revision)) for revision in (before, after)] == [
            [b"before"],
            [b"after", b"before"],
        ]
        assert not opened.said("In doubt")
