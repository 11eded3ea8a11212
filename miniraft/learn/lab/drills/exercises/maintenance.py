"""Find which of five members may be stopped."""

from __future__ import annotations

import random
from typing import TYPE_CHECKING

from miniraft.learn.lab.drills import control
from miniraft.learn.lab.drills.drill import AVAILABILITY, Drill
from miniraft.learn.lab.drills.joining import add_learner
from miniraft.learn.lab.drills.judge import NoMajority, NotYet, Unsolved

if TYPE_CHECKING:
    from miniraft.learn.lab.drills.site import EtcdNode


class Maintenance(Drill):
    """The user must stop one more of five members without losing the quorum.

    Four vote and one of those is lost, so only the Raft learner may be stopped, unless it is promoted first.
    """

    title = "Find which of five members may be stopped"
    topic = AVAILABILITY
    order = 30
    node_count = 5

    def prepare(self) -> None:
        lost, learner = random.sample(self.nodes[1:], 2)
        self.site.facts |= {"lost": lost.name, "learner": learner.name}
        voters = [node for node in self.nodes if node != learner]
        self.start_cluster(voters)
        self.put_keys()
        self.progress("adding the fifth member")
        self.judge.wait_for(lambda: add_learner(self, learner.peer_url))
        self.write_manifest(learner.manifest, learner, self.nodes, {"initial-cluster-state": "existing"})
        self.judge.expect_serving(self.nodes)
        self.judge.wait_for(lambda: self._expect_named(learner))
        self.destroy(lost)
        self.judge.expect_serving([node for node in self.nodes if node != lost])

    def _expect_named(self, node: EtcdNode) -> None:
        if node.name not in [member.name for member in self.judge.members(self.cp1)]:
            raise NotYet(f"{node.name} has not joined")

    def task(self) -> str:
        return f"""
            An etcd cluster has five members, on cp1 to cp5. The node {self.site.facts["lost"]} has broken
            down. A colleague says that five members can do without two, and wants to take another node down
            for maintenance now.

            Stop etcd on one more node, so that the cluster goes on accepting writes. Remove no member.
            """

    def hints(self) -> list[str]:
        return [
            "Look at `etcdctl member list -w table`. The endpoint and certificates are in the manifests.",
            "A write needs more than half of the members that vote, counting those that are down. "
            "Do all five vote?",
            "A static pod stops when its manifest is moved out of the manifests directory.",
        ]

    def solution(self) -> str:
        learner = self.site.facts["learner"]
        return f"""
            {self.exports(self.cp1)}
            etcdctl member list -w table
            echo "{learner} is a learner. Of the four that vote, three are needed, and only three are left."
            mv {learner}/etc/kubernetes/manifests/etcd.yaml {learner}/etc/kubernetes/
            echo "Or promote {learner}: three of five are a majority too, and then any one may be stopped."
            """

    @property
    def _way_back(self) -> str:
        return f"Put back each manifest that you have moved; or, if one is gone, {self.judge.begin_again}"

    def check(self) -> str:
        containers = self.judge.containers()
        running = [node for node in self.nodes if containers[node.name].state != control.ABSENT]
        if len(running) < len(self.nodes) - 2:
            raise Unsolved(
                f"Only one more member is to be stopped, but just {len(running)} are running. "
                f"{self._way_back}"
            )
        try:
            self.judge.expect_serving(running)
        except NoMajority as error:
            raise Unsolved(f"{error} Another member has to be chosen. {self._way_back}") from None
        if len(self.judge.members(running[0])) < len(self.nodes):
            raise Unsolved(
                "A member was removed from the cluster, which is more than stopping it: it cannot come back "
                f"with its data. To try once more, {self.judge.begin_again}"
            )
        voter = next(node for node in running if node.name != self.site.facts["learner"])
        self.judge.expect_keys(voter)
        if len(running) > len(self.nodes) - 2:
            raise Unsolved(
                f"etcd still runs on {', '.join(node.name for node in running)}; stop one of them that the "
                "majority does not need."
            )
        return "Two members are down, and those that vote still have a majority."
