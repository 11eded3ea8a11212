"""A follower whose keyspace commits slowly does not collect the leader's entries in memory."""

import threading

import pytest

from miniraft.member import backpressure
from tests.support.patience import PATIENCE_SECONDS
from tests.support.servers import TestCluster, linearizable_get, put
from tests.support.waiting import eventually, run_with_timeout


@pytest.mark.real_time
def test_acknowledgements_wait_for_a_slow_commit(tmp_path, monkeypatch):
    monkeypatch.setattr(backpressure, "_MAX_UNSTORED_BYTES", 5000)
    disk_works = threading.Event()

    async def scenario():
        async with TestCluster(tmp_path, election_timeout_ms=5000) as cluster:
            leader = cluster.servers[await cluster.wait_for_leader()]
            slow = cluster.servers[cluster.followers()[0]]
            raft = leader.node.member.raft
            progress = raft.replication.followers[slow.node.member.member_id]
            committer = slow.node._committer
            committer.in_thread(lambda: disk_works.wait(PATIENCE_SECONDS))
            try:
                await put(leader, "large", "x" * 10_000)
                await linearizable_get(slow, "large")
                await eventually(lambda: committer.is_committing)
                await put(leader, "next", "1")
                for _ in range(2):  # the second round trip follows any acknowledgement
                    assert await linearizable_get(slow, "next") == "1"
                assert progress.match < raft.last_index
            finally:
                disk_works.set()
            await eventually(lambda: progress.match == raft.last_index)

    run_with_timeout(scenario())
