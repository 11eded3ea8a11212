"""Repair an API server that cannot reach etcd."""

from __future__ import annotations

from typing import TYPE_CHECKING

from miniraft.learn.lab.drills import control
from miniraft.learn.lab.drills.drill import TROUBLESHOOTING, Drill
from miniraft.learn.lab.drills.judge import Unsolved
from miniraft.learn.lab.drills.pki import expire
from miniraft.learn.lab.drills.site import API_SERVER
from miniraft.local.layout import HOST

if TYPE_CHECKING:
    from miniraft.learn.lab.drills.pod import Pod

SYMPTOM = "kubectl still fails, because the API server does not serve."
_RENEW = """\
echo "This does what kubeadm certs renew apiserver-etcd-client does."
PKI=cp1/etc/kubernetes/pki
openssl req -new -key $PKI/apiserver-etcd-client.key -subj /CN=kube-apiserver-etcd-client -out client.csr
echo 'extendedKeyUsage = clientAuth' > client.ext
openssl x509 -req -in client.csr -extfile client.ext -days 365 -sha256 -CA $PKI/etcd/ca.crt \\
    -CAkey $PKI/etcd/ca.key -CAserial ca.srl -CAcreateserial -out $PKI/apiserver-etcd-client.crt
miniraft drill restart kube-apiserver-cp1"""


class ApiServer(Drill):
    """The API server has a wrong etcd address, CA or client certificate, or an expired certificate.

    Any certificate that etcd accepts solves it, but etcd must still require one.
    """

    title = "Repair a cluster on which kubectl fails"
    topic = TROUBLESHOOTING
    order = 10
    causes = ("address", "authority", "client-certificate", "expired-certificate")
    needs_kubernetes = True

    def prepare(self) -> None:
        self.start_control_plane()

    def inject_fault(self) -> None:
        self.progress("breaking something")
        self.put_keys(["/registry/drill/witness"])
        if change := self._change():
            self.edit(self.cp1.manifest_of(API_SERVER), change)
        else:
            expire(self.cp1, self.site.kubernetes.pki / "apiserver-etcd-client.crt")
            control.ask(self.site, restart=[self.cp1.container(API_SERVER)])

    @property
    def _unused_url(self) -> str:
        """A URL at which nothing listens. Its port is the drill's, so no other program gets requests."""
        return f"https://{HOST}:{self.site.balancer_port}"

    def _change(self) -> tuple[str, str] | None:
        """Returns the right and the wrong manifest text for this cause; None if it is not in the manifest."""
        files = "file={0}/apiserver-{1}-client.crt\n    - --etcd-keyfile={0}/apiserver-{1}-client.key"
        pki = self.cp1.as_in_manifest(self.site.kubernetes.pki)
        return {
            "address": (self.cp1.client_url, self._unused_url),
            "authority": ("pki/etcd/ca.crt", "pki/ca.crt"),
            "client-certificate": (files.format(pki, "etcd"), files.format(pki, "kubelet")),
        }.get(self.site.cause)

    def task(self) -> str:
        return """
            Since the node cp1 came back from maintenance, every kubectl command fails. cp1 is the cluster's
            only control plane node, and was set up with kubeadm.

            Find the cause and repair it. The cluster must keep its data, and etcd must go on requiring
            client certificates.
            """

    def hints(self) -> list[str]:
        how = "`crictl ps -a`, then `crictl logs ID`"
        if not self.site.has_stand_ins:
            how = "`miniraft drill status`, then `miniraft drill logs kube-apiserver-cp1`"
        return [
            f"Without an API server, ask the container runtime: {how}.",
            "The log says whom the API server cannot reach. etcd's log has the other side.",
            "Compare the four --etcd flags in kube-apiserver.yaml with --listen-client-urls and "
            "--trusted-ca-file in etcd.yaml. `openssl x509 -noout -issuer -enddate -in FILE` shows who has "
            "signed a certificate, and until when.",
        ]

    def solution(self) -> str:
        change = {
            "address": (self._unused_url, self.cp1.client_url),
            "authority": (r"\(--etcd-cafile=.*\)/ca.crt", r"\1/etcd/ca.crt"),
            "client-certificate": (r"\(--etcd-.*\)-kubelet-client", r"\1-etcd-client"),
        }.get(self.site.cause)
        return "\n".join(
            (
                "miniraft drill logs kube-apiserver-cp1 --tail 5",
                self.sed(self.cp1.manifest_of(API_SERVER), change) if change else _RENEW,
                "until kubectl get nodes; do sleep 2; done",
            )
        )

    def check(self) -> str:
        self.judge.expect_serving([self.cp1])
        if not self.judge.pod(self.cp1).flags.get("client-cert-auth"):
            raise Unsolved(
                "etcd must keep --client-cert-auth=true: whoever reaches it can read every Secret."
            )
        self.judge.expect_keys(self.cp1)
        pod = self.judge.pod(self.cp1, API_SERVER)
        problems = self.kubernetes.etcd_problems(pod)
        if problems.pop(self._faulty_flag(pod), None):
            self.kubernetes.expect_none(self.cp1, problems)  # those are of the learner's making
            raise self.symptom(SYMPTOM)
        self.kubernetes.expect_ready([self.cp1], [API_SERVER])
        self.expect_controllers_unharmed()
        return "The API server reaches etcd again, with TLS in both directions."

    def _faulty_flag(self, pod: Pod) -> str:
        """Returns the name of the flag with the injected fault; empty once the learner has tried a repair."""
        pki, cause = self.site.kubernetes.pki, self.site.cause
        if cause == "address":
            return "etcd-servers" if pod.flags.get("etcd-servers") == self._unused_url else ""
        if cause == "authority":
            return "etcd-cafile" if pod.host_paths.get("etcd-cafile") == pki / "ca.crt" else ""
        name = "apiserver-kubelet-client" if cause == "client-certificate" else "apiserver-etcd-client"
        pair = [pod.host_paths.get(flag) for flag in ("etcd-certfile", "etcd-keyfile")]
        is_unchanged = pair == [pki / f"{name}.crt", pki / f"{name}.key"]
        return "etcd-certfile" if is_unchanged and not self.has_changed(pki / f"{name}.crt") else ""
