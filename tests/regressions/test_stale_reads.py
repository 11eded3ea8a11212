"""Linearizable reads that missed an acknowledged write.

etcd#20418: a read index request was retried with the same context. A leader that had been replaced while it
was paused took late responses to the first round of heartbeats for the second round, and served every read
queued by then.

etcd#21375: a follower accepted a replaced leader's read index response although it knew the new leader.
"""

import pytest

from miniraft import errors
from miniraft.raft.message import HeartbeatReply, ReadIndex, ReadIndexReply
from tests.member.harness import MemoryCluster


class Network:
    """Records the messages between a cluster's members, and drops those for which `lost` returns true."""

    def __init__(self, cluster):
        self.sent = []
        self.lost = lambda message: False
        cluster.lose = self.pass_on

    def pass_on(self, message):
        self.sent.append(message)
        return self.lost(message)

    def take(self, *kinds):
        taken = [message for message in self.sent if type(message) in kinds]
        self.sent = []
        return taken


def elect_without(cluster, network, paused):
    """Isolates the paused members until the others have elected a leader, which is returned."""
    ids = {node.member.member_id for node in paused}
    network.lost = lambda message: message.sender in ids or message.receiver in ids
    others = [node for node in cluster.nodes if node not in paused]
    while not any(node.member.raft.role == "leader" for node in others):
        cluster.tick(nodes=others)
    return next(node for node in others if node.member.raft.role == "leader")


@pytest.mark.parametrize("count", [3, 5])
def test_late_heartbeat_replies_do_not_confirm_later_reads_20418(count):
    cluster = MemoryCluster(count)
    old, reader = cluster.elect(), cluster.nodes[1]
    network = Network(cluster)
    for node_asked in (old, reader):
        node_asked.member.requests.read_index(f"before {node_asked.name}", cluster.now_ms)
        cluster.pump()
        assert node_asked.answers.error(f"before {node_asked.name}") is None
    late = network.take(HeartbeatReply, ReadIndex)
    assert {type(message) for message in late} == {HeartbeatReply, ReadIndex}

    paused = [old] if count == 3 else [old, reader]
    new = elect_without(cluster, network, paused)
    new.put("write", now_ms=cluster.now_ms)
    cluster.pump()
    assert new.answers.error("write") is None

    # The paused members resume. They do not know the new leader, and receive only old messages.
    ids = {node.member.member_id for node in paused}
    network.lost = lambda message: not {message.sender, message.receiver} <= ids
    for node in paused:
        node.member.requests.read_index("after", cluster.now_ms)
    cluster.pump()
    for message in late * 2:
        if message.receiver == old.member.member_id:
            old.member.receive([message])
    cluster.pump()
    assert old.member.raft.role == "leader"
    assert [node.name for node in paused if "after" in node.answers.replies] == []

    network.lost = lambda message: False
    while any("after" not in node.answers.replies for node in paused):
        cluster.tick()
    for node in paused:
        assert node.answers.error("after") in (None, errors.LeaderReplaced)


@pytest.mark.parametrize("read_first", [True, False])
def test_a_replaced_leaders_reply_does_not_serve_a_later_read_21375(read_first):
    cluster = MemoryCluster(3)
    old, *followers = cluster.elect(), *cluster.nodes[1:]
    network = Network(cluster)
    network.lost = lambda message: type(message) is ReadIndexReply
    for follower in followers:
        follower.member.requests.read_index("before", cluster.now_ms)
    cluster.pump()
    answers = {message.receiver: message for message in network.take(ReadIndexReply)}

    new = elect_without(cluster, network, [old])
    [reader] = [follower for follower in followers if follower is not new]
    late = answers[reader.member.member_id]
    new.put("write", now_ms=cluster.now_ms)
    cluster.pump()
    assert new.answers.error("write") is None
    revision = new.member.keyspace.revision

    # The next read asks the new leader, whose reply is delayed.
    network.lost = lambda message: type(message) is ReadIndexReply
    if read_first:
        reader.member.requests.read_index("after", cluster.now_ms)
        cluster.pump()
    reader.member.receive([late])
    if not read_first:
        reader.member.requests.read_index("after", cluster.now_ms)
    cluster.pump()
    assert "after" not in reader.answers.replies

    network.lost = lambda message: False
    while "after" not in reader.answers.replies:
        cluster.tick()
    assert reader.answers.error("after") is None
    assert reader.member.keyspace.revision >= revision
