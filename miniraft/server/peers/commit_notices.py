"""Briefly delays messages whose only content is the commit index.

After each commit a leader notifies its followers. While clients keep writing, the next entries are
sent within a millisecond and carry the commit index too, so a separate notice would be wasted work on
both sides. It is only useful when a client waits at the follower: a follower that has forwarded a
write or read can answer it only after applying the entry.

Losing or replacing a notice is safe, because heartbeats carry the commit index as well.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from miniraft.raft.message import AppendEntries, CommitNotice, ForwardProposals, ReadIndex

if TYPE_CHECKING:
    import asyncio
    from collections.abc import Callable, Iterable, Sequence

    from miniraft.raft.message import Message

_HOLD_SECONDS = 0.001
_URGENT_SECONDS = 1.0
_FORWARDED = (ForwardProposals, ReadIndex)
_CARRIES_COMMIT_INDEX = (AppendEntries, CommitNotice)


class CommitNotices:
    """Filters the messages from a member to its transport.

    Invariant: at most one notice is held for each follower, and none is sent after a newer message that
    carries the commit index.
    """

    def __init__(self, loop: asyncio.AbstractEventLoop, send: Callable[[Sequence[Message]], None]) -> None:
        self._loop = loop
        self._send = send
        self._held: dict[int, CommitNotice] = {}  # by receiver
        self._timer: asyncio.TimerHandle | None = None
        self._urgent_until = 0.0  # clients wait at followers: send notices immediately

    def received(self, messages: Iterable[Message]) -> None:
        """Stops delaying notices for a second if `messages` has a write or read that a follower forwards."""
        for message in messages:
            if isinstance(message, _FORWARDED):
                self._urgent_until = self._loop.time() + _URGENT_SECONDS
                return

    def send(self, messages: list[Message]) -> None:
        """Sends messages; commit notices may be delayed."""
        if self._loop.time() >= self._urgent_until:
            for message in messages:
                if type(message) is CommitNotice:
                    self._hold([m for m in messages if isinstance(m, CommitNotice)])
                    messages = [m for m in messages if not isinstance(m, CommitNotice)]
                    break
        if self._held:
            self._drop_superseded(messages)
        if messages:
            self._send(messages)

    def stop(self) -> None:
        """Discards the notices that are held."""
        self._held.clear()
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def _hold(self, notices: list[CommitNotice]) -> None:
        for notice in notices:
            self._held[notice.receiver] = notice
        if self._timer is None:
            self._timer = self._loop.call_later(_HOLD_SECONDS, self._release)

    def _release(self) -> None:
        self._timer = None
        held, self._held = list(self._held.values()), {}
        self._send(held)

    def _drop_superseded(self, messages: Iterable[Message]) -> None:
        for message in messages:
            if isinstance(message, _CARRIES_COMMIT_INDEX):
                self._held.pop(message.receiver, None)
        if not self._held and self._timer is not None:
            self._timer.cancel()  # cheaper than a needless wake-up
            self._timer = None
