"""Applies committed entries to a keyspace with the member's own state machine, and keeps all history.

A compaction is recorded, so that a transaction that read a compacted revision fails again, but nothing is
dropped. No clock runs: a lease ends only where the log revokes it.
"""

from __future__ import annotations

from contextlib import suppress
from itertools import islice
from typing import TYPE_CHECKING

from miniraft.errors import (
    LeaseExists,
)
from miniraft.member.apply import Applied, StateMachine
from miniraft.member.auth.authorization import Authorization
from miniraft.member.membership.member_list import Cluster
from miniraft.pb.kv_pb2 import KeyValue
from miniraft.storage.keyspace.encoding import SCHEDULED_COMPACTION_KEY, revision_key
from miniraft.storage.keyspace.keyspace import Keyspace
from miniraft.storage.keyspace.results import OperationCounters
from miniraft.storage.leases import Lessor
from miniraft.storage.steps import run
from miniraft.storage.store import Bucket

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from miniraft.member.commands import Command
    from miniraft.raft.entry import Entry
    from miniraft.storage.leases import Lease
    from miniraft.storage.store import Store

LOST_LEASE_TTL_SECONDS = 60
_WITHOUT_HISTORY = (Bucket.LEASE, Bucket.AUTH, Bucket.AUTH_USERS, Bucket.AUTH_ROLES, Bucket.ALARM)
_DELETED_AT_ONCE = 1000


class Replay:
    """A backup's keyspace, to which log entries are applied without losing any revision."""

    def __init__(
        self, store: Store, last_revision: int, wrote: Callable[[], None], commands: Sequence[Command]
    ) -> None:
        """Loads the keyspace in `store`, and sets up a state machine with `commands` on it.

        `rewind` goes back to `last_revision`. `wrote` is called after writes, to let the caller commit.
        """
        self.keyspace = Keyspace(store)
        self.backup_revision = self.keyspace.revision
        self._store = store
        self._wrote = wrote
        self._compacted = self.keyspace.compact_revision
        self._last_revision = last_revision
        self._at_last: dict[Bucket, list[tuple[bytes, bytes]]] = {}
        self._revoked_after_last: list[Lease] = []
        self.machine = StateMachine(
            store,
            self.keyspace,
            Cluster(store),
            Authorization(store, 1),
            commands,
            OperationCounters(),
        )
        self.machine.awaits = lambda _request_id: False

    def apply(self, entry: Entry) -> Applied:
        """Applies a request in miniraft's encoding. Raises ApplyError."""
        machine, before = self.machine, self.keyspace.revision
        applied = machine.apply(entry)
        if not isinstance(applied, Applied):
            applied = run(applied)
        if before == self._last_revision and self.keyspace.revision != before:
            self._at_last = {bucket: [*self._store.scan(bucket)] for bucket in _WITHOUT_HISTORY}
            self._revoked_after_last = machine.lease_changes.copy()
        machine.lease_changes.clear()
        machine.notes.clear()
        self._wrote()
        return applied

    def forget_compactions(self) -> None:
        """Ends the replay: all revisions since the backup's compaction can be read again."""
        self.keyspace.compact_revision = self._compacted
        if self._compacted < 0:
            self._store.delete(Bucket.META, SCHEDULED_COMPACTION_KEY)
        else:
            self._store.put(Bucket.META, SCHEDULED_COMPACTION_KEY, revision_key(self._compacted))

    def rewind(self) -> int:
        """Rewinds the store to `last_revision`, after which `keyspace` must not be used.

        Before the backup, only keys have a history. So a key whose lease has ended since gets that lease
        again, or a restored cluster would keep the key forever. Returns the number of leases granted again.
        """
        store, start = self._store, revision_key(self._last_revision + 1)
        while places := [place for place, _ in islice(store.scan(Bucket.KEY, start), _DELETED_AT_ONCE)]:
            for place in places:
                store.delete(Bucket.KEY, place)
            start = places[-1]
            self._wrote()
        if self._last_revision < self.backup_revision:
            return self._grant_lost_leases()
        for bucket, pairs in self._at_last.items():
            for key in [key for key, _ in store.scan(bucket)]:
                store.delete(bucket, key)
            for key, value in pairs:
                store.put(bucket, key, value)
        leases = Lessor(store)
        for lease in self._revoked_after_last:
            leases.grant(lease.id, lease.ttl_seconds)
        return 0

    def _grant_lost_leases(self) -> int:
        lease_of: dict[bytes, int] = {}
        for _, stored in self._store.scan(Bucket.KEY):
            pair = KeyValue.FromString(stored)
            lease_of.pop(pair.key, None)
            if pair.lease:
                lease_of[pair.key] = pair.lease
        leases = Lessor(self._store)
        count = len(leases)
        for lease_id in set(lease_of.values()):
            with suppress(LeaseExists):
                leases.grant(lease_id, LOST_LEASE_TTL_SECONDS)
        return len(leases) - count
