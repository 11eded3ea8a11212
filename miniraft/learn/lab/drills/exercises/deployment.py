"""Bring back a deleted Deployment, under a running API server and controller manager."""

from __future__ import annotations

import secrets
from typing import TYPE_CHECKING

from miniraft.learn.lab.drills.drill import BACKUP, Drill
from miniraft.learn.lab.drills.judge import NotYet, Unsolved
from miniraft.learn.lab.drills.kubernetes import DEPLOYMENTS, WAIT_SECONDS
from miniraft.learn.lab.drills.restoring import POINT_THE_MANIFEST, RESTORED, how_to_restore
from miniraft.learn.lab.drills.site import API_SERVER, CONTROLLER_MANAGER

if TYPE_CHECKING:
    from miniraft.learn.lab.drills.stored import Records

FILE = "cp1/opt/backup/etcd.db"
_BUMPED = 1_000_000  # no revision gets this high in a drill by itself
_BUMP_RECIPE = "docs/operating/recovery.md#if-the-members-run-etcd"
_KEY = b"/registry/deployments/default/web"
_CACHING = (API_SERVER, CONTROLLER_MANAGER)
_RESTART = "; ".join(f"miniraft drill restart {name}" for name in _CACHING)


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
            "On a real cluster, a plain restore takes etcd's revision back. The API server and the "
            "controllers keep what they have seen in caches, and do not expect that. Here etcd is miniraft, "
            "which raises the revision by itself, but practise what etcd needs.",
            "Either restore with --bump-revision NUMBER --mark-compacted, with a number from the clock "
            f"({_BUMP_RECIPE}), or restart both afterwards: "
            f"`miniraft drill restart {API_SERVER}`, and the same for {CONTROLLER_MANAGER}.",
        ]

    def solution(self) -> str:
        return "\n".join(
            (
                'echo "The higher revision makes Kubernetes drop its caches, so it needs no restart."',
                f"REVISION=$(etcdutl snapshot status {FILE} | cut -d, -f2)",
                f"etcdutl snapshot restore {FILE} --data-dir {RESTORED} \\",
                "    --bump-revision $(( ($(date +%s) - 1735689600) * 100000 - REVISION )) --mark-compacted",
                POINT_THE_MANIFEST,
                'export KUBECONFIG="$PWD/cp1/etc/kubernetes/admin.conf"',
                "until kubectl scale deployment web --replicas=3; do sleep 1; done",
            )
        )

    def check(self) -> str:
        self.judge.expect_serving([self.cp1])
        stored = self.judge.client(self.cp1).get(_KEY)
        if stored is None or self._image not in stored.value:
            symptom = "etcd has no Deployment `web`."
            if stored is not None:
                symptom = "There is a Deployment `web`, but not the one that was deleted: its image differs."
            raise Unsolved(f"{symptom} {how_to_restore(self, self._has_original, FILE)}")
        self.kubernetes.expect_ready([self.cp1], [API_SERVER])
        self.judge.wait_for(self._expect_scaled, WAIT_SECONDS)
        achieved = "The Deployment is back, and Kubernetes has created its three pods."
        if self._revision() < _BUMPED:
            return achieved
        return (
            f"{achieved} miniraft raises the revision even if you give no flag. etcd does not: there, "
            f"restore with --bump-revision NUMBER --mark-compacted ({_BUMP_RECIPE}), or restart the API "
            "server and the controllers."
        )

    def _revision(self) -> int:
        return self.judge.client(self.cp1).maintenance.status().revision

    @property
    def _image(self) -> bytes:
        return str(self.site.facts["image"]).encode()

    def _has_original(self, records: Records) -> bool:
        return _KEY in records and self._image in records[_KEY].value

    def _expect_scaled(self) -> None:
        # The API server reads a single object from etcd, but a list from its cache.
        web = self.kubernetes.get(f"{DEPLOYMENTS}/web")
        listed = [item["metadata"]["uid"] for item in self.kubernetes.get(DEPLOYMENTS)["items"]]
        if not web or web["metadata"]["uid"] not in listed:
            self._expect_fresh("etcd has the Deployment, but the API server's cache has not")
            raise NotYet(
                "the API server has yet to notice the restore", f"if that stays so, run `{_RESTART}`"
            )
        if web["spec"]["replicas"] != 3:
            raise Unsolved("The Deployment is back. Now run: `kubectl scale deployment web --replicas=3`")
        if self._count_pods() != 3:
            self._expect_fresh("The pods are missing, because Kubernetes has old caches")
            self.kubernetes.expect_ready([self.cp1], [CONTROLLER_MANAGER])
            raise NotYet(
                "the controller manager has yet to create the 3 pods",
                f"after a restart, it first waits for its lease. If none come in a minute, run `{_RESTART}`",
            )

    def _expect_fresh(self, symptom: str) -> None:
        """Raises Unsolved if Kubernetes may have stale caches: no restart or revision bump since the restore.

        The API server fills its cache from etcd, and the controller manager from the API server, so they must
        have started in this order.
        """
        if self._revision() >= _BUMPED:
            return
        containers = self.judge.containers()
        # For the names without a node, see `DrillKubernetes.expect_ready`.
        components = [containers.get(name) or containers[self.cp1.container(name)] for name in _CACHING]
        starts = [status.started_at for status in (containers[self.cp1.name], *components) if status.pid]
        if starts != sorted(starts):
            raise Unsolved(
                f"{symptom}. The restore took etcd's revision back, which a large --bump-revision with "
                f"--mark-compacted would have avoided. Restart both, in this order: {_RESTART}"
            )

    def _count_pods(self) -> int:
        images = (pod["spec"]["containers"][0]["image"] for pod in self.kubernetes.pods())
        return sum(image == self.site.facts["image"] for image in images)

    def _expect_pods(self, count: int) -> None:
        if self._count_pods() != count:
            raise NotYet(f"the number of pods is not yet {count}")
