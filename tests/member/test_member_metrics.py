"""What a member counts: slow and failed reads, failed proposals, slow applies, compactions."""

import pytest

from miniraft import errors
from miniraft.api.operations import COMMANDS
from miniraft.common.histogram import Histogram, exponential
from miniraft.member.apply import INTERNAL_COMMANDS
from miniraft.member.commands import RequestKind, by_kind
from miniraft.member.effects import CompactionFinished
from miniraft.member.monitoring.counters import ApplyMetrics, CompactionMetrics, MemberMetrics
from miniraft.member.reads import ReadRequests
from miniraft.pb.rpc_pb2 import CompactionRequest
from miniraft.raft.read_index import ReadState
from tests.member.harness import REQUEST_KINDS, FakeRaft, MemoryCluster


class Clock:
    """A clock in seconds that the test advances."""

    def __init__(self):
        self.now = 50.0

    def __call__(self):
        return self.now


# Histograms ----------------------------------------------------------------------------------
def test_the_upper_bound_of_a_bucket_is_inclusive():
    histogram = Histogram(exponential(1.0, 2, 3))
    for value in (0, 1, 1.5, 2, 4, 4.5):
        histogram.observe(value)
    assert histogram.counts == [2, 2, 1, 1]
    assert (histogram.count, histogram.sum) == (6, 13.0)
    histogram.add(histogram)
    assert (histogram.counts, histogram.sum) == ([4, 4, 2, 2], 26.0)


# Applies -------------------------------------------------------------------------------------
def test_every_kind_of_entry_has_etcds_name():
    commands = by_kind([*COMMANDS, *INTERNAL_COMMANDS])
    assert set(commands) == REQUEST_KINDS
    assert len({command.name for command in commands.values()}) == len(commands)


def test_each_apply_is_timed_from_the_end_of_the_previous_one():
    clock, slow = Clock(), []
    metrics = ApplyMetrics(clock, slow_seconds=0.1)
    metrics.on_slow = lambda operation, seconds: slow.append((operation, round(seconds, 3)))
    metrics.begin()
    for took, kind, error in (
        (0.001, "Put", None),
        (0.09, "Put", errors.LeaseNotFound()),
        (0.15, "Txn", None),
        (0.01, "Compaction", errors.Compacted()),
    ):
        clock.now += took
        metrics.applied(kind, error)
    clock.now += 1000.0
    metrics.begin()
    clock.now += 0.002
    metrics.applied("Put", None)
    assert metrics.succeeded["Put"].sum == pytest.approx(0.003)
    assert metrics.failed["Put"].count == 1
    assert metrics.succeeded["Compaction"].count == 1, "as in etcd"
    assert set(metrics.failed) == {"Put"}
    assert slow == [("Txn", 0.15)]
    assert metrics.slow_count == 1


def test_all_members_count_what_they_apply():
    cluster = MemoryCluster(3)
    leader = cluster.elect()
    for number in range(5):
        leader.put(number)
    cluster.pump()
    cluster.tick()
    for node in cluster.nodes:
        metrics = node.member.metrics
        assert metrics.applies.succeeded["Put"].count == 5
        assert metrics.operations.puts == 5
        assert metrics.leader_changes == 1


# Waiting -------------------------------------------------------------------------------------
def test_a_timed_out_write_counts_as_a_failed_proposal():
    cluster = MemoryCluster(3)
    leader = cluster.elect()
    cluster.down = set(cluster.nodes[1:])
    leader.put("lost", now_ms=cluster.now_ms)
    cluster.pump()
    cluster.tick(leader.config.request_timeout_ms // 100 + 1, [leader])
    assert leader.answers.error("lost") is not None
    assert leader.member.metrics.proposals_failed == 1


@pytest.fixture
def metrics():
    return MemberMetrics()


@pytest.fixture
def reads(metrics):
    return ReadRequests(iter(range(1, 1000)).__next__, 100, 20, metrics)


def test_an_unanswered_round_counts_as_slow_once(reads, metrics):
    for started in (0, 10, 20):
        reads.add(started, started)
        reads.ask(FakeRaft(), started)
    for now_ms in range(90, 130, 5):
        reads.take_expired(now_ms)
    assert metrics.read_rounds_slow == 1, "however many reads there were in it"
    reads.add("later", 130)
    reads.take_expired(231)
    assert metrics.read_rounds_slow == 2


def test_waiting_for_apply_does_not_count_as_a_slow_round(reads, metrics):
    reads.add("a", 0)
    reads.ask(FakeRaft(), 0)
    reads.answered([ReadState(1, 50)], 0)
    assert reads.take_expired(100) == ["a"]
    assert metrics.read_rounds_slow == 0


def test_a_round_sent_to_a_replaced_leader_counts_as_failed(reads, metrics):
    reads.add("a", 0)
    reads.ask(FakeRaft(), 0)
    reads.leader_changed(2)
    reads.leader_changed(3)
    assert metrics.read_rounds_failed == 1


def test_reads_of_a_member_are_counted():
    cluster = MemoryCluster(3)
    leader = cluster.elect()
    cluster.down = set(cluster.nodes[1:])
    leader.member.requests.read_index("lost", cluster.now_ms)
    cluster.pump()
    cluster.tick(leader.config.request_timeout_ms // 100 + 1, [leader])
    assert leader.answers.error("lost") == errors.TimedOut
    assert leader.member.metrics.read_rounds_slow == 1


def test_status_reports_leader_indexes_and_pending_proposals():
    cluster = MemoryCluster(3)
    node = cluster.nodes[0]
    node.put("a")
    status = node.member.status()
    assert (status.leader, status.errors, status.pending_proposals) == (0, ("etcdserver: no leader",), 1)
    leader = cluster.elect(cluster.nodes[1])
    status = node.member.status()
    assert status.leader == leader.member.member_id
    assert status.errors == ()
    assert status.pending_proposals == 0
    assert status.applied_index == status.commit_index > 1


# Compactions ---------------------------------------------------------------------------------
def test_a_compaction_is_timed_slice_by_slice():
    clock = Clock()
    metrics = CompactionMetrics(clock)
    left = [True, True, False]

    def step(limit):
        clock.now += 0.003
        return left.pop(0)

    while metrics.time(step, 10):
        clock.now += 0.5  # other work between the steps
    assert metrics.pause_ms.count == 3
    assert metrics.pause_ms.sum == pytest.approx(9)
    assert metrics.total_ms.count == 1
    assert metrics.total_ms.sum == pytest.approx(1009)


def test_a_finished_compaction_is_reported_with_its_hash():
    cluster = MemoryCluster(1)
    cluster.pump()
    leader = cluster.elect()
    for number in range(9):
        leader.put(number)
    cluster.pump()
    keyspace = leader.member.keyspace
    expected = keyspace.hash_kv(8)[0]
    request = CompactionRequest(revision=8).SerializeToString()
    leader.member.requests.propose("compact", RequestKind.COMPACT, request, b"", cluster.now_ms)
    cluster.pump()
    cluster.tick(3)
    notes = [note for effects in leader.effects for note in effects.notes]
    (finished,) = [note for note in notes if isinstance(note, CompactionFinished)]
    assert (finished.revision, finished.revision_hash.hash) == (8, expected)
    assert leader.member.metrics.operations.compacted_revisions == 6
    assert leader.member.metrics.compactions.total_ms.count == 1
