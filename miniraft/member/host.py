"""The interface through which a member reaches its environment: clock, threads, peers and files.

It is implemented by the server (`server/`), by the simulator (`sim/`), and by tests.
"""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Protocol, TypeVar

from miniraft.common.tasks import InlineFuture

if TYPE_CHECKING:
    from collections.abc import Callable
    from random import Random
    from typing import Any

Result = TypeVar("Result")


class PeerUnreachableError(Exception):
    """A peer did not answer. The message says why and what may help."""


class SnapshotFile(Protocol):
    """A snapshot of all data in etcd's format, read in chunks to be streamed to a client."""

    def next(self) -> InlineFuture[tuple[bytes, int] | None]:
        """Resolves to the next chunk and the number of bytes left, None at the end. Fails with EtcdError."""

    def close(self) -> None:
        """Releases the snapshot, whether or not it was read to the end."""


class Host(Protocol):
    """Clock, threads, peers and files of one member. No method blocks."""

    random: Random  # cryptographically secure in a server, seeded in a simulation

    def now_ms(self) -> int:
        """Returns the time of a monotonic clock."""

    def unix_seconds(self) -> float:
        """Returns the wall clock time, which may jump. Never measure a duration with it."""

    def wake(self) -> None:
        """Schedules a call of `Member.drain`, because the member has new events to handle."""

    def call_later(self, delay_ms: int, callback: Callable[[], None]) -> None:
        """Calls `callback` after `delay_ms`; 0: after the callbacks that are already scheduled."""

    def sleep(self, delay_ms: int) -> InlineFuture[None]:
        """Resolves after `delay_ms`; 0: after the callbacks that are already scheduled."""
        future: InlineFuture[None] = InlineFuture()
        self.call_later(delay_ms, partial(future.resolve, None))
        return future

    def in_thread(self, function: Callable[..., Result], *arguments: Any) -> InlineFuture[Result]:
        """Runs a CPU-bound function, such as hashing a password, off the event loop."""

    def log(self, level: str, message: str, **fields: Any) -> None:
        """Writes a line to the member's log; `level` is debug, info, warn or error."""

    # Peers ------------------------------------------------------------------------------------
    def call_peer(self, member_id: int, method: str, question: bytes, timeout_ms: int) -> InlineFuture[bytes]:
        """Calls `Service.answer_peer` on another member. Fails with PeerUnreachableError."""

    def connected_since_ms(self, member_id: int) -> int | None:
        """Returns how long this member has been connected to a peer; None: not connected."""

    # The whole store. Each of these fails with an EtcdError that says what to do. --------------
    def defragment(self) -> InlineFuture[None]:
        """Returns unused space to the file system, without blocking client requests."""

    def hash_store(self) -> InlineFuture[int]:
        """Hashes the whole store; comparable only between members of the same version."""

    def open_snapshot(self) -> SnapshotFile:
        """Starts a snapshot of the current data."""


# RPCs between members, by their names in proto/miniraft/pb/peer.proto.
ASK_LEASES = "AskLeases"
ASK_SPACE = "AskSpace"
CHECK_LEARNER = "CheckLearner"
HASH_KEYSPACE = "HashKeyspace"
SEND_KEYSPACE = "SendKeyspace"
