"""Compaction of the keyspace and of the log, and snapshots for followers that need compacted entries."""

from miniraft.errors import ServerStopped
from miniraft.member.commands import RequestKind
from miniraft.member.config import MemberConfig
from miniraft.member.maintenance.compaction import LogCompactor
from miniraft.pb.rpc_pb2 import CompactionRequest
from miniraft.raft.entry import Entry
from miniraft.raft.log import RaftLog
from miniraft.raft.message import InstallSnapshot
from miniraft.raft.state import ConfigState, RaftConfig, SnapshotMetadata
from miniraft.storage.watch.hub import WatchHub
from tests.member.harness import MemoryCluster


# In a cluster ------------------------------------------------------------------------------
def test_physical_compaction_is_answered_when_it_is_done():
    cluster = MemoryCluster(1)
    node = cluster.nodes[0]
    for number in range(3000):
        node.put(number)
    cluster.pump()
    for future, physical in (("recorded", False), ("done", True)):
        request = CompactionRequest(revision=2000 + physical, physical=physical).SerializeToString()
        node.member.requests.propose(future, RequestKind.COMPACT, request, b"", 0)
        cluster.step(node)
        cluster.step(node)
        if future == "recorded":
            assert node.answers.result(future).revision == 3001
    assert "done" not in node.answers.replies
    cluster.tick(10)
    assert node.answers.result("done").revision == 3001


def test_a_physical_compaction_does_not_wait_for_later_ones():
    cluster = MemoryCluster(1)
    node = cluster.nodes[0]
    for number in range(3000):
        node.put(number)
    cluster.pump()
    for revision in range(2000, 3000):
        request = CompactionRequest(revision=revision, physical=True).SerializeToString()
        node.member.requests.propose(f"to {revision}", RequestKind.COMPACT, request, b"", 0)
        cluster.step(node)
        cluster.step(node)
        node.member.continue_compaction(200)
        assert node.member.keyspace.is_compacting
        if "to 2000" in node.answers.replies:
            break
    assert node.answers.result("to 2000").revision == 3001
    assert f"to {revision}" not in node.answers.replies


def compacting_physically():
    """Returns a cluster and its node, where the request `compact` waits for its revisions to be dropped."""
    cluster = MemoryCluster(1, compaction_batch_revisions=1)
    node = cluster.elect()
    for number in range(10):
        node.put(number)
    cluster.pump()
    node.propose("compact", RequestKind.COMPACT, CompactionRequest(revision=10, physical=True))
    cluster.tick(2)
    assert "compact" not in node.answers.replies
    return cluster, node


def test_on_a_full_disk_a_physical_compaction_is_answered_early_and_the_status_names_the_cause():
    cluster, node = compacting_physically()
    node.member.shortage = "out of space"
    cluster.tick()
    assert node.answers.result("compact").revision == 11
    assert node.member.status().errors == ("out of space",)


def test_a_stop_fails_a_physical_compaction_once_and_ends_its_work():
    cluster, node = compacting_physically()
    for _ in range(10):
        node.member.stop()
        node.member.continue_compaction(1000)
    cluster.pump()
    assert node.answers.error("compact") is ServerStopped
    assert node.member.keyspace.is_compacting


def test_a_finished_compaction_leaves_no_work_for_the_driver():
    cluster, node = compacting_physically()
    assert node.member.compaction_unfinished
    cluster.tick(30)
    assert not node.member.compaction_unfinished


def test_the_watches_that_hold_up_a_compaction_learn_how_much_time_has_passed(monkeypatch):
    cluster = MemoryCluster(1)
    elapsed_ms = []
    monkeypatch.setattr(WatchHub, "pass_time", lambda _hub, step_ms: elapsed_ms.append(step_ms))
    cluster.tick(3)
    assert sum(elapsed_ms) == cluster.now_ms


def test_the_log_is_compacted_only_after_the_store_has_committed():
    cluster = MemoryCluster(1, snapshot_count=100, catchup_entries=30)
    cluster.tick(2)
    node = cluster.nodes[0]
    for number in range(150):
        node.put(number)
    cluster.pump()
    assert node.member.raft.first_index == 2
    node.commit_store()
    applied = node.member.applied_snapshot
    effects = node.member.drain()
    assert effects.compacted_snapshot == (applied.index - 30, applied.term, applied.config)
    assert node.member.raft.first_index == applied.index - 29
    node.commit_store()
    assert node.member.drain().compacted_snapshot is None


