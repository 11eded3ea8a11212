"""What a watch has seen of a cluster's history, and whether the cluster still has that history.

A restore from a backup takes revisions back, and later writes use their numbers again. etcd does not tell
watches: one that resumes waits in silence for its next revision. So before a watch resumes, it asks.

It checks four things:

- The cluster ID is the same.
- The revision has not decreased.
- The last change that the watch delivered is still in the cluster's history.
- The watch has missed no later put. This is checked only for ranges of up to 10,000 keys.
"""

from __future__ import annotations

import re
from contextlib import suppress
from typing import TYPE_CHECKING, Final

from miniraft import errors
from miniraft.client import messages as pb
from miniraft.client.errors import (
    CompactedError,
    PermissionDeniedError,
    RestoredError,
    UnauthenticatedError,
    explain,
)
from miniraft.client.keyspace import Keys, KeyValue, get, get_range
from miniraft.client.rpcs import RANGE, STATUS
from miniraft.client.transport.endpoints import Endpoints

if TYPE_CHECKING:
    from miniraft.client.connection import Connection

_MAX_SEARCHED_KEYS: Final = 10_000  # a member reads every key of a range to find those that changed


class Continuity:
    """What one watch has seen of the cluster's history, from which a restore can be detected."""

    def __init__(self, keys: Keys, *, has_puts: bool) -> None:
        self.cluster_id: int | None = None
        self.revision = 0  # the watch has received all changes up to this revision, which did exist
        self.quiet_from = 0  # from this revision to `revision`, there was no change
        self.last: tuple[KeyValue, bool] | None = None  # the last change, and whether it was a deletion
        self._keys = keys
        self._has_puts = has_puts  # whether the watch receives them

    def begin(self, header: pb.ResponseHeader) -> None:
        """Starts tracking at the cluster id and revision in the header of a read."""
        self.cluster_id = header.cluster_id
        self.revision = header.revision
        self.quiet_from = header.revision + 1

    def is_doubted_by(self, header: pb.ResponseHeader) -> bool:
        """Whether a header has another cluster id, or a lower revision than the watch has seen.

        That suggests a restore, but the member may also just be behind.
        """
        return self.cluster_id not in (None, header.cluster_id) or header.revision < self.revision

    async def read_header(self, connection: Connection) -> pb.ResponseHeader:
        """Returns the cluster's id and its current revision."""
        # Reads one key at most: fast, and it needs no more permissions than the watch.
        return (await connection.call(RANGE, pb.RangeRequest(key=self._keys.start, keys_only=True))).header

    async def check(self, connection: Connection) -> None:
        """Raises RestoredError if the cluster contradicts what the watch has seen."""
        header = await self.read_header(connection)
        if self.cluster_id not in (None, header.cluster_id):
            problem = f"its id is now {header.cluster_id:x}, not {self.cluster_id:x}"
        elif header.revision < self.revision:
            problem = f"it is at revision {header.revision}, but had reached {self.revision}"
        elif not await self._has_same_changes(connection):
            problem = f"its changes up to revision {self.revision} are not those that it had"
        else:
            return
        error = RestoredError(errors.Compacted.code, errors.Compacted.message)
        error.revision = header.revision + 1
        remedy = "read the current state and watch from its revision"
        raise explain(error, f"the cluster was restored from a backup or replaced: {problem}; {remedy}")

    async def _has_same_changes(self, connection: Connection) -> bool:
        """Whether the cluster has the last change that the watch saw, and no later put that it missed.

        Compacted revisions are not compared.
        """
        with suppress(CompactedError):
            if self.last is not None:
                pair, is_deleted = self.last
                found = await connection.perform(get(pair.key, revision=pair.mod_revision))
                expected = None if is_deleted else pair
                if found != expected:
                    return False
        with suppress(CompactedError):
            if self._has_puts and self.quiet_from <= self.revision:
                keys, revision = self._keys, self.revision
                counted = await connection.perform(get_range(keys, revision=revision, count_only=True))
                if 0 < counted.total <= _MAX_SEARCHED_KEYS:
                    missed = get_range(
                        keys, revision=revision, min_mod_revision=self.quiet_from, limit=1, keys_only=True
                    )
                    return not await connection.perform(missed)
        return True


async def reports_progress(connection: Connection, endpoint: str) -> bool:
    """Returns whether a member's progress notifications can be trusted, judging by its version.

    Before etcd 3.4.31 and 3.5.13 they can overtake events, which a watch would then skip.
    """
    try:
        status = await connection._replace(endpoints=Endpoints([endpoint])).call(STATUS, pb.StatusRequest())
    except (PermissionDeniedError, UnauthenticatedError):  # the older releases tell anybody
        return True
    version = tuple(map(int, re.findall(r"\d{1,9}", status.version)[:3]))
    return version >= (3, 5, 13) or (3, 4, 31) <= version < (3, 5)
