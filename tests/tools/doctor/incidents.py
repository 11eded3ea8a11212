"""Incidents on the real etcd, ended by following our advice to the letter. Too long for the core:

    pytest tests/tools/doctor/incidents.py

A test whose name ends with a project and a number recreates the cause of that public report.
"""

import json
import os
import re
import shutil
import socket
import subprocess
import sysconfig
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path

import grpc
import pytest

from miniraft.certs.chains import CLIENT, SERVER
from miniraft.client import NoSpaceError, prefix, rpcs
from miniraft.client import messages as pb
from tests.documentation.pages import recipe
from tests.support.doctor import (
    FaultyCluster,
    assert_clean,
    assert_recovers,
    follows,
    issue_again,
    make_certificates,
)
from tests.support.free_ports import free_port
from tests.support.processes import MINIRAFT
from tests.support.real_etcd import real_binary
from tests.support.server_under_test import PROGRAMS
from tests.support.small_disks import fill, mounted_disk
from tests.support.stored_objects import stored
from tests.support.values import incompressible
from tests.support.waiting import until
from tests.tools.rescue.operating import steps_of

pytestmark = [pytest.mark.slow, pytest.mark.programs]

SMALL = ("--quota-backend-bytes=8000000", "--backend-batch-interval=10ms")


@pytest.fixture
def start(tmp_path, monkeypatch):
    """Returns a function that starts a cluster of the real etcd."""
    monkeypatch.chdir(tmp_path)
    with ExitStack() as stack:
        yield lambda count, *flags, program=None, **more: stack.enter_context(
            FaultyCluster(tmp_path, program or PROGRAMS["etcd"](), count, *flags, **more)
        )


@pytest.fixture
def secured(start, tmp_path):
    directory = tmp_path / "certificates"
    make_certificates(f"--out={directory}", "--member=n1", "--member=n2", "--member=n3")
    return start(3, certificates=directory), directory


def replace(patient, member, finding):
    patient.join(member, patient.follow(patient.give_up(finding)))
    patient.follow(patient.wait_for("learner")["learner"])
    assert_recovers(patient)


def restart_once_with_force(patient, member):
    member.flags.append("--force-new-cluster")
    patient.restart(member)
    member.flags.pop()
    patient.restart(member)


def update_peer_url(patient, finding, url):
    (update,) = re.findall("`(.* member update .*)<URL>`", finding["advice"])
    patient.run_line(update + url)


# Members ------------------------------------------------------------------------------------
def test_a_second_member_never_starts_etcd_3505(start):
    patient = start(1)
    patient.client.put("kept", "1")
    patient.client.cluster.add([f"http://127.0.0.1:{free_port()}"])
    found = patient.wait_for("no-leader", "never-started")
    assert not re.search("member (update|remove|add)", str(found)), "each needs a leader"
    (flag,) = re.findall(r"--lost=\w+", found["no-leader"]["advice"])
    advice = patient.examine(flag, timeout_seconds=2)["findings"]["no-leader"]["advice"]
    assert "--force-new-cluster" in advice
    assert "member add" not in advice, "its URL may be the cause"
    restart_once_with_force(patient, patient.members[0])
    assert_recovers(patient)
    assert patient.client.get("kept").text == "1"


def test_a_member_is_restarted_without_its_data_etcd_2780(start):
    patient = start(3)
    wiped = patient.by_role()[-1]
    wiped.kill()
    shutil.rmtree(wiped.data)
    wiped.start()
    assert wiped.process.wait(60)
    found = patient.wait_for("unreachable", "no-spare")["unreachable"]
    assert "miniraft doctor --from-log" in found["advice"]
    replace(patient, wiped, found)


def test_a_member_has_formed_a_cluster_of_its_own_etcd_11562(start):
    patient = start(3)
    stray = patient.by_role()[-1]
    stray.kill()
    shutil.rmtree(stray.data)
    stray.flags.append(f"--initial-cluster={stray.name}={stray.peer_url}")
    patient.restart(stray)
    others = [member.url for member in patient.members if member is not stray]
    found = patient.wait_for("unreachable", "no-spare", at=others)["unreachable"]
    own_cluster_id = patient.client.at(stray.url).call(rpcs.STATUS, pb.StatusRequest()).header.cluster_id
    assert f"{own_cluster_id:x}" in found["evidence"][0]
    assert "systemctl restart" not in found["advice"], "a restart would change nothing"
    replace(patient, stray, found)


