"""Add a second and a third control plane node behind the load balancer."""

from __future__ import annotations

import contextlib
import shutil
import socket
from typing import TYPE_CHECKING

from miniraft.learn.lab.drills import control
from miniraft.learn.lab.drills.drill import AVAILABILITY, Drill
from miniraft.learn.lab.drills.joining import SHARED_FILES, add_learner
from miniraft.learn.lab.drills.judge import NotYet, Unsolved
from miniraft.learn.lab.drills.kubernetes import api_context
from miniraft.learn.lab.drills.logs import last_words
from miniraft.learn.lab.drills.pki import new_etcd_ca
from miniraft.learn.lab.drills.site import API_SERVER, BALANCER
from miniraft.learn.lab.pki import write_certificates
from miniraft.local.layout import HOST

if TYPE_CHECKING:
    from pathlib import Path

    from miniraft.learn.lab.drills.site import EtcdNode

CONFIGURATION = "lb/etc/haproxy/haproxy.cfg"
_TEMPLATE = """\
global
    maxconn 1000
    nbthread 1
    log stdout format raw local0

defaults
    mode tcp
    log global
    option tcplog
    option redispatch
    timeout connect 5s
    timeout check 10s
    timeout client 1h
    timeout server 1h

frontend apiserver
    bind {host}:{port}
    default_backend apiservers

backend apiservers
    balance roundrobin
    option httpchk GET /readyz
    default-server check-ssl verify none inter 2s rise 1
{server}
"""
_CONNECTIONS = 30  # enough for round robin to reach each of three, while others connect too


