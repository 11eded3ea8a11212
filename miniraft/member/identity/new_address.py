"""A member that starts with its data at another peer address than the one in the member list.

The member list is only changed by `member update`, which needs a leader. If most members have moved, there is
none until they find each other, so a member that has moved also tries the addresses in --initial-cluster.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, NamedTuple

from miniraft.member.identity import remedies

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence

    from miniraft.member.membership.member_list import MemberInfo


class Move(NamedTuple):
    """How the flags of a member that has moved differ from its member list."""

    other_urls: dict[int, tuple[str, ...]]  # of the peers that have moved too, by member id
    commands: list[str]  # which correct the member list


def find_move(
    members: Sequence[MemberInfo],
    member_id: int,
    advertised_urls: Sequence[str],
    initial_cluster: Mapping[str, Sequence[str]],
) -> Move | None:
    """Returns which members have moved according to the flags, and the commands that record it.

    Returns None if this member has not moved: the member list has one of the URLs that it advertises.
    """
    own = next((member for member in members if member.id == member_id), None)
    if own is None or not set(own.peer_urls).isdisjoint(advertised_urls):
        return None
    other_urls = {
        member.id: tuple(initial_cluster[member.name])
        for member in members
        if member is not own
        and member.name in initial_cluster
        and set(member.peer_urls).isdisjoint(initial_cluster[member.name])
    }
    moved = {member_id: tuple(advertised_urls)} | other_urls
    return Move(other_urls, [remedies.update_member(*move) for move in moved.items()])
