"""`doctor --from-log` on the logs of real members, through ordinary operations and ordinary mistakes.

Each step waits until doctor gives the right verdict, so a slow machine only takes longer. The clusters run
side by side, because most of that time is spent waiting for etcd's next warning.
"""

import contextlib
import json
import random
import shutil
import socket
from concurrent.futures import ThreadPoolExecutor

import pytest

from miniraft.client import EtcdError
from miniraft.common.loss import without_destructive_advice
from miniraft.tools.doctor.logs.diagnosis import diagnose
from miniraft.tools.doctor.logs.timeline import Timeline
from tests.support.doctor import FaultyCluster, issue_again, make_certificates
from tests.support.patience import PATIENCE_SECONDS
from tests.support.server_under_test import PROGRAMS
from tests.support.waiting import until
from tests.tools.rescue.damage import overwrite

# These may be true while other tests run.
SLOW_MACHINE = {"overloaded", "slow-disk", "slow-peer", "timeouts", "client-overload"}
NO_WAIT_FOR_CHANGES = "--strict-reconfig-check=false"


def report_on(member, last_lines=0):
    timeline = Timeline()
    member.log_file.touch()  # its member may not have opened it yet
    for number, text in enumerate(member.log_file.read_text().splitlines()[-last_lines:], 1):
        timeline.add(member.name, number, text)
    return diagnose(timeline, ())


def problems(member, last_lines=0):
    report = report_on(member, last_lines)
    for finding in report.findings:
        assert "etcdctl member" not in str(finding.evidence), "a remedy is quoted"
    return {finding.name for finding in report.findings if finding.needs_action} - SLOW_MACHINE


def explain(what, members):
    return lambda: (
        f"{what}: {[(report_on(member), member.log_file.read_text()[-1500:]) for member in members]}"
    )


def wait_until_healthy(patient, *members):
    """A log may lag behind its member, so this waits too. A wrong verdict on a quiet log would stay."""
    members = members or patient.members
    patient.wait_serving(*members)
    until(
        lambda: not any(problems(member, last_lines) for member in members for last_lines in (0, 20, 200)),
        explain("no problem", members),
    )


def wait_until_named(name, *members):
    """Waits until the log of one of these members shows this problem."""
    until(lambda: any(name in problems(member) for member in members), explain(name, members))


def wait_until_alone(member):
    """After a while, the missing leader is reported as a consequence of the missing peers."""
    until(lambda: problems(member) & {"no-quorum", "peer-unreachable"}, explain("no majority", [member]))


@contextlib.contextmanager
def started_with(member, *flags):
    member.kill()
    usual = member.flags
    member.flags = [*usual, *flags]
    member.start()
    member.flags = usual
    yield
    member.kill()


def failed_start(member, *flags):
    """Returns the problems in the log of one start."""
    member.kill()
    member.log_file.unlink(missing_ok=True)
    with started_with(member, *flags):
        member.process.wait(PATIENCE_SECONDS)
    return problems(member)


def run(patient, *words, at=None):
    outcome = patient.run(f"--command-timeout={PATIENCE_SECONDS}s", *words, at=at)
    assert outcome.code == 0, outcome.error_text
    return outcome.out.decode()


def ordinary_operations(directory, program):
    patient = FaultyCluster(directory, program, 3, NO_WAIT_FOR_CHANGES)
    first, second, third = patient.members
    with contextlib.ExitStack() as stack:
        stack.push(patient)
        first.start()
        wait_until_alone(first)
        second.start()
        patient.wait_serving(first, second)
        third.start()
        wait_until_healthy(patient)

        run(patient, "defrag")
        run(patient, "snapshot", "save", str(directory / "backup.db"), at=[first.url])
        run(patient, "move-leader", f"{patient.status(patient.by_role()[1]).member_id:x}")
        wait_until_healthy(patient)

        for member in patient.members:
            patient.stop(member)
            member.start()
            wait_until_healthy(patient)

        fourth = patient.new_member("n4")
        patient.join(
            fourth, run(patient, "member", "add", "n4", f"--peer-urls={fourth.peer_url}", at=[first.url])
        )
        wait_until_healthy(patient)
        leader = patient.by_role()[0]
        if leader is fourth:
            run(patient, "move-leader", f"{patient.status(first).member_id:x}")
        run(patient, "member", "remove", f"{patient.status(fourth).member_id:x}", at=[first.url])
        fourth.process.wait(PATIENCE_SECONDS)
        assert "removed" in problems(fourth)
        assert "removed" in failed_start(fourth)  # the others log that they have refused it
        wait_until_healthy(patient, first, second, third)
    return patient.members


