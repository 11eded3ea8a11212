"""Builds the requests that fill both systems with the same keys, history and leases before the search.

A folder is a key prefix. The old revision is the one after all keys were created, and before any changed.
"""

from __future__ import annotations

import random
from typing import TYPE_CHECKING, NamedTuple

from benchmarks import objects
from miniraft.pb.rpc_pb2 import LeaseGrantRequest, PutRequest, TxnRequest

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

MAX_OPERATIONS = 128  # of a transaction, by default
SPARE_LEASE = 1 << 40  # for the keys that generated requests write
_OTHER_LEASES = 200
_LEASE_SECONDS = 7 * 24 * 3600
_MAX_LEASED_KEYS = 5000
_CHANGED = 5  # one key in so many changes after the old revision


class Folder(NamedTuple):
    """Keys with a common prefix, which generated requests read but do not change."""

    keys: int
    value_bytes: int
    may_have_lease: bool = True

    @property
    def prefix(self) -> bytes:
        """What all its keys begin with."""
        return b"/%dx%d/" % (self.keys, self.value_bytes)

    @property
    def end(self) -> bytes:
        """The end of its range."""
        return self.prefix[:-1] + b"0"

    @property
    def lease(self) -> int:
        """The lease of its keys, or 0."""
        has_lease = self.may_have_lease and self.keys <= _MAX_LEASED_KEYS
        return self.keys * 10_000 + self.value_bytes if has_lease else 0

    def key(self, number: int) -> bytes:
        """Returns one of its keys."""
        return b"%bobject-%06d" % (self.prefix, number)


FOLDERS = (
    Folder(20, 64),
    Folder(20, 4000),
    Folder(100, 512),
    Folder(500, 64),
    Folder(500, 4000),
    Folder(5000, 512),
    Folder(100_000, 64),
)


class Revisions(NamedTuple):
    """Points in the history of a filled keyspace."""

    old: int  # all keys were there; a fifth of them have changed since
    filled: int


def value(chance: random.Random, size_bytes: int) -> bytes:
    """Returns a value that compresses like a real one."""
    return objects.value(chance.randrange(objects.VARIANTS), size_bytes)


def leases(folders: Sequence[Folder]) -> list[LeaseGrantRequest]:
    """Returns the requests that grant all leases."""
    numbers = [*(folder.lease for folder in folders if folder.lease), *range(1, _OTHER_LEASES), SPARE_LEASE]
    return [LeaseGrantRequest(ID=number, TTL=_LEASE_SECONDS) for number in numbers]


def creations(folders: Sequence[Folder], seed: int) -> Iterator[TxnRequest]:
    """Yields the transactions that create the keys, in another order than that of their names."""
    chance = random.Random(2 * seed)
    for folder in folders:
        yield from _puts(chance, folder, chance.sample(range(folder.keys), folder.keys))


def changes(folders: Sequence[Folder], seed: int) -> Iterator[TxnRequest]:
    """Yields transactions that rewrite a fifth of each folder's keys, deleting some of these first."""
    chance = random.Random(2 * seed + 1)
    for folder in folders:
        numbers = chance.sample(range(folder.keys), folder.keys // _CHANGED)
        for part in _parts(folder, numbers[::4]):
            yield TxnRequest(
                success=[{"request_delete_range": {"key": folder.key(number)}} for number in part]
            )
        yield from _puts(chance, folder, numbers)


def _puts(chance: random.Random, folder: Folder, numbers: Sequence[int]) -> Iterator[TxnRequest]:
    for part in _parts(folder, numbers):
        puts = [
            PutRequest(key=folder.key(number), value=value(chance, folder.value_bytes), lease=folder.lease)
            for number in part
        ]
        yield TxnRequest(success=[{"request_put": put} for put in puts])


def _parts(folder: Folder, numbers: Sequence[int]) -> list[Sequence[int]]:
    """Splits key numbers into batches, one for each transaction.

    Small folders get small batches, so that their keys have many different revisions too.
    """
    size = min(MAX_OPERATIONS, folder.keys // 50 or 1)
    return [numbers[first : first + size] for first in range(0, len(numbers), size)]
