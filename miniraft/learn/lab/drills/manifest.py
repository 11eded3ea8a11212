"""Writes the static pod manifests as kubeadm 1.34 does."""

from __future__ import annotations

import sys
from typing import TYPE_CHECKING, Any

import yaml

from miniraft.learn.lab.drills.site import API_SERVER, CONTROLLER_MANAGER, ETCD_IMAGE, SCHEDULER, image_of
from miniraft.learn.lab.node import Etcd
from miniraft.local.layout import HOST

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence

    from miniraft.learn.lab.drills.site import EtcdNode, Site

READINESS_PATHS = {API_SERVER: "/readyz", CONTROLLER_MANAGER: "/healthz", SCHEDULER: "/readyz"}
_CPU_REQUESTS = {API_SERVER: "250m", CONTROLLER_MANAGER: "200m", SCHEDULER: "100m"}


def manifest_text(node: EtcdNode, members: Sequence[EtcdNode], more_flags: Mapping[str, object] = {}) -> str:
    """Returns etcd's static pod manifest for `node`, in a new cluster of `members`."""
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
    volumes = {"etcd-certs": node.pki, "etcd-data": node.data}
    host_paths = {name: node.as_in_manifest(path) for name, path in volumes.items()}
    container = {
        "name": "etcd",
        "image": ETCD_IMAGE,
        "imagePullPolicy": "IfNotPresent",
        "command": ["etcd", *(f"--{name}={value}" for name, value in sorted(flags.items()))],
        "ports": [{"containerPort": node.metrics_port, "name": "probe-port", "protocol": "TCP"}],
        "livenessProbe": _probe("/livez", failureThreshold=8, initialDelaySeconds=10, periodSeconds=10),
        "readinessProbe": _probe("/readyz", failureThreshold=3, periodSeconds=1),
        "startupProbe": _probe("/readyz", failureThreshold=24, initialDelaySeconds=10, periodSeconds=10),
        "resources": {"requests": {"cpu": "100m", "memory": "100Mi"}},
        "volumeMounts": [{"mountPath": str(path), "name": name} for name, path in reversed(volumes.items())],
    }
    annotations = {"kubeadm.kubernetes.io/etcd.advertise-client-urls": node.client_url}
    return _pod_text(node, container, host_paths, annotations)


def component_text(site: Site, node: EtcdNode, program: str) -> str:
    """Returns the manifest of one of a node's components. The API server uses the node's own member."""
    own, port = site.kubernetes_of(node), site.port(node, program)
    volumes = {} if program == SCHEDULER else {"k8s-certs": own.pki}
    if program == API_SERVER:
        pair = (own.pki / f"apiserver-etcd-client.{extension}" for extension in ("crt", "key"))
        flags = own.api_server_flags(Etcd([node.client_url], node.pki / "ca.crt", *pair))
        flags.append("--kubelet-preferred-address-types=InternalIP,ExternalIP,Hostname")
    else:
        kubeconfig = volumes["kubeconfig"] = own.directory / f"{program.removeprefix('kube-')}.conf"
        flags = [f"--{use}kubeconfig={kubeconfig}" for use in ("", "authentication-", "authorization-")]
        flags += [f"--bind-address={HOST}", "--leader-elect=true", f"--secure-port={port}"]
    if program == CONTROLLER_MANAGER:
        flags += [
            *(
                f"--{use}-file={own.pki / 'ca.crt'}"
                for use in ("client-ca", "cluster-signing-cert", "root-ca")
            ),
            "--cluster-name=kubernetes",
            f"--cluster-signing-key-file={own.pki / 'ca.key'}",
            "--controllers=*,bootstrapsigner,tokencleaner",
            f"--requestheader-client-ca-file={own.pki / 'front-proxy-ca.crt'}",
            f"--service-account-private-key-file={own.pki / 'sa.key'}",
            "--use-service-account-credentials=true",
        ]
    alive = "/healthz" if program == CONTROLLER_MANAGER else "/livez"
    container = {
        "name": program,
        "image": image_of(program, site.version),
        "imagePullPolicy": "IfNotPresent",
        "command": [program, *sorted(flags)],
        "ports": [{"containerPort": port, "name": "probe-port", "protocol": "TCP"}],
        "livenessProbe": _probe(alive, "HTTPS", failureThreshold=8, initialDelaySeconds=10, periodSeconds=10),
        "startupProbe": _probe(alive, "HTTPS", failureThreshold=24, initialDelaySeconds=10, periodSeconds=10),
        "resources": {"requests": {"cpu": _CPU_REQUESTS[program]}},
        "volumeMounts": [
            {"mountPath": str(path), "name": name, "readOnly": True} for name, path in volumes.items()
        ],
    }
    if program != CONTROLLER_MANAGER:
        container["readinessProbe"] = _probe("/readyz", "HTTPS", failureThreshold=3, periodSeconds=1)
    endpoint = {"kubeadm.kubernetes.io/kube-apiserver.advertise-address.endpoint": f"{HOST}:{port}"}
    host_paths = {name: node.as_in_manifest(path) for name, path in volumes.items()}
    return _pod_text(node, container, host_paths, endpoint if program == API_SERVER else {})


def _pod_text(
    node: EtcdNode, container: dict[str, Any], volumes: Mapping[str, str], annotations: dict[str, str]
) -> str:
    container["command"] = [node.as_in_manifest(word) for word in container["command"]]
    for mount in container["volumeMounts"]:
        mount["mountPath"] = node.as_in_manifest(mount["mountPath"])
    kinds = {name: "FileOrCreate" if name == "kubeconfig" else "DirectoryOrCreate" for name in volumes}
    pod = {
        "apiVersion": "v1",
        "kind": "Pod",
        "metadata": {
            **({"annotations": annotations} if annotations else {}),
            "labels": {"component": container["name"], "tier": "control-plane"},
            "name": container["name"],
            "namespace": "kube-system",
        },
        "spec": {
            "containers": [container],
            "hostNetwork": True,
            "priority": 2000001000,
            "priorityClassName": "system-node-critical",
            "securityContext": {"seccompProfile": {"type": "RuntimeDefault"}},
            "volumes": [
                {"hostPath": {"path": path, "type": kinds[name]}, "name": name}
                for name, path in volumes.items()
            ],
        },
        "status": {},
    }
    return yaml.safe_dump(pod, width=sys.maxsize, allow_unicode=True)


def initial_cluster(members: Sequence[EtcdNode]) -> str:
    """Returns the value of --initial-cluster."""
    return ",".join(f"{member.name}={member.peer_url}" for member in members)


def _probe(path: str, scheme: str = "HTTP", **timing: int) -> dict[str, Any]:
    request = {"host": HOST, "path": path, "port": "probe-port", "scheme": scheme}
    return {"httpGet": request, "timeoutSeconds": 15, **timing}
