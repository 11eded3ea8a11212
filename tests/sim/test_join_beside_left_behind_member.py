"""With --self-heal, a member joins a forced cluster, and loses power before it has its first snapshot.

At its next start, a member of the old cluster answers that it has a leader.
"""

from dataclasses import replace

import pytest

from miniraft.pb.rpc_pb2 import MemberAddRequest
from miniraft.sim.cluster.connection_faults import ConnectionFault, Direction
from miniraft.sim.faults import pod_operator
from miniraft.sim.options import CALM
from miniraft.sim.simulation import Simulation
from tests.sim.scripted import is_voter, run_for, wait_until


@pytest.fixture
def simulation():
    simulation = Simulation(1, replace(CALM, nodes=3, self_heal=True))
    simulation.start()
    simulation.pods._converge()
    run_for(simulation, seconds=1)  # for the keyspaces' commits
    yield simulation
    simulation.end()


@pytest.fixture
def pods(simulation, monkeypatch):
    """Forces a cluster; returns its pod and an emptied one. The third answers probes as it did before."""
    monkeypatch.setattr(pod_operator, "_KEPT_SHARE", 1)
    answers = {pod: pod.describe() for pod in simulation.pods.desired_pods}
    assert simulation.pods.operator.force_new_cluster()
    (emptied,) = (pod for pod in answers if pod.server is None)
    (old,) = (pod for pod in answers if pod.server and pod.server.is_left_behind)
    (forced,) = set(answers) - {emptied, old}
    assert answers[old].has_leader
    monkeypatch.setattr(old, "describe", lambda: answers[old])
    with monkeypatch.context() as patch:  # or it could add the emptied pod before an operator can
        patch.setattr(forced, "look_at", lambda *_: forced._ask(lambda: None))
        wait_until(simulation, lambda: forced.server.is_serving)
    return forced, emptied


@pytest.mark.medium
@pytest.mark.parametrize("is_cut_off", [False, True], ids=["both clusters answer", "only the old one"])
@pytest.mark.parametrize("is_learner", [True, False], ids=["learner", "voter added by hand"])
def test_it_keeps_its_directory_and_term(simulation, pods, is_learner, is_cut_off):
    forced, joining = pods
    if not is_learner:
        simulation.pods.operator._request(MemberAddRequest(peerURLs=[joining.url]))
    wait_until(simulation, lambda: joining.server)
    assert is_voter(simulation, joining) != is_learner
    server = joining.server
    link = (forced.server.member_id, server.member_id)
    simulation.network.break_connection(Direction(*link, is_bulk=True), ConnectionFault())
    wait_until(simulation, lambda: server.member.raft.leader)
    run_for(simulation, seconds=0.1)  # for the sync of its term
    term, identity = server.member.raft.term, server.persistence.identity
    assert server.applied_index == 0

    if is_cut_off:
        simulation.network.cut([link])
    server.crash(power_loss=True, reason="a power cut")
    wait_until(simulation, lambda: server.process)
    assert (server.member.raft.term, server.persistence.identity) == (term, identity)

    run_for(simulation, seconds=5)
    simulation.network.heal()
    wait_until(simulation, lambda: is_voter(simulation, joining) and server.is_serving)
    assert not joining.has_former_data
