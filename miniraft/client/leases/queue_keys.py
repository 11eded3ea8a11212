"""Which of the keys below the name of a lock or election are in its queue.

| key, for the name `jobs` | what it is | in the lock's queue | in the election's |
|---|---|---|---|
| `jobs/694d7a`, with a lease | a holder, waiter or candidate | yes | yes |
| any other with a lease, such as `jobs/eu/694d7a` | perhaps another lock or election | yes | no |
| `jobs/interval`, without a lease | plain data | no | no |
| `jobs/17`, without a lease | plain data, or a holder whose key was overwritten | an error | an error |

So the keys of Go's client and etcdctl always count, and nested locks wait for each other, as they do there.
"""

from __future__ import annotations

import re
from typing import TYPE_CHECKING, Final, NamedTuple

from miniraft.client.errors import RefusedError
from miniraft.errors import Code

if TYPE_CHECKING:
    from collections.abc import Iterable

    from miniraft.client.keyspace import KeyValue

PAGE_GROWTH: Final = 16  # a search reads one key first, and this many times as many after each miss
_LEASE_ID: Final = re.compile(rb"-?[0-9a-f]{1,16}")  # Go writes a negative id with its sign


class QueueKeys(NamedTuple):
    """The keys of one lock or election."""

    name: bytes
    is_lock: bool

    def is_own(self, pair: KeyValue) -> bool:
        """Whether a key is NAME/LEASE-ID. Go's client writes it in hexadecimal, Node's in decimal."""
        is_decimal = pair.key == b"%b/%d" % (self.name, pair.lease)
        return is_decimal or _LEASE_ID.fullmatch(pair.key, len(self.name) + 1) is not None

    def first_of(self, pairs: Iterable[KeyValue]) -> KeyValue | None:
        """Returns the first of these pairs that is in the queue. Raises RefusedError if that is unclear."""
        for pair in pairs:
            is_own = self.is_own(pair)
            if is_own and not pair.lease:
                raise RefusedError(
                    Code.FAILED_PRECONDITION,
                    f"the key {pair.key!r} is named like a place in the queue of {self.name!r}, but has no"
                    " lease: delete that key, or give the lock or election a name that no data is kept under",
                )
            if is_own or (self.is_lock and pair.lease):
                return pair
        return None
