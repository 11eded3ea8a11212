"""A member that starts with its data at another peer address than the one in the member list.

The member list is only changed by `member update`, which needs a leader. If most members have moved, there is
none until they find each other, so a member that has moved also tries the addresses in --initial-cluster.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, NamedTuple

from miniraft.member.identity import remedies
from miniraft.member.identity.ids import format_id

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence

    from miniraft.member.membership.member_list import MemberInfo


class Move(NamedTuple):
    """How the flags of a member that has moved differ from its member list."""

    # The new URLs of the peers that have moved too, by member id.
    other_urls: dict[int, tuple[str, ...]]
    # The commands that correct the member list.
    commands: list[str]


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
    return Move(other_urls, _update_commands(members, moved))


def _update_commands(members: Sequence[MemberInfo], moved: Mapping[int, Sequence[str]]) -> list[str]:
    """Returns the `member update` commands that give members the URLs in `moved`, by member id.

    No two members may have the same URL. So if n2 and n3 have swapped theirs, n3 first gets a placeholder.
    """
    listed_urls = {member.id: set(member.peer_urls) for member in members if member.id in moved}
    commands = []
    for member_id, urls in moved.items():
        listed_urls.pop(member_id, None)
        for holder_id in [other_id for other_id, held in listed_urls.items() if not held.isdisjoint(urls)]:
            commands.append(remedies.update_member(holder_id, [f"unix://moving-{format_id(holder_id)}:0"]))
            del listed_urls[holder_id]
        commands.append(remedies.update_member(member_id, urls))
    return commands
