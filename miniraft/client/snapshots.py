"""Snapshots that are confirmed to have every acknowledged write.

A member of etcd sends whatever data it has, even if it has been cut off from its cluster for days. But a
member that has answered a linearizable read has applied every write that was acknowledged before that read.
So the client reads first, and then asks the same member for the snapshot. A member of miniraft also checks
this itself, unless a header asks for its data as it is.

A learner refuses linearizable reads, so that clients go to a voter. A learner of miniraft answers those that
are sent as `CONFIRMING_RANGE`, whose header etcd ignores.

A learner of etcd, and a member under a CORRUPT alarm, confirm nothing. `etcdctl-py` saves them without
`--consistency=s`, but with a warning that the snapshot may lack recent writes, and only to a new file. A
miniraft member still refuses if it is not current.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from miniraft.client import messages as pb
from miniraft.client import rpcs
from miniraft.client.connection import Responses, metadata_for
from miniraft.client.runtime.sync_or_async import Item, Mode
from miniraft.client.transport.endpoints import Endpoints

if TYPE_CHECKING:
    from collections.abc import Callable

    from miniraft.client.connection import Connection


_AS_IT_IS = rpcs.SNAPSHOT._replace(headers=(("miniraft-serializable", "true"),))
CONFIRMING_RANGE = rpcs.RANGE._replace(headers=(("miniraft-also-on-learner", "true"),))


def confirming_read() -> pb.RangeRequest:
    """Returns a cheap linearizable read."""
    return pb.RangeRequest(key=b"health", count_only=True)


class Snapshot(Responses[Mode, Item]):
    """The responses of a snapshot. Unless it is `serializable`, its member has confirmed it to be current."""

    def __init__(
        self,
        connection: Connection,
        read: Callable[[pb.SnapshotResponse], Item],
        *,
        serializable: bool,
        can_read: bool = True,
    ) -> None:
        """Without `can_read`, as for a learner of etcd, only the member's own check applies."""
        super().__init__(connection, _AS_IT_IS if serializable else rpcs.SNAPSHOT, pb.SnapshotRequest(), read)
        self._reads_first = can_read and not serializable

    async def _receive(self, connection: Connection) -> bytes | None:
        if self._stream is None and self._reads_first:  # each attempt may go to another member
            connection = await self._confirm(connection)
        return await super()._receive(connection)

    async def _confirm(self, connection: Connection) -> Connection:
        """Reads at the current endpoint, and returns a connection to it alone. Raises RpcFailure."""
        assert self._retry is not None
        connection.check_open()
        self._token = await connection.token()
        self._endpoint = connection.endpoints.current
        await connection.transport.call(
            self._endpoint,
            CONFIRMING_RANGE.path,
            confirming_read().SerializeToString(),
            metadata_for(self._token, needs_leader=True) + CONFIRMING_RANGE.headers,
            min(self._retry.attempt_timeout(connection.runtime.now()), connection.left),
        )
        # Another thread or task may switch the client to another endpoint at any time.
        return connection._replace(endpoints=Endpoints([self._endpoint]))
