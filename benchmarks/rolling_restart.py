"""Times `kubectl rollout restart` of a plain StatefulSet of three, with miniraft and with etcd.

Each restarted pod has a new address, while the cluster's DNS still gives out the old one. The command uses
kubectl's current cluster, creates a namespace there and deletes it. It needs six volumes. The exit status is
1 if miniraft takes more than 1.2 times as long as etcd.
"""

from __future__ import annotations

import argparse
import json
import secrets
import shutil
import statistics
import subprocess
import sys
import tempfile
import time
from pathlib import Path
from typing import Any

from benchmarks.environment import interrupt_on_signals, print_progress
from benchmarks.results import ETCD, MINIRAFT

MAX_RATIO = 1.2
_MEMBERS = 3
_DNS_CACHE_SECONDS = 30  # of kubeadm's CoreDNS
_ROLLOUT_TIMEOUT_SECONDS = 400


def parse(arguments: list[str] | None) -> argparse.Namespace:
    """Returns the options. Exits if they are not valid."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks.rolling_restart", description=__doc__)
    add = parser.add_argument
    add("--image", required=True, help="miniraft's image, as the nodes know it")
    add("--etcd-image", required=True, help="an image with the real etcd on its PATH")
    add("--rounds", type=int, default=3, help="restarts of each system (default 3)")
    add("--peer-tls", action="store_true", help="members verify each other with a wildcard certificate")
    add("--storage-class", help="of the volumes (default: the cluster's)")
    options = parser.parse_args(arguments)
    if options.rounds < 1:
        parser.error("--rounds must be at least 1")
    if shutil.which("kubectl") is None:
        parser.error("put kubectl on the PATH")
    return options


def kubectl(namespace: str, *words: str, text: str = "") -> None:
    """Runs kubectl with `text` as its input. Raises CalledProcessError."""
    command = ["kubectl", *([f"--namespace={namespace}"] if namespace else []), *words]
    subprocess.run(command, input=text, text=True, stdout=subprocess.DEVNULL, check=True)


def domain(system: str, namespace: str) -> str:
    """Returns the domain of a system's pods."""
    return f"{system}.{namespace}.svc.cluster.local"


def command_line(system: str, namespace: str, *, has_tls: bool) -> list[str]:
    """Returns the command of a member; the systems differ only in their names."""
    scheme, hosts = "https" if has_tls else "http", domain(system, namespace)
    members = [f"{system}-{n}={scheme}://{system}-{n}.{hosts}:2380" for n in range(_MEMBERS)]
    tls = [
        "--peer-cert-file=/certs/every-peer.crt",
        "--peer-key-file=/certs/every-peer.key",
        "--peer-trusted-ca-file=/certs/peer-ca.crt",
        "--peer-client-cert-auth",
    ]
    return [
        "etcd",
        "--name=$(POD)",
        "--data-dir=/data/etcd",
        "--listen-client-urls=http://0.0.0.0:2379",
        f"--advertise-client-urls=http://$(POD).{hosts}:2379",
        f"--listen-peer-urls={scheme}://0.0.0.0:2380",
        f"--initial-advertise-peer-urls={scheme}://$(POD).{hosts}:2380",
        f"--initial-cluster={','.join(members)}",
        *(tls if has_tls else []),
    ]


def manifests(system: str, image: str, namespace: str, options: argparse.Namespace) -> dict[str, Any]:
    """Returns the headless Service and the StatefulSet of a system."""
    labels = {"app": system}
    container = {
        "name": "etcd",
        "image": image,
        "imagePullPolicy": "IfNotPresent",
        "command": command_line(system, namespace, has_tls=options.peer_tls),
        "env": [{"name": "POD", "valueFrom": {"fieldRef": {"fieldPath": "metadata.name"}}}],
        "readinessProbe": {"httpGet": {"path": "/readyz", "port": 2379}, "periodSeconds": 1},
        "volumeMounts": [{"name": "data", "mountPath": "/data"}, {"name": "certs", "mountPath": "/certs"}],
    }
    pod = {
        "containers": [container],
        "enableServiceLinks": False,  # their variables would begin with ETCD_
        "securityContext": {"runAsUser": 10001, "fsGroup": 10001},
        "volumes": [{"name": "certs", "secret": {"secretName": "certs", "optional": True}}],
    }
    claim = {
        "accessModes": ["ReadWriteOnce"],
        "storageClassName": options.storage_class,
        "resources": {"requests": {"storage": "1Gi"}},
    }
    service = {
        "clusterIP": "None",
        "publishNotReadyAddresses": True,
        "selector": labels,
        "ports": [{"name": "peer", "port": 2380}],
    }
    stateful_set = {
        "serviceName": system,
        "replicas": _MEMBERS,
        "podManagementPolicy": "Parallel",
        "selector": {"matchLabels": labels},
        "template": {"metadata": {"labels": labels}, "spec": pod},
        "volumeClaimTemplates": [{"metadata": {"name": "data"}, "spec": claim}],
    }
    items = [
        {"apiVersion": "v1", "kind": "Service", "metadata": {"name": system}, "spec": service},
        {"apiVersion": "apps/v1", "kind": "StatefulSet", "metadata": {"name": system}, "spec": stateful_set},
    ]
    return {"apiVersion": "v1", "kind": "List", "items": items}


