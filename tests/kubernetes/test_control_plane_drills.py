"""The drills on a control plane: for each cause, the likeliest wrong solutions and then the printed one.

`make test-drills` runs all causes. Otherwise there are a few, which share one control plane. A wrong solution
is undone before the next, or is the beginning of it.
"""

import contextlib
import json
import re
import shutil

import pytest

from miniraft.common.system import IS_LINUX
from miniraft.learn.lab.drills.drill import all_drills
from miniraft.learn.lab.drills.exercises import api_server, scheduling
from miniraft.learn.lab.drills.exercises.join_nodes import CONFIGURATION
from miniraft.learn.lab.drills.exercises.scheduling import FAULTS
from miniraft.learn.lab.drills.joining import SHARED_FILES
from miniraft.local.layout import why_taken
from tests.support.drills import IS_MATRIX, run_drill, started
from tests.support.kubernetes import KUBERNETES_PATIENCE_SECONDS, require_kubernetes
from tests.support.requirements import require_program
from tests.support.waiting import until

pytestmark = [pytest.mark.programs, pytest.mark.timeout(1800)]

MANIFESTS = "cp1/etc/kubernetes/manifests"
API_SERVER = f"{MANIFESTS}/kube-apiserver.yaml"
PKI = "cp1/etc/kubernetes/pki"


def causes(name, usual=None):
    """Runs a test for all causes of a drill in the matrix, and else at most for the usual one."""

    def decorate(test):
        test.__test__ = IS_MATRIX or bool(usual)
        return pytest.mark.parametrize("cause", all_drills()[name].causes if IS_MATRIX else [usual])(test)

    return decorate


def eventually_shows(learner, command, pattern):
    said = ""

    def shows():
        nonlocal said
        said = learner.shell(f"{command} || true")
        return re.search(pattern, said)

    until(shows, lambda: f"{pattern} in {said}", KUBERNETES_PATIENCE_SECONDS)


@contextlib.contextmanager
def with_a_copy(learner, file):
    """The learner has kept a copy beside the manifest."""
    copy = shutil.copy(learner.directory / file, learner.directory / f"{file}.bak")
    yield
    copy.unlink()


@pytest.fixture(scope="class")
def learner(tmp_path_factory):
    require_kubernetes()
    require_program("openssl")
    with started("scheduling", tmp_path_factory.mktemp("plane"), cause="controller-manager-flag") as learner:
        yield learner


