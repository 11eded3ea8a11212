"""A follower that needs a snapshot to catch up."""

from tests.support.servers import put
from tests.support.waiting import eventually

SMALL = {"snapshot_count": 30, "snapshot_catchup_entries": 5, "backend_batch_interval_seconds": 0.01}


# Snapshots between members ----------------------------------------------------------------
async def make_follower_lag(cluster):
    """Keeps one follower down until it needs a snapshot; returns the leader and the follower's name."""
    await cluster.wait_for_leader()
    name = cluster.followers()[0]
    await cluster.stop(name)
    leader = cluster.servers[await cluster.wait_for_leader()]
    for number in range(100):
        await put(leader, f"k{number}", f"v-{number}-")
    await eventually(lambda: leader.node.member.raft.first_index > 60)
    return leader, name
