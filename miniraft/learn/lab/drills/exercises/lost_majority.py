"""Recover from the loss of two of three members."""

from __future__ import annotations

from miniraft.learn.lab.drills.drill import AVAILABILITY, Drill
from miniraft.learn.lab.drills.judge import NoMajority, Unsolved

OLD_SNAPSHOT = "cp1/opt/backup/last-week.db"


class LostMajority(Drill):
    """The learner turns the only surviving member into a cluster of one, without losing a key.

    --force-new-cluster solves it, and so does restoring a new snapshot. The old snapshot lacks keys.
    """

    title = "Recover from a lost majority"
    topic = AVAILABILITY
    order = 70
    node_count = 3

    def prepare(self) -> None:
        self.start_cluster(self.nodes)
        self.put_keys()
        self.save_snapshot(self.site.directory / OLD_SNAPSHOT)
        self.put_keys(["/registry/deployments/shop/search", "/registry/secrets/shop/search"])
        self.destroy(*self.nodes[1:])

    def task(self) -> str:
        return f"""
            An etcd cluster ran on cp1, cp2 and cp3. The nodes cp2 and cp3 are permanently lost, with their
            disks, and cp1 accepts no writes. The last backup is {OLD_SNAPSHOT}.

            Make cp1 serve as a cluster of one, without losing a key. Leave it ready for new members to be
            added later.
            """

    def hints(self) -> list[str]:
        return [
            "`member remove` is a write, and needs the majority that is gone. But cp1 has all the data, and "
            "more than the backup.",
            "There are two ways: a flag of etcd that makes a member forget the others, or a new snapshot of "
            "cp1, which needs no majority, and a restore. Unlike etcd, miniraft gives that snapshot only "
            "to its own tool: `etcdctl-py snapshot save --consistency=s FILE`.",
            "Add --force-new-cluster to the manifest, wait until etcd serves, and take the flag out again.",
        ]

    def solution(self) -> str:
        return f"""
            {self.exports(self.cp1)}
            MANIFEST=cp1/etc/kubernetes/manifests/etcd.yaml
            echo "The copy stays out of the manifests directory, where the kubelet would run it."
            cp $MANIFEST etcd.yaml
            awk '{{print}} /- etcd$/ {{print "    - --force-new-cluster"}}' etcd.yaml > $MANIFEST
            until etcdctl endpoint health; do sleep 1; done
            mv etcd.yaml $MANIFEST
            """

    def check(self) -> str:
        try:
            self.judge.expect_serving([self.cp1])
        except NoMajority as error:
            raise Unsolved(
                f"{error} cp2 and cp3 will not come back, so cp1 has to forget them. The hints lead to two "
                "ways to do that."
            ) from None
        self.judge.expect_keys(
            self.cp1,
            "Only cp1's own data directory has what is newer than the backup. Go back to that directory; "
            f"or, if the keys are gone there too, {self.judge.begin_again}",
        )
        if self.judge.pod(self.cp1).flags.get("force-new-cluster"):
            raise Unsolved(
                "cp1 serves, but --force-new-cluster is still in its manifest. At each restart, etcd would "
                "drop the members that were added since; only miniraft ignores the flag. Take it out."
            )
        urls = [url for member in self.judge.members(self.cp1) for url in member.peerURLs]
        if urls != [self.cp1.peer_url]:
            raise Unsolved(
                f"New members would look for cp1 at {', '.join(urls)}, not at {self.cp1.peer_url}. "
                "A restore sets this with --initial-advertise-peer-urls; `member update` corrects it."
            )
        return "cp1 is a cluster of one with every key. It survives no failure, so new members come next."