@follows("former-member")
def test_force_new_cluster_while_another_member_runs_etcd_8169(start):
    patient = start(3)
    forced, gone, former = patient.members
    gone.kill()
    forced.flags += ["--force-new-cluster", f"--listen-peer-urls=http://127.0.0.1:{forced.spare_port}"]
    patient.restart(forced)
    found = patient.wait_for("former-member", at=[former.url, forced.url])["former-member"]
    assert former.url in found["sentence"]
    former.kill()
    assert_clean(patient, at=[forced.url])


@follows("peer-url")
def test_a_member_comes_back_at_another_peer_url_etcd_1430(start):
    patient = start(3)
    moved = patient.by_role()[-1]
    url = f"http://127.0.0.1:{moved.spare_port}"
    moved.flags += [f"--listen-peer-urls={url}", f"--initial-advertise-peer-urls={url}"]
    patient.restart(moved)
    update_peer_url(patient, patient.wait_for("peer-url")["peer-url"], url)
    assert_recovers(patient)


@follows("peer-link")
@pytest.mark.parametrize("kind", ["etcd", "etcd-3.4"])
def test_a_member_that_cannot_call_its_peers(start, kind):
    def has_both_links():
        found = patient.examine(timeout_seconds=1)["findings"]
        sentences = [found[name]["sentence"] for name in ("peer-url", "peer-link") if name in found]
        for member in healthy:
            assert not re.search(f"connect to {member.name}|{member.name} and its peers", str(sentences))
        return f"between {sick.name} and its peers" in str(sentences)

    patient = start(3, "--pre-vote", program=PROGRAMS[kind](), links=True)
    *healthy, sick = patient.by_role()
    caller = b"X-Server-From: %x" % patient.status(sick).member_id
    for witness in healthy:
        witness.link.breaks = lambda first: caller in first
    until(has_both_links, "the finding")
    patient.restart(sick)
    until(has_both_links, "the finding after a restart")
    for witness in healthy:
        witness.link.breaks = lambda _: False
    assert_recovers(patient)


@pytest.mark.parametrize("kind", PROGRAMS)
@pytest.mark.parametrize("has_tls", [False, True])
def test_asking_leaves_no_warning_but_for_a_peer_certificate(start, tmp_path, kind, has_tls):
    directory = tmp_path / "certificates"
    make_certificates(f"--out={directory}", "--member=n1", "--member=n2", "--member=n3")
    patient = start(3, "--logger=zap", program=PROGRAMS[kind](), certificates=directory if has_tls else None)
    patient.wait_for()
    before = {member: len(member.log_file.read_text()) for member in patient.members}
    assert_clean(patient, "--sample=1s")
    for logging, length in before.items():
        warnings = re.findall('"level":"(?:warn|error)".*', logging.log_file.read_text()[length:])
        ours = [line for line in warnings if not re.search("took too long|slow|clock", line)]
        assert [line for line in ours if not (has_tls and "rejected connection" in line)] == []
        assert len(ours) <= 2, "one for each examination; the line of the first may come late"


def test_a_removed_member_exits_at_each_start_apisix_12141(start):
    patient = start(3)
    leader, _, removed = patient.by_role()
    patient.run_line(
        f"etcdctl-py --endpoints={leader.url} member remove {patient.status(removed).member_id:x}"
    )
    removed.process.wait(60)
    removed.start()
    removed.process.wait(60)
    assert "permanently removed" in removed.log_file.read_text()
    found = patient.wait_for("bad-endpoint", "even-count")
    assert not found["even-count"]["commands"], "they would remove a second member"
    (add,) = re.findall("`([^`]* member add [^`]*)URL`", found["bad-endpoint"]["advice"])
    patient.join(removed, patient.run_line(add.replace("NAME", removed.name) + removed.peer_url))
    patient.follow(patient.wait_for("learner")["learner"])
    assert_recovers(patient)


def test_a_member_is_added_with_the_client_port_etcd_8298(start):
    patient = start(3)
    others = [member.url for member in patient.members]
    new, wrong = patient.new_member("n4"), others[0].replace("127.0.0.1", "127.0.0.2")
    printed = patient.run_line(f"etcdctl-py --endpoints={others[0]} member add n4 --peer-urls={wrong}")
    patient.join(new, printed.replace(wrong, new.peer_url))
    assert new.process.wait(60)
    found = patient.wait_for("never-started", "no-spare", at=others)["never-started"]
    assert wrong in found["evidence"][0]
    update_peer_url(patient, found, new.peer_url)
    patient.restart(new)
    assert not patient.wait_for("even-count")["even-count"]["needs_action"]


