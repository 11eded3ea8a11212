"""Detects endpoints that belong to different clusters, as after a restore of only some members."""

from __future__ import annotations

from typing import TYPE_CHECKING, NamedTuple

from miniraft.common.procedures import MISMATCH_RECIPE
from miniraft.common.terminal import printable
from miniraft.view.model.roster import by_name

if TYPE_CHECKING:
    from collections.abc import Mapping


class Responder(NamedTuple):
    """The member that answers at an endpoint."""

    name: str
    cluster_id: int
    lineage: str | None  # None if it reports only its status


def mismatch_words(responders: Mapping[str, Responder]) -> str:
    """Returns a split-brain warning that lists the members of each cluster; empty if all are in one cluster.

    `responders` is keyed by URL.
    """
    # A restore may keep the cluster ID, but changes the lineage.
    has_lineages = all(member.lineage is not None for member in responders.values())
    clusters: dict[tuple[int, str | None], list[str]] = {}
    for url, member in sorted(responders.items(), key=lambda pair: (by_name(pair[1].name), pair[0])):
        origin = (member.cluster_id, member.lineage if has_lineages else None)
        clusters.setdefault(origin, []).append(printable(f"{member.name} ({url})"))
    if len(clusters) < 2:
        return ""
    lines = [f"Split brain: the endpoints belong to {len(clusters)} different clusters."]
    described = set()
    for (cluster_id, _), members in clusters.items():
        note = ", with a different history" if cluster_id in described else ""
        described.add(cluster_id)
        lines.append(f"Cluster {cluster_id:x}{note}: {', '.join(members)}")
    lines.append(f"Check the endpoints. If they are right, see {MISMATCH_RECIPE}.")
    return "\n".join(lines)
