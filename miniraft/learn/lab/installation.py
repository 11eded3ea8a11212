"""The files and processes of a control plane."""

from __future__ import annotations

import os
from contextlib import contextmanager
from functools import partial
from typing import TYPE_CHECKING

from miniraft.certs import CertificateError, client_certificate, member_flags
from miniraft.learn.lab import audit, balancer, pki
from miniraft.learn.lab.component import Component
from miniraft.learn.lab.node import Etcd, Node
from miniraft.learn.lab.settings import API_SERVER, BALANCER, CONTROLLER_MANAGER, SCHEDULER, STACKED, save
from miniraft.local.layout import HOST
from miniraft.local.state import ClusterError

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator
    from pathlib import Path

    from miniraft.learn.lab.programs import Programs
    from miniraft.learn.lab.settings import LabSettings
    from miniraft.local.cluster import LocalCluster
    from miniraft.local.fork_server import ForkServer

OBSERVER = "observer"  # the user as which the view asks, so that its requests are not counted as kubectl's


class Installation:
    """A node for each member that the cluster has at its start, and the load balancer. Starts nothing."""

    def __init__(self, settings: LabSettings, programs: Programs, cluster: LocalCluster) -> None:
        """Writes the certificates, kubeconfigs and configuration of all nodes. Raises ClusterError."""
        self.settings = settings
        self.programs = programs
        self.cluster = cluster
        members, forks = cluster.layout.members, cluster.forks
        self.nodes = [
            Node(settings.node_directory(position), settings.api_server_port(position))
            for position in range(1, len(members) + 1)
        ]
        self._members = dict(zip(self.nodes, members, strict=True))
        policy = settings.directory / "audit-policy.yaml"
        self.audit_logs = {
            node: audit.AuditLog(settings.log_file(f"{node.name}/audit"), policy) for node in self.nodes
        }
        with self._writing():
            balancer_command = self._write_files(policy)
        self.balancer = Component(
            BALANCER, lambda: balancer_command, None, settings.log_file(BALANCER), forks
        )
        self.components = {node: self._components_of(node, forks) for node in self.nodes}

    @property
    def statistics_url(self) -> str:
        """The URL of HAProxy's own page; empty without HAProxy."""
        port = self.settings.statistics_port(len(self.nodes))
        return f"http://{HOST}:{port}/" if self.programs.haproxy else ""

    def all_components(self) -> list[Component]:
        """Returns the load balancer, and each node's components."""
        return [self.balancer, *(component for own in self.components.values() for component in own.values())]

    def member_on(self, node: Node) -> str:
        """Returns the name of the etcd member on a node; empty if etcd is external."""
        return self._members[node].name if self.settings.topology == STACKED else ""

    def etcd_of(self, node: Node) -> Etcd:
        """Returns how a node's API server reaches etcd."""
        layout = self.cluster.layout
        members = layout.members
        if self.settings.topology == STACKED:
            own = self._members[node]
            members = (next((member for member in members if member.name == own.name), own),)
        urls = [layout.client_url(member) for member in members]
        if not layout.tls:
            return Etcd(urls)
        client = node.pki / "apiserver-etcd-client"
        return Etcd(urls, node.pki / "etcd/ca.crt", client.with_suffix(".crt"), client.with_suffix(".key"))

    def change_topology(self, topology: str) -> None:
        """Saves a new topology and relinks etcd's certificates. Raises ClusterError.

        Each API server uses it from its next start.
        """
        settings = self.settings._replace(topology=topology)
        save(settings)
        self.settings = settings
        with self._writing():
            for node in self.nodes:
                self._link_etcd_files(node)

    @contextmanager
    def _writing(self) -> Iterator[None]:
        try:
            yield
        except OSError as error:
            raise ClusterError(
                f"cannot write to {self.settings.directory}: {error.strerror}; free some space"
            ) from None
        except CertificateError as error:
            raise ClusterError(str(error)) from None

    def _link_etcd_files(self, node: Node) -> None:
        """Links etcd's certificates into a node's pki directory, under kubeadm's names. Raises OSError."""
        layout = self.cluster.layout
        if not layout.tls:
            return
        client = client_certificate(layout.certificates)
        own = member_flags(layout.certificates, self._members[node].name)
        always = {
            "etcd/ca.crt": client.cacert,
            "apiserver-etcd-client.crt": client.cert,
            "apiserver-etcd-client.key": client.key,
        }
        beside_a_member = {
            "etcd/ca.key": client.cacert.with_suffix(".key"),
            "etcd/server.crt": own["cert-file"],
            "etcd/server.key": own["key-file"],
            "etcd/peer.crt": own["peer-cert-file"],
            "etcd/peer.key": own["peer-key-file"],
            "etcd/healthcheck-client.crt": client.cert,
            "etcd/healthcheck-client.key": client.key,
        }
        (node.pki / "etcd").mkdir(exist_ok=True)
        for name, target in (always | beside_a_member).items():
            link = node.pki / name
            link.unlink(missing_ok=True)
            if target and (name in always or self.member_on(node)):
                link.symlink_to(os.path.relpath(target, link.parent))

    def _write_files(self, policy: Path) -> list[str]:
        """Writes the audit policy and all certificates, and returns the load balancer's command line."""
        settings, first = self.settings, self.nodes[0]
        settings.logs.mkdir(exist_ok=True)
        policy.write_text(audit.POLICY)
        for node in self.nodes:
            node.make_files(None if node == first else first, settings.url)
            self._link_etcd_files(node)
        pki.write_client(settings.directory, first.pki, OBSERVER)
        if self.programs.haproxy:
            return balancer.haproxy_command(self.programs.haproxy, settings, self.nodes)
        return balancer.gateway_command(settings, self.nodes)

    def _components_of(self, node: Node, forks: ForkServer) -> dict[str, Component]:
        commands: dict[str, Callable[[], list[str]]] = {
            API_SERVER: partial(self._api_server_command, node),
            CONTROLLER_MANAGER: partial(node.controller_manager, self.programs),
            SCHEDULER: partial(node.scheduler, self.programs),
        }
        names = {kind: f"{node.name}/{kind}" for kind in commands}
        return {
            kind: Component(name, commands[kind], node.environment, self.settings.log_file(name), forks)
            for kind, name in names.items()
        }

    def _api_server_command(self, node: Node) -> list[str]:
        return [*node.api_server(self.programs, self.etcd_of(node)), *self.audit_logs[node].flags]
