"""Replace a member whose node is lost."""

from __future__ import annotations

import re

from miniraft.learn.lab.drills.drill import AVAILABILITY, Drill
from miniraft.learn.lab.drills.judge import Unsolved
from miniraft.learn.lab.drills.manifest import initial_cluster

TEMPLATE = "cp4/root/etcd.yaml"
# In the last words of a member that has met the running cluster. They go on to cover many other causes.
_OWN_CLUSTER = re.compile("would form a new cluster|has formed a cluster of its own")


class ReplaceMember(Drill):
    """The learner removes the dead member cp3 and adds cp4.

    cp4 has the manifest that `kubeadm init` would write, which bootstraps a cluster of its own.
    """

    title = "Replace a dead member"
    topic = AVAILABILITY
    order = 60
    node_count = 4

    def prepare(self) -> None:
        cp1, cp2, cp3, cp4 = self.nodes
        self.start_cluster([cp1, cp2, cp3])
        self.put_keys()
        self.destroy(cp3)
        self.write_manifest(self.site.directory / TEMPLATE, cp4, [cp4])
        cp4.manifest.parent.mkdir()
        self.judge.expect_serving([cp1, cp2])

    def task(self) -> str:
        return f"""
            An etcd cluster ran on cp1, cp2 and cp3. The node cp3 is permanently lost, with its disk. The new
            node cp4 has its certificates, and {TEMPLATE} is a manifest to begin from.

            Replace the dead member with one on cp4, so that the cluster can again survive the loss of any one
            node.
            """

    def hints(self) -> list[str]:
        return [
            "The cluster has to be told of both changes: see `etcdctl member --help`. Remove the dead member "
            "first: with four members of which two are not running, there would be no majority.",
            "`member add cp4 --learner --peer-urls=URL` takes the --initial-advertise-peer-urls of "
            f"{TEMPLATE}, and prints the settings that the new member needs. A learner does not count for "
            "quorum; once it runs, `member promote` makes it a voter.",
            "Put --initial-cluster with all three members and --initial-cluster-state=existing into the "
            "manifest before you move it to cp4/etc/kubernetes/manifests. If cp4 has already run without "
            "them, stop it and delete its data directory.",
        ]

    def solution(self) -> str:
        cp1, cp2, _, cp4 = self.nodes
        return f"""
            {self.exports(cp1, cp2)}
            etcdctl member remove $(etcdctl member list | awk -F', ' '$3 == "cp3" {{print $1}}')
            echo "An add is refused until the members have been connected for five seconds."
            until etcdctl member add cp4 --learner --peer-urls={cp4.peer_url}; do sleep 1; done
            echo "Change one line and add one, as you would in an editor."
            awk '/--initial-cluster=/ {{
                print "    - --initial-cluster={initial_cluster([cp1, cp2, cp4])}"
                print "    - --initial-cluster-state=existing"
                next
            }} {{print}}' {TEMPLATE} > etcd.yaml
            mv etcd.yaml cp4/etc/kubernetes/manifests/
            echo "A promotion is refused until the learner has caught up."
            LEARNER=$(etcdctl member list | awk -F', ' '$6 == "true" {{print $1}}')
            until etcdctl member promote "$LEARNER"; do sleep 1; done
            """

    def check(self) -> str:
        cp1, cp2, cp3, cp4 = self.nodes
        self.judge.expect_serving([cp1, cp2])
        members = {url: member for member in self.judge.members(cp1) for url in member.peerURLs}
        if cp3.peer_url in members:
            raise Unsolved(
                "The cluster still lists cp3. A dead member counts towards the size of the majority until it "
                "is removed, with `etcdctl member remove`."
            )
        if strangers := members.keys() - {cp1.peer_url, cp2.peer_url, cp4.peer_url}:
            raise Unsolved(
                f"The cluster lists a member at {min(strangers)}, but cp4's URL for peers is {cp4.peer_url}. "
                "Remove that member."
            )
        if cp4.peer_url not in members:
            raise Unsolved(
                "The cluster does not list cp4. A new member has to be added before it is started: "
                f"`etcdctl member add cp4 --learner --peer-urls={cp4.peer_url}`"
            )
        started_too_early = Unsolved(
            "cp4 was started as a cluster of its own. Stop it, delete its data directory, and start it with "
            f"--initial-cluster={initial_cluster([cp1, cp2, cp4])} and --initial-cluster-state=existing."
        )
        try:
            self.judge.expect_serving([cp4])
        except Unsolved as error:
            if _OWN_CLUSTER.search(str(error)):
                raise started_too_early from None
            raise
        if self.judge.client(cp4).maintenance.status().member_id != members[cp4.peer_url].ID:
            raise started_too_early
        if members[cp4.peer_url].isLearner:
            raise Unsolved("cp4 is a learner, so only two members vote and neither may fail. Promote it.")
        self.judge.expect_keys(cp4)
        return "cp1, cp2 and cp4 all vote and have the data, so any one of them may fail."
