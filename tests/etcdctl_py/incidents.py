"""Incidents on the real etcd, ended by following our advice to the letter. Too long for `make test-all`:

    pytest tests/etcdctl_py/incidents.py

A test whose name ends with a project and a number recreates the cause of that public report.
"""

import re
import shutil
import socket
import subprocess
from contextlib import ExitStack
from pathlib import Path

import pytest

from miniraft.client import NoSpaceError, rpcs
from miniraft.client import messages as pb
from tests.support.doctor import (
    Patient,
    assert_clean,
    assert_recovers,
    follows,
    issue_again,
    make_certificates,
)
from tests.support.free_ports import free_port
from tests.support.real_etcd import real_binary
from tests.support.server_under_test import PROGRAMS
from tests.support.stored_objects import stored
from tests.support.values import incompressible
from tests.support.waiting import until

pytestmark = [pytest.mark.slow, pytest.mark.programs]

SMALL = ("--quota-backend-bytes=8000000", "--backend-batch-interval=10ms")


@pytest.fixture
def start(tmp_path, monkeypatch):
    """Returns a function that starts a cluster of the real etcd."""
    monkeypatch.chdir(tmp_path)
    with ExitStack() as stack:
        yield lambda count, *flags, program=None, **more: stack.enter_context(
            Patient(tmp_path, program or PROGRAMS["etcd"](), count, *flags, **more)
        )


@pytest.fixture
def secured(start, tmp_path):
    folder = tmp_path / "certificates"
    make_certificates(f"--out={folder}", "--member=n1", "--member=n2", "--member=n3")
    return start(3, certificates=folder), folder


def replace(patient, member, finding):
    patient.join(member, patient.follow(patient.give_up(finding)))
    patient.follow(patient.wait_for("learner")["learner"])
    assert_recovers(patient)


def restart_once_with_force(patient, member):
    member.flags.append("--force-new-cluster")
    patient.restart(member)
    member.flags.pop()
    patient.restart(member)


# Members ------------------------------------------------------------------------------------
def test_a_second_member_never_starts_etcd_3505(start):
    patient = start(1)
    patient.client.put("kept", "1")
    patient.client.cluster.add([f"http://127.0.0.1:{free_port()}"])
    found = patient.wait_for("no-leader", "never-started")
    assert "Removing it needs a leader" in found["never-started"]["advice"]
    assert "n1, and restart it once with --force-new-cluster" in found["no-leader"]["advice"]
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
    assert "If it exits, its log says why" in found["advice"]
    replace(patient, wiped, found)


def test_a_member_has_formed_a_cluster_of_its_own_etcd_11562(start):
    patient = start(3)
    stray = patient.by_role()[-1]
    stray.kill()
    shutil.rmtree(stray.data)
    stray.flags.append(f"--initial-cluster={stray.name}={stray.peer_url}")
    patient.restart(stray)
    others = [one.url for one in patient.members if one is not stray]
    found = patient.wait_for("unreachable", "no-spare", at=others)["unreachable"]
    assert "a member of another cluster" in found["evidence"][0]
    assert "formed a cluster of its own" in found["advice"]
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
    (update,) = re.findall("'(member update .*)URL'", patient.wait_for("peer-url")["peer-url"]["advice"])
    patient.run_line(f"etcdctl-py --endpoints={moved.url} {update}{url}")
    assert_recovers(patient)


def test_two_of_five_members_are_lost(start):
    patient = start(5)
    *staying, first, second = patient.by_role()
    first.kill()
    second.kill()
    patient.members.remove(first)
    patient.members.remove(second)
    patient.wait_for("unreachable", "no-spare")
    lost = patient.examine(f"--lost={first.name}")["lost"]
    assert f"Adding it is refused until {second.name} can vote" in lost["advice"]
    patient.follow(lost)
    patient.members.append(second)
    staying = [one.url for one in staying]
    patient.join(second, patient.follow(patient.examine(f"--lost={second.name}", at=staying)["lost"]))
    patient.follow(patient.wait_for("learner")["learner"])
    (add,) = re.findall("Then run `(.*?)`", lost["advice"])
    patient.members.append(first)
    patient.join(first, patient.run_line(f"etcdctl-py --endpoints={','.join(staying)} {add}"))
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
        assert "may have 1024" in patient.wait_for("open-files")["open-files"]["evidence"][0]
    assert_recovers(patient)


def test_members_that_are_far_apart_get_the_advised_timeouts(start):
    patient = start(3, "--heartbeat-interval=300", "--election-timeout=3000", links=True)
    for one in patient.members:
        one.link.delay_seconds = 0.15
    patient.restart(*patient.members)
    term = patient.status(patient.members[0]).term
    patient.client.put("works", "1")
    assert set(patient.examine("--sample=4s")["findings"]) <= {"slow-peers"}
    assert patient.status(patient.members[0]).term == term


