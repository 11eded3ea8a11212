"""Three voters become two, and one is rolled back: no acknowledged write is lost."""

from dataclasses import replace

import pytest

from miniraft.pb.rpc_pb2 import MemberRemoveRequest, PutRequest, RangeRequest
from miniraft.sim.cluster.connection_faults import ConnectionFault, Direction
from miniraft.sim.options import CALM
from miniraft.sim.simulation import Simulation

TIMEOUT_US = 60_000_000


class ClusterWithOldCopy:
    """Three voters. The leader has an earlier copy of its directory, which the others would recognise."""

    def __init__(self):
        self.simulation = Simulation(1, replace(CALM, nodes=3))
        self.network = self.simulation.network
        self.mix_ups = self.simulation.faults.mix_ups
        servers = self.simulation.world.servers
        self.simulation.start()
        self.wait_until(lambda: all(server.is_serving for server in servers))
        for server in servers:
            server.crash(power_loss=False, reason="for a copy")
            self.mix_ups.back_up(server)
            server.start()
        self.wait_until(lambda: all(map(self.mix_ups.may_roll_back, servers)))
        self.leader, self.remaining, self.removed = sorted(servers, key=lambda server: not server.leads)

    def wait_until(self, condition):
        scheduler = self.simulation.scheduler
        while not condition():
            assert scheduler.now_us < TIMEOUT_US
            scheduler.run_until(scheduler.now_us + 10_000)

    def send(self, request):
        """Returns a list that gets the leader's answer."""
        answers = []

        async def ask():
            answers.append(await self.simulation.clients.ask(request, self.leader, timeout_us=TIMEOUT_US))

        self.simulation.clients.start(ask())
        return answers

    def response(self, answers):
        self.wait_until(lambda: answers)
        assert answers[0].error is None
        return answers[0].response

    def write_during_removal(self):
        """Stores a put after the removal on all but the remaining follower; returns the put's answers."""
        leader_id = self.leader.member_id
        replies = [
            Direction(follower.member_id, leader_id, is_bulk)
            for follower in (self.removed, self.remaining)
            for is_bulk in (False, True)
        ]
        removal_index = self.leader.member.raft.last_index + 1
        self.send(MemberRemoveRequest(ID=self.removed.member_id))
        while self.leader.member.raft.last_index < removal_index:
            self.simulation.scheduler.run_next()
        for direction in replies:
            self.network.break_connection(direction, ConnectionFault(stalls=True))
        durable_end = self.simulation.raft.durable_end
        self.wait_until(lambda: durable_end(self.remaining.member_id) == removal_index)
        self.network.break_connection(Direction(leader_id, self.remaining.member_id, True), ConnectionFault())
        put = self.send(PutRequest(key=b"key", value=b"acknowledged"))
        holders = (leader_id, self.removed.member_id)
        self.wait_until(lambda: min(map(durable_end, holders)) > removal_index)
        for direction in replies:
            self.network.repair_connection(direction)
        self.wait_until(lambda: self.remaining.applied_index == removal_index <= self.leader.applied_index)
        return put

    def roll_back_leader(self):
        assert self.mix_ups.may_roll_back(self.leader)
        self.leader.crash(power_loss=False, reason="for a rollback")
        self.mix_ups.roll_back(self.leader)
        self.network.heal()
        self.leader.start()
        self.wait_until(lambda: self.leader.is_serving and not self.leader.is_behind)


@pytest.fixture
def cluster():
    cluster = ClusterWithOldCopy()
    yield cluster
    cluster.simulation.end()


def test_a_write_that_only_the_removed_member_has_too_is_not_acknowledged(cluster):
    put = cluster.write_during_removal()
    assert cluster.leader.member.raft.committed == cluster.remaining.applied_index
    assert not put
    cluster.roll_back_leader()
    assert not cluster.response(cluster.send(RangeRequest(key=b"key"))).kvs


def test_a_rollback_loses_nothing_as_soon_as_the_write_is_acknowledged(cluster):
    put = cluster.write_during_removal()
    cluster.network.heal()
    cluster.response(put)
    cluster.roll_back_leader()
    (pair,) = cluster.response(cluster.send(RangeRequest(key=b"key"))).kvs
    assert pair.value == b"acknowledged"
