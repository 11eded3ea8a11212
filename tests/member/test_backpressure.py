"""How far a follower's keyspace may lag behind its log before it holds acknowledgements back."""

from types import SimpleNamespace

import pytest

from miniraft.member.backpressure import Backpressure
from miniraft.raft.message import AppendEntriesReply, HeartbeatReply, ProgressReport, Reception
from tests.member.harness import MemoryCluster

MIB = 1024 * 1024
ACKNOWLEDGEMENT = AppendEntriesReply(2, 1, 2, 7)


class Follower:
    """Its keyspace is being committed, and lags by `unstored_bytes`."""

    def __init__(self, unstored_bytes):
        member = MemoryCluster(1).nodes[0].member
        self.unstored_bytes = unstored_bytes
        log = SimpleNamespace(compacted_index=0, committed=7, size_bytes=lambda *_: self.unstored_bytes)
        member.raft.log = log
        self.stalls = member.stalls
        self.committer = SimpleNamespace(is_committing=True, committed=member.applied_snapshot)
        self.backpressure = Backpressure(member, self.committer)

    def tick(self, count):
        for _ in range(count):
            self.backpressure.tick()

    def finish_commit(self):
        committed = self.committer.committed
        self.committer.committed = committed._replace(index=committed.index + 1)

    def acknowledges(self, unstored_bytes):
        self.unstored_bytes = unstored_bytes
        return bool(self.backpressure.filter([ACKNOWLEDGEMENT]))


def test_the_limit_is_16_mib_and_rises_by_8_in_each_election_timeout_of_one_commit():
    follower = Follower(0)
    assert follower.acknowledges(16 * MIB)
    assert not follower.acknowledges(16 * MIB + 1)
    follower.unstored_bytes = 17 * MIB
    follower.tick(10)
    assert follower.acknowledges(25 * MIB)
    assert not follower.acknowledges(25 * MIB + 1)
    follower.finish_commit()
    follower.tick(10)
    assert not follower.acknowledges(17 * MIB)
    follower.tick(1)
    assert follower.acknowledges(25 * MIB)


@pytest.mark.parametrize(("is_committing", "unstored_bytes"), [(False, 100 * MIB), (True, 16 * MIB)])
def test_nothing_stalls_within_the_limit_or_while_no_commit_can_run(is_committing, unstored_bytes):
    follower = Follower(unstored_bytes)
    follower.committer.is_committing = is_committing
    assert follower.acknowledges(unstored_bytes)
    follower.tick(20)
    assert follower.stalls.texts == []


def test_only_acknowledgements_wait_and_the_newest_is_sent_once():
    follower = Follower(17 * MIB)
    send = follower.backpressure.filter
    report = ProgressReport(2, 1, 2, Reception.STARVED)
    heartbeat = HeartbeatReply(2, 1, 2)
    newer = AppendEntriesReply(2, 1, 2, 8)
    assert send([report, ACKNOWLEDGEMENT, heartbeat, newer]) == [report, heartbeat]
    follower.unstored_bytes = 0
    assert send([heartbeat]) == [newer, heartbeat]
    assert send([]) == []