def test_force_new_cluster_keeps_the_old_peer_url_etcd_6914(start):
    patient = start(1)
    (first,) = patient.members
    url = f"http://127.0.0.1:{first.spare_port}"
    first.flags += [f"--listen-peer-urls={url}", f"--initial-advertise-peer-urls={url}"]
    first.flags.append(f"--initial-cluster=n1={url}")
    restart_once_with_force(patient, first)
    new = patient.new_member("n2")
    add = f"etcdctl-py --endpoints={first.url} member add n2 --learner --peer-urls={new.peer_url}"
    printed = patient.run_line(add)
    patient.join(new, printed)
    assert new.process.wait(60)
    found = patient.wait_for("peer-url", "never-started", at=[first.url])["peer-url"]
    assert first.peer_url in found["evidence"][0]
    update_peer_url(patient, found, url)
    patient.join(new, printed.replace(first.peer_url, url))
    patient.follow(patient.wait_for("learner")["learner"])
    patient.wait_for("even-count")


def test_two_of_five_members_are_lost(start):
    patient = start(5)
    *staying, first, second = patient.by_role()
    first.kill()
    second.kill()
    patient.members.remove(first)
    patient.members.remove(second)
    patient.wait_for("unreachable", "no-spare")
    lost = patient.examine(f"--lost={first.name}")["lost"]
    assert re.findall(r"member (\w+)", str(lost["commands"])) == ["remove"], "an addition would be refused"
    assert second.name in lost["advice"]
    patient.follow(lost)
    patient.members.append(second)
    staying = [member.url for member in staying]
    patient.join(second, patient.follow(patient.examine(f"--lost={second.name}", at=staying)["lost"]))
    patient.follow(patient.wait_for("learner")["learner"])
    (add,) = re.findall("`([^`]* member add [^`]*)`", lost["advice"])
    patient.members.append(first)
    patient.join(first, patient.run_line(add))
    patient.follow(patient.wait_for("learner")["learner"])
    assert_recovers(patient)


@follows("open-files")
def test_file_descriptors_run_out_etcd_12603(start):
    program = PROGRAMS["etcd"]()
    patient = start(1, program=("prlimit", "--nofile=1024", *program))
    (member,) = patient.members
    with ExitStack() as leaked:
        for _ in range(830):
            leaked.enter_context(socket.create_connection(("127.0.0.1", int(member.url.rpartition(":")[2]))))
        assert "1024" in patient.wait_for("open-files")["open-files"]["evidence"][0]
    assert_recovers(patient)


def test_members_that_are_far_apart_get_the_advised_timeouts(start):
    patient = start(3, "--heartbeat-interval=300", "--election-timeout=3000", links=True)
    for member in patient.members:
        member.link.delay_seconds = 0.15
    patient.restart(*patient.members)
    term = patient.status(patient.members[0]).term
    patient.client.put("works", "1")
    assert set(patient.examine("--sample=4s")["findings"]) <= {"slow-peers"}
    assert patient.status(patient.members[0]).term == term


# Quota --------------------------------------------------------------------------------------
def test_nothing_compacts_shakenfist_127(start):
    patient = start(3, *SMALL)
    with pytest.raises(NoSpaceError):  # noqa: PT012
        while True:
            patient.client.put("/sf/node/sf-3", incompressible(50_000))
    assert patient.run("du").out.decode().splitlines()[1].endswith("/sf/")
    patient.follow(patient.wait_for("alarm-nospace")["alarm-nospace"])
    for member in patient.members:
        member.flags.append("--auto-compaction-retention=1h")
    patient.restart(*patient.members)
    assert_recovers(patient)
    patient.client.put("works", "again")


def test_events_fill_the_database_and_expire_kops_4005(start):
    patient = start(3, "--quota-backend-bytes=130000000", "--backend-batch-interval=10ms")
    patient.client.put("/registry/namespaces/shop", stored("Namespace", "", "shop"))
    leases = [int(patient.client.leases.grant(3600)) for _ in range(20)]
    with pytest.raises(NoSpaceError):  # noqa: PT012
        for number in range(10_000):
            patient.client.put(f"/registry/events/shop/{number}", bytes(100_000), lease=leases[number % 20])
    for lease in leases:
        patient.client.leases.revoke(lease)
    shown = patient.run("du", "--command-timeout=1m").out.decode()
    assert re.fullmatch(r" +0 +0 B +1\d\d MB .* /registry/events/", shown.splitlines()[1]), shown
    for line in re.findall(r"^ +(etcdctl-py .*)", shown, re.MULTILINE):
        patient.run_line(line)
    assert_recovers(patient)
    patient.client.put("works", "again")


