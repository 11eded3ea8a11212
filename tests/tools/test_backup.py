"""`miniraft backup`, to a directory and to S3."""

import hashlib
import json
import os
import signal
import subprocess
import sys
from pathlib import Path
from types import SimpleNamespace

import pytest

from miniraft.cli import snapshots
from miniraft.client import Client, prefix, put, rpcs
from miniraft.client import messages as pb
from miniraft.testing import Etcd, EtcdCluster
from miniraft.tools.backup import command
from miniraft.tools.backup.retention import backups_in
from tests.documentation.pages import recipe
from tests.support.etcdctl import run_ours, running
from tests.support.s3 import running_s3
from tests.support.server_under_test import FAST_ELECTION, PROGRAMS, running_server
from tests.support.waiting import until

pytestmark = pytest.mark.slow


def back_up(endpoints, target, *words):
    return run_ours("--endpoints", endpoints, "backup", str(target), *words)


def names(directory):
    return sorted(file.name for file in directory.iterdir())


@pytest.fixture
def member():
    with Etcd() as server:
        yield server


@pytest.mark.parametrize(
    "kind",
    ["miniraft", *(pytest.param(kind, marks=pytest.mark.programs) for kind in ("etcd", "etcd-3.4"))],
)
def test_a_backup_has_the_last_write_and_only_then_are_old_ones_deleted(kind, tmp_path):
    target = tmp_path / "my backups"
    with (
        running_server(tmp_path, *FAST_ELECTION, program=PROGRAMS[kind](), own_flags=()) as address,
        Client(address) as client,
    ):
        saved = []
        for number in range(3):
            client.put("counter", f"number {number}")
            done = back_up(address, target, "--keep=2", "-w=json")
            assert done.code == 0, done.error_text
            saved.append(json.loads(done.out))
            (target / "notes.txt").touch()
    files = [Path(backup["location"]) for backup in saved]
    assert [backup["revision"] for backup in saved] == [2, 3, 4]
    assert names(target) == [files[1].name, files[2].name, "notes.txt"]
    assert done.error_text == f"Deleted {files[0]}\n"
    assert b"number 2" in files[2].read_bytes()
    assert (files[2].stat().st_mode & 0o777, target.stat().st_mode & 0o777) == (0o600, 0o700)


def test_it_takes_a_healthy_follower_with_tls_and_a_user_and_nothing_without_a_majority(tmp_path):
    with EtcdCluster(3, tls=True) as cluster:
        endpoints = ",".join(map(cluster.url, cluster.names))
        tls = (f"--cacert={cluster.cacert}", f"--cert={cluster.cert}", f"--key={cluster.key}")
        for words in ("user add root:secret", "user add ann:secret", "auth enable"):
            assert run_ours("--endpoints", endpoints, *tls, *words.split()).code == 0
        refused = back_up(endpoints, tmp_path, *tls, "--user=ann:secret")
        assert (refused.code, "needs the role root" in refused.error_text, names(tmp_path)) == (1, True, [])

        leader = cluster.wait_for_leader()
        down, healthy = (name for name in cluster.names if name != leader)
        cluster.kill(down)
        done = back_up(endpoints, tmp_path, *tls, "--user=root:secret")
        assert done.out.decode().endswith(f"from {cluster.url(healthy)})\n"), done.error_text
        assert done.error_text.startswith(f"Warning: {cluster.url(down)} is not healthy")

        before = names(tmp_path)
        cluster.kill(healthy)
        failed = back_up(endpoints, tmp_path, *tls, "--user=root:secret", "--keep=1", "--command-timeout=1s")
    assert (failed.code, failed.last_error) == (1, "Error: no backup was made: no member is healthy")
    assert names(tmp_path) == before


def _cut(content):
    return content[:-1000]


def _not_a_database_with_the_right_checksum(content):
    zeros = bytes(len(content) - 32)
    return zeros + hashlib.sha256(zeros).digest()


