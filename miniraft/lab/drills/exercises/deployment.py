"""Bring back a deleted Deployment, under a running API server and controller manager."""

from __future__ import annotations

import json
import secrets
import subprocess
from typing import Any

from miniraft.lab.drills import control
from miniraft.lab.drills.drill import Drill
from miniraft.lab.drills.judge import NotYet, Unsolved
from miniraft.lab.drills.restoring import POINT_THE_MANIFEST, RESTORED, why_not_restored
from miniraft.lab.node import Etcd
from miniraft.lab.programs import find_programs

FILE = "cp1/opt/backup/etcd.db"
API_SERVER, CONTROLLER_MANAGER = "kube-apiserver", "kube-controller-manager"
WAIT_SECONDS = 300.0  # Kubernetes starts slowly on a busy machine
CATCH_UP_SECONDS = 120.0  # it tries to reach etcd and the API server at growing intervals
_KEY = "/registry/deployments/default/web"


class Deployment(Drill):
    """Scaling it afterwards shows that Kubernetes has noticed the restore."""

    title = "Bring back a deleted Deployment"
    order = 80
    needs_kubernetes = True

    def prepare(self) -> None:
        programs, node = find_programs(), self.site.kubernetes
        node.make_files()
        self.start_cluster([self.cp1])
        pair = (node.pki / f"apiserver-etcd-client.{extension}" for extension in ("crt", "key"))
        etcd = Etcd([self.cp1.client_url], self.cp1.pki / "ca.crt", *pair)
        self.progress(f"starting {API_SERVER}")
        control.add_program(self.site, API_SERVER, node.api_server(programs, etcd), node.environment)
        self.judge.wait_for(self._expect_ready, WAIT_SECONDS)
        self.progress(f"starting {CONTROLLER_MANAGER}")
        command = node.controller_manager(programs, leader_elect=False)
        control.add_program(self.site, CONTROLLER_MANAGER, command, node.environment)
        image = self.site.facts["image"] = f"registry.example/web:{secrets.token_hex(4)}"
        self.judge.wait_for(lambda: self._kubectl("create", "deployment", "web", f"--image={image}"))
        self.judge.wait_for(lambda: self._expect_pods(1), WAIT_SECONDS)
        self.save_snapshot(self.site.folder / FILE)
        self.progress("deleting the Deployment")
        self._kubectl("delete", "deployment", "web")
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
                "# The higher revision makes Kubernetes drop its caches, so it needs no restart.",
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
        self.judge.wait_for(self._expect_ready, WAIT_SECONDS)
        self.judge.wait_for(self._expect_scaled, CATCH_UP_SECONDS)
        return "The Deployment is back, and Kubernetes has created its three pods."

    def _expect_scaled(self) -> None:
        advice = f"restart {API_SERVER} and {CONTROLLER_MANAGER}, or restore with --bump-revision"
        listed = json.loads(self._kubectl("get", "--raw", "/apis/apps/v1/namespaces/default/deployments"))
        web = next((item for item in listed["items"] if item["metadata"]["name"] == "web"), None)
        if web is None:
            revision = self.judge.client(self.cp1).maintenance.status().revision
            is_ahead = int(listed["metadata"]["resourceVersion"]) > revision  # so it waits for no news
            stale = "etcd has the Deployment, but the API server's cache has not"
            raise Unsolved(f"{stale}: {advice}.") if is_ahead else NotYet(stale, f"{advice}.")
        if web["spec"]["replicas"] != 3:
            raise Unsolved("The Deployment is back. It has yet to be scaled to 3 replicas.")
        self._expect_pods(3, f"if the controller manager still works from its old cache, {advice}.")

    def _expect_ready(self) -> None:
        if not self.site.kubernetes.is_ready():
            raise NotYet("the API server is not ready", f"see `miniraft drill logs {API_SERVER}`.")

    def _expect_pods(self, count: int, advice: str = "") -> None:
        pods: list[Any] = json.loads(self._kubectl("get", "--raw", "/api/v1/namespaces/default/pods"))[
            "items"
        ]
        found = sum(pod["spec"]["containers"][0]["image"] == self.site.facts["image"] for pod in pods)
        if found != count:
            raise NotYet(f"the number of pods is {found}, not {count}", advice)

    def _kubectl(self, *words: str) -> str:
        done = subprocess.run(
            [self.site.tools / "kubectl", "--request-timeout=60s", *words],
            env=self.site.kubernetes.environment | self.site.kubernetes.kubectl_environment,
            capture_output=True,
            text=True,
            check=False,
        )
        if done.returncode:
            raise NotYet("kubectl fails", done.stderr.strip())
        return done.stdout
