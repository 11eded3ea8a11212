"""`doctor` on real clusters: each finding is produced, and its remedy leads to a clean report.

A test waits until the cluster is in the state that it has caused. Slowness is always injected as a least
delay, so a loaded machine only adds to it.
"""

import re
import shutil
import signal
import sys
import threading
import time
from contextlib import contextmanager
from types import SimpleNamespace

import pytest

from miniraft.client import NoSpaceError, rpcs
from miniraft.client import messages as pb
from tests.certs.files import damage
from tests.support.doctor import (
    NO_SYNC,
    FaultyCluster,
    assert_clean,
    assert_recovers,
    change_stored_value,
    follows,
    force_new_cluster_out_of_sight,
    issue_again,
    make_certificates,
)
from tests.support.etcdctl import run_ours
from tests.support.free_ports import free_port
from tests.support.patience import PATIENCE_SECONDS
from tests.support.processes import MINIRAFT, launch
from tests.support.requirements import require
from tests.support.server_under_test import PROGRAMS
from tests.support.values import incompressible
from tests.support.waiting import until

pytestmark = pytest.mark.slow

QUOTA_BYTES = 4_000_000
SMALL = (f"--quota-backend-bytes={QUOTA_BYTES}", "--backend-batch-interval=10ms")


@contextmanager
def writing(patient):
    stop = threading.Event()

    def write():
        while not stop.wait(0.005):
            patient.client.idempotent().put("busy", "x" * 100)

    thread = threading.Thread(target=write)
    thread.start()
    try:
        yield
    finally:
        stop.set()
        thread.join()


@pytest.fixture(scope="module")
def shared(program, tmp_path_factory):
    with FaultyCluster(tmp_path_factory.mktemp("three"), program, 3) as patient:
        yield patient


@pytest.fixture
def three(shared):
    """Three members that every test leaves healthy. Restarts keep its elections from adding up."""
    yield shared
    for member in shared.members:
        member.kill()
    for member in shared.members:
        member.start()
    shared.wait_serving()


@pytest.fixture(scope="module")
def single(program, tmp_path_factory):
    with FaultyCluster(tmp_path_factory.mktemp("one"), program, 1) as patient:
        yield patient


# Healthy ------------------------------------------------------------------------------------
def assert_clean_idle_and_busy(patient):
    before = patient.client.get_range("a").revision
    assert_clean(patient, at=[patient.members[-1].url])
    assert patient.client.get_range("a").revision == before
    with writing(patient):
        assert_clean(patient, "--sample=1s")
    assert patient.client.get_range("a").revision > before


def test_one_healthy_member(single):
    assert_clean_idle_and_busy(single)
    outcome = single.run("doctor", "--sample=0s")
    summary, verdict = outcome.out.decode().splitlines()
    assert "1 member, leader n1" in summary
    assert (outcome.code, verdict, outcome.err) == (0, "Nothing needs action.", b"")


def test_three_healthy_members(three):
    assert_clean_idle_and_busy(three)


def test_a_large_database_is_hashed_only_on_request(three, monkeypatch):
    monkeypatch.setattr("miniraft.tools.doctor.gathering.MAX_HASHED_BYTES", 1000)
    assert "give --hashes" in three.examine()["unchecked"][0]["why"]
    assert_clean(three, "--hashes")


@follows("even-count")
def test_five_healthy_members_and_then_an_even_count(program, tmp_path):
    with FaultyCluster(tmp_path, program, 5) as five:
        assert_clean_idle_and_busy(five)
        gone = five.by_role()[-1]
        gone.kill()
        five.members.remove(gone)
        lost = five.give_up(five.wait_for("unreachable")["unreachable"])  # four still have a spare
        five.run_line(lost["commands"][0])
        even = five.wait_for("even-count")["even-count"]
        assert not even["needs_action"]
        (add,) = re.findall("`(.*)URL`", even["advice"])
        five.members.append(gone)
        five.join(gone, five.run_line(add.replace("NAME", gone.name) + gone.peer_url))
        five.follow(five.wait_for("learner")["learner"])
        five.wait_for()


