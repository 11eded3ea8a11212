"""Detects a split brain: several clusters under one cluster id. Does no I/O.

A member that is started with --force-new-cluster keeps the id, and so do the members that it has left. Ids
are also equal if separate clusters were started or restored with the same flags.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, NamedTuple

if TYPE_CHECKING:
    from collections.abc import Iterable, Sequence

    from miniraft.client import messages as pb


class Standpoint(NamedTuple):
    """One member's view of its cluster: the status and the member list that it returned at `url`."""

    url: str
    status: pb.StatusResponse
    members: Sequence[pb.Member]

    @property
    def own(self) -> pb.Member | None:
        """The member's own entry in its member list."""
        return next((member for member in self.members if self.status.header.member_id == member.ID), None)


def sides_of(standpoints: Iterable[Standpoint]) -> list[list[Standpoint]]:
    """Groups the members that have a leader by their side of a split brain. Normally there is one group."""
    sides: list[list[Standpoint]] = []
    for standpoint in standpoints:
        if standpoint.status.leader:
            side = next(
                (side for side in sides if not any(_are_apart(standpoint, other) for other in side)), None
            )
            if side is None:
                sides.append([standpoint])
            else:
                side.append(standpoint)
    return sides


def _are_apart(one: Standpoint, other: Standpoint) -> bool:
    """Whether two members belong to different sides of a split brain.

    Different leaders alone prove nothing: a member may not have heard of the last election.
    """
    if one.own and other.own and one.own.ID == other.own.ID:
        return set(one.own.clientURLs) != set(other.own.clientURLs)
    return one.status.leader != other.status.leader and (_disowns(one, other) or _disowns(other, one))


def _disowns(one: Standpoint, other: Standpoint) -> bool:
    return not {member.ID for member in one.members} & {other.status.header.member_id, other.status.leader}