@pytest.mark.parametrize(
    ("damage", "cause"),
    [(_cut, "sha256 checksum not found"), (_not_a_database_with_the_right_checksum, "snapshot is damaged")],
)
def test_a_bad_snapshot_leaves_no_file_and_deletes_none(member, tmp_path, monkeypatch, damage, cause):
    assert back_up(member.endpoint, tmp_path).code == 0
    (good,) = tmp_path.iterdir()
    monkeypatch.setattr(
        snapshots, "_answers", lambda *_, **__: [pb.SnapshotResponse(blob=damage(good.read_bytes()))]
    )
    failed = back_up(member.endpoint, tmp_path, "--keep=1")
    assert (failed.code, failed.out, names(tmp_path)) == (5, b"", [good.name])
    assert cause in failed.last_error


def test_an_undeletable_backup_does_not_stop_pruning(member, tmp_path):
    assert back_up(member.endpoint, tmp_path).code == 0
    (first,) = tmp_path.iterdir()
    prefix, cluster_id, moment, revision = first.name.split("-")
    older, held = (tmp_path / f"{prefix}-{cluster_id}-{year}{moment[4:]}-{revision}" for year in (2016, 2020))
    older.touch()
    held.mkdir()
    done = back_up(member.endpoint, tmp_path, "--keep=1")
    assert (older.exists(), held.exists(), first.exists()) == (False, True, False)
    assert done.code != 0
    assert held.name in done.last_error
    assert "1 of 3 expired backups" in done.error_text


def test_after_a_bad_snapshot_the_next_member_is_asked(member, tmp_path, monkeypatch):
    whole, bad = snapshots._answers, [[pb.SnapshotResponse(blob=b"cut")]]
    monkeypatch.setattr(
        snapshots, "_answers", lambda *given, **named: bad.pop() if bad else whole(*given, **named)
    )
    done = back_up(f"{member.endpoint},{member.url}", tmp_path)
    assert (done.code, len(names(tmp_path))) == (0, 1)
    assert done.error_text.startswith(f"Warning: no snapshot from {member.endpoint}: sha256")


def test_a_cluster_that_lost_its_data_does_not_push_out_its_backups(member, tmp_path):
    member.client.put("precious", "data")
    assert back_up(member.endpoint, tmp_path).code == 0
    (precious,) = names(tmp_path)
    member.reset()
    done = back_up(member.endpoint, tmp_path, "--keep=1")
    assert f"{precious} has a later revision than the cluster" in done.error_text
    assert [backup.revision for backup in backups_in(names(tmp_path))] == [2, 1]
    for _ in range(2):
        member.client.put("heartbeat", "1")
        done = back_up(member.endpoint, tmp_path, "--keep=1")
    assert f"{precious} is not deleted" in done.error_text
    assert [backup.revision for backup in backups_in(names(tmp_path))] == [2, 1, 3]


@pytest.mark.parametrize("compacts", [False, True])
@pytest.mark.parametrize("is_emptied", [False, True])
def test_a_quick_refill_does_not_hide_a_loss(member, tmp_path, is_emptied, compacts):
    for name in ("heartbeat", "precious"):
        member.client.put(name, "1")
    assert back_up(member.endpoint, tmp_path).code == 0
    (precious,) = names(tmp_path)
    if is_emptied:
        member.reset()
    for flags in ([], ["--keep=1"]):  # the run that can notice the loss has no --keep
        revision = [member.client.put("heartbeat", "1") for _ in range(4)][-1].revision
        if compacts:
            member.client.compact(revision)
        done = back_up(member.endpoint, tmp_path, *flags)
        assert done.code == 0, done.error_text
    assert (f"{precious} is not deleted" in done.error_text) == is_emptied
    mark = precious + (".unsure.keep" if compacts else ".keep")
    assert names(tmp_path)[:-1] == ([precious, mark] if is_emptied else [])


@pytest.mark.parametrize("is_emptied", [False, True])
def test_a_drained_queue_neither_keeps_a_backup_nor_hides_a_loss(member, tmp_path, is_emptied):
    """The only key that is left was written in the middle of more jobs than `backup` remembers at first."""
    for first in range(0, 2400, 100):
        member.client.transaction(then=[put(f"jobs/{number}", "") for number in range(first, first + 100)])
        if first == 1100:
            member.client.put("precious", "1")
    member.client.delete(prefix("jobs/"))
    assert back_up(member.endpoint, tmp_path).code == 0
    (earlier,) = tmp_path.iterdir()
    if is_emptied:
        member.reset()
    for _ in range(30):
        member.client.put("heartbeat", "1")
    done = back_up(member.endpoint, tmp_path, "--keep=1")
    assert (done.code, earlier.exists(), "another history" in done.error_text) == (0, is_emptied, is_emptied)


