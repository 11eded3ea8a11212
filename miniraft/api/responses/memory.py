"""One bound on the memory of a member's responses, from their first pair until they are sent.

The size of a response is not known before it is built. A read therefore starts at once and reserves memory as
it grows. If it is refused, it drops what it has built and waits in line. It then holds neither memory nor a
revision, so it cannot deadlock with other reads, and a compaction neither waits for it nor fails it.

    size       counted in                                   waits
    small      -                                            never
    medium     the main part, or the lane if that is full   until one of the two has capacity
    large      the main part                                until that has capacity; then it has the turn

The call that has the turn may grow up to --max-response-bytes (see `reservations.py`), so a response larger
than the bound is answered too. The bound is exceeded by at most that response and one medium one.

Connections do not report what they have sent: they are polled, so that no path can forget to release memory.

The bound has two parts: the main part, and a small lane that keeps medium responses from waiting behind large
ones. A claim is the memory that is counted for one call.

A small response has up to 16 KiB. A backup counts as small too, and so does a new event of up to 1 MiB for a
gRPC watch that is not behind. A medium one needs up to 4 MiB, which is enough for any single value, and the
lane is an eighth of the bound. Waiting connections are served in turn. The bound does not count small
responses, one message for each observer of an election, or each connection's send buffer of up to about 2
MiB. Clients that do not read can delay large reads by 10 seconds for every 224 MiB that they have requested.

A write that returns keys (`prev_kv`, or a range in a transaction) waits before it changes anything. A watch
that has to wait falls behind, and catches up later without missing an event. A read of an old revision fails
if that revision is compacted while the read waits.

A request waits for memory until its deadline. If a client reads too slowly and is cut off, it gets
`UNAVAILABLE` or `unexpected EOF` over gRPC, and a broken connection or stream over JSON.

For --max-response-bytes, the member estimates a response's size, and may err on the high side. If a
transaction reads its own puts and so exceeds the limit, it is applied, and the client gets `UNKNOWN` with
`the write was applied, but its response is too large`.

As JSON, a response takes a third more memory. The response to a transaction or a delete takes twice its size.
"""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Final

from miniraft.common.tasks import InlineFuture
from miniraft.errors import Code, KnownError
from miniraft.http.exchange import RemoteAddress
from miniraft.storage.steps import SMALL_RESPONSE_BYTES

if TYPE_CHECKING:
    from miniraft.api.call import Call
    from miniraft.member.host import Host

DEFAULT_LIMIT_BYTES: Final = 256 * 1024 * 1024
MEDIUM_BYTES: Final = 4 * 1024 * 1024  # enough for the largest value, also as JSON
_LANE_SHARE: Final = 8  # the lane is this fraction of the bound

# While calls wait, a client has to read one part of its response in this time. That is 31 kB/s for 20 MB, and
# no response stays for more than about ten minutes.
STALL_MS: Final = 10_000
_PARTS: Final = 64

_POLL_MS: Final = 1000
_BUSY_POLL_MS: Final = 20  # while calls wait


class ResponseMemoryExhausted(Exception):
    """Raised when a call cannot reserve response memory. The call drops what it has built, and waits."""

    def __init__(self, size_bytes: int) -> None:
        self.size_bytes = size_bytes


class ResponseNotRead(KnownError):
    """Ends a response that holds memory which other calls are waiting for."""

    code = Code.UNAVAILABLE
    message = (
        "the response was not read while other requests waited for its memory: "
        "read it faster, ask for fewer keys, or raise --max-response-memory-bytes"
    )


class Holder:
    """The part of a call that `ResponseMemory` uses. The defaults are for a call without a connection."""

    claim: Claim | None = None

    def memory_for(self, size_bytes: int, _pairs: int = 0) -> int:
        """Returns the memory that a serialized response with so many pairs takes while it is sent."""
        return size_bytes

    def count_unread(self) -> None:
        """Counts, for the metrics, a response that is cut off because its client does not read."""

    @property
    def client(self) -> RemoteAddress:
        """The other end of the connection."""
        return RemoteAddress("", 0, is_secure=False)

    @property
    def unsent_bytes(self) -> int:
        """The bytes of this call's responses that are still queued in the connection."""
        return 0

    @property
    def held_bytes(self) -> int:
        """The memory of the responses that are built but not sent."""
        return self.unsent_bytes

    @property
    def waits_for_client(self) -> bool:
        """Whether `held_bytes` can shrink only if the client reads."""
        return self.unsent_bytes > 0

    def meter(self) -> None:
        """Tells the connection that memory is reserved for the response."""


class _Part:
    """A part of the bound, and the calls that wait for it. Clients take turns, each with its oldest call."""

    def __init__(self, limit_bytes: int) -> None:
        self.limit_bytes = limit_bytes
        self.used_bytes = 0
        self.line: dict[RemoteAddress, dict[Claim, None]] = {}

    @property
    def has_capacity(self) -> bool:
        return self.used_bytes < self.limit_bytes

    def join(self, claim: Claim) -> None:
        self.line.setdefault(claim.call.client, {})[claim] = None

    def leave(self, claim: Claim) -> None:
        claims = self.line[claim.call.client]
        del claims[claim]
        if not claims:
            del self.line[claim.call.client]

    def next(self) -> Claim:
        """Returns the claim that is next, and moves its client to the end of the line."""
        client = next(iter(self.line))
        claims = self.line[client] = self.line.pop(client)
        return next(iter(claims))