# Room ---------------------------------------------------------------------------------------
def test_nothing_compacts_shakenfist_127(start):
    patient = start(3, *SMALL)
    with pytest.raises(NoSpaceError):  # noqa: PT012
        while True:
            patient.client.put("/sf/node/sf-3", incompressible(50_000))
    assert patient.run("du").out.decode().splitlines()[1].endswith("/sf/")
    patient.follow(patient.wait_for("alarm-nospace")["alarm-nospace"])
    for one in patient.members:
        one.flags.append("--auto-compaction-retention=1h")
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
    for line in shown.partition("at the cost of all history:\n")[2].splitlines():
        patient.run_line(line)
    assert_recovers(patient)
    patient.client.put("works", "again")


def test_an_alarm_on_an_empty_database_bitnami_charts_16615(start):
    patient = start(3)
    past = patient.client.put("k", "1").revision
    patient.client.put("k", "2")
    patient.client.call(rpcs.ALARM, pb.AlarmRequest(action="ACTIVATE", memberID=1, alarm="NOSPACE"))
    patient.follow(patient.wait_for("alarm-nospace")["alarm-nospace"])
    assert_recovers(patient)
    assert patient.client.get("k", revision=past).text == "1"


# Certificates -------------------------------------------------------------------------------
def test_all_certificates_have_expired_etcd_15740(secured):
    patient, folder = secured
    for one in patient.members:
        issue_again(folder, f"{one.name}-server", "ca", days_left=-1)
        issue_again(folder, f"{one.name}-peer", "peer-ca", days_left=-1)
    found = patient.examine()["findings"]
    assert "expired" in found["certificate-expiry"]["evidence"][0]
    make_certificates("--renew", f"--out={folder}", "--member=n1", "--member=n2", "--member=n3")
    assert_recovers(patient)


def test_an_authority_that_expires_is_renewed_with_its_key(secured):
    patient, folder = secured
    issue_again(folder, "ca", "ca", days_left=10)
    advice = patient.wait_for("certificate-expiry")["certificate-expiry"]["advice"]
    assert ("with its old key" in advice, "restart the members one at a time" in advice) == (True, True)
    issue_again(folder, "ca", "ca")
    patient.restart(*patient.members)
    assert_recovers(patient)


def test_a_new_authority_is_trusted_only_after_a_restart_etcd_11555(secured, tmp_path):
    """The steps are those of "Rotate the authority" in docs/certificates.md."""
    patient, folder = secured
    new = tmp_path / "new"
    make_certificates(f"--out={new}", "--member=n1", "--member=n2", "--member=n3")

    def restart_each():
        for one in patient.members:
            one.kill()
            one.start()
            until(lambda one=one: patient.run("put", "a", "b", at=[one.url]).code == 0, "a write")

    for name in ("ca.crt", "peer-ca.crt"):
        (folder / name).write_text((folder / name).read_text() + (new / name).read_text())
    flags, patient.flags = (
        patient.flags,
        [flag.replace(f"{folder}/client", f"{new}/client") for flag in patient.flags],
    )
    early = patient.run("doctor", "--sample=0s").out.decode()
    assert "only when it starts" in " ".join(early.split())
    patient.flags = flags
    restart_each()
    for file in (*new.glob("n?-*"), *new.glob("client.*")):
        shutil.copy(file, folder)
    assert_clean(patient)
    for file in new.glob("*ca.*"):
        shutil.copy(file, folder)
    restart_each()
    patient.wait_for()


# Backups ------------------------------------------------------------------------------------
@pytest.mark.parametrize("kind", ["etcd", "etcd-3.4"])
def test_a_backup_is_restored_as_the_page_says(start, kind):
    patient = start(3, program=PROGRAMS[kind]())
    revision = patient.client.put("kept", "1").revision
    assert patient.run("backup", "backups").code == 0
    (backup,) = Path("backups").iterdir()
    page = (Path(__file__).parents[2] / "docs/backups.md").read_text()
    (line,) = re.findall(r"^etcdutl snapshot restore(?:.*\\\n)*.*", page, re.MULTILINE)
    if kind == "etcd":
        line = line.replace("etcdutl", str(real_binary("etcdutl")), 1)
        line += " --bump-revision 1000000000 --mark-compacted"
    else:
        line = line.replace("etcdutl", str(real_binary("etcdctl", old=True)), 1)
    for one in patient.members:
        one.kill()
        one.data.rename(f"{one.data}.old")
    everyone = ",".join(f"{one.name}={one.peer_url}" for one in patient.members)
    for one in patient.members:
        own = {"BACKUP": backup, "DATA_DIR": one.data, "NAME": one.name, "PEER_URL": one.peer_url}
        subprocess.run(["/bin/sh", "-c", line], env=own | {"ALL": everyone}, check=True, timeout=60)
        one.start()
    found = until(lambda: patient.run("get", "kept", "--print-value-only").out, "the restored cluster")
    assert (found, patient.client.put("next", "").revision > revision) == (b"1\n", True)
    patient.wait_for()
