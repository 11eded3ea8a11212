"""The cluster's own member list, with a distinct name for each member, and sentences for its changes."""

from __future__ import annotations

import re
from collections import Counter
from functools import lru_cache
from typing import TYPE_CHECKING, NamedTuple

from miniraft.common.terminal import printable
from miniraft.raft.quorum import majority

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping, Sequence

    from miniraft.pb.observer_pb2 import Member

MAX_NAME = 63  # characters, as in a host name's label
_HOST = re.compile(r"\w+://(?!localhost\b)([A-Za-z][\w-]*)")


class Listed(NamedTuple):
    """A member in the cluster's list."""

    id: int
    name: str
    peer_urls: tuple[str, ...]
    client_urls: tuple[str, ...]  # empty until it has started
    is_learner: bool

    @property
    def url(self) -> str:
        """Its first client URL, or empty."""
        return printable(self.client_urls[0]) if self.client_urls else ""


def safe_name(name: str) -> str:
    """Returns a member's name without control characters, cut to MAX_NAME characters."""
    return printable(name)[:MAX_NAME]


@lru_cache(maxsize=256)
def by_name(name: str) -> list[tuple[str, int]]:
    """Returns a sort key for a member's name that compares numbers by value: n2 before n10."""
    return [(text, int(digits or -1)) for text, digits in re.findall(r"([^0-9]*)([0-9]*)", name)]


def listed(members: Sequence[Member], names_by_peer_url: Mapping[str, str]) -> tuple[Listed, ...]:
    """Returns a member list sorted by name, with a distinct name for each member.

    etcd allows two members to have the same name, and a member has none before its first start. Then its name
    comes from `names_by_peer_url`, its peer URL's host, or its id.
    """
    names = [safe_name(member.name) or _unstarted(member, names_by_peer_url) for member in members]
    uses = Counter(names)
    found = (
        Listed(
            member.id,
            name if uses[name] == 1 else f"{name}-{member.id:x}",
            tuple(member.peer_urls),
            tuple(member.client_urls),
            member.is_learner,
        )
        for member, name in zip(members, names, strict=True)
    )
    return tuple(sorted(found, key=lambda member: by_name(member.name)))


def _unstarted(member: Member, names_by_peer_url: Mapping[str, str]) -> str:
    for url in member.peer_urls:
        if url in names_by_peer_url:
            return names_by_peer_url[url]
        if host := _HOST.match(url):
            return safe_name(host[1])
    return f"{member.id:x}"


def changes(before: Sequence[Listed], after: Sequence[Listed]) -> Iterator[tuple[str, str]]:
    """Yields the name and a sentence for each member that was removed, added, promoted or moved."""
    voters = sum(not member.is_learner for member in after)
    noun = "voter" if voters == 1 else "voters"
    sums = f"{voters} {noun}, quorum {majority(voters)}"
    earlier, now = {member.id: member for member in before}, {member.id for member in after}
    for member in before:
        if member.id not in now:
            yield member.name, f"was removed: {sums}"
    for member in after:
        was = earlier.get(member.id)
        if was is None and member.is_learner:
            yield member.name, f"was added as a learner, which cannot vote: {sums}"
        elif was is None:
            yield member.name, f"was added: {sums}"
        elif was.is_learner and not member.is_learner:
            yield member.name, f"has caught up and was promoted to a voter: {sums}"
        elif was.peer_urls != member.peer_urls:
            yield member.name, f"has moved to {','.join(member.peer_urls)}"
