"""Pauses for watchers that receive events in large numbers at once, so that a message carries many events.

A message costs the member, and above all its client, far more than a further event in it. So when many
watchers have been sent a message at the same time, they pause. Their next events are gathered, and leave in
one message for each watcher when the pause ends; those that had any pause again. An event for a watcher that
does not pause leaves at once, so neither the first event after a quiet time nor a few watchers ever wait.
"""

from __future__ import annotations

from collections import Counter
from functools import partial
from operator import attrgetter
from typing import TYPE_CHECKING, Final, NamedTuple

from miniraft.storage.steps import SMALL_RESPONSE_BYTES

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from miniraft.storage.watch.stream import Watcher

MAX_PAUSE_MS: Final = 50
MAX_GATHERED_BYTES: Final = SMALL_RESPONSE_BYTES  # for one watcher: such a message never waits for memory

_stream = attrgetter("stream")


class PauseRule(NamedTuple):
    """How long a watcher pauses after messages were sent to several at once."""

    min_messages: int = 16  # after fewer, none pauses
    member_us: int = 20  # for each message on any stream, which leaves the member time for its other work
    client_us: int = 500  # for each further message on its own stream, which one thread has to read

    def pause_ms(self, messages: int, on_its_stream: int) -> int:
        """Returns the length of a watcher's pause; 0: none.

        `messages` were just sent at once, `on_its_stream` of them on this watcher's stream.
        """
        return min(MAX_PAUSE_MS, (messages * self.member_us + (on_its_stream - 1) * self.client_us) // 1000)


class Pauses:
    """Begins and ends the pauses of one hub's watchers. None pauses until `call_later` is set.

    Invariant: a watcher's `gathered` is a list exactly while one timer is going to end its pause.
    """

    def __init__(self, send_gathered: Callable[[Watcher], None]) -> None:
        self.call_later: Callable[[int, Callable[[], None]], None] | None = None
        self.rule = PauseRule()
        self._send_gathered = send_gathered

    def begin(self, served: Sequence[Watcher]) -> None:
        """Starts a pause for the watchers in `served`, if they are many.

        They must have just been sent a message, and none of them may be pausing already.
        """
        if len(served) < self.rule.min_messages or self.call_later is None:
            return
        counts = Counter(map(_stream, served))
        lengths_ms = {count: self.rule.pause_ms(len(served), count) for count in set(counts.values())}
        by_length: dict[int, list[Watcher]] = {}
        for watcher in served:
            stream = watcher.stream
            if stream.may_pause and (pause_ms := lengths_ms[counts[stream]]):
                watcher.gathered = []
                by_length.setdefault(pause_ms, []).append(watcher)
        for pause_ms, watchers in by_length.items():
            self.call_later(pause_ms, partial(self._end, watchers))

    def _end(self, watchers: Sequence[Watcher]) -> None:
        served = []
        for watcher in watchers:
            if watcher.gathered:
                self._send_gathered(watcher)
                served.append(watcher)
            watcher.gathered = None
        self.begin(served)
