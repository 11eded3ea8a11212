"""The replicated state of leases: their ids, TTLs and attached keys.

It changes only when log entries are applied, and is stored in etcd's format. Only the leader knows when a
lease expires (`member/leases/deadlines.py`).
"""

from __future__ import annotations

import struct
from dataclasses import dataclass, field
from typing import TYPE_CHECKING

from google.protobuf.message import DecodeError
from google_crc32c import value as crc32c
from sortedcontainers import SortedList

from miniraft.errors import LeaseExists, LeaseNotFound, LeaseTtlTooLarge
from miniraft.pb.lease_pb2 import Lease as StoredLease
from miniraft.storage.store import Bucket

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from miniraft.storage.store import Store

LARGEST_TTL_SECONDS = 9_000_000_000
_ID_AND_TTL = struct.Struct(">qq")
_ID = struct.Struct(">q")  # the format of etcd, where negative ids sort after positive ones


@dataclass(slots=True, eq=False)
class Lease:
    """One lease. Invariant: 0 <= remaining_ttl_seconds <= ttl_seconds."""

    id: int
    ttl_seconds: int  # as granted
    remaining_ttl_seconds: int = 0  # at the last checkpoint; 0 if there is none
    keys: SortedList[bytes] = field(default_factory=SortedList, repr=False)

    @property
    def seconds_left(self) -> int:
        """The time that a new leader grants: the TTL remaining at the last checkpoint, or the full TTL."""
        return self.remaining_ttl_seconds or self.ttl_seconds


class Lessor:
    """All leases of the cluster, in memory and in the store.

    The keyspace attaches and detaches keys. They are not stored with the lease, so the keyspace attaches them
    again after a restart.
    """

    def __init__(self, store: Store) -> None:
        """Reads the leases in the store. Raises StoreDamaged if one is invalid."""
        self._store = store
        self._leases: dict[int, Lease] = {}
        # The sum of a checksum of each lease's id and TTL, which members compare
        self.checksum = 0
        self.on_change: Callable[[int], None] | None = None  # is called with each new `checksum`
        for key, value in store.scan(Bucket.LEASE):
            try:
                lease = _decode(key, value)
            except ValueError as error:
                raise store.damaged(str(error)) from error
            self._leases[lease.id] = lease
            self._count(lease, 1)

    def __len__(self) -> int:
        return len(self._leases)

    def __iter__(self) -> Iterator[Lease]:
        return iter(self._leases.values())

    def find(self, lease_id: int) -> Lease | None:
        """Returns the lease, or None."""
        return self._leases.get(lease_id)

    def exists(self, lease_id: int) -> bool:
        """Whether the lease has been granted and not revoked."""
        return lease_id in self._leases

    # Keys -------------------------------------------------------------------------------------
    def attach(self, lease_id: int, key: bytes) -> None:
        """Attaches `key` to a lease, which must exist and not have the key yet."""
        self._leases[lease_id].keys.add(key)

    def detach(self, lease_id: int, key: bytes) -> None:
        """Detaches `key` from a lease, if the lease still exists."""
        lease = self._leases.get(lease_id)
        if lease is not None:
            lease.keys.discard(key)

    # Log entries ------------------------------------------------------------------------------
    def grant(self, lease_id: int, ttl_seconds: int) -> Lease:
        """Adds a lease. Raises LeaseTtlTooLarge, LeaseExists, LeaseNotFound (id 0)."""
        if not lease_id:
            raise LeaseNotFound
        if ttl_seconds > LARGEST_TTL_SECONDS:
            raise LeaseTtlTooLarge
        if lease_id in self._leases:
            raise LeaseExists
        lease = Lease(lease_id, ttl_seconds)
        self._leases[lease_id] = lease
        self._count(lease, 1)
        self._write(lease)
        return lease

    def remove(self, lease: Lease) -> None:
        """Removes a lease. Its keys must already be deleted."""
        del self._leases[lease.id]
        self._count(lease, -1)
        self._store.delete(Bucket.LEASE, _ID.pack(lease.id))

    def checkpoint(self, lease_id: int, remaining_ttl_seconds: int) -> None:
        """Records the remaining TTL of a lease (0: it was renewed). Does nothing if the lease is gone."""
        lease = self._leases.get(lease_id)
        if lease is not None:
            lease.remaining_ttl_seconds = min(max(remaining_ttl_seconds, 0), lease.ttl_seconds)
            self._write(lease)

    def _count(self, lease: Lease, sign: int) -> None:
        self.checksum += sign * crc32c(_ID_AND_TTL.pack(lease.id, lease.ttl_seconds))
        if self.on_change is not None:
            self.on_change(self.checksum)

    def _write(self, lease: Lease) -> None:
        stored = StoredLease(ID=lease.id, TTL=lease.ttl_seconds, RemainingTTL=lease.remaining_ttl_seconds)
        self._store.put(Bucket.LEASE, _ID.pack(lease.id), stored.SerializeToString())


def _decode(key: bytes, value: bytes) -> Lease:
    try:
        stored = StoredLease.FromString(value)
        (lease_id,) = _ID.unpack(key)
    except (DecodeError, struct.error) as error:
        raise ValueError(f"the stored lease {key.hex()} is invalid: {error}") from error
    if lease_id != stored.ID:
        raise ValueError(f"the stored lease {key.hex()} has the id {stored.ID:x}")
    return Lease(lease_id, stored.TTL, stored.RemainingTTL)