@pytest.mark.parametrize("tool", ["doctor", "du"])
def test_a_member_that_compacts_slowly_is_not_defragmented_too_early(start, tool):
    patient = start(3, *SMALL)
    quick, _, slow = patient.members
    slow.flags.append("--experimental-compaction-batch-limit=1")
    patient.restart(slow)
    with pytest.raises(NoSpaceError):  # noqa: PT012
        while True:
            patient.client.put("k", bytes(10_000))
    shown = patient.run(tool, at=[quick.url]).out.decode()
    for line in re.findall(r"^ +(etcdctl-py .*)", shown, re.MULTILINE):
        patient.run_line(line)
    assert patient.status(slow).db_size < 200_000


def test_an_alarm_on_an_empty_database_bitnami_charts_16615(start):
    patient = start(3)
    past = patient.client.put("k", "1").revision
    patient.client.put("k", "2")
    patient.client.call(rpcs.ALARM, pb.AlarmRequest(action="ACTIVATE", memberID=1, alarm="NOSPACE"))
    patient.follow(patient.wait_for("alarm-nospace")["alarm-nospace"])
    assert_recovers(patient)
    assert patient.client.get("k", revision=past).text == "1"


def test_the_disk_has_no_space_to_defragment_etcd_18810(start, tmp_path):
    with mounted_disk(tmp_path / "n1", 160_000_000) as disk:
        patient = start(1, *SMALL)
        with pytest.raises(NoSpaceError):  # noqa: PT012
            for number in range(1000):
                patient.client.put(f"/app/{number % 60}", bytes(50_000))
        fill(disk, 1_000_000)
        found = patient.wait_for("alarm-nospace")["alarm-nospace"]
        compaction, defrag, disarm = found["commands"]
        patient.run_line(compaction)
        refused = patient.run(*defrag.split()[2:])
        assert refused.code
        assert "disk" in refused.error_text.partition("no space left on device")[2], "our hint follows"
        in_use_bytes = patient.status(patient.members[0]).db_size_in_use
        os.truncate(disk / "filler", (disk / "filler").stat().st_size - in_use_bytes)
        patient.run_line(defrag)
        patient.run_line(disarm)
        assert_recovers(patient)
        patient.client.put("works", "again")


# Clients ------------------------------------------------------------------------------------
def channel_to(member):
    """Returns a connection of another client than ours."""
    return grpc.insecure_channel(member.url.partition("://")[2], [("grpc.max_receive_message_length", -1)])


@follows("many-watches")
def test_a_client_never_cancels_its_watches_etcd_11350(start):
    patient = start(1)
    count = 100_000
    requests = (pb.WatchRequest(create_request=pb.WatchCreateRequest(key=b"%d" % n)) for n in range(count))
    with channel_to(patient.members[0]) as channel:
        responses = channel.stream_stream(rpcs.WATCH.path, pb.WatchRequest.SerializeToString)(requests)
        for _ in range(count):
            next(responses)
        assert f"{count:,}" in patient.wait_for("many-watches")["many-watches"]["evidence"][0]
    assert_recovers(patient)


@follows("lease-backlog")
def test_leases_expire_faster_than_they_are_revoked_etcd_12105(start):
    patient = start(1)
    end = time.monotonic() + 30
    with channel_to(patient.members[0]) as channel:
        grant = channel.unary_unary(rpcs.LEASE_GRANT.path, pb.LeaseGrantRequest.SerializeToString)
        for _ in range(50):
            request = pb.LeaseGrantRequest(TTL=max(int(end - time.monotonic()), 1))
            for granted in [grant.future(request) for _ in range(500)]:
                granted.result()
    flags = ["--sample=2s", "--command-timeout=20s"]
    patient.wait_for("lease-backlog", flags=flags, patience_seconds=90)
    until(lambda: not patient.client.call(rpcs.LEASE_LEASES, pb.LeaseLeasesRequest()).leases, "no lease", 90)
    assert_clean(patient, *flags)