def create_certificate(namespace: str) -> None:
    """Creates the Secret with one peer certificate for all members of both systems."""
    hosts = ",".join(f"*.{domain(system, namespace)}" for system in (MINIRAFT, ETCD))
    with tempfile.TemporaryDirectory() as directory:
        maker = [sys.executable, "-m", "miniraft.certs", f"--out={directory}", f"--member=every={hosts}"]
        subprocess.run([*maker, "--quiet"], check=True)
        names = ("every-peer.crt", "every-peer.key", "peer-ca.crt")
        files = [f"--from-file={Path(directory, name)}" for name in names]
        kubectl(namespace, "create", "secret", "generic", "certs", *files)


def wait_for_rollout(system: str, namespace: str) -> None:
    """Waits until all pods are up to date and ready."""
    kubectl(namespace, "rollout", "status", f"statefulset/{system}", f"--timeout={_ROLLOUT_TIMEOUT_SECONDS}s")


def compare(namespace: str, options: argparse.Namespace) -> dict[str, list[float]]:
    """Returns the seconds that each restart of each system took."""
    images = {MINIRAFT: options.image, ETCD: options.etcd_image}
    if options.peer_tls:
        create_certificate(namespace)
    print_progress(f"starting both systems in the namespace {namespace}")
    for system, image in images.items():
        kubectl(namespace, "create", "-f", "-", text=json.dumps(manifests(system, image, namespace, options)))
    rested_at, seconds = {}, {system: list[float]() for system in images}
    for system in images:
        wait_for_rollout(system, namespace)
        rested_at[system] = time.monotonic() + _DNS_CACHE_SECONDS
    for number in range(1, options.rounds + 1):
        for system in images:
            time.sleep(max(0, rested_at[system] - time.monotonic()))  # so that no restart affects the next
            began = time.monotonic()
            kubectl(namespace, "rollout", "restart", f"statefulset/{system}")
            wait_for_rollout(system, namespace)
            seconds[system].append(time.monotonic() - began)
            rested_at[system] = time.monotonic() + _DNS_CACHE_SECONDS
            print_progress(f"round {number} of {options.rounds}, {system}: {seconds[system][-1]:.1f} s")
    return seconds


def main(arguments: list[str] | None = None) -> int:
    """Runs the comparison; returns the exit status."""
    options, namespace = parse(arguments), f"rolling-restart-{secrets.token_hex(3)}"
    interrupt_on_signals()
    try:
        kubectl("", "create", "namespace", namespace)
        try:
            seconds = compare(namespace, options)
        except subprocess.CalledProcessError:
            subprocess.run(["kubectl", f"--namespace={namespace}", "get", "pods,persistentvolumeclaims"])
            raise
        finally:
            kubectl("", "delete", "namespace", namespace)
    except subprocess.CalledProcessError as error:
        print_progress(f"failed: {' '.join(error.cmd)}")
        return 1
    except KeyboardInterrupt:
        return 130
    for system, rounds in seconds.items():
        print(f"{system}: {statistics.median(rounds):.1f} s ({min(rounds):.1f} to {max(rounds):.1f})")
    ratio = statistics.median(seconds[MINIRAFT]) / statistics.median(seconds[ETCD])
    print(f"{MINIRAFT} takes {ratio:.2f} times as long as {ETCD}; the limit is {MAX_RATIO}")
    return int(ratio > MAX_RATIO)


if __name__ == "__main__":
    sys.exit(main())
