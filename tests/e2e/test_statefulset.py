"""--statefulset on real processes, with TLS and users, under writes. Kubernetes is played by the test."""

import gc
import subprocess
import sys

import pytest

from miniraft.common.deployment import FORCE_FILE
from tests.support.patience import PATIENCE_SECONDS
from tests.support.statefulset import StatefulSet, Writer
from tests.support.waiting import until

# A client may leave a socket to the collector when its pod is killed while it connects.
pytestmark = [pytest.mark.slow, pytest.mark.filterwarnings("ignore:unclosed <miniraft.certs:ResourceWarning")]


@pytest.fixture
def pods(tmp_path):
    with StatefulSet(tmp_path) as statefulset:
        yield statefulset
    gc.collect()


def install(pods):
    pods.enable_users()
    pods.scale(3)
    return pods.settle()


def test_members_follow_the_pods(pods):
    first = install(pods)
    with Writer(pods) as writer:
        pods.api.rotate_token()
        pods.stop(0)  # a restart is no removal
        # A rollout stops the last pod, although the first is down.
        pods.api.set_pod("db-0", waiting="CrashLoopBackOff")
        pods.api.set_pod("db-2")
        pods.api.set_size(3, 3, revision="second")
        pods.pods[2].terminate()
        pods.wait_for_line(2, "deleted the outdated pod db-0")
        assert set(pods.api.deleted) == {"uid of db-0"}
        writer.check()
        pods.api.others.clear()
        pods.api.set_size(3, 3)  # a rollback
        pods.start(0)
        assert pods.pods.pop(2).wait(PATIENCE_SECONDS) == 0
        # A node manager deletes a pod of the latest revision, although another is down.
        pods.api.set_pod("db-1", deletionTimestamp="2026-01-02T00:00:00Z")
        pods.pods[1].terminate()
        pods.wait_for_line(1, "it waits for db-2")
        writer.check()
        pods.start(2)
        assert pods.pods.pop(1).wait(PATIENCE_SECONDS) == 0
        pods.api.others.clear()
        pods.start(1)
        assert pods.settle() == first
        pods.scale(5)
        five = pods.settle()
        writer.check()
        pods.lose_volumes(0)
        pods.start(0)
        healed = pods.settle()
        assert [name for name in five if five[name] != healed[name]] == ["db-0"]
        writer.check()
        pods.scale(1)
        assert pods.settle() == {"db-0": healed["db-0"]}
        writer.check()
        pods.scale(3)  # on the old volumes
        assert pods.settle()["db-2"] != first["db-2"]
        writer.check()
    assert (pods.data(2) / "member.removed-1" / "snap" / "db").exists()
    assert not any("without having been removed" in pods.log(ordinal) for ordinal in range(5))


def test_nothing_is_guessed_without_a_majority(pods):
    """The pods also come back at other addresses, as after an in-place migration."""
    pods.domain = "old.test"
    first = install(pods)
    with Writer(pods) as writer:
        writer.check()
        pods.scale(0)
        pods.domain = "db.test"
        pods.scale(1)
        pods.wait_for_line(0, "there is no leader, and db-1, db-2 are still voters")
        assert pods.probe(0, "/livez") == 200
        pods.scale(3)
        assert pods.settle() == first
    with pods.client(2) as client:
        moved = {pods.peer_url(ordinal) for ordinal in range(3)}
        until(
            lambda: {url for member in client.cluster.members() for url in member.peer_urls} == moved,
            pods.logs,
        )
    assert "member update" not in pods.log(0)
    writer.acknowledged.add(b"key/last")
    with pods.client(2) as client:
        client.put("key/last", "and so db-2 has all")
    pods.lose_volumes(0, 1)
    pods.start(0, 1)
    for ordinal in (0, 1):
        pods.wait_for_line(ordinal, "this directory is empty, and cluster")
        assert (pods.probe(ordinal, "/livez"), pods.probe(ordinal, "/readyz")) == (200, 503)
    pods.wait_for_line(0, "helm-repairs.md#quorum-loss")
    (pods.data(2) / FORCE_FILE).touch()
    pods.stop(2)
    pods.start(2)
    assert pods.settle()["db-2"] == first["db-2"]
    assert not (pods.data(2) / FORCE_FILE).exists()
    with Writer(pods) as later:
        later.acknowledged |= writer.acknowledged
        later.check()


def test_a_backup_bootstraps_a_cluster_once(pods):
    def restore():
        flags = ["--name=db-0", f"--data-dir={pods.data(0)}", f"--initial-cluster=db-0={pods.peer_url(0)}"]
        flags.append(f"--initial-advertise-peer-urls={pods.peer_url(0)}")
        command = [
            sys.executable,
            "-m",
            "miniraft.tools.migrate.etcdutl",
            "snapshot",
            "restore",
            backup,
            *flags,
        ]
        subprocess.run(command, check=True, capture_output=True)

    backup = pods.directory / "backup.db"
    pods.enable_users()
    pods.api.status = 500
    pods.start(0)
    pods.wait_for_line(0, "the size of the StatefulSet is not known")
    assert pods.probe(0, "/livez") == 200
    pods.api.others["data-db-2"] = {"spec": {"volumeName": "kept"}}
    pods.scale(1)
    pods.wait_for_line(0, "there may be data in data-db-2")
    pods.api.others.clear()
    pods.settle()
    with pods.client(0) as client:
        client.put("key/saved", "value")
        backup.write_bytes(b"".join(client.maintenance.snapshot()))
    pods.lose_volumes(0)
    restore()
    pods.scale(3)
    pods.settle()
    with Writer(pods) as writer:
        writer.acknowledged.add(b"key/saved")
        writer.check()
        pods.lose_volumes(0)
        pods.kill(1, 2)
        restore()  # the init container still does
        pods.start(0)
        pods.wait_for_line(0, "no answer from db-1, db-2")
        assert pods.probe(0, "/readyz") == 503
        pods.start(1, 2)
        pods.settle()
        writer.check()
    assert (pods.data(0) / "member.removed-1").exists()
