"""A restore is atomic, never overwrites data, and gives the new cluster the snapshot's contents."""

import asyncio
import signal
import subprocess
import sys
import time
from contextlib import closing
from itertools import pairwise

import pytest

from miniraft.datadir.directory import DataDirectory, DataDirectoryError
from miniraft.datadir.disk import DirectoryLock, RealDisk
from miniraft.datadir.identity import read_identity
from miniraft.datadir.keyspace.lmdb_store import LmdbStore
from miniraft.datadir.layout import keyspace_file
from miniraft.etcd_files.bolt.pages import BoltError
from miniraft.etcd_files.snapshot.contents import SnapshotError
from miniraft.etcd_files.snapshot.status import snapshot_status
from miniraft.etcd_files.snapshot.store_contents import StoreContents
from miniraft.member.commands import RequestKind
from miniraft.member.position import load_position
from miniraft.member.start.revision_bump import is_marked_for_bump
from miniraft.pb.kv_pb2 import KeyValue
from miniraft.pb.rpc_pb2 import AlarmRequest, AlarmType
from miniraft.server.config.checks import ConfigError
from miniraft.server.start.run import RunningServer
from miniraft.storage.keyspace.encoding import revision_key
from miniraft.storage.keyspace.keyspace import Keyspace
from miniraft.storage.log.write_ahead_log import open_log
from miniraft.storage.steps import STEP_BYTES
from miniraft.storage.store import Bucket
from miniraft.tools.migrate.restore import RestoreRequest, restore_snapshot
from tests.etcd_files.bolt.bolt_file import bolt_file
from tests.support.patience import PATIENCE_SECONDS
from tests.support.servers import TestCluster, as_asyncio, get, put
from tests.support.values import incompressible
from tests.support.waiting import eventually
from tests.tools.migrate.snapshot.own_store import exported_snapshot, filled_store


def restore(snapshot, data_dir, **changes):
    return restore_snapshot(RestoreRequest(snapshot=snapshot, data_dir=data_dir, **changes))


def names(directory):
    return sorted(path.name for path in directory.iterdir())


def assert_only_marked(data_dir):
    assert list(data_dir.rglob("*")) == [data_dir / "restoring.tmp"]
    with pytest.raises(DataDirectoryError, match="was interrupted, or has failed"):
        DataDirectory(data_dir)


def write_bolt_file(path, buckets):
    path.write_bytes(bolt_file(buckets))
    return path


def test_log_and_store_start_after_those_of_an_empty_member(tmp_path):
    restored = restore(exported_snapshot(tmp_path), tmp_path / "data")
    wal, recovered = open_log(RealDisk(tmp_path / "data" / "member" / "wal"))
    wal.close()
    store = LmdbStore(tmp_path / "data" / "member" / "snap" / "db")
    assert load_position(store) == recovered.snapshot
    assert recovered.snapshot.index == 2
    assert recovered.snapshot.term == 1
    assert recovered.snapshot.config.voters == (restored.first.member_id,)
    assert recovered.metadata == (restored.first.cluster_id, restored.first.member_id)
    assert store.get(Bucket.AUTH_USERS, b"ada") == b"\n\x03ada"
    assert not list(store.scan(Bucket.MEMBERS_REMOVED))
    assert not list(store.scan(Bucket.CLUSTER))
    store.close()
    assert restored.alarm_count == 1
    assert names(tmp_path / "data") == ["lock", "member"]


def test_existing_data_is_never_overwritten(tmp_path):
    snapshot = exported_snapshot(tmp_path)
    (tmp_path / "data").mkdir()
    (tmp_path / "data" / "precious").write_text("x")
    with pytest.raises(SnapshotError, match=r'data-dir ".*data" not empty'):
        restore(snapshot, tmp_path / "data")
    assert names(tmp_path / "data") == ["precious", "restoring.tmp"]
    (tmp_path / "wal").mkdir()
    (tmp_path / "wal" / "precious").write_text("x")
    with pytest.raises(SnapshotError, match=r'wal-dir ".*wal" not empty'):
        restore(snapshot, tmp_path / "other", wal_dir=tmp_path / "wal")
    assert names(tmp_path / "wal") == ["precious"]
    assert_only_marked(tmp_path / "other")


def test_restore_into_a_directory_left_by_a_failed_start(tmp_path):
    directory = DataDirectory(tmp_path / "data")
    directory.discard()
    directory.release()
    restore(exported_snapshot(tmp_path), tmp_path / "data")
    assert names(tmp_path / "data") == ["lock", "member"]