class TestOneNode:
    """These share a control plane, which each leaves in order."""

    def test_the_first_moves_tell_the_truth(self, learner):
        pods, pod = "kubectl get pods -n kube-system", "-n kube-system kube-controller-manager-cp1"
        eventually_shows(learner, "k get nodes", r"cp1 +Ready +control-plane")
        eventually_shows(learner, pods, r"kube-controller-manager-cp1 +0/1 +CrashLoopBackOff +[1-9]")
        eventually_shows(learner, pods, r"etcd-cp1 +1/1 +Running +0")
        eventually_shows(
            learner, f"kubectl describe pod {pod}", r"(?s)--clustername=.*Exit Code: +1.*BackOff"
        )
        logs = f"kubectl logs {pod} --previous --tail=1"
        eventually_shows(learner, logs, r"^Error: unknown flag: --clustername\n$")
        learner.told_only(scheduling.SYMPTOM)
        learner.follow_the_solution()
        learner.solved()
        eventually_shows(learner, pods, r"kube-controller-manager-cp1 +1/1 +Running")
        assert learner.shell("kubectl get pods -o wide").count(" cp1 ") == 3
        assert "\netcd-cp1 " in learner.shell("kubectl get pod etcd-controlplane -n kube-system")
        assert "version" in learner.shell("kubectl exec -n kube-system etcd-cp1 -- etcdctl version")
        learner.shell("kubectl exec etcd-cp1 -- etcdctl version", refused='pods "etcd-cp1" not found')

    @causes("scheduling", "scheduler-kubeconfig")
    def test_scheduling(self, learner, cause):
        learner.solved()
        learner.apply_cause("scheduling", cause)
        program, right, wrong = FAULTS[cause]
        shown, told = {
            "scheduler-command": ("RunContainerError", '"kube-schedular": executable file not found'),
            "scheduler-image": ("ImagePullBackOff", "Failed to pull image"),
            "scheduler-kubeconfig": ("CrashLoopBackOff", "scheduler.config: no such file"),
            "controller-manager-flag": ("CrashLoopBackOff", "unknown flag: --clustername"),
            "controller-manager-volume": ("CrashLoopBackOff", " /etc/kubernetes/pki/ca.crt: no such file"),
            "controller-manager-yaml": (None, "invalid YAML in line"),
        }[cause]
        pattern = rf"{program}-cp1 +0/1 +{shown}" if shown else rf"(?s)\ANAME(?!.*{program})"
        eventually_shows(learner, "kubectl get pods -n kube-system", pattern)
        has_container = shown in ("RunContainerError", "CrashLoopBackOff")
        assert (program in learner.shell("crictl ps -a")) == has_container
        listed = json.loads(learner.shell("kubectl get pods -o json"))["items"]
        assert sum("nodeName" in pod["spec"] for pod in listed) == learner.site.facts["replicas"] - 2

        learner.shell(f"kubectl delete pod -n kube-system {program}-cp1 --ignore-not-found --wait=false")
        learner.told_only(scheduling.SYMPTOM)
        logs = "journalctl -u kubelet -n 5; cat /var/log/containers/kube-*"
        eventually_shows(learner, logs, re.escape(told))
        file = f"{MANIFESTS}/{program}.yaml"
        with learner.edited(("--leader-elect=true", "--leader-elect=false"), file=file):
            learner.told_only(scheduling.SYMPTOM, file)
        if shown:
            with with_a_copy(learner, file), learner.edited((wrong, right), file=file):
                learner.told(f"{program}.yaml.bak is used in place of {program}.yaml")
        else:
            with learner.edited(("   hostNetwork", "    hostNetwork"), file=file):
                learner.told("without `hostNetwork: true` under `spec`")
        learner.follow_the_solution()
        learner.solved()

    @causes("api-server", "authority")
    def test_api_server(self, learner, cause):
        learner.solved()
        learner.apply_cause("api-server", cause)
        cp1 = learner.nodes["cp1"]
        logged = {
            "address": f"{learner.site.balancer_port}: connect: connection refused",
            "authority": "certificate signed by unknown authority",
        }.get(cause, "tls: ")
        eventually_shows(learner, "crictl logs --tail 10 $(crictl ps -aql --name apiserver)", logged)
        learner.shell("kubectl get nodes --request-timeout=2s", refused=".")
        learner.told_only(api_server.SYMPTOM)
        with learner.edited(("--allow-privileged=true", "--allow-privileged=false"), file=API_SERVER):
            learner.told_only(api_server.SYMPTOM, API_SERVER)
        with learner.edited(("hostNetwork", "hostnetwork"), file=API_SERVER):
            learner.told("without `hostNetwork: true`")
            assert why_taken(learner.site.kubernetes.port) or not IS_LINUX, "the port stays the drill's"

        solution = learner.drill("solution").rpartition("until ")[0]
        if cause == "address":
            plain = cp1.client_url.replace("https:", "http:")
            with learner.edited((f"https://127.0.0.1:{learner.site.balancer_port}", plain), file=API_SERVER):
                learner.told(f"--etcd-servers has {plain}")
        elif cause == "authority":
            flag = "--etcd-cafile=/etc/kubernetes/pki/"
            with learner.edited((flag, f"{flag}front-proxy-"), file=API_SERVER):
                learner.told("front-proxy-ca.crt, is not the CA")
        elif cause == "client-certificate":
            certificate = "certfile=/etc/kubernetes/pki/apiserver-"
            with learner.edited((f"{certificate}kubelet", f"{certificate}etcd"), file=API_SERVER):
                learner.told("does not belong to a key in apiserver-kubelet-client.key")
        else:
            learner.shell(solution.replace("$PKI/etcd/ca.", "$PKI/ca."))
            learner.told("signed by CN=kubernetes")
        if cause in ("address", "authority"):
            with with_a_copy(learner, API_SERVER), learner.edited(file=API_SERVER):
                learner.shell(solution)
                learner.told("kube-apiserver.yaml.bak is used in place of kube-apiserver.yaml")
        else:
            with learner.edited(("- --client-cert-auth=true", "- --client-cert-auth=false")):
                learner.told("must keep --client-cert-auth")
        learner.follow_the_solution()
        assert f"--cause {cause}" in learner.drill("check")