# Members ------------------------------------------------------------------------------------
@follows("unreachable", "no-spare", "learner")
def test_a_lost_member_is_replaced_step_by_step(three):
    lost = three.by_role()[-1]
    lost.kill()
    found = three.wait_for("unreachable", "no-spare")
    assert lost.name in found["unreachable"]["sentence"]
    assert "connection refused" in found["unreachable"]["evidence"][0]
    text = three.run("doctor", "--sample=0s").out.decode()
    assert f"Problem: Member {lost.name} does not answer." in text
    assert text.endswith("\n1 problem to fix.\n")
    assert found["unreachable"]["advice"].startswith("Start the member again")
    assert "member remove" not in text
    printed = three.follow(three.give_up(found["unreachable"]))
    three.wait_for("never-started", at=[member.url for member in three.members if member is not lost])
    three.join(lost, printed)
    learner = three.wait_for("learner")["learner"]
    assert learner["needs_action"]
    assert "a learner does not list them" in str(three.examine(at=[lost.url])["unchecked"])
    three.follow(learner)
    assert_recovers(three)


@follows("never-started")
def test_a_member_that_never_started_is_removed(three):
    url = three.members[0].url
    three.run_line(f"etcdctl-py --endpoints={url} member add n4 --peer-urls=http://127.0.0.1:{free_port()}")
    three.follow(three.give_up(three.wait_for("never-started", "no-spare")["never-started"]))
    assert_recovers(three)


def test_a_member_that_hangs(three):
    hanging = three.by_role()[-1]
    hanging.process.send_signal(signal.SIGSTOP)
    assert "does not answer" in three.wait_for("unreachable", "no-spare")["unreachable"]["evidence"][0]
    hanging.process.send_signal(signal.SIGCONT)
    three.restart(*three.members)  # its round trips were slow meanwhile
    assert_recovers(three)


@follows("no-leader")
def test_no_leader(three):
    for member in three.members[1:]:
        member.kill()
    found = three.wait_for("no-leader", "unreachable")
    assert found["no-leader"]["advice"].startswith("Start n2 and n3.")
    assert not found["unreachable"]["commands"], "without a majority they would fail"
    three.members[0].kill()
    three.members[0].start()
    alone = [three.members[0].url]
    until(lambda: "start the others too" in str(three.wait_for("bad-endpoint", at=alone)), "n1 to listen")
    for member in three.members[1:]:
        member.start()
    assert_recovers(three)


@follows("different-clusters", "bad-endpoint")
def test_endpoints_of_another_cluster_and_of_none(three, single):
    urls = [member.url for member in three.members]
    for name, stranger in (
        ("different-clusters", single.members[0].url),
        ("bad-endpoint", f"http://127.0.0.1:{free_port()}"),
    ):
        found = three.examine(at=[stranger, *urls])["findings"]
        assert list(found) == [name]
        assert stranger in str(found[name])
        assert three.follow(found[name]).endswith("Nothing needs action.\n")
    assert_clean(three)