class Claim:
    """The response memory that is counted for one call, and how well its client keeps reading."""

    def __init__(self, call: Call, part: _Part, now_ms: int) -> None:
        self.call = call
        self.part = part
        self.size_bytes = 0  # as counted in `part`; may be too high until the next poll
        self.reserved_bytes = 0  # for a response that is being built
        self.waiting: tuple[_Part, int, InlineFuture[None]] | None = None  # with the size that was refused
        self.read_ms = now_ms  # when the client was last seen to read
        self.unsent_bytes = 0  # at that time
        self.step_bytes = 0  # what it has to read to be seen again

    def resize(self, size_bytes: int, part: _Part | None = None) -> None:
        """Sets the number of bytes counted for this call, and moves them to `part` if one is given."""
        self.part.used_bytes -= self.size_bytes
        self.part = part or self.part
        self.size_bytes = size_bytes
        self.part.used_bytes += size_bytes

    def others_bytes(self, part: _Part) -> int:
        """Returns what the other calls use of a part."""
        return part.used_bytes - (self.size_bytes if self.part is part else 0)

    def written(self, now_ms: int) -> None:
        """Restarts the timer for a client that does not read, and sets how much it must read to reset it."""
        self.read_ms = now_ms
        self.unsent_bytes = self.call.unsent_bytes
        self.step_bytes = max(1, self.unsent_bytes // _PARTS)

    def poll(self, now_ms: int) -> None:
        """Updates the claim to the memory that the call holds now, and notes whether its client has read."""
        call = self.call
        self.resize(max(self.reserved_bytes, call.held_bytes))
        if not call.waits_for_client or call.unsent_bytes > self.unsent_bytes:
            self.written(now_ms)
        elif self.unsent_bytes - call.unsent_bytes >= self.step_bytes > 0:
            self.read_ms = now_ms
            self.unsent_bytes = call.unsent_bytes


class ResponseMemory:
    """Counts the memory of a member's responses, and makes calls wait for it. All listeners share one.

    Invariants: a part's `used_bytes` is the sum of its claims; a poll is scheduled while there are claims.
    """

    def __init__(self, host: Host, limit_bytes: int = DEFAULT_LIMIT_BYTES) -> None:
        self.limit_bytes = limit_bytes
        self.waiting_count = 0
        self.cut_off_count = 0  # responses that were not read, since the start
        self._host = host
        self._lane = _Part(max(1, limit_bytes // _LANE_SHARE))
        self._main = _Part(max(1, limit_bytes - self._lane.limit_bytes))
        self._claims: dict[Claim, None] = {}
        self._turn: Claim | None = None
        self._poll_ms: int | None = None  # when the next poll is due
        self._is_admission_due = False

    @property
    def used_bytes(self) -> int:
        """The memory of the responses that are being built or sent."""
        return self._main.used_bytes + self._lane.used_bytes

    # For calls --------------------------------------------------------------------------------
    def reserve(self, call: Call, size_bytes: int) -> bool:
        """Tries to reserve `size_bytes` in total for a call, until `settle`; returns whether it could."""
        if size_bytes <= SMALL_RESPONSE_BYTES:
            return True
        claim = self._claim(call)
        if size_bytes > claim.reserved_bytes:
            part = self._part_for(claim, size_bytes)
            if part is None:
                return False
            claim.reserved_bytes = size_bytes
            claim.resize(size_bytes, part)
        return True

    def _part_for(self, claim: Claim, size_bytes: int) -> _Part | None:
        main, lane = self._main, self._lane
        if claim is self._turn:
            return main
        if not main.line and claim.others_bytes(main) + size_bytes <= main.limit_bytes:
            return main
        if size_bytes <= MEDIUM_BYTES:
            return lane if not lane.line and claim.others_bytes(lane) < lane.limit_bytes else None
        if not main.line and self._turn is None and claim.others_bytes(main) < main.limit_bytes:
            self._turn = claim
            return main
        return None

    def admit_response(self, call: Call, size_bytes: int) -> None:
        """Reserves memory for a finished unary response, if it is a read's and memory is short.

        Call it before the response is written, and `written` afterwards. Raises ResponseMemoryExhausted.
        """
        main, size_bytes = self._main, call.memory_for(size_bytes)
        fits = not main.line and main.used_bytes + size_bytes <= main.limit_bytes
        if call.is_read and not fits:
            call.reserve(size_bytes)
        if call.is_read or call.claim is not None:
            call.meter()

    def wait(self, call: Call, size_bytes: int) -> InlineFuture[None]:
        """Puts a call that was refused `size_bytes` in line; resolves once at least as much is reserved."""
        self.settle(call)
        claim, admitted = self._claim(call), InlineFuture[None]()
        part = self._lane if size_bytes <= MEDIUM_BYTES else self._main
        claim.waiting = part, size_bytes, admitted
        part.join(claim)
        self.waiting_count += 1
        self._poll_within(0 if self.waiting_count == 1 else _BUSY_POLL_MS)
        return admitted

    def settle(self, call: Call, size_bytes: int = 0) -> None:
        """Shrinks a call's reservation to its final `size_bytes`, ends its turn, and lets others proceed.

        The default of 0 ends the reservation. What the call has built but not sent is still counted.
        """
        claim = self._claim(call)
        claim.reserved_bytes = size_bytes
        claim.resize(max(size_bytes, call.held_bytes))
        if claim is self._turn:
            self._turn = None
        if not claim.size_bytes and claim.waiting is None:
            self._forget(claim)
        self._schedule_admission()

    def add(self, call: Call, size_bytes: int) -> None:
        """Counts `size_bytes` in total for a call until the next poll, which measures what it holds."""
        self.settle(call, size_bytes)
        self._claim(call).reserved_bytes = 0

    def written(self, call: Call) -> None:
        """Ends a call's reservation after it has written a response; unsent bytes are still counted."""
        if call.claim is not None or call.held_bytes:  # most responses leave at once
            self._claim(call).written(self._host.now_ms())
            self.settle(call)

    def ended(self, call: Call) -> None:
        """Ends the wait and the reservation of a call that is over; unsent bytes are still counted."""
        self._stop_waiting(self._claim(call))
        self.settle(call)

    def _claim(self, call: Call) -> Claim:
        if call.claim is None:
            call.claim = Claim(call, self._main, self._host.now_ms())
            self._claims[call.claim] = None
            if self._poll_ms is None:
                self._poll_within(_POLL_MS)
        return call.claim

    def _forget(self, claim: Claim) -> None:
        del self._claims[claim]
        claim.call.claim = None

    def _stop_waiting(self, claim: Claim) -> None:
        if claim.waiting is not None:
            claim.waiting[0].leave(claim)
            claim.waiting = None
            self.waiting_count -= 1

    # The lines --------------------------------------------------------------------------------
    def _schedule_admission(self) -> None:
        if self.waiting_count and not self._is_admission_due:
            self._is_admission_due = True
            self._host.call_later(0, self._admit)

    def _admit(self) -> None:
        """Resumes one waiting call of each part that has capacity; only one, as it uses memory at once."""
        self._is_admission_due = False
        main, lane = self._main, self._lane
        if main.line and main.has_capacity and self._turn is None:
            self._turn = main.next()
            self._resume(self._turn, main)
        if lane.line and (lane.has_capacity or (main.has_capacity and not main.line)):
            self._resume(lane.next(), lane if lane.has_capacity else main)

    def _resume(self, claim: Claim, part: _Part) -> None:
        if claim.waiting is not None:
            _, size_bytes, admitted = claim.waiting
            self._stop_waiting(claim)
            claim.reserved_bytes = max(size_bytes, MEDIUM_BYTES)  # so that a medium one is not refused again
            claim.resize(claim.reserved_bytes, part)
            self._schedule_admission()
            admitted.resolve(None)

    # Polling ----------------------------------------------------------------------------------
    def _poll_within(self, delay_ms: int) -> None:
        due_ms = self._host.now_ms() + delay_ms
        if self._poll_ms is None or due_ms < self._poll_ms:
            self._poll_ms = due_ms
            self._host.call_later(delay_ms, partial(self._poll, due_ms))

    def _poll(self, due_ms: int) -> None:
        if due_ms != self._poll_ms:
            return  # an earlier poll has replaced this one
        self._poll_ms = None
        now_ms = self._host.now_ms()
        was_blocked = now_ms - due_ms > _POLL_MS  # the member itself: its clients could not read meanwhile
        for claim in list(self._claims):
            claim.poll(now_ms)
            if was_blocked:
                claim.read_ms = min(now_ms, claim.read_ms + now_ms - due_ms)
            if not claim.size_bytes and claim.waiting is None:
                self._forget(claim)
        if self._claims:
            self._poll_within(_BUSY_POLL_MS if self.waiting_count else _POLL_MS)
        for part in (self._main, self._lane):
            if part.line and not part.has_capacity:
                self._cut_off_stalled(part, now_ms)
        self._schedule_admission()

    def _cut_off_stalled(self, part: _Part, now_ms: int) -> None:
        """Ends responses that are not being read, the longest stalled first, until the part has capacity."""
        holders = (claim for claim in self._claims if claim.part is part and claim.size_bytes)
        stalled = [claim for claim in holders if now_ms - claim.read_ms >= STALL_MS]
        for claim in sorted(stalled, key=lambda held: held.read_ms):
            if part.has_capacity:
                return
            call = claim.call
            self.cut_off_count += 1
            self._host.log(
                "warn",
                "ended a response that its client did not read, because other requests wait for its memory",
                cause="unread-response",
                request=call.route.endpoint.operation.path,
                client=f"{call.client.host}:{call.client.port}",
                unsent_bytes=claim.size_bytes,
            )
            call.count_unread()
            call.cut_off(ResponseNotRead())
            self.ended(call)