def lost_members(directory, program):
    with FaultyCluster(directory, program, 3) as patient:
        first, second, third = patient.members
        second.kill()
        third.kill()
        wait_until_alone(first)
        second.start()
        third.start()
        wait_until_healthy(patient)

        stranger = patient.new_member("n4")
        listed = ",".join(f"{member.name}={member.peer_url}" for member in patient.members)
        joining = (f"--initial-cluster={listed}", "--initial-cluster-state=existing")
        assert failed_start(stranger, *joining) == {"member-list-mismatch"}

        third.kill()
        shutil.rmtree(third.data)
        assert failed_start(third) == {"already-bootstrapped"}
        shutil.rmtree(third.data)
        with started_with(third, "--initial-cluster-token=another"):
            wait_until_named("cluster-id-mismatch", third)
    return patient.members


def wrong_certificates(directory, program):
    good, foreign = directory / "certificates", directory / "foreign"
    for out in (good, foreign):
        make_certificates(f"--out={out}", "--member=n1", "--member=n2", "--member=n3")
    with FaultyCluster(directory, program, 3, certificates=good) as patient:
        *others, victim = patient.members
        wait_until_healthy(patient)
        patient.examine()
        for member in patient.members:  # live doctor has read the peer certificates
            assert not [found for found in report_on(member).findings if "certificate" in found.sentence]

        other_ca = [
            f"--peer-{flag}-file={foreign}/n3-peer.{end}" for flag, end in (("cert", "crt"), ("key", "key"))
        ]
        with started_with(victim, *other_ca):
            wait_until_named("unknown-ca", *others)
        without_tls = victim.peer_url.replace("https", "http")
        with started_with(victim, f"--listen-peer-urls={without_tls}", "--peer-client-cert-auth=false"):
            wait_until_named("tls-scheme", *others)
        issue_again(good, "n3-peer", "peer-ca", days_left=-1)
        with started_with(victim):
            wait_until_named("certificate-expired", *others)
        issue_again(good, "n3-peer", "peer-ca", host="elsewhere.invalid")
        with started_with(victim):
            wait_until_named("certificate-name", *others)
    return patient.members


def one_member(directory, program):
    with FaultyCluster(directory, program, 1, "--logger=zap", "--quota-backend-bytes=1000000") as patient:
        (member,) = patient.members
        for key in ("first key", "second key", "third key"):
            patient.client.put(key, "x")
        until(lambda: is_refused(patient), "the quota")
        wait_until_named("quota", member)
        run(patient, "alarm", "disarm")
        until(lambda: "quota" not in problems(member), explain("the end of the alarm", [member]))
        patient.stop(member)
        assert report_on(member).cannot_tell

        assert failed_start(member, "--no-such-flag") == {"unknown-flag"}
        assert failed_start(member, "--election-timeout=1") == {"invalid-setting"}
        assert failed_start(member, "--name=b", f"--data-dir={directory}/b") == {"initial-cluster"}
        https = f"--listen-client-urls={member.url.replace('http', 'https')}"
        assert failed_start(member, https, "--cert-file=none.crt", "--key-file=none.key") == {"tls-files"}
        with socket.create_server(("127.0.0.1", member.spare_port)):
            flag = f"--listen-peer-urls=http://127.0.0.1:{member.spare_port}"
            assert failed_start(member, flag) == {"port-in-use"}
        (segment,) = member.data.glob("member/wal/*.wal")
        with segment.open("rb") as file:
            overwrite(segment, file.read(1 << 20).index(b"first key"), b"noise")
        assert failed_start(member) == {"wal-damaged"}
        if program != PROGRAMS["miniraft"]():  # which waits for another member's copy
            overwrite(member.data / "member/snap/db", 0, bytes(8192))
            assert failed_start(member) == {"database-damaged"}
    return patient.members


def is_refused(patient):
    try:
        patient.client.put("large", random.randbytes(300_000))
    except EtcdError as error:
        return "space exceeded" in str(error)
    return False


@pytest.mark.slow
@pytest.mark.parametrize("kind", PROGRAMS)
def test_healthy_logs_have_no_problem_and_mistakes_are_named(kind, tmp_path):
    stories = (ordinary_operations, lost_members, wrong_certificates, one_member)
    program = PROGRAMS[kind]()
    for story in stories:
        (tmp_path / story.__name__).mkdir()
    with ThreadPoolExecutor(len(stories)) as threads:
        running = [threads.submit(story, tmp_path / story.__name__, program) for story in stories]
    members = [member for story in running for member in story.result()]
    if kind == "miniraft":
        for member in members:
            assert_is_structured(member.log_file.read_text())


def assert_is_structured(log):
    for text in log.split("\n")[:-1]:
        line = json.loads(text)
        if line["level"] not in ("debug", "info"):
            assert line["cause"], text
            assert line["local-member"], text
        evidence = str({name: value for name, value in line.items() if name != "fix"})
        assert without_destructive_advice(evidence) == evidence