@follows("split")
@pytest.mark.parametrize("name", ["etcd"])
def test_two_leaders_under_one_cluster_id(name, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    with FaultyCluster(tmp_path, PROGRAMS[name](), 3) as patient:
        forced = force_new_cluster_out_of_sight(patient)
        others = patient.members[1:]
        patient.client.at(forced.url).put("only", "on the new side")
        patient.client.at(others[0].url).put("only", "on the old side")
        assert list(patient.examine(at=[others[0].url])["findings"]) == ["split"]
        assert "the cluster has split" in patient.run("backup", "backups").last_error
        patient.follow(patient.wait_for("split")["split"])
        assert b"on the new side" in (tmp_path / "side-1.db").read_bytes()
        assert b"on the old side" in (tmp_path / "side-2.db").read_bytes()
        for member in others:
            member.kill()
        del forced.flags[-2:]
        patient.restart(forced)
        assert_clean(patient, at=[forced.url])


@follows("slow-peers", "lagging")
def test_a_member_that_lags_and_slow_peers(program, tmp_path):
    with FaultyCluster(tmp_path, program, 3, "--election-timeout=3000", "--pre-vote", links=True) as patient:
        for member in patient.members:
            member.link.delay_seconds = 0.3
        # etcd times its peers every 30 s.
        patient.wait_for("slow-peers", flags=["--sample=4s", "--command-timeout=20s"], patience_seconds=240)
        for member in patient.members:
            member.link.delay_seconds = 0
        patient.restart(*patient.members)
        assert_recovers(patient)

        behind = patient.by_role()[-1]
        with held_back(patient, behind):
            found = patient.wait_for("lagging", "no-spare")["lagging"]
            assert f"{behind.name} is cut off from the leader" in found["sentence"]


def test_a_member_that_lags_although_it_has_a_leader(program, tmp_path):
    patient = FaultyCluster(tmp_path, program, 3, "--pre-vote", links=True)
    first, _, behind = patient.members
    behind.flags.append("--election-timeout=50000")  # the longest: it goes on following a silent leader
    with patient:
        patient.client.cluster.move_leader(patient.status(first).member_id)
        patient.wait_serving()
        with held_back(patient, behind):
            assert "n3 lags behind the others" in patient.wait_for("lagging")["lagging"]["sentence"]


@contextmanager
def held_back(patient, behind):
    """A follower misses a write. Afterwards the network is healed, and the report must become clean."""
    other = next(member for member in patient.members if member is not behind)
    caller = b"X-Server-From: %x" % patient.status(behind).member_id  # etcd fetches its messages
    for peer in patient.members:
        peer.link.holds = lambda first, end=peer: end is behind or caller in first
    patient.client.at(other.url).idempotent().put("missed", "it")
    yield
    for peer in patient.members:
        peer.link.holds = lambda _: False
    patient.restart(*patient.members)  # the held round trips were slow
    assert_recovers(patient)


@follows("frequent-elections")
def test_frequent_elections(three):
    for _ in range(6):
        three.client.cluster.move_leader(three.status(three.by_role()[1]).member_id)
    found = three.wait_for("frequent-elections")["frequent-elections"]
    assert found["needs_action"]
    assert "restart the members one by one with a longer --election-timeout" in found["advice"]
    for member in three.members:
        member.flags.append("--election-timeout=1500")
    three.restart(*three.members)
    assert_recovers(three)
    for member in three.members:
        member.flags.pop()


def move_to_a_quick_disk(patient, member, program):
    member.kill()
    moved = member.data.rename(member.data.with_name("ssd"))
    member.program = program
    member.flags += [NO_SYNC, f"--data-dir={moved}"]
    patient.restart(member)


def with_slow_syncs(program, delay_ms):
    require(shutil.which("strace") is not None, "strace", "install the package strace")
    return (
        *("strace", "-D", "-f", "--seccomp-bpf", "-o", "/dev/null", "-e", "trace=fdatasync"),
        *("-e", f"inject=fdatasync:delay_enter={1000 * delay_ms}"),
        *program,
    )


@pytest.mark.programs
@follows("disk-stalls")
def test_a_disk_that_has_stalled(program, tmp_path, monkeypatch):
    monkeypatch.setattr("miniraft.tools.doctor.checks.speed._FREQUENT", 2)  # as if quick syncs lay in between
    flags = ("--backend-batch-interval=1h",)  # only the log is synced
    with FaultyCluster(tmp_path, with_slow_syncs(program, 520), 1, *flags, syncs=True) as patient:
        for _ in range(10):
            patient.client.put("k", "")
        found = patient.wait_for("disk-stalls")["disk-stalls"]
        assert found["needs_action"]
        assert "move its whole data directory" in found["advice"]
        move_to_a_quick_disk(patient, patient.members[0], program)
        assert patient.client.get("k").version == 10
        assert_recovers(patient)


@pytest.mark.programs
@follows("slow-disk")
def test_a_slow_disk(program, tmp_path):
    delayed = with_slow_syncs(program, 100)
    with FaultyCluster(tmp_path, program, 3) as patient:
        slow = patient.members[0]
        slow.program = delayed
        slow.flags.remove(NO_SYNC)
        patient.restart(slow)
        patient.client.cluster.move_leader(patient.status(slow).member_id)
        with writing(patient):
            found = patient.wait_for("slow-disk", flags=["--sample=2s", "--command-timeout=20s"])["slow-disk"]
        assert "n1" in found["sentence"]
        patient.follow(found)
        assert patient.by_role()[0] is not slow
        move_to_a_quick_disk(patient, slow, program)
        assert_recovers(patient)


@follows("mixed-versions")
def test_mixed_versions(program, tmp_path):
    patient = FaultyCluster(tmp_path, program, 3)
    old = patient.members[0]
    if program == MINIRAFT:
        start = "miniraft.common.version.RELEASE = '0.1.0'; runpy.run_module('miniraft', {}, '__main__')"
        old.program = (sys.executable, "-c", f"import runpy, miniraft.common.version; {start}")
    else:
        old.program = PROGRAMS["etcd-3.4"]()
    with patient:
        found = patient.wait_for("mixed-versions")["mixed-versions"]
        assert found["needs_action"]
        assert found["evidence"][0].startswith(("n1: 3.4.", "n1: miniraft 0.1.0"))
        assert "upgrade or the rollback" in found["advice"], "doctor cannot know which version is wanted"
        old.program = program
        patient.restart(old)
        assert_recovers(patient)


# Data ---------------------------------------------------------------------------------------
def fill(patient, share):
    """Rewrites one key until every member's file has this share of the quota."""
    while min(patient.status(member).db_size for member in patient.members) < share * QUOTA_BYTES:
        patient.client.put("large", incompressible(50_000))


@pytest.fixture
def small(program, tmp_path):
    with FaultyCluster(tmp_path, program, 3, *SMALL) as patient:
        yield patient


@follows("fragmentation", "quota", "alarm-nospace")
def test_fragmentation_a_nearly_full_quota_and_its_alarm(small):
    fill(small, 0.3)
    small.client.compact(small.client.delete("large").revision, physical=True)

    def all_have_free_space():  # the databases count pages as free only after further commits
        small.client.put("a", "b")
        return all(status.db_size_in_use < QUOTA_BYTES / 10 for status in map(small.status, small.members))

    until(all_have_free_space, "free space")
    found = small.wait_for("fragmentation")["fragmentation"]
    assert not found["needs_action"]
    small.follow(found)
    assert_recovers(small)

    fill(small, 0.8)
    small.follow(small.wait_for("quota")["quota"])
    assert_recovers(small)

    with pytest.raises(NoSpaceError):
        fill(small, 2)
    small.follow(small.wait_for("alarm-nospace")["alarm-nospace"])
    assert_recovers(small)
    small.client.put("writes", "work again")


@follows("compaction-off")
def test_compaction_off(single, monkeypatch):
    monkeypatch.setattr(
        "miniraft.tools.doctor.checks.data._LONG_HISTORY_REVISIONS", 50
    )  # saves 10,000 writes
    for _ in range(60):
        single.client.put("k", "")
    found = single.examine()["findings"]
    assert list(found) == ["compaction-off"]
    assert not found["compaction-off"]["needs_action"], "the quota is far away"
    single.follow(found["compaction-off"])
    assert_clean(single)

    for _ in range(60):
        single.client.put("k", "")
    assert_clean(single)  # as between two compactions
    tomorrow = SimpleNamespace(time=lambda: time.time() + 25 * 3600)
    monkeypatch.setattr("miniraft.tools.doctor.gathering.time", tomorrow)
    found = single.examine()["findings"]["compaction-off"]
    assert found["evidence"][1].startswith("the last compaction was at revision ")
    single.follow(found)
    assert_clean(single)


@follows("hashes-differ", "alarm-corrupt")
def test_hashes_that_differ_and_their_alarm(three, tmp_path):
    three.client.put("account", "balance: 100")
    three.client.put("later", "write")
    odd = three.by_role()[-1]
    three.client.at(odd.url).maintenance.defragment()  # commits the database
    odd_id = three.status(odd).member_id
    odd.kill()
    change_stored_value(odd, b"balance: 100", b"balance: 999")
    three.restart(odd)
    assert three.examine("--hashes=false")["findings"] == {}
    differing = three.wait_for("hashes-differ")["hashes-differ"]
    assert odd.name in [line.partition(":")[0] for line in differing["evidence"]]
    assert ("#if-no-majority-agrees" in differing["advice"], differing["commands"]) == (True, [])

    three.client.call(rpcs.ALARM, pb.AlarmRequest(action="ACTIVATE", memberID=odd_id, alarm="CORRUPT"))
    found = three.wait_for("hashes-differ", "alarm-corrupt")
    assert not found["alarm-corrupt"]["commands"], "the member would serve its data again"
    # As the procedure says: save the member, decide, and replace it.
    saved = run_ours(
        f"--endpoints={odd.url}", "snapshot", "save", "--consistency=s", str(tmp_path / "odd.db")
    )
    assert saved.code == 0, saved.error_text
    odd.kill()
    found = three.wait_for("unreachable", "no-spare", "alarm-corrupt")
    printed = three.follow(three.give_up(found["unreachable"]))
    others = [member.url for member in three.members if member is not odd]
    three.follow(three.wait_for("alarm-corrupt", "never-started", at=others)["alarm-corrupt"])
    three.join(odd, printed)
    three.follow(three.wait_for("learner")["learner"])
    assert_recovers(three)
    assert three.client.at(odd.url).get("account").text == "balance: 100"


# TLS and users ------------------------------------------------------------------------------
@pytest.fixture(scope="module")
def secured(program, tmp_path_factory):
    """Three members with TLS and users, and the directory of their certificates."""
    directory = tmp_path_factory.mktemp("secured")
    certificates = directory / "my certificates"
    make_certificates(f"--out={certificates}", "--member=n1", "--member=n2", "--member=n3")
    with FaultyCluster(directory, program, 3, "--bcrypt-cost=4", certificates=certificates) as patient:
        for user in ("root", "ada"):
            patient.client.auth.add_user(user, "secret")
        patient.client.auth.grant_role("root", "root")
        patient.client.auth.enable()
        patient.flags.append("--user=root")
        patient.environment["ETCDCTL_PASSWORD"] = "secret"
        yield patient, certificates


@follows("certificate-expiry", "certificate-mismatch")
def test_certificates_that_expire_or_do_not_match(secured):
    patient, directory = secured
    assert_clean(patient)
    issue_again(directory, "n1-peer", "peer-ca", days_left=10.5)
    issue_again(directory, "n2-server", "ca", days_left=-3.5)
    issue_again(directory, "client", "ca", days_left=20.5)
    until(
        lambda: len(patient.wait_for("certificate-expiry")["certificate-expiry"]["evidence"]) == 3, "reloads"
    )
    found = patient.examine()["findings"]["certificate-expiry"]
    assert sorted(found["evidence"]) == [
        f"the client certificate {directory}/client.crt expires in 20 days",
        f"the peer certificate of n1 at {patient.members[0].peer_url} expires in 10 days",
        f"the server certificate of n2 at {patient.members[1].url} expired 3 days ago",
    ]
    patient.follow(found)
    assert_recovers(patient)

    issue_again(directory, "n3-server", "ca", host="elsewhere.test")
    found = patient.wait_for("certificate-mismatch")["certificate-mismatch"]
    assert "is for DNS:elsewhere.test" in found["evidence"][0]
    patient.follow(found)
    assert_recovers(patient)


def test_an_unreadable_certificate_is_named(secured, tmp_path):
    patient, directory = secured
    bundle = tmp_path / "bundle.crt"
    bundle.write_text((directory / "peer-ca.crt").read_text())
    bundle.write_text(
        damage(bundle, "name of an unknown type").read_text() + (directory / "ca.crt").read_text()
    )
    assert f"A certificate in {bundle}" in str(patient.examine(f"--cacert={bundle}")["unchecked"])


def test_a_member_with_another_ca(secured, tmp_path):
    patient, directory = secured
    make_certificates(f"--out={tmp_path}", "--member=n3")
    names = ("n3-server.crt", "n3-server.key")
    own = {name: (directory / name).read_bytes() for name in names}
    for name in names:
        (directory / name).write_bytes((tmp_path / name).read_bytes())
    found = patient.wait_for("certificate-mismatch")["certificate-mismatch"]
    assert found["evidence"][0].startswith(patient.members[2].url)
    for name in names:
        (directory / name).write_bytes(own[name])
    assert_recovers(patient)


def test_users(secured):
    patient, _ = secured
    flags = [f"--endpoints={patient.members[0].url}", *patient.flags[:-1], "doctor", "--sample=0s"]
    wrong = run_ours(*flags, "--user=root:guess")
    assert (wrong.code, wrong.out) == (2, b"")
    assert "authentication failed" in wrong.last_error
    plain = run_ours(*flags, "--user=ada:secret")
    if patient.members[0].program == MINIRAFT:
        assert plain.code == 0, plain
        assert b"Whether the members have the same data: etcdserver: permission denied" in plain.out
        asked = run_ours(*flags, "--user=ada:secret", "--hashes")
        assert (asked.code, b"Nothing needs action" in asked.out) == (3, False), asked
    else:
        assert "give --user=root" in plain.error_text

    patient.client.call(rpcs.ALARM, pb.AlarmRequest(action="ACTIVATE", memberID=1, alarm="NOSPACE"))
    found = patient.wait_for("alarm-nospace")["alarm-nospace"]
    assert "secret" not in str(found)
    patient.follow(found)
    assert_recovers(patient)

    for member in patient.members[1:]:
        member.kill()
    until(lambda: "no-leader" in patient.examine(timeout_seconds=1)["findings"], "no leader, and no login")
    for member in patient.members[1:]:
        member.start()
    assert_recovers(patient)


# Other servers ------------------------------------------------------------------------------
@pytest.mark.parametrize("name", ["etcd-3.4"])
def test_an_old_etcd(name, tmp_path):
    with FaultyCluster(tmp_path, PROGRAMS[name](), 3, *SMALL) as patient:
        assert_clean_idle_and_busy(patient)
        with pytest.raises(NoSpaceError):
            fill(patient, 2)
        patient.follow(patient.wait_for("alarm-nospace")["alarm-nospace"])
        assert_recovers(patient)


def test_metrics_on_another_port(program, tmp_path):
    patient = FaultyCluster(tmp_path, program, 1)
    (member,) = patient.members
    url = f"http://127.0.0.1:{member.spare_port}"
    member.flags += [
        f"--listen-client-http-urls=http://127.0.0.1:{free_port()}",
        f"--listen-metrics-urls={url}",
    ]
    with patient:
        report = patient.examine()
        assert report["findings"] == {}
        assert "give --metrics-urls" in report["unchecked"][0]["why"]
        assert_clean(patient, f"--metrics-urls={url}")


def test_an_opened_backup(single, tmp_path):
    single.client.put("a", "b")
    single.client.call(rpcs.ALARM, pb.AlarmRequest(action="ACTIVATE", memberID=1, alarm="NOSPACE"))
    assert single.run("snapshot", "save", str(tmp_path / "backup.db")).code == 0
    assert single.run("alarm", "disarm").code == 0
    url = f"http://127.0.0.1:{free_port()}"
    command = [
        "open",
        str(tmp_path / "backup.db"),
        f"--listen-client-urls={url}",
        f"--scratch-dir={tmp_path}",
    ]
    process = launch([*MINIRAFT, *command], tmp_path / "open.log")
    try:
        until(lambda: single.run("get", "a", at=[url]).code == 0, (tmp_path / "open.log").read_text)
        report = single.examine(at=[url])
    finally:
        process.terminate()
        process.wait(PATIENCE_SECONDS)
    assert report["summary"].startswith("Opened files")
    assert not report["needs_action"]
    assert list(report["findings"]) == ["alarm-nospace"]
    assert "do not apply" in report["unchecked"][0]["why"]