@follows("large-reads")
def test_clients_list_all_pods_again_and_again_kubernetes_34709(start):
    patient = start(1)
    (member,) = patient.members
    patient.client.put("/registry/namespaces/shop", stored("Namespace", "", "shop"))
    for batch in range(800):
        puts = [
            pb.PutRequest(key=b"/registry/pods/shop/%d-%d" % (batch, n), value=bytes(200)) for n in range(125)
        ]
        patient.client.call(rpcs.TXN, pb.TxnRequest(success=[pb.RequestOp(request_put=put) for put in puts]))
    request = pb.RangeRequest(key=b"/registry/pods/", range_end=b"/registry/pods0")
    stop, flags = threading.Event(), ["--sample=3s", "--command-timeout=30s"]

    def read():
        with channel_to(member) as channel:
            while not stop.is_set():
                channel.unary_unary(rpcs.RANGE.path)(request.SerializeToString())

    with ThreadPoolExecutor() as pool, ExitStack() as stack:
        stack.callback(stop.set)
        readers = [pool.submit(read) for _ in range(4)]
        found = patient.wait_for("large-reads", flags=flags)["large-reads"]
        assert re.search("took too long.*/registry/pods/", member.log_file.read_text())
        request.limit = 500
        assert patient.follow(found).splitlines()[1].endswith("/registry/pods/")
        patient.wait_for(flags=flags)
        assert not any(reader.done() for reader in readers)


@follows("overloaded")
def test_a_controller_floods_a_member_of_miniraft(start):
    patient = start(1, program=PROGRAMS["miniraft"]())
    (member,) = patient.members
    for batch in range(4):
        puts = [pb.RequestOp(request_put={"key": b"k%d-%d" % (batch, n)}) for n in range(100)]
        patient.client.call(rpcs.TXN, pb.TxnRequest(success=puts))
    sorted_list = pb.RangeRequest(key=b"k", range_end=b"l", sort_target="VALUE", sort_order="DESCEND")
    request, flags = sorted_list.SerializeToString(), ["--sample=3s"]
    with channel_to(member) as channel:
        calls = [channel.unary_unary(rpcs.RANGE.path).future(request) for _ in range(30_000)]
        patient.wait_for("overloaded", flags=flags)
        assert re.search(r'"heaviest-client": ?"127.0.0.1:', member.log_file.read_text())
        for call in calls:
            call.cancel()
        patient.wait_for(flags=flags)


# Files --------------------------------------------------------------------------------------
def rescue_as_doctor_says(patient):
    """Runs `rescue` and its commands, and checks that the member then serves all keys. Returns the report."""
    (member,) = patient.members
    member.start()
    assert member.process.wait(60)
    assert "'miniraft rescue DATA-DIR'" in patient.wait_for("bad-endpoint")["bad-endpoint"]["advice"]
    command = [*MINIRAFT, "rescue", member.data, "--output=rescued.db", "--lost=all"]
    report = json.loads(subprocess.check_output([*command, "-w", "json"], timeout=120))
    (restore,) = steps_of(report, "restore")
    lines = restore["commands"]
    path = f"{real_binary('etcdutl').parent}:{sysconfig.get_path('scripts')}:{os.environ['PATH']}"
    subprocess.run(["/bin/sh", "-ec", "\n".join(lines)], cwd=member.data, env={"PATH": path}, check=True)
    patient.restart(member)
    assert len(patient.client.get_range(prefix("k"))) == 300
    assert_recovers(patient)
    return str(report)


def write_and_lose_power(patient):
    (member,) = patient.members
    for number in range(300):
        patient.client.put(f"k{number}", bytes(500))
    patient.client.maintenance.defragment()  # commits the database
    member.kill()
    return member.data / "member/snap/db"


def test_a_page_points_beyond_the_file_etcd_10722(start):
    patient = start(1, "--snapshot-count=50")
    file = write_and_lose_power(patient)
    content = bytearray(file.read_bytes())
    for page in range(0, len(content), 4096):
        if content[page + 8 : page + 10] == b"\1\0":  # a branch, whose first child is at byte 24
            content[page + 24 : page + 32] = b"noise..."
    file.write_bytes(content)
    assert "bucket key" in rescue_as_doctor_says(patient)


def test_the_database_is_older_than_the_snapshot_etcd_12492(start):
    patient = start(1, "--snapshot-count=50")
    patient.client.put("early", "")
    patient.client.maintenance.defragment()
    old = (patient.members[0].data / "member/snap/db").read_bytes()
    write_and_lose_power(patient).write_bytes(old)
    assert "too old" in rescue_as_doctor_says(patient)