class JoinNodes(Drill):
    """The learner joins cp2 and cp3, after a failed attempt that left a member in etcd or files on cp3."""

    title = "Add a second and a third control plane node"
    topic = AVAILABILITY
    order = 80
    causes = ("old-member", "old-cluster")
    node_count = 3
    needs_kubernetes = True
    needs_haproxy = True

    @property
    def _url(self) -> str:
        return f"https://{HOST}:{self.site.balancer_port}"

    def _server_line(self, node: EtcdNode) -> str:
        return f"    server {node.name} {HOST}:{self.site.port(node, API_SERVER)} check"

    def prepare(self) -> None:
        for node in self.nodes[1:]:
            shutil.rmtree(node.pki.parent)
            node.manifest.parent.mkdir()
        self.start_control_plane(self._url)
        self.progress("starting the load balancer")
        file = self.site.directory / CONFIGURATION
        file.parent.mkdir(parents=True)
        server = self._server_line(self.cp1)
        file.write_text(_TEMPLATE.format(host=HOST, port=self.site.balancer_port, server=server))
        command = [str(self.site.private / "programs" / BALANCER), "-db", "-f", str(file)]
        control.add_program(self.site, BALANCER, command, {"HOME": str(file.parent)})
        self.judge.wait_for(lambda: self._expect_balanced([self.cp1]))

    def inject_fault(self) -> None:
        self.progress("preparing cp2 and cp3")
        self.put_keys(["/registry/drill/witness"])
        cp3 = self.nodes[2]
        if self.site.cause == "old-member":
            self.judge.wait_for(lambda: add_learner(self, f"https://{HOST}:{cp3.metrics_port}"))
        else:
            new_etcd_ca([cp3])
            write_certificates(cp3.pki.parent, None, cp3.name)
            (cp3.data / "member").mkdir(parents=True)

    def task(self) -> str:
        ports = " and ".join(str(self.site.port(node, API_SERVER)) for node in self.nodes[1:])
        return f"""
            The cluster has one control plane node, cp1, with stacked etcd. Its endpoint is the load balancer
            at {self._url}, an HAProxy that reads {CONFIGURATION}. A colleague began to add nodes, and
            gave up.

            Make cp2 and cp3 control plane nodes, so that kubectl goes on working when any one of the three
            fails. Their API servers will listen on the ports {ports}.

            `miniraft drill join cp2` stands for `kubeadm join --control-plane` on cp2, without
            --certificate-key. `miniraft drill restart haproxy` stands for `systemctl restart haproxy`.
            """

    def hints(self) -> list[str]:
        return [
            "All control plane nodes share three CAs and the key for service accounts. Copy only "
            f"these from cp1's pki directory: {', '.join(SHARED_FILES)}.",
            "A failed attempt can leave files on a node, which `kubeadm reset` would delete, and a member in "
            "etcd, which `etcdctl member list` shows.",
            f"Joining does not tell the load balancer. Add a `server` line for each node to {CONFIGURATION}, "
            "and restart it.",
        ]

    def solution(self) -> str:
        if self.site.cause == "old-member":
            tidy = f"""{self.exports(self.cp1)}
            etcdctl member remove $(etcdctl member list | awk -F', ' '$2 == "unstarted" {{print $1}}')"""
        else:
            tidy = "rm -r cp3/etc/kubernetes/pki cp3/var/lib/etcd"
        return f"""
            echo "First remove what the earlier attempt has left."
            {tidy}
            for node in cp2 cp3; do
                mkdir -p $node/etc/kubernetes/pki/etcd
                for file in {" ".join(SHARED_FILES)}; do
                    cp cp1/etc/kubernetes/pki/$file $node/etc/kubernetes/pki/$file
                done
                miniraft drill join $node
            done
            echo '{self._server_line(self.nodes[1])}' >> {CONFIGURATION}
            echo '{self._server_line(self.nodes[2])}' >> {CONFIGURATION}
            miniraft drill restart haproxy
            until kubectl get nodes; do sleep 2; done
            """

    def check(self) -> str:
        self.judge.expect_serving([self.cp1])
        self.judge.expect_keys(self.cp1)
        members = {url: member for member in self.judge.members(self.cp1) for url in member.peerURLs}
        voters = sum(not member.isLearner for member in members.values())
        for node in self.nodes:
            if node not in self.site.joined_nodes or node.peer_url not in members:
                why = "With two members, etcd needs both, so neither may fail. " if voters == 2 else ""
                raise Unsolved(f"{node.name} has not joined. {why}Run: miniraft drill join {node.name}")
            if members[node.peer_url].isLearner:
                raise Unsolved(f"The member on {node.name} is a learner, and does not vote. Promote it.")
        # Only now, because before any join this would tell the cause
        if strangers := members.keys() - {node.peer_url for node in self.nodes}:
            raise Unsolved(f"etcd lists a member at {min(strangers)}, which belongs to no node. Remove it.")
        self.judge.expect_serving(self.nodes)
        self.kubernetes.expect_ready(self.nodes, [API_SERVER])
        self._expect_independent()
        self.judge.wait_for(lambda: self._expect_balanced(self.nodes))
        self.kubernetes.expect_ready(self.nodes)
        return (
            "Three members vote, and the load balancer reaches three API servers, so any one node may fail."
        )

    def _expect_independent(self) -> None:
        pods = {node: self.judge.pod(node, API_SERVER) for node in self.nodes}
        for node, pod in pods.items():
            if (used := set(self.kubernetes.members_of(pod).values())) != {node} and len(used) < 2:
                raise Unsolved(
                    f"The API server on {node.name} depends on another node's member; use its own."
                )
            for flag in ("service-account-signing-key-file", "requestheader-client-ca-file"):
                if _content(pod.host_paths.get(flag)) != _content(pods[self.cp1].host_paths.get(flag)):
                    raise Unsolved(
                        f"The --{flag} of {node.name} differs from cp1's, so each rejects what the other has "
                        "signed. Copy the files that all nodes share, and restart the node's components."
                    )
        if self._url.encode() not in _content(self.site.kubernetes.kubeconfig):
            raise Unsolved(f"cp1's admin.conf must lead to the load balancer, at {self._url}.")

    def _expect_balanced(self, nodes: list[EtcdNode]) -> None:
        """Raises Unsolved or NotYet unless the load balancer reaches the API server of each of the nodes.

        It recognises the servers by their certificates, so the form of the configuration does not matter.
        """
        status = self.judge.containers()[BALANCER]
        if status.state == control.FAILING:
            raise Unsolved(f"{BALANCER} {status.error}. {last_words(self.site, BALANCER, of_failure=True)}")
        reached = {self._certificate(self.site.balancer_port) for _ in range(_CONNECTIONS)} - {None}
        ports = {node: self.site.port(node, API_SERVER) for node in nodes}
        missing = [node for node in nodes if self._certificate(ports[node]) not in reached]
        if not missing:
            return
        file = self.site.directory / CONFIGURATION
        summary = f"load balancer sends nothing to {' and '.join(node.name for node in missing)}"
        if any(f":{ports[node]}".encode() not in _content(file) for node in missing):
            raise Unsolved(f"The {summary}. {CONFIGURATION} needs a `server` line for each API server.")
        if file.stat().st_mtime > status.started_at:
            raise Unsolved(
                f"The {summary}. It reads its file only at its start: miniraft drill restart haproxy"
            )
        raise NotYet(f"the {summary}", "if that stays so, see `miniraft drill logs haproxy`")

    def _certificate(self, port: int) -> bytes | None:
        with (
            contextlib.suppress(OSError),
            socket.create_connection((HOST, port), timeout=10) as plain,
            api_context(self.site).wrap_socket(plain, server_hostname=HOST) as connection,
        ):
            return connection.getpeercert(binary_form=True)
        return None


def _content(file: Path | None) -> bytes:
    try:
        return file.read_bytes() if file else b""
    except OSError:
        return b""
