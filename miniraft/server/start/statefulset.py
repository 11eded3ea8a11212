"""Reads a StatefulSet, its pods and its volume claims. The functions block, and raise KubernetesError.

The Helm chart sets up what --statefulset needs. Other manifests have to do the same:

- Set `--name` to the pod's name. A member derives the peer URLs of the other pods from its own
  `--initial-advertise-peer-urls`, by replacing that name.
- Set `podManagementPolicy: Parallel`, and a termination grace period of 60 s.
- Create a headless Service with `publishNotReadyAddresses`.
- Give the pods a service account that may `get` the StatefulSet, and the volume claims of all pods.
- For rollouts that preserve quorum, also let it `get` and `delete` the pods, set the variable
  `MINIRAFT_POD_REVISION` to the pod's label `controller-revision-hash`, and make the grace period much
  longer.
- To serve only with authentication, mount root's password and name that file in
  `MINIRAFT_ROOT_PASSWORD_FILE`.

The leader reads the StatefulSet's size about once a second, and follows even a step from five pods to one.

A pod that receives SIGTERM reads the size too. If it is still desired, it stops once the others have quorum
without it. Otherwise it keeps voting until the leader has removed it, for at most 45 s. A second signal ends
that wait. The leader removes no member while the size is 0, the StatefulSet is deleted, or the API server
does not answer.
"""

from __future__ import annotations

import json
from contextlib import contextmanager, suppress
from typing import TYPE_CHECKING, Any, NamedTuple

from miniraft.member.healing.rollout import Pod, Rollout
from miniraft.server.start.kubernetes import KubernetesError, NotAllowedError

if TYPE_CHECKING:
    from collections.abc import Iterator

    from miniraft.server.start.kubernetes import Kubernetes

MAX_REPLICAS = 32
_MAX_TROUBLE_LENGTH = 300


class Size(NamedTuple):
    """How many pods a StatefulSet should have, and how many it has."""

    replicas: int  # 0 also if it is deleted, or being deleted
    running: int = 0  # with those that are still stopping


@contextmanager
def _reading(kind: str) -> Iterator[None]:
    try:
        yield
    except (ValueError, LookupError, TypeError, AttributeError, RecursionError) as error:
        raise KubernetesError(f"the API server's answer is no {kind}: {error!r}") from error


def read_size(api: Kubernetes, name: str) -> Size:
    """Returns the size of a StatefulSet."""
    body = api.get("statefulsets", name)
    return Size(0) if body is None else size_in(body)


def size_in(body: str | bytes) -> Size:
    """Parses a StatefulSet's JSON, and returns its desired and its current number of pods."""
    with _reading("StatefulSet"):
        found = json.loads(body)
        replicas, running = found["spec"]["replicas"], found.get("status", {}).get("replicas", 0)
        first_ordinal = found["spec"].get("ordinals", {}).get("start", 0)
        is_deleted = bool(found["metadata"].get("deletionTimestamp"))
    if first_ordinal:
        raise KubernetesError("its pods must be numbered from 0: remove spec.ordinals")
    if type(replicas) is not int or type(running) is not int or not 0 <= replicas <= MAX_REPLICAS:
        raise KubernetesError(f"it must have 0 to {MAX_REPLICAS} replicas: scale it to 1, 3, 5 or 7")
    return Size(0) if is_deleted else Size(replicas, min(running, MAX_REPLICAS))


def read_rollout(api: Kubernetes, name: str) -> Rollout:
    """Returns which pods a StatefulSet should have, and at which revision."""
    body = api.get("statefulsets", name)
    if body is None:
        return Rollout(name, 0)
    replicas = size_in(body).replicas
    with _reading("StatefulSet"):
        found = json.loads(body)
        status, strategy = found.get("status", {}), found["spec"].get("updateStrategy", {})
        # The controller deletes the first pod before it writes the status.
        is_current = status.get("observedGeneration") == found["metadata"].get("generation")
        partition = int(strategy.get("rollingUpdate", {}).get("partition", 0))
        first_replaced = replicas if strategy.get("type") == "OnDelete" else partition
        return Rollout(name, replicas, status.get("updateRevision", "") if is_current else "", first_replaced)


def is_namespace_deleted(api: Kubernetes) -> bool:
    """Whether the pod's namespace is being deleted. Kubernetes then deletes the StatefulSet last."""
    body = api.get_namespace()
    with _reading("namespace"):
        return body is not None and bool(json.loads(body)["metadata"].get("deletionTimestamp"))


def read_pod(api: Kubernetes, name: str) -> Pod | None:
    """Returns the state of the pod with this name, or None if there is no such pod."""
    body = api.get("pods", name)
    if body is None:
        return None
    with _reading("pod"):
        found = json.loads(body)
        metadata, status = found["metadata"], found.get("status", {})
        conditions = {condition["type"]: condition for condition in status.get("conditions", ())}
        ready, created_at = conditions.get("Ready", {}), metadata["creationTimestamp"]
        return Pod(
            metadata["uid"],
            metadata.get("labels", {}).get("controller-revision-hash", ""),
            created_at,
            "" if ready.get("status") == "True" else ready.get("lastTransitionTime") or created_at,
            is_stopping=bool(metadata.get("deletionTimestamp")),
            trouble=_trouble(status, conditions.get("PodScheduled", {}))[:_MAX_TROUBLE_LENGTH],
            grace_seconds=float(metadata.get("deletionGracePeriodSeconds", "inf")),
        )


def _trouble(status: dict[str, Any], scheduled: dict[str, Any]) -> str:
    if scheduled.get("status") == "False":
        return f"it has no node: {scheduled.get('message', '')}"
    for container in status.get("containerStatuses", ()):
        # Between two attempts, the kubelet may also report the end of the last one.
        if (ended := container["state"].get("terminated")) is not None and container.get("restartCount"):
            return f"CrashLoopBackOff after {ended.get('reason', 'an error')}"
        if (waiting := container["state"].get("waiting")) is not None:
            last_end = container.get("lastState", {}).get("terminated", {}).get("reason")
            details = f"after {last_end}" if last_end else f"with the image {container['image']}"
            return f"{waiting.get('reason', 'waiting')} {details}"
    return ""


def read_kept_claims(api: Kubernetes, name: str) -> list[str]:
    """Returns the names of the bound volume claims that are left from pods beyond the StatefulSet's size.

    The search ends at the first claim that the service account may not read.
    """
    body = api.get("statefulsets", name)
    if body is None:
        return []
    kept = []
    with _reading("StatefulSet or claim"), suppress(NotAllowedError):
        templates = [
            claim["metadata"]["name"] for claim in json.loads(body)["spec"].get("volumeClaimTemplates", ())
        ]
        for ordinal in range(size_in(body).replicas, MAX_REPLICAS):
            for claim in (f"{template}-{name}-{ordinal}" for template in templates):
                found = api.get("persistentvolumeclaims", claim)
                if found is not None and json.loads(found)["spec"].get("volumeName"):
                    kept.append(claim)
    return kept
