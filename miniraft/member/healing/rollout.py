"""The decisions of a member while its StatefulSet replaces pods; `server/start/rollout.py` acts on them.

With `podManagementPolicy: Parallel`, Kubernetes replaces the pods from the last to the first, and looks only
at those that it has replaced already. So it stops a member while an earlier one is down, which may take away
the majority. And it waits without end for a new pod that needs the earlier ones, if those cannot start.
"""

from __future__ import annotations

import math
from typing import TYPE_CHECKING, NamedTuple

from miniraft.member.healing.decisions import ordinal_of
from miniraft.raft.quorum import majority

if TYPE_CHECKING:
    from collections.abc import Collection, Mapping

_FEWEST_WITH_A_SPARE = 3  # members


class Pod(NamedTuple):
    """What Kubernetes says about a member's pod. Times are in RFC 3339 and UTC, so they compare as text."""

    uid: str = ""
    revision: str = ""
    created_at: str = ""
    unready_since: str = ""  # empty: it is ready
    is_stopping: bool = False
    trouble: str = ""  # why its container does not run
    grace_seconds: float = math.inf  # how long it has to stop, once it is deleted


class Rollout(NamedTuple):
    """The desired state of a StatefulSet's pods: their number and their revision."""

    name: str
    # The desired number of pods. It is 0 for a StatefulSet that is deleted.
    replicas: int
    # The revision that pods are updated to. It is empty until Kubernetes has computed it.
    revision: str = ""
    first_replaced: int = 0  # pods with lower numbers keep their revision

    @property
    def names(self) -> list[str]:
        """The names of the desired pods."""
        return [f"{self.name}-{ordinal}" for ordinal in range(self.replicas)]


def awaited(
    name: str,
    rollout: Rollout,
    voters: Collection[str],
    following: Collection[str],
    pods: Mapping[str, Pod],
    *,
    has_waited: bool,
) -> list[str]:
    """Returns the members that the pod `name` must wait for before it stops; none if it may stop now.

    `following`: the members that have just answered, and have a leader. `pods` lacks those that are unknown.
    `has_waited`: for so long that a member which was stopping and still answers must be waiting too.
    """
    names = rollout.names
    surplus = {
        voter for voter in voters if ordinal_of(voter, rollout.name) is not None and voter not in names
    }
    if name not in voters or name not in names or (len(names) < _FEWEST_WITH_A_SPARE and not surplus):
        return []

    def stays(other: str) -> bool:
        pod = pods.get(other, Pod())
        if pod.is_stopping:  # of two that wait for each other, the later one goes first
            return has_waited and other in names[: names.index(name)]
        return not pod.unready_since

    staying = {voter for voter in voters if voter in following and voter not in surplus and stays(voter)} - {
        name
    }
    if len(staying) >= majority(len(voters)):
        return []
    return sorted({*names, *voters} - staying - {name})


def stuck(name: str, rollout: Rollout, pods: Mapping[str, Pod]) -> list[str]:
    """Returns the unready pods of an outdated revision that the pod `name` should delete.

    Kubernetes would not replace them before this one. A pod that runs and has been ready since this one was
    created is spared: it may only lack a majority for a moment, and the new revision may be broken.
    """
    if not rollout.revision or name not in pods:
        return []
    return [
        other
        for other in rollout.names[rollout.first_replaced :]
        if other != name and (pod := pods.get(other)) is not None
        if pod.revision != rollout.revision and pod.unready_since and not pod.is_stopping
        if pod.trouble or pod.unready_since <= pods[name].created_at
    ]
