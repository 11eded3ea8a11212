"""Partitions a cluster: tells the members at both ends of a link to drop its messages. Does no I/O.

A *link* is the connection between two members. A member's *cuts* are the peers that it is cut off from.
"""

from __future__ import annotations

from itertools import combinations, product
from typing import TYPE_CHECKING

from miniraft.errors import Code
from miniraft.local.state import ClusterError

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence

    from miniraft.client.transport.interfaces import RpcFailure

    # Tells each of some members the peers that it is cut off from. Returns the failures, by member.
    Tell = Callable[[Mapping[str, set[str]]], Awaitable[Mapping[str, RpcFailure]]]

Link = tuple[str, str]  # two names, sorted
Links = frozenset[Link]


def link(one: str, other: str) -> Link:
    """Returns the link between two members."""
    return (one, other) if one < other else (other, one)


def peers_of(name: str, links: Links) -> set[str]:
    """Returns the members that `name` is cut off from."""
    return {one if other == name else other for one, other in links if name in (one, other)}


def between(groups: Sequence[Collection[str]], members: Collection[str]) -> Links:
    """Returns the links between the groups; members not named form one more. Raises ClusterError."""
    for name in members:
        if sum(name in group for group in groups) > 1:
            raise ClusterError(f"{name} is in two groups; name each member at most once")
    rest = [name for name in members if all(name not in group for group in groups)]
    pairs = combinations([*groups, rest], 2)
    links = frozenset(link(*ends) for one, other in pairs for ends in product(one, other))
    if not links:
        raise ClusterError("these groups split nothing; name some members, but not all in one group")
    return links


class Cutter:
    """Tells members which of their links are cut, and tells stopped or paused ones when they are back.

    A member forgets its cuts when it stops, and a paused one cannot be told. Until it is back, the other ends
    cut its links. `behind` has the members that are still to be told.
    """

    def __init__(self, tell: Tell) -> None:
        self.behind: set[str] = set()
        self._tell = tell

    async def cut(
        self, links: Links, before: Links, able: Collection[str], away: Collection[str], *, stays: bool = True
    ) -> set[str]:
        """Cuts these links and heals all others; returns the members that were told. Raises ClusterError.

        `able` are the members that can be told now, `away` those that do not answer. `stays`: whether the
        caller will still run when they are back. `before` are the links that were cut until now.
        """
        told = set(able)
        # New links are cut before old ones heal, so that no message passes that neither partition allows.
        for step in (before | links, links) if before - links and links - before else (links,):
            failures = await self._tell_all(told, step)
            told -= failures.keys()
            is_enough = stays or all(one in told or other in told for one, other in links)
            for name, failure in failures.items():
                if not (_may_pass(failure) and is_enough):
                    await self._tell_all(able, before)
                    raise ClusterError(f"the change was taken back; {name}: {failure.message}")
        self.behind = {*able, *away} - told
        return told

    async def catch_up(self, name: str, links: Links) -> bool:
        """Sends a member that is back its current cuts, if it has missed them; returns whether it did.

        Raises RpcFailure if another attempt may succeed.
        """
        if name not in self.behind:
            return False
        failure = (await self._tell_all([name], links)).get(name)
        if failure and _may_pass(failure):
            raise failure
        self.behind.discard(name)
        return not failure

    async def _tell_all(self, names: Collection[str], links: Links) -> Mapping[str, RpcFailure]:
        return await self._tell({name: peers_of(name, links) for name in sorted(names)})


def _may_pass(failure: RpcFailure) -> bool:
    return failure.code in (Code.UNAVAILABLE, Code.DEADLINE_EXCEEDED)