@causes("external-etcd")
def test_external_etcd(tmp_path, cause):
    require_kubernetes()
    with started("external-etcd", tmp_path, cause=cause) as learner:
        hosts = learner.site.nodes[1:]
        learner.told("etcd does not run on etcd1")
        assert "--name=etcd1" in learner.shell("ssh etcd1; cat /root/etcd.yaml")
        for host in hosts:  # without the data
            shutil.copy(host.root / "root/etcd.yaml", host.manifest)
        learner.told("lacks the cluster's objects")
        for host in hosts:
            host.manifest.unlink()
        learner.container()
        if cause == "old-data":
            learner.etcdctl("snapshot save early.db")
            learner.shell(
                "etcdutl snapshot restore early.db --data-dir etcd1/var/lib/etcd", refused="not empty"
            )
        else:
            for host in hosts:
                shutil.rmtree(host.data)

        solution = learner.drill("solution")
        urls = ",".join(host.client_url for host in hosts)
        # The snapshot is saved while the API server still takes writes.
        learner.shell("kubectl create configmap obsolete")
        late = (
            "kubectl create configmap late\nkubectl label secret database rotated=yes\n"
            "kubectl delete configmap obsolete"
        )
        stop = re.search(r"(?m)^mv \S+/kube-apiserver.yaml .*\n", solution)[0]
        solution = solution.replace(stop, "").replace("save etcd.db\n", f"save etcd.db\n{late}\n{stop}")
        # Only the first host, and the old certificates
        learner.shell(
            re.sub(r"(?m)^(cp etcd1/etc|until ).*", "", solution).replace(
                f"={urls}", f"={hosts[0].client_url}"
            )
        )
        learner.told("--etcd-servers lacks etcd2 and etcd3")
        manifest = learner.directory / API_SERVER
        manifest.write_text(manifest.read_text().replace(hosts[0].client_url, urls))
        if cause == "own-authority":
            learner.told("the API server cannot use them")
            learner.shell("\n".join(re.findall(r"(?m)^cp etcd1/etc.*", solution)))
        learner.told(
            "lack 1 of the objects that cp1 had: /registry/configmaps/default/late.",
            "lack the last change of 1 of the objects: /registry/secrets/default/database.",
            "still have 1 of the objects that were deleted on cp1: /registry/configmaps/default/obsolete.",
        )
        learner.shell("mv cp1/var/lib/etcd old-data")
        assert "Cannot tell.\n" in learner.drill("check", code=3)
        learner.shell("mv old-data cp1/var/lib/etcd")
        learner.shell(late)
        learner.solved()
        assert "Opaque" in learner.shell(solution.splitlines()[-1])
        eventually_shows(learner, "kubectl get pods -n kube-system", r"(?s)\ANAME(?!.*etcd-cp1)")


@causes("join-nodes")
def test_join_nodes(tmp_path, cause):
    if not require_kubernetes().haproxy:
        require_program("haproxy")
    with started("join-nodes", tmp_path, cause=cause) as learner:

        def refused(node):
            done = run_drill("join", node, "--data-dir", learner.directory)
            assert done.returncode == 1
            return done.stderr

        assert "use one of cp2, cp3" in refused("cp1")
        assert "lacks ca.crt, ca.key, sa.key" in refused("cp2")
        learner.shell(f"cp -R {PKI} cp2/etc/kubernetes/")
        assert "apiserver.crt is not valid for cp2" in refused("cp2")
        learner.shell("rm -r cp2/etc/kubernetes/pki")
        if cause == "old-member":
            learner.shell("mkdir -p cp2/etc/kubernetes/pki/etcd")
            for file in SHARED_FILES:
                shutil.copy(learner.directory / PKI / file, learner.nodes["cp2"].pki.parent / file)
            assert "one learner at a time" in refused("cp2")
        else:
            assert "cp3/var/lib/etcd is not empty" in refused("cp3")
            learner.shell("rm -r cp3/var/lib/etcd/member")
            assert "ca.crt is not this cluster's" in refused("cp3")
        learner.told_only("cp2 has not joined. Run: miniraft drill join cp2")

        joins, servers, restart = re.split(
            r"(?m)(?<=^done\n)|^(?=miniraft drill restart)", learner.drill("solution")
        )
        learner.shell(joins)
        learner.told("sends nothing to cp2 and cp3", CONFIGURATION)
        learner.shell(servers)
        learner.told("miniraft drill restart haproxy")
        learner.shell(restart)
        learner.solved()
        assert learner.shell("kubectl get nodes").count(" Ready ") == 3

        learner.shell(f"mv {MANIFESTS} cp1/away; miniraft drill status")
        eventually_shows(learner, "kubectl get pods -n kube-system", r"(?s)\ANAME(?!.*-cp1)")
        eventually_shows(learner, "kubectl create namespace after", "created|already exists")