def test_a_second_restore_is_refused(tmp_path):
    snapshot = exported_snapshot(tmp_path)
    restore(snapshot, tmp_path / "data")
    with pytest.raises(SnapshotError, match="not empty"):
        restore(snapshot, tmp_path / "data")


@pytest.mark.parametrize("existed", [False, True])
@pytest.mark.parametrize("wal_dir", [None, "wal", "data/wal", "data/member/wal"])
def test_a_failure_leaves_only_a_mark_that_prevents_a_start(tmp_path, existed, wal_dir, monkeypatch):
    snapshot = exported_snapshot(tmp_path)
    data = tmp_path / "data"
    if existed:
        data.mkdir()
    wal = wal_dir and tmp_path / wal_dir

    def fail(*_):
        raise OSError(28, "no space left on device")

    monkeypatch.setattr("miniraft.datadir.staging.Staging.decide", fail)
    with pytest.raises(OSError, match="no space"):
        restore(snapshot, data, wal_dir=wal)
    assert_only_marked(data)
    assert wal is None or not wal.exists()
    monkeypatch.undo()
    restore(snapshot, data, wal_dir=wal)
    if wal is not None:
        open_log(RealDisk(wal))[0].close()


@pytest.mark.real_time
@pytest.mark.parametrize("step", ["BoltContents.verify_hash", "Staging.decide"])
def test_a_restore_that_was_killed_prevents_a_start_and_can_be_repeated(tmp_path, step):
    snapshot = exported_snapshot(tmp_path)
    data = tmp_path / "data"
    code = (
        "import os, sys; from pathlib import Path; import miniraft.tools.migrate.restore as r\n"
        "from miniraft.datadir.staging import Staging\n"
        "from miniraft.etcd_files.snapshot.contents import BoltContents\n"
        f"{step} = lambda *_: os.kill(os.getpid(), 9)\n"
        "r.restore_snapshot(r.RestoreRequest(Path(sys.argv[1]), Path(sys.argv[2])))"
    )
    killed = subprocess.run([sys.executable, "-c", code, snapshot, data], timeout=PATIENCE_SECONDS)
    assert killed.returncode == -signal.SIGKILL
    with pytest.raises(DataDirectoryError, match=r"Repeat the restore.*delete .*restoring\.tmp"):
        DataDirectory(data)
    assert names(data) == ["lock", "restoring.tmp"]
    restore(snapshot, data)
    assert names(data) == ["lock", "member"]


def test_damage_is_refused_with_and_without_the_hash(tmp_path):
    snapshot = exported_snapshot(tmp_path, keys=2000)
    data = bytearray(snapshot.read_bytes())
    data[3 * 4096 + 8] = 0x77  # the page kind
    snapshot.write_bytes(data)
    with pytest.raises(SnapshotError, match="expected sha256"):
        restore(snapshot, tmp_path / "data")
    with pytest.raises(BoltError, match=r"snapshot\.db: page 3: unknown page kind"):
        restore(snapshot, tmp_path / "data", skip_hash_check=True)
    assert_only_marked(tmp_path / "data")


def test_a_truncated_snapshot_is_refused(tmp_path):
    snapshot = exported_snapshot(tmp_path)
    snapshot.write_bytes(snapshot.read_bytes()[: 4096 * 3])
    with pytest.raises(BoltError, match="truncated"):
        restore(snapshot, tmp_path / "data")
    snapshot.write_bytes(b"")
    with pytest.raises(BoltError, match="no valid meta page"):
        restore(snapshot, tmp_path / "data")


@pytest.mark.parametrize(
    ("buckets", "message"),
    [
        ({b"key": [(b"short", b"")]}, "is not a revision"),
        ({b"key": [(revision_key(1 << 63), b"")]}, "exceeds"),
        ({b"authUsers": [(b"u" * 600, b"")]}, "authUsers has a key of 600 bytes"),
        ({b"meta": [(b"consistent_index", b"x")]}, "meta/consistent_index is not an index"),
        ({b"meta": [(b"consistent_index", b"\xff" * 8)]}, "meta/consistent_index is not an index"),
        ({b"meta": [(b"finishedCompactRev", b"x")]}, "meta/finishedCompactRev is not a revision"),
    ],
)
def test_invalid_contents_are_refused(tmp_path, buckets, message):
    snapshot = write_bolt_file(tmp_path / "snapshot.db", buckets)
    with pytest.raises(SnapshotError, match=message):
        restore(snapshot, tmp_path / "data", skip_hash_check=True)
    assert_only_marked(tmp_path / "data")