def test_a_backup_that_cannot_be_compared_stays(member, tmp_path):
    assert back_up(member.endpoint, tmp_path).code == 0
    (damaged,) = tmp_path.iterdir()
    damaged.write_bytes(damaged.read_bytes()[:5000])
    done = back_up(member.endpoint, tmp_path, "--keep=1")
    assert (done.code, damaged.exists(), "could not be compared" in done.error_text) == (0, True, True)
    assert "lost" not in done.error_text


def test_a_queue_that_is_compacted_between_backups_keeps_only_one_more(member, tmp_path):
    for night in range(4):
        member.client.delete(prefix("jobs/"))
        member.client.put(f"jobs/{night}", "to do")
        member.client.compact(member.client.put("heartbeat", str(night)).revision)
        done = back_up(member.endpoint, tmp_path, "--keep=1")
        assert done.code == 0, done.error_text
    first, mark, _ = names(tmp_path)
    assert (mark, "will expire as usual" in done.error_text) == (f"{first}.unsure.keep", True)


def test_the_manuals_alert_fires_without_a_recent_backup(member, tmp_path):
    def is_alerting():
        return subprocess.run(["sh", "-c", recipe("backups.md", "-mmin")], cwd=tmp_path).returncode != 0

    assert is_alerting()
    assert back_up(member.endpoint, tmp_path / "backups").code == 0
    assert not is_alerting()
    (file,) = (tmp_path / "backups").iterdir()
    os.utime(file, (0, file.stat().st_mtime - 27 * 3600))
    assert is_alerting()


def test_a_full_cluster_is_backed_up_and_a_corrupt_one_is_not(member, tmp_path):
    member_id = member.client.call(rpcs.STATUS, pb.StatusRequest()).header.member_id
    for alarm, code in (("NOSPACE", 0), ("CORRUPT", 1)):
        member.client.call(rpcs.ALARM, pb.AlarmRequest(action="ACTIVATE", memberID=member_id, alarm=alarm))
        done = back_up(member.endpoint, tmp_path, "--keep=1")
        assert (done.code, len(names(tmp_path))) == (code, 1), done.error_text
    assert "the alarm CORRUPT is raised" in done.error_text


def test_endpoints_of_two_clusters_are_refused(member, tmp_path):
    with Etcd("--initial-cluster-token=other") as other:
        failed = back_up(f"{member.endpoint},{other.endpoint}", tmp_path)
    assert (failed.last_error, names(tmp_path)) == ("Error: the endpoints belong to different clusters", [])


@pytest.mark.parametrize(
    ("target", "cause"),
    [
        ("file", "it is a file"),
        ("not/mounted", "No such file or directory"),
        ("gs://bucket", "cannot keep backups in"),
        ("s3://", "cannot keep backups in"),
        ("s3://bucket", "needs the library boto3"),
    ],
)
def test_a_wrong_target_is_refused_with_the_cause(member, tmp_path, monkeypatch, target, cause):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setitem(sys.modules, "boto3", None)
    (tmp_path / "file").touch()
    assert cause in back_up(member.endpoint, target).last_error
    assert names(tmp_path) == ["file"]


def test_what_a_killed_run_left_is_removed_but_not_what_another_is_writing(member, tmp_path):
    left, growing = (tmp_path / f".etcdctl-py-backup-{number:016x}.part" for number in (1, 2))
    left.touch()
    growing.touch()
    os.utime(left, (0, 0))
    assert back_up(member.endpoint, tmp_path).code == 0
    assert (left.exists(), growing.exists()) == (False, True)


def test_every_reports_an_outage_and_goes_on(member, tmp_path):
    target = tmp_path / "backups"
    with running(tmp_path, "--endpoints", member.endpoint, "backup", str(target), "--every=1s") as run:
        run.wait_for(b"Saved and verified")
        member.stop()
        run.wait_for(b"Trying again in 1s.")
        member.start()
        member.client.put("after", "the outage")
        run.wait_for(b"-rev2.db")
        until(lambda: names(target)[0].endswith(".part"), "the next snapshot")
        run.process.terminate()
        assert run.process.wait() == -signal.SIGTERM
    assert len(backups_in(names(target))) == len(names(target))


