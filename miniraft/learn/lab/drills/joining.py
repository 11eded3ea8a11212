"""Stands in for `kubeadm join --control-plane`, which needs root and a machine of its own.

It has the same main steps. After an interruption it can be repeated.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from miniraft.certs import CertificateError
from miniraft.certs.hosts import CertificateNames
from miniraft.errors import EtcdError
from miniraft.learn.lab.drills import pki
from miniraft.learn.lab.drills.judge import NotYet, Unsolved
from miniraft.learn.lab.drills.site import COMPONENTS
from miniraft.learn.lab.pki import write_certificates
from miniraft.local.layout import HOST
from miniraft.local.state import ClusterError

if TYPE_CHECKING:
    from miniraft.client import messages as pb
    from miniraft.learn.lab.drills.drill import Drill
    from miniraft.learn.lab.drills.site import EtcdNode

# What all control plane nodes share, below pki/
SHARED_FILES = (
    *("ca.crt", "ca.key", "sa.key", "sa.pub", "front-proxy-ca.crt", "front-proxy-ca.key"),
    *("etcd/ca.crt", "etcd/ca.key"),
)
# The certificates that name their node, and their CAs
_OWN_FILES = {"apiserver.crt": "ca.crt", "etcd/server.crt": "etcd/ca.crt", "etcd/peer.crt": "etcd/ca.crt"}


def join_node(drill: Drill, name: str) -> None:
    """Makes a node a control plane node with a member of etcd. Raises ClusterError."""
    site = drill.site
    nodes = {node.name: node for node in site.control_plane_nodes[1:]}
    if name not in nodes:
        remedy = f"use one of {', '.join(nodes)}" if nodes else "that is part of the drill join-nodes"
        raise ClusterError(f"there is no node {name!r} to join; {remedy}")
    node = nodes[name]
    try:
        drill.progress("checking the node and etcd")
        drill.judge.expect_serving([drill.cp1])
        _check_files(drill, node)
        _check_members(drill, node)
        drill.progress("issuing the node's certificates")
        write_certificates(node.pki.parent, None, node.name)
        pki.write_etcd_certificates(node)
        drill.progress("adding its member to etcd as a learner")
        drill.judge.wait_for(lambda: add_learner(drill, node.peer_url))
        members = [node for node in site.nodes if _member(drill, node.peer_url)]
        drill.write_manifest(node.manifest, node, members, {"initial-cluster-state": "existing"})
        drill.judge.expect_serving([node])
        drill.progress("promoting the learner")
        drill.judge.wait_for(lambda: _promote(drill, node))
        drill.progress(f"starting Kubernetes on {name}")
        drill.kubernetes.start(node, f"https://{HOST}:{site.balancer_port}")
    except (Unsolved, EtcdError, CertificateError, OSError) as error:
        raise ClusterError(f"{name} has not joined: {error}") from None


def add_learner(drill: Drill, peer_url: str) -> None:
    """Adds a learner, unless the cluster has a member at this URL. Raises NotYet."""
    if not _member(drill, peer_url):
        try:
            drill.judge.client(drill.cp1).cluster.add([peer_url], learner=True)
        except EtcdError as error:  # refused until the members have been connected for five seconds
            raise NotYet("the cluster takes no new member", str(error)) from None


def _member(drill: Drill, peer_url: str) -> pb.Member | None:
    return next((member for member in drill.judge.members(drill.cp1) if peer_url in member.peerURLs), None)


def _promote(drill: Drill, node: EtcdNode) -> None:
    if (member := _member(drill, node.peer_url)) and member.isLearner:
        try:
            drill.judge.client(drill.cp1).cluster.promote(member.ID)
        except EtcdError as error:
            raise NotYet("the learner has not caught up", str(error)) from None


def _check_files(drill: Drill, node: EtcdNode) -> None:
    site, directory = drill.site, node.pki.parent
    if all(node.manifest_of(program).exists() for program in COMPONENTS):
        remedy = "a node joins only once"
        if not _member(drill, node.peer_url):
            remedy = "its member has been removed, so delete them first, as `kubeadm reset` does"
        raise Unsolved(f"{site.short(node.manifest.parent)} has manifests already; {remedy}")
    if node.data.is_dir() and any(node.data.iterdir()) and not _member(drill, node.peer_url):
        raise Unsolved(
            f"{site.short(node.data)} is not empty. Delete it and the node's etc/kubernetes/pki, as "
            "`kubeadm reset` does"
        )
    if missing := [file for file in SHARED_FILES if not (directory / file).is_file()]:
        raise Unsolved(f"{site.short(directory)} lacks {', '.join(missing)}; copy them from cp1")
    for file, original in (("ca.crt", site.api_credentials), ("etcd/ca.crt", site.etcd_credentials(node))):
        if (directory / file).read_bytes() != (original / "ca.crt").read_bytes():
            raise Unsolved(
                f"{site.short(directory / file)} is not this cluster's; copy it and its key from cp1"
            )
    for file, ca in _OWN_FILES.items():
        try:
            certificate = pki.read_certificates(directory / file)[0]
        except ValueError:
            continue  # it is issued anew
        if not CertificateNames(certificate).covers(node.name):
            problem = f"is not valid for {node.name}"
        elif not pki.is_signed_by(certificate, directory / ca):
            problem = f"was not signed by {ca}"
        else:
            continue
        raise Unsolved(
            f"{site.short(directory / file)} {problem}. Delete all in that pki directory but "
            f"{', '.join(SHARED_FILES)}"
        )


def _check_members(drill: Drill, node: EtcdNode) -> None:
    for member in drill.judge.members(drill.cp1):
        if member.isLearner and node.peer_url not in member.peerURLs:
            raise Unsolved(
                f"etcd takes one learner at a time, and has one at {member.peerURLs[0]}. Promote it, or "
                "remove it if a failed join has left it behind; see `etcdctl member list`"
            )
