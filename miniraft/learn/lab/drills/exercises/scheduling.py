"""Repair a scheduler or a controller manager that does not start."""

from __future__ import annotations

from miniraft.learn.lab.drills.drill import TROUBLESHOOTING, Drill
from miniraft.learn.lab.drills.judge import NotYet, Unsolved
from miniraft.learn.lab.drills.kubernetes import DEPLOYMENTS, WAIT_SECONDS
from miniraft.learn.lab.drills.manifest import component_text
from miniraft.learn.lab.drills.site import API_SERVER, CONTROLLER_MANAGER, SCHEDULER

SYMPTOM = "New pods still do not reach the node."
_LEASES = "/apis/coordination.k8s.io/v1/namespaces/kube-system/leases"
# For each cause the program, and the right and the wrong text in its manifest
FAULTS = {
    "scheduler-command": (SCHEDULER, "- kube-scheduler", "- kube-schedular"),
    "scheduler-image": (SCHEDULER, "kube-scheduler:v", "kube-scheduler:"),
    "scheduler-kubeconfig": (SCHEDULER, "scheduler.conf\n    - --leader", "scheduler.config\n    - --leader"),
    "controller-manager-flag": (CONTROLLER_MANAGER, "--cluster-name=", "--clustername="),
    "controller-manager-volume": (CONTROLLER_MANAGER, "/pki\n      type:", "/certs\n      type:"),
    "controller-manager-yaml": (CONTROLLER_MANAGER, "  hostNetwork", "   hostNetwork"),
}


class Scheduling(Drill):
    """The manifest of the scheduler or of the controller manager is broken, and the learner repairs it.

    The task is the same for both. Whether the pods exist at all shows which one has failed.
    """

    title = "Find out why new pods reach no node"
    topic = TROUBLESHOOTING
    order = 20
    causes = tuple(FAULTS)
    needs_kubernetes = True

    def prepare(self) -> None:
        self.start_control_plane()

    def inject_fault(self) -> None:
        self.progress("creating a Deployment")
        self.put_keys(["/registry/drill/witness"])
        self.kubernetes.create_deployment("registry.example/web:1", on_control_plane=True)
        self.site.facts.setdefault("replicas", 1)
        self.judge.wait_for(self._expect_placed, WAIT_SECONDS)
        self.progress("breaking something")
        program, right, wrong = FAULTS[self.site.cause]
        self.edit(self.cp1.manifest_of(program), (right, wrong))
        # The repaired program would wait 15 s for this lease, however long ago it has run out.
        self.kubernetes.change("PATCH", f"{_LEASES}/{program}", {"spec": {"holderIdentity": ""}})
        self.site.facts["replicas"] += 2
        self.kubernetes.change(
            "PATCH", f"{DEPLOYMENTS}/web", {"spec": {"replicas": self.site.facts["replicas"]}}
        )

    def task(self) -> str:
        return f"""
            The Deployment `web` was scaled to {self.site.facts["replicas"]} replicas, but the node cp1 has
            got no new pod. cp1 is the cluster's only node, and was set up with kubeadm.

            Find the cause and repair it, so that all pods are assigned to the node. There they show
            NotRunInDrill, because a drill runs only static pods.
            """

    def hints(self) -> list[str]:
        kubelet = "journalctl -u kubelet" if self.site.has_stand_ins else "miniraft drill status"
        return [
            "See `kubectl get pods -o wide`. The controller manager creates pods, and the scheduler gives "
            "each a node. Which of the two has not happened?",
            "See `kubectl get pods -n kube-system`, then `describe` and `logs` of the pod that fails. If one "
            f"is missing, the kubelet says why: `{kubelet}`.",
            "A static pod comes from its file in cp1/etc/kubernetes/manifests. What kubectl shows is a "
            "mirror; editing or deleting that changes nothing.",
        ]

    def solution(self) -> str:
        program, right, wrong = FAULTS[self.site.cause]
        if "\n" in wrong:  # sed sees one line at a time
            right, wrong = right.partition("\n")[0], wrong.partition("\n")[0] + "$"
        return "\n".join(
            (
                "kubectl get pods --all-namespaces -o wide",
                "miniraft drill status",
                self.sed(self.cp1.manifest_of(program), (wrong, right)),
            )
        )

    def check(self) -> str:
        self.judge.expect_serving([self.cp1])
        self.judge.expect_keys(self.cp1)
        self.kubernetes.expect_ready([self.cp1], [API_SERVER])
        program = FAULTS[self.site.cause][0]
        self.kubernetes.expect_ready([self.cp1], [SCHEDULER if program != SCHEDULER else CONTROLLER_MANAGER])
        if self._has_faulty_line():
            self._expect_ready_without_hints(program)
        self.kubernetes.expect_ready([self.cp1], [program])
        self.judge.wait_for(self._expect_placed, WAIT_SECONDS)
        return "The controller manager and the scheduler run, and every pod has its node."

    def _has_faulty_line(self) -> bool:
        """Returns whether the learner has yet to touch the line that is wrong."""
        program, right, wrong = FAULTS[self.site.cause]
        correct = component_text(self.site, self.cp1, program)
        faulty = set(correct.replace(right, wrong).splitlines()) - set(correct.splitlines())
        try:
            return faulty <= set(self.cp1.manifest_of(program).read_text("utf-8", "replace").splitlines())
        except OSError:
            return False

    def _expect_ready_without_hints(self, program: str) -> None:
        """Waits until the broken component is ready; else raises only the symptom, to keep the cause hidden.

        It may be ready with the faulty line unchanged, if the learner has put a file where that points.
        """
        if self.site.cause != "controller-manager-yaml":
            self.judge.pod(self.cp1, program)  # if there is none, that is of the learner's making
        try:
            with self.judge.saying_only("the control plane is not ready"):
                self.kubernetes.expect_ready([self.cp1], [program])
        except Unsolved:
            raise self.symptom(SYMPTOM) from None

    def _expect_placed(self) -> None:
        desired = self.site.facts["replicas"]
        web = self.kubernetes.get(f"{DEPLOYMENTS}/web")
        if not web:
            raise Unsolved(f"The Deployment `web` has been deleted. To get it back, {self.judge.begin_again}")
        if web["spec"]["replicas"] < desired:
            raise Unsolved(
                f"`web` must keep its {desired} replicas: `kubectl scale deployment web --replicas={desired}`"
            )
        pods = [
            pod for pod in self.kubernetes.pods() if pod["metadata"].get("labels", {}).get("app") == "web"
        ]
        if len(pods) < desired:
            raise NotYet(
                "the controller manager has yet to create all pods",
                "if that stays so, see `kubectl describe deployment web`",
            )
        if not all(pod["spec"].get("nodeName") for pod in pods):
            raise NotYet(
                "the scheduler has yet to give each pod a node",
                "if that stays so, see the events in `kubectl describe pods`",
            )
