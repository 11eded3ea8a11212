"""One node of a control plane: its files, and the command line of each component. It starts nothing.

The node's directory is what /etc/kubernetes is on a node of kubeadm:

  admin.conf                               for kubectl
  controller-manager.conf scheduler.conf   lead to the node's own API server
  pki/                                     certificates and keys
"""

from __future__ import annotations

import ssl
from http import HTTPStatus
from typing import TYPE_CHECKING, NamedTuple

from miniraft.certs import CertificateError
from miniraft.common.fetch import Request
from miniraft.learn.lab import pki
from miniraft.learn.lab.settings import kubectl_environment
from miniraft.local.layout import HOST
from miniraft.local.state import ClusterError

if TYPE_CHECKING:
    from collections.abc import Sequence
    from pathlib import Path

    from miniraft.learn.lab.programs import Programs

READY_TIMEOUT_SECONDS = 5.0
# The defaults of Kubernetes, written out so that `ps` shows them
LEADER_ELECTION = (
    "--leader-elect=true",
    "--leader-elect-lease-duration=15s",
    "--leader-elect-renew-deadline=10s",
    "--leader-elect-retry-period=2s",
)


class Etcd(NamedTuple):
    """How an API server reaches etcd. The files are None without TLS."""

    urls: Sequence[str]
    cacert: Path | None = None
    cert: Path | None = None
    key: Path | None = None


class Node(NamedTuple):
    """A control plane node: its directory, which is absolute, and the port of its API server."""

    directory: Path
    port: int

    @property
    def name(self) -> str:
        """The node's name, which is that of its directory."""
        return self.directory.name

    @property
    def url(self) -> str:
        """The URL of the node's API server."""
        return f"https://{HOST}:{self.port}"

    @property
    def pki(self) -> Path:
        """The directory of certificates."""
        return self.directory / "pki"

    @property
    def kubeconfig(self) -> Path:
        """The administrator's kubeconfig."""
        return self.directory / "admin.conf"

    @property
    def kubectl_environment(self) -> dict[str, str]:
        """The variables with which kubectl uses this cluster, and writes nothing to ~/.kube."""
        return kubectl_environment(self.directory)

    @property
    def environment(self) -> dict[str, str]:
        """The whole environment of a component. Nothing is inherited, such as a proxy or another cluster."""
        return {"HOME": str(self.directory)}

    def make_files(self, first: Node | None = None, balancer_url: str = "") -> None:
        """Writes certificates and kubeconfigs. Raises ClusterError.

        A further node gets the CAs of `first`. With a `balancer_url`, admin.conf leads there.
        """
        try:
            pki.write_certificates(self.pki, first.pki if first else None)
            self.write_kubeconfigs(balancer_url)
        except CertificateError as error:
            raise ClusterError(str(error)) from None

    def write_kubeconfigs(self, balancer_url: str = "") -> None:
        """Writes the kubeconfigs, with the node's own CA. Raises CertificateError."""
        pki.write_kubeconfig(self.kubeconfig, self.pki, balancer_url or self.url, pki.ADMIN, "system:masters")
        for name in ("controller-manager", "scheduler"):
            pki.write_kubeconfig(self.directory / f"{name}.conf", self.pki, self.url, f"system:kube-{name}")

    def api_server(self, programs: Programs, etcd: Etcd) -> list[str]:
        """Returns the command line of kube-apiserver."""
        return [str(programs.api_server), *self.api_server_flags(etcd)]

    def api_server_flags(self, etcd: Etcd) -> list[str]:
        """Returns the flags of kube-apiserver."""
        files = {"cafile": etcd.cacert, "certfile": etcd.cert, "keyfile": etcd.key}
        return [
            f"--etcd-servers={','.join(etcd.urls)}",
            *(f"--etcd-{flag}={file}" for flag, file in files.items() if file),
            f"--bind-address={HOST}",
            f"--advertise-address={HOST}",
            f"--secure-port={self.port}",
            "--endpoint-reconciler-type=none",  # a Service cannot have an endpoint on loopback
            "--authorization-mode=Node,RBAC",
            "--enable-admission-plugins=NodeRestriction",
            "--allow-privileged=true",
            f"--service-cluster-ip-range={pki.SERVICE_RANGE}",
            f"--client-ca-file={self.pki / 'ca.crt'}",
            f"--tls-cert-file={self.pki / 'apiserver.crt'}",
            f"--tls-private-key-file={self.pki / 'apiserver.key'}",
            f"--kubelet-client-certificate={self.pki / 'apiserver-kubelet-client.crt'}",
            f"--kubelet-client-key={self.pki / 'apiserver-kubelet-client.key'}",
            f"--proxy-client-cert-file={self.pki / 'front-proxy-client.crt'}",
            f"--proxy-client-key-file={self.pki / 'front-proxy-client.key'}",
            f"--requestheader-client-ca-file={self.pki / 'front-proxy-ca.crt'}",
            "--requestheader-allowed-names=front-proxy-client",
            "--requestheader-username-headers=X-Remote-User",
            "--requestheader-group-headers=X-Remote-Group",
            "--requestheader-extra-headers-prefix=X-Remote-Extra-",
            "--service-account-issuer=https://kubernetes.default.svc.cluster.local",
            f"--service-account-key-file={self.pki / 'sa.pub'}",
            f"--service-account-signing-key-file={self.pki / 'sa.key'}",
        ]

    def controller_manager(self, programs: Programs, *, leader_elect: bool = True) -> list[str]:
        """Returns the command line of kube-controller-manager."""
        return [
            str(programs.controller_manager),
            *(LEADER_ELECTION if leader_elect else ["--leader-elect=false"]),
            f"--kubeconfig={self.directory / 'controller-manager.conf'}",
            "--secure-port=0",
            "--use-service-account-credentials=true",
            f"--service-account-private-key-file={self.pki / 'sa.key'}",
            f"--root-ca-file={self.pki / 'ca.crt'}",
            f"--cluster-signing-cert-file={self.pki / 'ca.crt'}",
            f"--cluster-signing-key-file={self.pki / 'ca.key'}",
            f"--flex-volume-plugin-dir={self.directory / 'volume-plugins'}",  # else it creates one in /usr
        ]

    def scheduler(self, programs: Programs) -> list[str]:
        """Returns the command line of kube-scheduler."""
        kubeconfig = self.directory / "scheduler.conf"
        return [str(programs.scheduler), *LEADER_ELECTION, f"--kubeconfig={kubeconfig}", "--secure-port=0"]

    def is_ready(self) -> bool:
        """Returns whether the API server says that it is ready, which includes its access to etcd. Blocks."""
        context = ssl.create_default_context(cafile=self.pki / "ca.crt")
        try:
            answer = Request("/readyz").send(HOST, self.port, context, READY_TIMEOUT_SECONDS)
        except (OSError, ValueError):
            return False
        return answer.status == HTTPStatus.OK