def test_follower_far_behind_installs_a_snapshot():
    cluster = MemoryCluster(3, snapshot_count=50, catchup_entries=5)
    leader = cluster.elect()
    lagging = cluster.nodes[2]
    cluster.down.add(lagging)
    for number in range(100):
        leader.put(number, key=b"k%d" % number)
    cluster.pump()
    for node in cluster.nodes[:2]:
        node.commit_store()
    cluster.down.clear()
    lagging.put("while away", now_ms=cluster.now_ms)
    cluster.tick(20)
    assert any(effects.install_snapshot for effects in lagging.effects)
    assert lagging.member.applied_snapshot == leader.member.applied_snapshot
    assert lagging.member.keyspace.hash_kv(0) == leader.member.keyspace.hash_kv(0)
    assert lagging.member.cluster.members() == leader.member.cluster.members()


# LogCompactor ------------------------------------------------------------------------------
OLD, NEW = ConfigState((1,)), ConfigState((1, 2))


def log_to(last, data=b"", after=1):
    """Returns a log with the entries from `after` + 1 to `last`, each with this data."""
    log = RaftLog(after, 1)
    log.append([Entry(7, index, 0, data) for index in range(after + 1, last + 1)])
    return log


def compactor_of(snapshot_count, catchup_entries, applied, catchup_bytes=1_000_000):
    config = MemberConfig(
        1,
        RaftConfig(1),
        snapshot_count=snapshot_count,
        catchup_entries=catchup_entries,
        catchup_bytes=catchup_bytes,
    )
    return LogCompactor(config, log_start=1, applied=applied)


def test_the_log_is_compacted_every_snapshot_count_entries_with_the_right_term_and_members():
    compactor, log = compactor_of(100, 10, SnapshotMetadata(1, 1, OLD)), log_to(210)
    compactor.applied(50, 2, OLD)
    compactor.applied(95, 2, NEW)
    compactor.applied(105, 3, NEW)
    assert compactor.committed(100, log) is None
    compaction = compactor.committed(104, log)
    assert compaction.first == SnapshotMetadata(94, 2, OLD)
    assert compaction.available == SnapshotMetadata(104, 2, NEW)
    assert compactor.committed(203, log) is None
    assert compactor.committed(210, log).first == SnapshotMetadata(200, 3, NEW)


def test_large_entries_are_compacted_earlier_and_fewer_are_kept():
    """1,800 puts of 1.4 MB took 2.5 GB: a limit on the number of entries does not bound memory."""
    compactor = compactor_of(10_000, 5_000, SnapshotMetadata(1, 1, OLD), catchup_bytes=100_000)
    log = log_to(100, data=bytes(10_000))
    assert compactor.committed(10, log) is None
    assert compactor.committed(11, log).first.index == 2
    assert compactor.committed(12, log) is None
    assert compactor.committed(13, log).first.index == 4, "the log exceeds its limit by an eighth at most"
    assert compactor.committed(90, log).first.index == 81


def test_the_size_limit_also_holds_after_a_restart():
    compactor = compactor_of(10_000, 5_000, SnapshotMetadata(10, 1, OLD), catchup_bytes=100_000)
    log = log_to(100, data=bytes(10_000))
    assert compactor.committed(11, log) is None
    assert compactor.committed(13, log).first.index == 10


def test_an_entry_larger_than_catchup_bytes_is_not_kept():
    compactor = compactor_of(100, 50, SnapshotMetadata(1, 1, OLD), catchup_bytes=100)
    assert compactor.committed(2, log_to(2, data=bytes(1000))).first.index == 2


def test_the_log_is_not_compacted_at_an_index_whose_membership_is_unknown():
    compactor = compactor_of(100, 50, SnapshotMetadata(120, 2, NEW))
    assert compactor.committed(165, log_to(200)) is None
    assert compactor.committed(170, log_to(200)).first.index == 120


def test_an_installed_snapshot_restarts_the_count():
    compactor = compactor_of(100, 0, SnapshotMetadata(1, 1, OLD))
    compactor.restarted(SnapshotMetadata(500, 7, NEW))
    log = log_to(600, after=500)
    assert compactor.committed(599, log) is None
    assert compactor.committed(600, log).first == SnapshotMetadata(600, 7, NEW)


def test_a_follower_is_offered_the_stored_position_rather_than_the_start_of_the_log():
    cluster = MemoryCluster(snapshot_count=1, catchup_entries=2)
    leader, sent = cluster.elect(), []
    cluster.down = {cluster.nodes[2]}
    for number in range(5):
        leader.put(number)
    cluster.pump()
    leader.commit_store()
    stored = leader.member.applied_snapshot
    leader.put("not stored")
    cluster.tick(30)
    cluster.down = set()
    cluster.lose = lambda message: type(message) is InstallSnapshot and sent.append(message.snapshot)
    cluster.tick(3)
    assert sent == [stored]
