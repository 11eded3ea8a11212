"""The ways to run self-healing members, and the wording of remedies in each, for members and `doctor`."""

from __future__ import annotations

from enum import Enum, auto
from shlex import quote
from typing import TYPE_CHECKING

from miniraft.common.advice import Task, Words

if TYPE_CHECKING:
    from collections.abc import Mapping

FORCE_FILE = "force-new-cluster"  # in the data directory: the flag of that name, for one start
_ADDED_AGAIN = ", and the others add it again by themselves"
_SEE_RECOVERY = "if a majority is lost permanently, see docs/operating/recovery.md"


class Deployment(Enum):
    """What starts and stops members that run with --self-heal."""

    OTHER = auto()  # such as systemd, or a terminal
    COMPOSE = auto()
    STATEFULSET = auto()

    def words(self, name: str) -> Words:
        """Returns the wording of remedies for the member `name`.

        It needs no `member remove`, and a StatefulSet's user sets the chart's values instead of flags.
        """
        if self is Deployment.STATEFULSET:
            return _for_pod(quote(name))
        if self is Deployment.COMPOSE:
            return _for_compose(quote(name))
        return _for_process(name)


def container_deployment(environment: Mapping[str, str]) -> Deployment | None:
    """Returns the deployment whose container has these variables, if it is the chart or the Compose file."""
    if environment.get("MINIRAFT_POD_REVISION"):
        return Deployment.STATEFULSET
    return Deployment.COMPOSE if environment.get("MINIRAFT_COMPOSE_DIR") else None


def _for_process(name: str) -> Words:
    return Words(
        tasks={
            Task.REPLACE_MEMBER: f"start it with an empty data directory{_ADDED_AGAIN}",
            Task.RECOVER_MAJORITY: "if a majority is lost permanently: stop all members, create the file "
            f"{FORCE_FILE} in the data directory of the one with the newest data, and start it; writes that "
            "only the others had are lost. Start the others with empty data directories",
            Task.FORCE_NEW_CLUSTER: f"Stop every member but {name} and move their data directories away, or "
            f"there will be two clusters. Then stop {name}, copy its data directory, create the file "
            f"{FORCE_FILE} in the original, and start it; writes that only the others have are lost. "
            "Start the others with empty data directories: they join by themselves.",
        }
    )


def _for_compose(name: str) -> Words:
    force = f"`docker compose exec {name} touch data/{quote(FORCE_FILE)} && docker compose restart {name}`"
    delete = (
        f"`docker compose stop {name} && docker compose run --rm --no-deps {name} rm -rf data && "
        f"docker compose start {name}`"
    )
    return Words(
        tasks={
            Task.START_MEMBER: f"Run `docker compose start {name}`. It catches up by itself. If it exits, "
            f"`docker compose logs {name}` says why.",
            Task.ADD_MEMBER: "Start the missing member with `docker compose start NAME`: it joins by itself.",
            Task.REPLACE_MEMBER: f"delete its data with {delete}{_ADDED_AGAIN}",
            Task.RECOVER_MAJORITY: _SEE_RECOVERY,
            Task.FORCE_NEW_CLUSTER: "Save a snapshot of any other member that still serves. Remove the "
            f"containers and volumes of every member but {name}, or there will be two clusters; writes that "
            f"only they have are lost. Then run {force}. Start the others again: they join by themselves.",
            Task.RENEW_CERTIFICATES: "Run `docker compose run --rm certs miniraft-compose certs --renew`.",
        }
    )


def _for_pod(name: str) -> Words:
    delete = f"`kubectl delete pvc/data-{name} pod/{name}`"
    touch = f"kubectl exec {name} -- touch /var/lib/miniraft/data/{quote(FORCE_FILE)}"
    force = f"`{touch} && kubectl delete pod {name}`"
    return Words(
        {
            "--auto-compaction-retention": "autoCompactionRetention",
            "--auto-defragment": "automatic defragmentation, as in this chart,",
            "--force-new-cluster": f"the file {FORCE_FILE}",
            "--peer-trusted-ca-file": "ca.crt in tls.memberSecret",
            "--quota-backend-bytes": "--quota-backend-bytes in extraArgs",
            "--quota-uncompressed-bytes": "--quota-uncompressed-bytes in extraArgs",
        },
        {
            Task.START_MEMBER: f"Kubernetes starts it again, and it catches up by itself. If it stays down, "
            f"`kubectl describe pod {name}` and `kubectl logs {name}` say why. For a pod on a lost node, see "
            "docs/operating/helm.md#replace-a-lost-node.",
            Task.ADD_MEMBER: "Check that all pods run, and set `replicas` to an odd number.",
            Task.REPLACE_MEMBER: f"delete its volume claim and its pod, such as {delete}{_ADDED_AGAIN}",
            Task.RECOVER_MAJORITY: _SEE_RECOVERY,
            Task.FORCE_NEW_CLUSTER: "Make sure that the lost members stay down, or there may be two "
            "clusters. If another member still runs, delete its volume claim and pod, or the start is "
            f"refused. Then run {force}; writes that only the others have are lost. Once it serves your "
            f"data, delete the volume claims and pods of every member but {name}: they join by themselves. "
            "For pods on lost nodes, see docs/operating/helm.md#quorum-loss.",
            Task.RENEW_CERTIFICATES: "Renew them: see docs/operating/helm.md#certificates.",
        },
    )
