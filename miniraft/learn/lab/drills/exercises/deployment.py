"""Bring back a deleted Deployment, under a running API server and controller manager."""

from __future__ import annotations

import secrets

from miniraft.learn.lab.drills.drill import BACKUP, Drill
from miniraft.learn.lab.drills.judge import NotYet, Unsolved
from miniraft.learn.lab.drills.kubernetes import DEPLOYMENTS, WAIT_SECONDS
from miniraft.learn.lab.drills.restoring import POINT_THE_MANIFEST, RESTORED, why_not_restored
from miniraft.learn.lab.drills.site import API_SERVER, CONTROLLER_MANAGER

FILE = "cp1/opt/backup/etcd.db"
_BUMPED = 1_000_000  # no revision gets this high in a drill by itself
_KEY = "/registry/deployments/default/web"


class Deployment(Drill):
    """The learner restores a deleted Deployment, then scales it to show that Kubernetes has noticed."""

    title = "Bring back a deleted Deployment"
    topic = BACKUP
    order = 80
    needs_kubernetes = True

    def prepare(self) -> None:
        self.start_control_plane()
        self.site.facts["image"] = f"registry.example/web:{secrets.token_hex(4)}"
        self.kubernetes.create_deployment(self.site.facts["image"])
        self.judge.wait_for(lambda: self._expect_pods(1), WAIT_SECONDS)
        self.save_snapshot(self.site.directory / FILE)
        self.progress("deleting the Deployment")
        self.kubernetes.change("DELETE", f"{DEPLOYMENTS}/web")
        self.judge.wait_for(lambda: self._expect_pods(0), WAIT_SECONDS)

    def task(self) -> str:
        return f"""
            Someone has deleted the Deployment `web` from the cluster on the node cp1, and nobody has its
            YAML. A snapshot of etcd from before that is in {FILE}.

            Bring the Deployment back as it was, then scale it to 3 replicas. Its pods must be created; they
            stay pending, because this cluster has no workers.
            """

    def hints(self) -> list[str]:
        return [
            "Restore the snapshot into a new directory, and point the hostPath in "
            "cp1/etc/kubernetes/manifests/etcd.yaml at it, as in the drill `restore`.",
            "A restore takes etcd's revision back. The API server and the controllers keep what they have "
            "seen in caches, and do not expect that.",
            "Either restore with --bump-revision 1000000000 --mark-compacted, or restart both afterwards: "
            f"`miniraft drill restart {API_SERVER}`, and the same for {CONTROLLER_MANAGER}.",
        ]

    def solution(self) -> str:
        return "\n".join(
            (
                'echo "The higher revision makes Kubernetes drop its caches, so it needs no restart."',
                f"etcdutl snapshot restore {FILE} --data-dir {RESTORED} \\",
                "    --bump-revision 1000000000 --mark-compacted",
                POINT_THE_MANIFEST,
                'export KUBECONFIG="$PWD/cp1/etc/kubernetes/admin.conf"',
                "until kubectl scale deployment web --replicas=3; do sleep 1; done",
            )
        )

    def check(self) -> str:
        self.judge.expect_serving([self.cp1])
        stored = self.judge.client(self.cp1).get(_KEY)
        if stored is None:
            raise Unsolved(f"etcd has no Deployment `web`. {why_not_restored(self)}")
        if self.site.facts["image"].encode() not in stored.value:
            raise Unsolved(
                "There is a Deployment `web`, but not the one that was deleted: its image differs. Only the "
                "snapshot has the original."
            )
        self.kubernetes.expect_ready([self.cp1], [API_SERVER])
        self.judge.wait_for(self._expect_scaled, WAIT_SECONDS)
        return "The Deployment is back, and Kubernetes has created its three pods."

    def _expect_scaled(self) -> None:
        listed = self.kubernetes.get(DEPLOYMENTS)["items"]
        web = next((item for item in listed if item["metadata"]["name"] == "web"), None)
        if web is None:
            self._expect_fresh(API_SERVER, "etcd has the Deployment, but the API server's cache has not")
            raise NotYet("the API server has yet to notice the restore")
        if web["spec"]["replicas"] != 3:
            raise Unsolved("The Deployment is back. It has yet to be scaled to 3 replicas.")
        if self._count_pods() != 3:
            self._expect_fresh(
                CONTROLLER_MANAGER, "The pods are missing, and the controllers have old caches"
            )
            self.kubernetes.expect_ready([self.cp1], [CONTROLLER_MANAGER])
            self._expect_pods(3, f"if they do not come, see `miniraft drill logs {CONTROLLER_MANAGER}`")

    def _expect_fresh(self, program: str, symptom: str) -> None:
        """Raises Unsolved if a component has stale caches: no restart or revision bump since the restore."""
        containers = self.judge.containers()
        status = (
            containers.get(program) or containers[self.cp1.container(program)]
        )  # see `DrillKubernetes.expect_ready`
        is_older = status.pid and status.started_at < containers[self.cp1.name].started_at
        if is_older and self.judge.client(self.cp1).maintenance.status().revision < _BUMPED:
            names = (API_SERVER, CONTROLLER_MANAGER) if program == API_SERVER else (program,)
            commands = "; ".join(f"miniraft drill restart {name}" for name in names)
            raise Unsolved(
                f"{symptom}. Restore with --bump-revision and --mark-compacted, or run: {commands}"
            )

    def _count_pods(self) -> int:
        images = (pod["spec"]["containers"][0]["image"] for pod in self.kubernetes.pods())
        return sum(image == self.site.facts["image"] for image in images)

    def _expect_pods(self, count: int, advice: str = "") -> None:
        if self._count_pods() != count:
            raise NotYet(f"the number of pods is not yet {count}", advice)
