"""Reads earlier revisions, for `changes.py` and `revert.py`: how far back they go, and chosen keys."""

from __future__ import annotations

from collections import deque
from itertools import islice
from typing import TYPE_CHECKING, Final

from miniraft.client import messages as pb
from miniraft.client.errors import CompactedError, UnavailableError
from miniraft.client.keyspace import Keys, KeyValue, get_range
from miniraft.client.rpcs import MEMBER_LIST
from miniraft.errors import EtcdError

if TYPE_CHECKING:
    from collections.abc import Iterable

    from miniraft.client.connection import Connection
    from miniraft.client.runtime.sync_or_async import Part, Sync

LISTING_PAGE_KEYS: Final = 1000  # for keys without their values
_PAGE_BYTES: Final = 4 << 20
_MAX_PAGE_KEYS: Final = 32  # sizes are known only afterwards, so this is what bounds a page
_PARTIAL_NAME: Final = "miniraft-open-partial"


async def current_revision(connection: Connection, keys: Keys) -> int:
    """Returns the cluster's revision. It needs no more permissions than reading `keys`."""
    return (await connection.perform(get_range(keys.start, count_only=True))).revision


async def oldest_revision(connection: Connection, keys: Keys, first: int, last: int) -> int:
    """Returns the first revision from `first` to `last` that is not compacted, by a binary search.

    It needs no more permissions than reading `keys`.
    """
    tried = first
    while first < last:
        try:
            await connection.perform(get_range(keys.start, revision=tried, count_only=True))
        except CompactedError:
            first = tried + 1
        else:
            last = tried
        tried = (first + last) // 2
    return first


async def is_partial(connection: Connection) -> bool:
    """Whether the server is `miniraft open` with a partial history, built from a part of a log.

    It knows only the writes in that part, and numbers them itself: see `may_have_failed`.
    """
    try:
        listed = await connection.call(MEMBER_LIST, pb.MemberListRequest())
    except UnavailableError:
        raise
    except EtcdError:  # `miniraft open` refuses nobody
        return False
    return [member.name for member in listed.members] == [_PARTIAL_NAME]


def may_have_failed(revision: int) -> bool:
    """Whether a write in a partial history may have failed. `miniraft open` gives those an odd revision."""
    return revision % 2 == 1


def has_partial_history(client: Part[Sync]) -> bool:
    """Whether the server is `miniraft open` with a partial history. The blocking form of `is_partial`."""
    return bool(client._connection.runtime.run(is_partial(client._connection)))


def kept_revisions(client: Part[Sync], keys: Keys) -> tuple[int, int]:
    """Returns the compacted revision, 0 if nothing is compacted, and the current one. Blocks."""
    connection = client._connection
    revision = connection.runtime.run(current_revision(connection, keys))
    oldest = connection.runtime.run(oldest_revision(connection, keys, 1, revision))
    return oldest if oldest > 1 else 0, revision


class Reader:
    """Reads the named keys at one revision, a page at a time. Its length is the number of keys left."""

    def __init__(self, names: Iterable[bytes], revision: int) -> None:
        self._names = deque(sorted(names))
        self._revision = revision
        self._limit = 4

    def __len__(self) -> int:
        return len(self._names)

    async def page(self, connection: Connection) -> list[KeyValue]:
        """Returns the next pairs, without the keys that did not exist. After a failure it can be repeated."""
        names = list(islice(self._names, self._limit))
        keys = Keys(names[0], names[-1] + b"\0" if len(names) > 1 else b"")
        page = await connection.perform(get_range(keys, limit=len(names), revision=self._revision))
        read = {name for name in names if not page.more or name <= page[-1].key}
        while self._names and self._names[0] in read:
            self._names.popleft()
        fitting = len(page) * _PAGE_BYTES // (1 + sum(len(pair.value) for pair in page))
        # Pages stay short while most of their keys were not asked for.
        self._limit = max(1, min(2 * len(read), fitting or self._limit, _MAX_PAGE_KEYS))
        return [pair for pair in page if pair.key in read]
