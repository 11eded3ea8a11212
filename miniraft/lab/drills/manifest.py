"""Writes etcd's static pod manifest as kubeadm 1.34 does."""

from __future__ import annotations

import sys
from typing import TYPE_CHECKING, Any

import yaml

from miniraft.local.layout import HOST

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence

    from miniraft.lab.drills.site import EtcdNode


def manifest_text(node: EtcdNode, members: Sequence[EtcdNode], more_flags: Mapping[str, object] = {}) -> str:
    """Returns the manifest of a node in a new cluster of these members."""
    flags = {
        "advertise-client-urls": node.client_url,
        "cert-file": node.pki / "server.crt",
        "client-cert-auth": "true",
        "data-dir": node.data,
        "feature-gates": "InitialCorruptCheck=true",
        "initial-advertise-peer-urls": node.peer_url,
        "initial-cluster": initial_cluster(members),
        "key-file": node.pki / "server.key",
        "listen-client-urls": node.client_url,
        "listen-metrics-urls": f"http://{HOST}:{node.metrics_port}",
        "listen-peer-urls": node.peer_url,
        "name": node.name,
        "peer-cert-file": node.pki / "peer.crt",
        "peer-client-cert-auth": "true",
        "peer-key-file": node.pki / "peer.key",
        "peer-trusted-ca-file": node.pki / "ca.crt",
        "snapshot-count": 10000,
        "trusted-ca-file": node.pki / "ca.crt",
        "watch-progress-notify-interval": "5s",
        **more_flags,
    }
    volumes = {"etcd-certs": str(node.pki), "etcd-data": str(node.data)}
    container = {
        "name": "etcd",
        "image": "registry.k8s.io/etcd:3.6.5-0",
        "imagePullPolicy": "IfNotPresent",
        "command": ["etcd", *(f"--{name}={value}" for name, value in sorted(flags.items()))],
        "ports": [{"containerPort": node.metrics_port, "name": "probe-port", "protocol": "TCP"}],
        "livenessProbe": _probe("/livez", failureThreshold=8, initialDelaySeconds=10, periodSeconds=10),
        "readinessProbe": _probe("/readyz", failureThreshold=3, periodSeconds=1),
        "startupProbe": _probe("/readyz", failureThreshold=24, initialDelaySeconds=10, periodSeconds=10),
        "resources": {"requests": {"cpu": "100m", "memory": "100Mi"}},
        "volumeMounts": [{"mountPath": path, "name": name} for name, path in reversed(volumes.items())],
    }
    pod = {
        "apiVersion": "v1",
        "kind": "Pod",
        "metadata": {
            "annotations": {"kubeadm.kubernetes.io/etcd.advertise-client-urls": node.client_url},
            "labels": {"component": "etcd", "tier": "control-plane"},
            "name": "etcd",
            "namespace": "kube-system",
        },
        "spec": {
            "containers": [container],
            "hostNetwork": True,
            "priority": 2000001000,
            "priorityClassName": "system-node-critical",
            "securityContext": {"seccompProfile": {"type": "RuntimeDefault"}},
            "volumes": [
                {"hostPath": {"path": path, "type": "DirectoryOrCreate"}, "name": name}
                for name, path in volumes.items()
            ],
        },
        "status": {},
    }
    return yaml.safe_dump(pod, width=sys.maxsize, allow_unicode=True)


def initial_cluster(members: Sequence[EtcdNode]) -> str:
    """Returns the value of --initial-cluster."""
    return ",".join(f"{member.name}={member.peer_url}" for member in members)


def _probe(path: str, **timing: int) -> dict[str, Any]:
    request = {"host": HOST, "path": path, "port": "probe-port", "scheme": "HTTP"}
    return {"httpGet": request, "timeoutSeconds": 15, **timing}
