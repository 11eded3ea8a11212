"""With --strict-reconfig-check, members accept no change that costs the cluster its quorum.

Each member has only its own view, and a change may have to wait for a leader or for another change. A
change that was safe when requested may be unsafe by the time it is proposed.
"""

from itertools import permutations

import pytest

from miniraft.pb.rpc_pb2 import MemberAddRequest, MemberRemoveRequest
from miniraft.sim.options import Options
from miniraft.sim.simulation import Simulation

TIMEOUT_US = 60_000_000
UNHEALTHY = "etcdserver: unhealthy cluster"


class CalmCluster:
    """Simulated members with only the faults that a test injects."""

    def __init__(self, nodes):
        options = Options(nodes=nodes, strict_share=1, drop_share=0, duplicate_share=0, late_share=0)
        self.simulation = Simulation(1, options)
        self.servers = [*self.simulation.world.servers]
        self.answers = []
        for server in self.servers:
            server.start()
        self.run(10)

    def run(self, seconds):
        scheduler = self.simulation.scheduler
        scheduler.run_until(scheduler.now_us + int(seconds * 1_000_000))

    def ask(self, request, server):
        async def ask():
            answer = await self.simulation.clients.ask(request, server, timeout_us=TIMEOUT_US)
            self.answers.append("done" if answer.error is None else answer.error.message)

        self.simulation.clients.start(ask())

    def cut(self, server):
        """Cuts all links of a server and returns them."""
        ids = [server.member_id for server in self.servers]
        links = [link for link in permutations(ids, 2) if server.member_id in link]
        self.simulation.network.cut(links)
        return links

    def leaders(self):
        return [server for server in self.servers if server.leads]


def test_a_partitioned_member_refuses_a_removal():
    """When the partition heals, the quorum may depend on the member that was to be removed."""
    cluster = CalmCluster(3)
    first, second, third = cluster.servers
    links = cluster.cut(third)
    cluster.run(2)
    cluster.ask(MemberRemoveRequest(ID=first.member_id), third)
    cluster.run(0.5)
    second.destroy("while the others are partitioned")
    cluster.simulation.network.restore(links)
    cluster.run(20)
    assert cluster.answers == [UNHEALTHY]
    assert cluster.leaders()


@pytest.mark.medium
@pytest.mark.parametrize("receivers", [(0, 0), (0, 1), (1, 0), (1, 2), (2, 2)])
def test_only_one_of_two_concurrent_removals_succeeds_while_one_member_is_down(receivers):
    """Each alone would leave two of three, both together one of two."""
    cluster = CalmCluster(4)
    cluster.servers.sort(key=lambda server: not server.leads)
    cluster.servers[3].destroy("before the removals")
    cluster.run(2)
    for removed, receiver in zip((1, 2), receivers, strict=True):
        cluster.ask(MemberRemoveRequest(ID=cluster.servers[removed].member_id), cluster.servers[receiver])
    cluster.run(20)
    assert sorted(cluster.answers) == ["done", UNHEALTHY]
    assert cluster.leaders()


def test_concurrent_additions_succeed_only_while_the_quorum_is_kept():
    cluster = CalmCluster(3)
    cluster.simulation.membership.on_added = None  # none of them is started
    for number, server in enumerate(cluster.servers):
        cluster.ask(MemberAddRequest(peerURLs=[f"http://new{number}:2380"]), server)
    cluster.run(20)
    assert cluster.answers.count("done") == 2, cluster.answers
    assert cluster.leaders()
