"""The objects with which a kubelet describes its node and its static pods. No I/O."""

from __future__ import annotations

import hashlib
import json
from datetime import UTC, datetime
from typing import TYPE_CHECKING, Any

from miniraft.learn.lab.drills import control
from miniraft.local.layout import HOST

if TYPE_CHECKING:
    from miniraft.learn.lab.drills.control import ContainerStatus

Object = dict[str, Any]
MIRROR = "kubernetes.io/config.mirror"
CONTROL_PLANE = "node-role.kubernetes.io/control-plane"
_NOT_RUN = {"reason": "NotRunInDrill", "message": "The node has this pod, but a drill runs only static pods."}
_EVENT_REASONS = {
    "ImagePullBackOff": "Failed",
    "RunContainerError": "Failed",
    "ContainerCreating": "FailedMount",
}


def timestamp(seconds: float) -> str:
    """Returns a time as the API writes it."""
    return f"{datetime.fromtimestamp(seconds, UTC):%Y-%m-%dT%H:%M:%SZ}"


def contains(found: Any, expected: Any) -> bool:
    """Returns whether `found` has all the fields and values of `expected`, recursively.

    It may have more, because the API server adds fields of its own.
    """
    if isinstance(expected, dict):
        return isinstance(found, dict) and all(contains(found.get(key), expected[key]) for key in expected)
    if isinstance(expected, list):
        return isinstance(found, list) and len(found) == len(expected) and all(map(contains, found, expected))
    return bool(found == expected)


def node(name: str) -> Object:
    """Returns a node with the label and the taint that kubeadm gives it."""
    return {
        "metadata": {"name": name, "labels": {"kubernetes.io/hostname": name, CONTROL_PLANE: ""}},
        "spec": {"taints": [{"key": CONTROL_PLANE, "effect": "NoSchedule"}]},
    }


def node_status(name: str, version: str, port: int, now: float) -> Object:
    """Returns the status of a node that is ready. Its capacity is made up."""
    capacity = {"cpu": "2", "memory": "4Gi", "pods": "110"}
    ready = {"type": "Ready", "status": "True", "reason": "KubeletReady"}
    times = dict.fromkeys(("lastHeartbeatTime", "lastTransitionTime"), timestamp(now))
    return {
        "addresses": [{"type": "InternalIP", "address": HOST}, {"type": "Hostname", "address": name}],
        "capacity": capacity,
        "allocatable": capacity,
        "conditions": [ready | times | {"message": "the drill's stand-in for the kubelet is running"}],
        "daemonEndpoints": {"kubeletEndpoint": {"Port": port}},
        "nodeInfo": {
            "kubeletVersion": version,
            "containerRuntimeVersion": "none",
            "osImage": "miniraft drill",
        },
    }


def lease(name: str, now: float) -> Object:
    """Returns the Lease object that serves as a node's heartbeat."""
    renewed = timestamp(now).replace("Z", ".000000Z")
    return {
        "apiVersion": "coordination.k8s.io/v1",
        "kind": "Lease",
        "metadata": {"name": name},
        "spec": {"holderIdentity": name, "leaseDurationSeconds": 40, "renewTime": renewed},
    }


def static_pod_id(spec: str, node_name: str) -> str:
    """Returns the id under which the kubelet knows a static pod. It changes with the manifest."""
    return hashlib.sha256(f"{node_name}{spec}".encode()).hexdigest()[:32]


def mirror_pod(spec: str, name: str, owner: Object) -> Object:
    """Returns the pod that stands for a static one in the API. `spec` is its manifest as JSON.

    `owner` is the Node object.
    """
    manifest = json.loads(spec)
    metadata, node_name = manifest["metadata"], owner["metadata"]["name"]
    digest = static_pod_id(spec, node_name)
    own = {MIRROR: digest, "kubernetes.io/config.hash": digest, "kubernetes.io/config.source": "file"}
    given = metadata.get("annotations")
    reference = {"apiVersion": "v1", "kind": "Node", "name": node_name, "uid": owner["metadata"]["uid"]}
    tolerations = [{"operator": "Exists", "effect": "NoExecute"}]
    return {
        "metadata": {
            "name": name,
            "labels": metadata.get("labels"),
            "annotations": (given if isinstance(given, dict) else {}) | own,
            "ownerReferences": [reference | {"controller": True}],
        },
        "spec": manifest["spec"] | {"nodeName": node_name, "tolerations": tolerations},
    }


def pod_status(
    pod: Object, status: ContainerStatus, last_run: tuple[int, float, float] | None, *, is_ready: bool
) -> Object:
    """Returns the status of a mirror pod.

    `last_run` is the exit code, start time and end time of the container's last failed run, if any.
    """
    last: Object = {}
    if last_run:
        code, began, ended = last_run
        times = {"startedAt": timestamp(began), "finishedAt": timestamp(ended)}
        reason = "Error" if code else "Completed"
        last = {"terminated": {"exitCode": code if code >= 0 else 128 - code, "reason": reason, **times}}
    if status.pid:
        state: Object = {"running": {"startedAt": timestamp(status.started_at)}}
    elif status.error:
        state = {"waiting": {"reason": status.reason or control.FAILING, "message": status.error}}
    else:
        state = {"waiting": {"reason": "ContainerCreating"}}
    restarts = max(0, status.exits - (not status.pid)) if last_run else 0
    fields = {"state": state, "lastState": last, "restartCount": restarts, "started": bool(status.pid)}
    phase = "Running" if status.pid or last_run else "Pending"
    return _status(pod, phase, fields, is_ready=is_ready) | {"podIP": HOST, "podIPs": [{"ip": HOST}]}


def unstarted_status(pod: Object) -> Object:
    """Returns the status Pending for a scheduled pod, since a drill's kubelet runs only static pods."""
    return _status(pod, "Pending", {"state": {"waiting": _NOT_RUN}, "restartCount": 0}, is_ready=False)


def _status(pod: Object, phase: str, fields: Object, *, is_ready: bool) -> Object:
    conditions = {"Initialized": True, "Ready": is_ready, "ContainersReady": is_ready, "PodScheduled": True}
    return {
        "phase": phase,
        "hostIP": HOST,
        "startTime": pod["metadata"]["creationTimestamp"],
        "conditions": [{"type": kind, "status": str(holds)} for kind, holds in conditions.items()],
        "containerStatuses": [
            {"name": container["name"], "image": container["image"], "ready": is_ready, **fields}
            for container in pod["spec"]["containers"]
        ],
    }


def event(pod: Object, status: ContainerStatus) -> Object | None:
    """Returns the Event object for a container's current state, without times; None if there is none."""
    name, digest = pod["metadata"]["name"], pod["metadata"]["annotations"][MIRROR]
    container = pod["spec"]["containers"][0]["name"]
    if status.pid:
        kind = "Normal"
        reason = "Started"
        message = f"Started container {container}"
    elif status.reason:
        kind = "Warning"
        reason = _EVENT_REASONS[status.reason]
        message = status.error
    elif status.error:
        kind = "Warning"
        reason = "BackOff"
        message = f"Back-off restarting failed container {container}"
    else:
        return None
    return {
        "apiVersion": "v1",
        "kind": "Event",
        "metadata": {"name": f"{name}.{digest[:8]}-{reason.lower()}"},
        # A static pod's own id is its hash, and kubectl looks for that.
        "involvedObject": {"kind": "Pod", "namespace": "kube-system", "name": name, "uid": digest},
        "source": {"component": "kubelet", "host": pod["spec"]["nodeName"]},
        "type": kind,
        "reason": reason,
        "message": message,
        "count": status.exits + bool(status.pid),
    }