def test_a_bump_marks_all_earlier_revisions_as_compacted(tmp_path):
    snapshot = exported_snapshot(tmp_path)
    bumped = restore(snapshot, tmp_path / "plain").revision + 1000
    restore(snapshot, tmp_path / "data", bump_revision=1000)
    with closing(LmdbStore(tmp_path / "data" / "member" / "snap" / "db")) as store:
        keyspace = Keyspace(store)
        assert (keyspace.revision, keyspace.compact_revision) == (bumped, bumped)


@pytest.mark.parametrize(
    ("revision", "amount", "added"),
    [(5 * 10**9, 10**9, 10**9), (6 * 10**12, 10**9, 0), (6 * 10**12, 1000, 0), (6 * 10**12, 10**10, 10**10)],
)
def test_the_clock_replaces_the_usual_amount_if_the_backups_revision_is_from_it(
    tmp_path, revision, amount, added
):
    snapshot = exported_snapshot(tmp_path)
    earlier_amount = revision - restore(snapshot, tmp_path / "plain").revision
    restore(snapshot, tmp_path / "earlier", bump_revision=earlier_amount)
    backup = keyspace_file(tmp_path / "earlier")
    restored = restore(backup, tmp_path / "data", bump_revision=amount, skip_hash_check=True)
    assert restored.revision == revision + added
    with closing(LmdbStore(keyspace_file(tmp_path / "data"))) as store:
        assert is_marked_for_bump(store)


def test_a_bump_beyond_the_maximum_revision_is_refused(tmp_path):
    snapshot = exported_snapshot(tmp_path)
    with pytest.raises(SnapshotError, match="cannot be bumped"):
        restore(snapshot, tmp_path / "data", bump_revision=(1 << 63) - 1)


def test_the_member_name_must_be_in_the_initial_cluster(tmp_path):
    with pytest.raises(ConfigError, match="couldn't find local name"):
        restore(exported_snapshot(tmp_path), tmp_path / "data", name="somebody")


def test_unknown_buckets_are_skipped_and_reported(tmp_path):
    snapshot = write_bolt_file(tmp_path / "snapshot.db", {b"key": [], b"stranger": [(b"a", b"b")]})
    restored = restore(snapshot, tmp_path / "data", skip_hash_check=True)
    assert restored.ignored_buckets == ["stranger"]


def test_a_copied_miniraft_store_can_be_restored(tmp_path):
    filled_store(tmp_path / "copied.db").close()
    with pytest.raises(SnapshotError, match="missing hash"):
        restore(tmp_path / "copied.db", tmp_path / "data")
    restored = restore(tmp_path / "copied.db", tmp_path / "data", skip_hash_check=True)
    assert restored.first.snapshot.index == 2


def test_a_concurrent_restore_is_refused(tmp_path):
    (tmp_path / "data").mkdir()
    lock = DirectoryLock(tmp_path / "data")
    (tmp_path / "data" / "restoring.tmp").mkdir()
    with pytest.raises(BlockingIOError):
        restore(exported_snapshot(tmp_path), tmp_path / "data")
    lock.release()


@pytest.mark.medium
def test_a_large_snapshot_is_imported_in_many_steps(tmp_path):
    snapshot = exported_snapshot(tmp_path, keys=600, value=incompressible(100_000))
    steps = []
    request = RestoreRequest(snapshot=snapshot, data_dir=tmp_path / "data")
    restore_snapshot(request, importing=lambda done, total: steps.append((done, total)))
    done = [done_bytes for done_bytes, _ in steps]
    assert done[-1] > 600 * 100_000
    assert max(after - before for before, after in pairwise(done)) < STEP_BYTES + 101_000  # one value more
    assert steps == sorted(steps)
    contents = StoreContents(tmp_path / "data" / "member" / "snap" / "db")
    source = StoreContents(tmp_path / "source.db")
    assert snapshot_status(contents).revision == snapshot_status(source).revision
    assert list(contents.runs(b"key")) == list(source.runs(b"key"))
    contents.close()
    source.close()


# Clusters --------------------------------------------------------------------------------------
def restore_members(cluster, snapshot, names):
    initial_cluster = ",".join(f"{name}={url}" for name, url in cluster.peer_urls.items())
    for name in names:
        restore(
            snapshot,
            cluster.directory / name,
            name=name,
            initial_cluster=initial_cluster,
            initial_advertise_peer_urls=cluster.peer_urls[name],
        )


