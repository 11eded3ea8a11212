"""Keeps a lease alive that somebody else has granted, for `etcdctl-py lease keep-alive`."""

from __future__ import annotations

from collections import deque
from typing import TYPE_CHECKING, Final

from miniraft.client.leases.lease import Lease, LeasePeriod
from miniraft.client.leases.renewer import Renewer
from miniraft.client.leases.states import Occurrence
from miniraft.client.leases.upkeep import is_due
from miniraft.client.runtime.sync_or_async import Sync
from miniraft.errors import Code, EtcdError

if TYPE_CHECKING:
    from collections.abc import Generator

    from miniraft.client import Client
    from miniraft.client import messages as pb
    from miniraft.client.connection import Connection

_TROUBLE_POLL_SECONDS: Final = 0.5
_MAX_UNREAD_ANSWERS: Final = 1000


def renewals(client: Client, first: pb.LeaseKeepAliveResponse) -> Generator[pb.LeaseKeepAliveResponse | str]:
    """Renews the lease that `first` has just renewed, until it has ended. It is never revoked.

    Yields each answer, and a text whenever trouble begins. Raises TimeoutError if no member answers within
    the TTL, and EtcdError if renewals are refused.
    """
    connection = client._connection
    lease = _AdoptedLease(connection, first)
    had_trouble = False
    try:
        lease._renewer = Renewer.of(connection)
        lease._renewer.keep_alive(lease)
        while True:
            lease.answered = connection.flag()
            while lease.answers:
                yield lease.answers.popleft()
            trouble = lease.trouble
            if lease.lost:
                break
            if trouble and not had_trouble:
                yield trouble
            had_trouble = bool(trouble)
            connection.runtime.run(lease.answered.wait(_TROUBLE_POLL_SECONDS))
        if not lease.is_gone:
            is_late = connection.runtime.now() >= lease._valid_period.ends_at
            raise TimeoutError(lease.trouble) if is_late else EtcdError(Code.UNKNOWN, lease.trouble)
    finally:
        lease._release()


class _AdoptedLease(Lease[Sync]):
    def __init__(self, connection: Connection, first: pb.LeaseKeepAliveResponse) -> None:
        super().__init__(connection, first.TTL, first.ID)
        self.answers: deque[pb.LeaseKeepAliveResponse] = deque(maxlen=_MAX_UNREAD_ANSWERS)
        self.answered = connection.flag()
        self.is_gone = False
        self._cluster_id = first.header.cluster_id
        self._renewed_period = LeasePeriod(connection.runtime.now(), first.TTL)
        for event in (Occurrence.OPEN, Occurrence.GRANT, Occurrence.ENTER):
            self._states.report(event)

    def _renewed(self, sent_at: float, answer: pb.LeaseKeepAliveResponse) -> None:
        self.is_gone = answer.TTL <= 0
        if not self.is_gone and is_due(self._renewed_period, sent_at):  # an earlier one only opens the stream
            self.answers.append(answer)
        super()._renewed(sent_at, answer)
        self.answered.set()
