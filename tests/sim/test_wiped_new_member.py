"""A new member that is wiped loses no write, whether it was added as a voter or as a learner.

Two members add a third, and the follower goes down. The leader and the new member acknowledge a write. Then
the leader goes down, the new member is wiped, and the follower returns.
"""

from dataclasses import replace
from random import Random

import pytest

from miniraft.errors import LearnerNotReady
from miniraft.member.identity.ids import new_identity
from miniraft.pb.rpc_pb2 import MemberAddRequest, MemberPromoteRequest, PutRequest, RangeRequest
from miniraft.sim.cluster.connection_faults import ConnectionFault, Direction
from miniraft.sim.cluster.persistence import Persistence
from miniraft.sim.cluster.server import SimServer, peer_url
from miniraft.sim.options import CALM
from miniraft.sim.simulation import Simulation
from tests.sim.scripted import TIMEOUT_US, run_for, wait_until

WRITE = PutRequest(key=b"key", value=b"acknowledged")


class GrowingCluster:
    def __init__(self, simulation):
        self.simulation = simulation
        self.follower, self.leader = sorted(simulation.world.servers, key=lambda server: server.leads)
        self.new = None

    def send(self, request):
        """Returns a list that will receive the leader's answer."""
        clients, answers = self.simulation.clients, []

        async def ask():
            answers.append(await clients.ask(request, self.leader, timeout_us=TIMEOUT_US))

        clients.start(ask())
        return answers

    def ask(self, request):
        answers = self.send(request)
        wait_until(self.simulation, lambda: answers)
        return answers[0]

    def add(self, *, is_learner):
        answer = self.ask(MemberAddRequest(peerURLs=[peer_url("n3")], isLearner=is_learner))
        self.new = self.simulation.world.all_servers[answer.response.member.ID]
        run_for(self.simulation, seconds=1)

    def start_new_member(self):
        self.new.start()
        run_for(self.simulation, seconds=1)

    @property
    def promotion(self):
        return MemberPromoteRequest(ID=self.new.member_id)

    @property
    def is_listed_as_started(self):
        return bool(self.leader.member.cluster.member(self.new.member_id).name)

    def stop_follower(self):
        self.follower.crash(power_loss=False, reason="to miss the write")

    def leave_follower_with_wiped_member(self):
        world, new = self.simulation.world, self.new
        for server in (self.leader, new):
            server.crash(power_loss=False, reason="it has the write")
        new.persistence = Persistence(new, world, new.random, new_identity(Random(1)))
        for observer in world.observers:
            observer.rolled_back(new)
        self.follower.start()
        run_for(self.simulation, seconds=1)
        new.start()
        run_for(self.simulation, seconds=10)


@pytest.fixture
def cluster(monkeypatch):
    simulation = Simulation(1, replace(CALM, nodes=2, strict_share=1.0))
    simulation.start()
    run_for(simulation, seconds=8)  # until the connection counts as healthy
    monkeypatch.setattr(SimServer, "start_if_needed", lambda _: None)  # only the tests start members
    yield GrowingCluster(simulation)
    simulation.end()


def check_write_survives(cluster, *, is_refused=False):
    cluster.leave_follower_with_wiped_member()
    assert not cluster.follower.leads
    if is_refused:
        assert cluster.new.member is None
    cluster.new.crash(power_loss=False, reason="the leader may know its earlier directory")
    cluster.leader.start()
    wait_until(cluster.simulation, lambda: cluster.leader.is_serving)
    assert cluster.ask(RangeRequest(key=WRITE.key)).response.kvs[0].value == WRITE.value


def test_a_voter_whose_start_the_follower_misses_acknowledges_nothing_until_that_returns(cluster):
    cluster.add(is_learner=False)
    cluster.stop_follower()
    cluster.start_new_member()
    assert cluster.ask(WRITE).error is not None
    assert cluster.new.member.status().errors[-1].startswith("new, and without a vote")
    cluster.follower.start()
    wait_until(cluster.simulation, lambda: cluster.new.member.raft.recovery is None)
    cluster.stop_follower()
    wait_until(cluster.simulation, lambda: cluster.leader.member.raft.leader)
    assert cluster.ask(WRITE).error is None
    check_write_survives(cluster)
    lines = "\n".join(cluster.simulation.trace.lines)
    assert "has been accepted, and votes" in lines
    assert "stale copy" not in lines


def test_a_voter_that_the_follower_has_accepted_but_not_recorded_loses_nothing(cluster):
    network = cluster.simulation.network
    cluster.add(is_learner=False)
    proposals = Direction(cluster.new.member_id, cluster.leader.member_id, is_bulk=True)
    network.break_connection(proposals, ConnectionFault())
    cluster.start_new_member()
    assert not cluster.follower.member.cluster.member(cluster.new.member_id).has_run
    cluster.stop_follower()
    network.heal()
    assert cluster.ask(WRITE).error is None
    check_write_survives(cluster)


def test_a_learner_whose_start_the_follower_misses_is_not_promoted_and_acknowledges_nothing(cluster):
    cluster.add(is_learner=True)
    cluster.stop_follower()
    cluster.start_new_member()
    assert cluster.ask(cluster.promotion).error is not None
    assert cluster.ask(WRITE).error is not None
    cluster.leave_follower_with_wiped_member()
    assert not cluster.follower.leads


@pytest.mark.parametrize("knows_of_promotion", [False, True])
def test_a_learner_that_is_promoted_once_it_has_started_loses_nothing(cluster, knows_of_promotion):
    simulation = cluster.simulation
    cluster.add(is_learner=True)
    cluster.start_new_member()
    assert cluster.is_listed_as_started
    answers = cluster.send(cluster.promotion)
    if knows_of_promotion:
        run_for(simulation, seconds=1)
    else:
        committed = cluster.leader.member.raft.committed
        wait_until(simulation, lambda: cluster.leader.member.raft.committed > committed)
    assert (cluster.new.member_id in cluster.follower.member.raft.config.voters) == knows_of_promotion
    cluster.stop_follower()
    wait_until(simulation, lambda: answers)
    assert answers[0].error is None
    assert cluster.ask(WRITE).error is None
    check_write_survives(cluster, is_refused=True)


def test_a_learner_is_not_promoted_while_it_is_listed_as_unstarted(cluster):
    network = cluster.simulation.network
    cluster.add(is_learner=True)
    proposals = Direction(cluster.new.member_id, cluster.leader.member_id, is_bulk=True)
    network.break_connection(proposals, ConnectionFault())
    cluster.start_new_member()
    assert cluster.new.applied_index == cluster.leader.applied_index
    assert not cluster.is_listed_as_started
    assert cluster.ask(cluster.promotion).error.message == LearnerNotReady().message
    network.heal()
    wait_until(cluster.simulation, lambda: cluster.is_listed_as_started)
    run_for(cluster.simulation, seconds=1)
    assert cluster.ask(cluster.promotion).error is None