def check_cluster_of(tmp_path, restored_names):
    snapshot = exported_snapshot(tmp_path)

    async def scenario():
        cluster = TestCluster(tmp_path / "cluster")
        restore_members(cluster, snapshot, restored_names)
        async with cluster:
            await cluster.wait_for_leader()
            # As in etcd, the alarm is restored too, and blocks writes until it is disarmed.
            disarm = AlarmRequest(action=AlarmRequest.DEACTIVATE, memberID=5, alarm=AlarmType.NOSPACE)
            await as_asyncio(
                cluster.servers["m1"].node.service.propose(RequestKind.ALARM, disarm.SerializeToString())
            )
            await put(cluster.servers["m1"], "new", "1")

            def is_replicated():
                return all(
                    get(server, "new") == "1" and get(server, "key00001") == "value"
                    for server in cluster.servers.values()
                )

            await eventually(is_replicated)

    asyncio.run(scenario())


@pytest.mark.real_time
def test_three_restored_members_form_a_cluster(tmp_path):
    check_cluster_of(tmp_path, ("m1", "m2", "m3"))


@pytest.mark.real_time
def test_a_member_started_empty_by_mistake_gets_the_data(tmp_path):
    check_cluster_of(tmp_path, ("m1", "m2"))


def test_the_lineage_depends_on_the_data_alone(tmp_path):
    def identity(name, **changes):
        bump = changes.pop("bump_revision", 0)
        restore(exported_snapshot(tmp_path / name, **changes), tmp_path / name / "data", bump_revision=bump)
        return read_identity(tmp_path / name / "data")

    original, same = identity("one"), identity("same", applied_index=9000)
    assert original.id != same.id
    assert not original.is_established
    # Members may be restored by different releases.
    assert original.lineage == same.lineage == 7598900623
    others = identity("value", value=b"other"), identity("bumped", bump_revision=5)
    by_default = identity("default", bump_revision=None), identity("default again", bump_revision=None)
    assert by_default[0].lineage == by_default[1].lineage
    assert len({original.lineage, *(other.lineage for other in (*others, *by_default))}) == 4


@pytest.mark.real_time
def test_a_member_restored_from_another_snapshot_takes_no_part(tmp_path, caplog):
    older = exported_snapshot(tmp_path / "older", value=b"older", applied_index=8000)
    newer = exported_snapshot(tmp_path / "newer", value=b"newer", applied_index=9000)

    async def scenario():
        cluster = TestCluster(tmp_path / "cluster")
        restore_members(cluster, older, ("m1", "m2"))
        restore_members(cluster, newer, ("m3",))
        odd = RunningServer(cluster.config("m3"))
        await odd.prepare()
        try:
            await asyncio.gather(cluster.start("m1"), cluster.start("m2"))
            await eventually(lambda: "from different snapshots" in caplog.text)
            assert "or with different values of --bump-revision, or by different programs" in caplog.text
            assert get(cluster.servers["m1"], "key00001") == "older"
            assert (odd.node.member.raft.leader, odd.node.member.raft.log.last_index) == (0, 2)
        finally:
            await asyncio.gather(odd.stop(), *(cluster.stop(name) for name in list(cluster.servers)))

    asyncio.run(scenario())


@pytest.mark.medium
def test_restoring_a_large_keyspace_is_fast(tmp_path):
    pairs = [
        (revision_key(number), KeyValue(key=b"k%d" % number, value=bytes(100)).SerializeToString())
        for number in range(1, 50_001)
    ]
    path = write_bolt_file(tmp_path / "db", {b"key": pairs})
    started = time.process_time()
    restore(path, tmp_path / "data", skip_hash_check=True)
    assert time.process_time() - started < 10  # about 0.3 s; catches quadratic behaviour


@pytest.mark.real_time
def test_each_restore_of_one_backup_begins_above_the_revisions_of_the_one_before(tmp_path):
    snapshot = exported_snapshot(tmp_path)

    async def first_revision(attempt):
        cluster = TestCluster(tmp_path / attempt)
        restore_members(cluster, snapshot, cluster.peer_urls)
        async with cluster:
            keyspaces = [server.node.member.keyspace for server in cluster.servers.values()]
            ((revision, compacted, _),) = {
                (each.revision, each.compact_revision, each.hash_kv(0).hash) for each in keyspaces
            }
            assert revision == compacted
            return revision

    first, second = (asyncio.run(first_revision(attempt)) for attempt in ("first", "second"))
    assert 10**9 < first < second - 1000 < 10**14