def test_every_ends_after_ten_minutes_of_failures_in_a_row(member, tmp_path, monkeypatch):
    target, minutes = tmp_path / "disk" / "backups", []
    target.parent.mkdir()

    def pass_a_minute(_seconds):
        minutes.append(len(minutes) + 1)
        assert len(minutes) < 30
        if len(minutes) in (1, 9):
            target.parent.rename(tmp_path / "unmounted")
        if len(minutes) == 8:
            (tmp_path / "unmounted").rename(target.parent)

    monkeypatch.setattr(command, "clock", lambda: 60 * len(minutes))
    monkeypatch.setattr(command, "time", SimpleNamespace(sleep=pass_a_minute))
    done = back_up(member.endpoint, target, "--every=1m")
    assert (done.code, minutes[-1], done.out.count(b"Saved and verified")) == (1, 19, 2)
    assert "Giving up, because backups have failed for 10m0s." in done.error_text


def _refusing_checksums():
    """Returns a `send` that answers a checksum header as Backblaze's B2 did in issue 327 of s3transfer."""
    from botocore.awsrequest import AWSResponse
    from botocore.httpsession import URLLib3Session

    send = URLLib3Session.send

    def refusing(session, request):
        for name in request.headers:
            if "checksum" in name.lower():
                text = f"<Error><Code>InvalidArgument</Code><Message>Unsupported {name}</Message></Error>"
                return AWSResponse(request.url, 400, {}, SimpleNamespace(stream=[text.encode()].copy))
        return send(session, request)

    return refusing


@pytest.mark.programs
def test_backups_in_s3(member, tmp_path, monkeypatch):
    scratch = tmp_path / "scratch"
    scratch.mkdir()
    monkeypatch.setattr("tempfile.tempdir", str(scratch))
    with running_s3(tmp_path, monkeypatch, "backups") as s3:

        def keys():
            return [item["Key"] for item in s3.list_objects_v2(Bucket="backups")["Contents"]]

        s3.put_object(Bucket="backups", Key="prod/etcd-notes.txt", Body=b"mine")
        assert back_up(member.endpoint, "s3://backups/prod/").code == 0
        for number in range(10):  # enough for an upload in parts
            member.client.put(f"large/{number}", os.urandom(1_000_000))
        done = back_up(member.endpoint, "s3://backups/prod", "--keep=1", "-w=json")
        key = json.loads(done.out)["location"].removeprefix("s3://backups/")
        assert keys() == [key, "prod/etcd-notes.txt"]
        content = s3.get_object(Bucket="backups", Key=key)["Body"].read()
        assert (len(content) > 10_000_000, hashlib.sha256(content[:-32]).digest()) == (True, content[-32:])

        with monkeypatch.context() as changed:
            changed.setattr("botocore.httpsession.URLLib3Session.send", _refusing_checksums())
            assert back_up(member.endpoint, "s3://backups/prod", "--keep=1").code == 0
            changed.setenv("AWS_REQUEST_CHECKSUM_CALCULATION", "when_supported")
            said = back_up(member.endpoint, "s3://backups/prod").error_text
            assert ("=when_required" in said, "ACCESS_KEY" in said) == (True, False)
        key = keys()[0]

        assert "NoSuchBucket" in back_up(member.endpoint, "s3://missing").last_error
        with monkeypatch.context() as changed:
            changed.setenv("AWS_SECRET_ACCESS_KEY", "wrong")
            assert "SignatureDoesNotMatch" in back_up(member.endpoint, "s3://backups/prod").last_error
        with monkeypatch.context() as changed:
            changed.setattr(
                "miniraft.tools.backup.targets.Bucket._upload",
                lambda _bucket, _file, key: s3.put_object(Bucket="backups", Key=key, Body=b"other"),
            )
            assert "other bytes" in back_up(member.endpoint, "s3://backups/prod", "--keep=1").last_error
        assert (keys(), names(scratch)) == ([key, "prod/etcd-notes.txt"], [])