# Certificates -------------------------------------------------------------------------------
def test_all_certificates_have_expired_etcd_15740(secured):
    patient, directory = secured
    for member in patient.members:
        issue_again(directory, f"{member.name}-server", "ca", days_left=-1)
        issue_again(directory, f"{member.name}-peer", "peer-ca", days_left=-1)
    found = patient.examine()["findings"]
    assert "expired" in found["certificate-expiry"]["evidence"][0]
    make_certificates("--renew", f"--out={directory}", "--member=n1", "--member=n2", "--member=n3")
    assert_recovers(patient)


@follows("gateway-certificate")
def test_a_server_certificate_lacks_client_auth_etcd_9785(secured):
    patient, directory = secured
    first = patient.members[0]
    issue_again(directory, "n1-server", "ca", usages=[SERVER])
    patient.restart(first)
    (evidence,) = patient.wait_for("gateway-certificate")["gateway-certificate"]["evidence"]
    assert evidence.startswith(first.url)
    assert "incompatible key usage" in first.log_file.read_text()
    issue_again(directory, "n1-server", "ca", usages=[SERVER, CLIENT])
    patient.restart(first)
    assert_recovers(patient)


def test_a_ca_that_expires_is_renewed_with_its_key(secured):
    patient, directory = secured
    issue_again(directory, "ca", "ca", days_left=10)
    (evidence,) = patient.wait_for("certificate-expiry")["certificate-expiry"]["evidence"]
    assert str(directory / "ca.crt") in evidence
    issue_again(directory, "ca", "ca")
    patient.restart(*patient.members)
    assert_recovers(patient)


def test_a_new_ca_is_trusted_only_after_a_restart_etcd_11555(secured, tmp_path):
    """The steps are those of "Rotate the authority" in docs/operating/certificates.md."""
    patient, directory = secured
    new = tmp_path / "new"
    make_certificates(f"--out={new}", "--member=n1", "--member=n2", "--member=n3")

    def restart_each():
        for member in patient.members:
            member.kill()
            member.start()
            until(lambda writer=member: patient.run("put", "a", "b", at=[writer.url]).code == 0, "a write")

    for name in ("ca.crt", "peer-ca.crt"):
        (directory / name).write_text((directory / name).read_text() + (new / name).read_text())
    flags, patient.flags = (
        patient.flags,
        [flag.replace(f"{directory}/client", f"{new}/client") for flag in patient.flags],
    )
    early = patient.run("doctor", "--sample=0s").out.decode()
    assert "--peer-trusted-ca-file" in early
    patient.flags = flags
    restart_each()
    for file in (*new.glob("n?-*"), *new.glob("client.*")):
        shutil.copy(file, directory)
    assert_clean(patient)
    for file in new.glob("*ca.*"):
        shutil.copy(file, directory)
    restart_each()
    patient.wait_for()


# Backups ------------------------------------------------------------------------------------
@pytest.mark.parametrize("kind", ["etcd", "etcd-3.4"])
def test_a_backup_is_restored_as_the_page_says(start, kind):
    patient = start(3, program=PROGRAMS[kind]())
    revision = patient.client.put("kept", "1").revision
    assert patient.run("backup", "backups").code == 0
    (backup,) = Path("backups").iterdir()
    computing = recipe("recovery.md", "date +%s")
    bump = subprocess.check_output(["/bin/sh", "-c", computing], text=True).strip()
    line = recipe("recovery.md", 'etcdutl snapshot restore "$BACKUP"').replace("NUMBER", bump)
    if kind == "etcd":
        line = line.replace("etcdutl", str(real_binary("etcdutl")), 1)
    else:
        line = line.replace(f"--bump-revision {bump} --mark-compacted", "")
        line = line.replace("etcdutl", str(real_binary("etcdctl", old=True)), 1)
    for member in patient.members:
        member.kill()
        member.data.rename(f"{member.data}.old")
    everyone = ",".join(f"{member.name}={member.peer_url}" for member in patient.members)
    for member in patient.members:
        own = {"BACKUP": backup, "DATA_DIR": member.data, "NAME": member.name, "PEER_URL": member.peer_url}
        shared = {"ALL": everyone, "TOKEN": "a-new-one"}
        subprocess.run(["/bin/sh", "-c", line], env=own | shared, check=True, timeout=60)
        member.start()
    found = until(lambda: patient.run("get", "kept", "--print-value-only").out, "the restored cluster")
    assert (found, patient.client.put("next", "").revision > revision) == (b"1\n", True)
    patient.wait_for()
