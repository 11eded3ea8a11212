"""Computes the links that a partition cuts, and the groups of members (sides) that stay connected."""

from __future__ import annotations

from typing import TYPE_CHECKING

from miniraft.local.partitions import between, link
from miniraft.local.state import ClusterError
from miniraft.view.model.state import Side, refusal_words

if TYPE_CHECKING:
    from collections.abc import Sequence

    from miniraft.local.partitions import Link, Links
    from miniraft.view.model.state import ClusterView


def parse_groups(words: Sequence[str]) -> list[list[str]]:
    """Parses command-line words such as `n1,n2 n3` into groups of member names."""
    return [[name for name in word.split(",") if name] for word in words]


def between_groups(view: ClusterView, groups: Sequence[Sequence[str]]) -> Links:
    """Returns the links between the groups; members not named form one more. Raises ClusterError."""
    named = [[_name(view, text) for text in group] for group in groups]
    return between(named, [member.name for member in view.members if member.is_listed])


def with_link(view: ClusterView, ends: Link, *, cut: bool) -> Links:
    """Returns the view's cut links with `ends` added (`cut`) or removed. Raises ClusterError."""
    one, other = (_name(view, text) for text in ends)
    if one == other:
        raise ClusterError(f"{one} has no link to itself; name two members")
    changed = {link(one, other)}
    return frozenset(view.links).union(changed) if cut else frozenset(view.links).difference(changed)


def _name(view: ClusterView, text: str) -> str:
    if text == "leader" and all(member.name != text for member in view.members):
        if view.leader is None:
            raise ClusterError(refusal_words(view) or "there is no leader; give the name of a member")
        return view.leader.name
    member = view.member(text)
    if not member.is_listed:
        raise ClusterError(f"{member.name} was removed from the cluster; leave it out")
    return member.name


def sides(view: ClusterView) -> tuple[Side, ...]:
    """Returns the groups of members that are connected, also through others; none if nothing is cut."""
    left = [member for member in view.members if member.is_listed] if view.links else []
    found = []
    while left:
        group = [left.pop(0)]
        for member in group:  # grows meanwhile
            group += [other for other in left if link(member.name, other.name) not in view.links]
            left = [other for other in left if other not in group]
        names = tuple(member.name for member in view.members if member in group)
        voters = max((count for name, count in view.reach.items() if name in names), default=0)
        found.append(Side(names, voters, view.voters, view.quorum))
    return tuple(found)
