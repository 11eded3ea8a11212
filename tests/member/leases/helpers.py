"""Grants, renews and inspects leases on members without I/O, and changes their leader."""

from miniraft.member.commands import RequestKind
from miniraft.member.proposals import decode_proposal
from miniraft.pb.rpc_pb2 import LeaseCheckpointRequest
from miniraft.raft.entry import EntryKind
from tests.member.harness import TICK_MS


def ticks(milliseconds):
    return -(-milliseconds // TICK_MS)


def grant(cluster, lease_id, ttl_seconds, node=None):
    node = node or cluster.nodes[0]
    future = f"grant {lease_id} {cluster.now_ms} {len(node.answers.replies)}"
    node.member.requests.grant_lease(future, lease_id, ttl_seconds, b"", cluster.now_ms)
    cluster.pump()
    return node.answers.result(future)


def renew(cluster, lease_id, node=None):
    node = node or cluster.nodes[0]
    future = f"renewal {lease_id} {cluster.now_ms} {len(node.answers.replies)}"
    node.member.requests.ask_about_leases(future, (lease_id,), cluster.now_ms, renew=True)
    cluster.pump()
    return future


def lease_times(node, future):
    """Returns the answer to a question about one lease."""
    (times,) = node.answers.result(future)
    return times


def time_left(cluster, lease_id, node=None):
    node = node or cluster.nodes[0]
    future = f"time of {lease_id} {cluster.now_ms} {len(node.answers.replies)}"
    node.member.requests.ask_about_leases(future, (lease_id,), cluster.now_ms, renew=False)
    cluster.pump()
    return lease_times(node, future)


def exists(cluster, lease_id):
    """Whether the lease exists. All members that are up must agree."""
    answers = {
        node.member.keyspace.leases.exists(lease_id) for node in cluster.nodes if node not in cluster.down
    }
    assert len(answers) == 1
    return answers.pop()


def checkpoints(node):
    """All checkpoints in a node's log, as (lease, seconds)."""
    found = []
    for effects in node.effects:
        for entry in effects.persist.entries if effects.persist else ():
            if entry.kind == EntryKind.NORMAL and entry.data:
                _, kind, _, request = decode_proposal(entry.data)
                if kind == RequestKind.LEASE_CHECKPOINT:
                    batch = LeaseCheckpointRequest.FromString(request).checkpoints
                    found.append([(checkpoint.ID, checkpoint.remaining_TTL) for checkpoint in batch])
    return found


# Leader changes --------------------------------------------------------------------------------
def change_leader(cluster, new):
    """Partitions the first node and makes `new` the leader."""
    old = cluster.nodes[0]
    cluster.down.add(old)
    others = [node for node in cluster.nodes if node is not old]
    for _ in range(100):
        cluster.tick(nodes=others)
        if new.member.raft.role == "leader":
            return
        if any(node.member.raft.role == "leader" for node in others):
            leader = next(node for node in others if node.member.raft.role == "leader")
            leader.member.requests.transfer_leadership(
                f"to {cluster.now_ms}", new.member.member_id, cluster.now_ms
            )
            cluster.pump()
    raise AssertionError("no new leader")


def replace_leader(cluster, leader, successor):
    """Disconnects the leader as if its process had exited, and elects `successor`."""
    cluster.down.add(leader)
    for node in cluster.nodes:
        node.member.report_disconnected(leader.member.member_id)
    successor.member.raft.campaign()
    cluster.pump()
    cluster.tick(3)
    assert successor.member.raft.role == "leader"
