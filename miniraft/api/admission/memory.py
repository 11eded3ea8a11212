"""One bound on the memory of a member's requests, from their first byte until they are answered.

Below the bound, clients send as they like. Above it, a connection that holds more than a small allowance is
throttled: its streams can send only the start of a message, which says how long it is. Each such upload then
waits in a fair queue for a grant of its whole size. It therefore never stops half-way, and uploads cannot
deadlock on each other's memory. The grant lasts until the call is answered.

Small requests need no grant, so their number is bounded by refusing them: see `is_full`.
"""

from __future__ import annotations

from collections import OrderedDict
from functools import partial
from typing import TYPE_CHECKING, Final

from miniraft.api.admission.fair_queue import FairQueue
from miniraft.errors import Code, EtcdError, KnownError, TooManyRequests

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from miniraft.api.admission.clients import Client
    from miniraft.api.admission.fair_queue import Ticket
    from miniraft.api.admission.limits import AdmissionLimits
    from miniraft.api.admission.monitor import Monitor
    from miniraft.api.call import Call
    from miniraft.member.host import Host

CALL_BYTES: Final = 4096  # the objects of a waiting call
_ALLOWANCE_SHARE: Final = 256  # of the bound: what a connection may hold without being throttled
_GRANT_SHARE: Final = 32  # of the bound: a connection that is still sending this much gets no further grant
_QUANTUM_BYTES: Final = 64 * 1024
# While others wait, a client has to send one part of a granted message in this time.
STALL_MS: Final = 10_000
_PARTS: Final = 8


class RequestNotSent(KnownError):
    """Ends an upload that holds memory which other uploads are waiting for."""

    code = Code.UNAVAILABLE
    message = "the request was sent too slowly while other requests waited for its memory: send it again"


class _Sender:
    """A connection that has uploads, or is throttled."""

    def __init__(self, client: Client) -> None:
        self.client = client
        self.uploads: dict[Upload, None] = {}
        self.line: OrderedDict[Upload, None] = OrderedDict()  # those that wait for a grant
        self.ticket: Ticket | None = None  # for the first of them
        self.arriving_bytes = 0  # granted to the messages that it is still sending
        self.end_throttling: Callable[[], None] | None = None  # None: it is not throttled


class Upload:
    """What one call has received and not yet processed."""

    def __init__(self, call: Call, sender: _Sender) -> None:
        self.call = call
        self.sender = sender
        self.size_bytes = 0
        self.message_bytes = 0  # see `RequestMemory.receiving`
        self.granted_bytes = 0
        self.is_arriving = False  # granted, and not complete yet
        self.since_ms = 0  # since when it waits for a grant, or has made no progress with it
        self.since_bytes = 0  # its size at that time


class RequestMemory:
    """Counts the memory of a member's requests, and throttles or refuses uploads to keep it bounded.

    Invariants: each of `waiting_bytes` and `upload_bytes` is the sum over all clients; in a throttled
    connection, each upload that waits for a message has a grant or is in line.
    """

    def __init__(
        self, host: Host, limits: AdmissionLimits, monitor: Monitor, schedule_check: Callable[[], None]
    ) -> None:
        """Starts with no memory in use.

        `schedule_check` must arrange for `check` to run within a second, and again while `needs_checks`.
        """
        self.limit_bytes = limits.request_bytes
        self.waiting_bytes = 0  # of unanswered calls; changed by `Call`
        self.upload_bytes = 0
        self.share_bytes = limits.max_waiting_bytes // 2  # of each client, once memory is full
        self.queued_count = 0  # uploads that wait for a grant
        self._limits = limits
        self._host = host
        self._monitor = monitor
        self._schedule_check = schedule_check
        self._queue = FairQueue(_QUANTUM_BYTES)
        self._granted_bytes = 0
        self._senders: dict[Client, _Sender] = {}
        self._is_grant_scheduled = False

    @property
    def used_bytes(self) -> int:
        """The memory of the requests that are being received or served."""
        return self.waiting_bytes + self.upload_bytes

    @property
    def is_full(self) -> bool:
        """Whether unanswered calls have reached their memory limit.

        New calls are then refused to each client that already has `share_bytes` waiting.
        """
        return self.waiting_bytes >= self._limits.max_waiting_bytes

    @property
    def needs_checks(self) -> bool:
        """Whether the periodic `check` must run: uploads are tracked, or memory is over the limit."""
        return bool(self._senders) or self.used_bytes > self.limit_bytes

    # For calls --------------------------------------------------------------------------------
    def throttle_if_heavy(self, call: Call) -> None:
        """Throttles the connection of a call if memory is short and the connection holds much of it."""
        route = call.route
        held_bytes = route.client.waiting_bytes + route.connection.upload_bytes
        if self.used_bytes > self.limit_bytes and held_bytes > self.limit_bytes // _ALLOWANCE_SHARE:
            sender = self._sender(call)
            if sender.end_throttling is None:
                sender.end_throttling = call.throttle_connection()
                for upload in sender.uploads:
                    self._join_line(upload)

    def receiving(self, call: Call, size_bytes: int, message_bytes: int) -> bool:
        """Records that a call holds `size_bytes` of unprocessed input; returns whether it may receive more.

        `message_bytes`: the largest size of the incomplete message that the call waits for; 0 if there is
        none. After a result of False, `call.upload_granted` or `call.refuse_upload` is called later.
        """
        upload = call.upload
        if upload is None:
            upload = call.upload = Upload(call, self._sender(call))
            upload.sender.uploads[upload] = None
        if size_bytes < upload.size_bytes or not message_bytes:  # a stream has got the message it waited for
            self._end_grant(upload)
        self._resize(upload, size_bytes)
        upload.message_bytes = message_bytes
        if upload.sender.end_throttling is None:
            self.throttle_if_heavy(call)
        else:
            self._join_line(upload)
        return upload.is_arriving or upload.sender.end_throttling is None

    def received(self, upload: Upload) -> None:
        """Ends the upload of a unary call whose request is complete; `waiting_bytes` counts it from now."""
        upload.message_bytes = 0
        self._resize(upload, 0)
        self._stop_arriving(upload)

    def release(self, call: Call) -> None:
        """Stops counting a call's upload, and frees its grant. Idempotent."""
        upload, call.upload = call.upload, None
        if upload is not None:
            del upload.sender.uploads[upload]
            self._resize(upload, 0)
            self._end_grant(upload)

    def _sender(self, call: Call) -> _Sender:
        client = call.route.connection
        sender = self._senders.get(client)
        if sender is None:
            sender = self._senders[client] = _Sender(client)
            self._schedule_check()
        return sender

    def _resize(self, upload: Upload, size_bytes: int) -> None:
        self.upload_bytes += size_bytes - upload.size_bytes
        upload.sender.client.upload_bytes += size_bytes - upload.size_bytes
        upload.size_bytes = size_bytes

    # Grants -----------------------------------------------------------------------------------
    def _join_line(self, upload: Upload) -> None:
        if upload.message_bytes and not upload.is_arriving and upload not in upload.sender.line:
            upload.sender.line[upload] = None
            upload.since_ms = self._host.now_ms()
            self.queued_count += 1
            self._ask_for_grant(upload.sender)

    def _leave_line(self, upload: Upload) -> None:
        if upload in upload.sender.line:
            del upload.sender.line[upload]
            self.queued_count -= 1

    def _ask_for_grant(self, sender: _Sender) -> None:
        """Queues a connection for its next grant, unless it is still sending its share of granted bytes.

        Without that limit, one slow client could get all grants.
        """
        has_share = sender.arriving_bytes > self.limit_bytes // _GRANT_SHARE
        if sender.line and sender.ticket is None and not has_share:
            sender.ticket = self._queue.add(sender.client.flows[self._queue])
            sender.ticket.when_done(partial(self._grant, sender))
            self._schedule_grants()

    def _schedule_grants(self) -> None:
        if self._queue.length and not self._is_grant_scheduled:
            self._is_grant_scheduled = True
            self._host.call_later(0, self._serve_queue)

    def _has_capacity(self) -> bool:
        return self._granted_bytes < self.limit_bytes

    def _serve_queue(self) -> None:
        while self._queue.length and self._has_capacity():
            self._queue.serve_next(self._serve, self._has_capacity)
        self._is_grant_scheduled = False

    def _serve(self, ticket: Ticket) -> float:
        before = self._granted_bytes
        ticket.resolve(None)
        return max(1, self._granted_bytes - before)

    def _grant(self, sender: _Sender) -> None:
        sender.ticket = None
        if not sender.line:
            return
        upload, now_ms = next(iter(sender.line)), self._host.now_ms()
        self._leave_line(upload)
        self._monitor.waited(now_ms - upload.since_ms)
        upload.granted_bytes, upload.is_arriving = upload.message_bytes, True
        upload.since_bytes, upload.since_ms = upload.size_bytes, now_ms
        self._granted_bytes += upload.granted_bytes
        sender.arriving_bytes += upload.granted_bytes
        self._ask_for_grant(sender)
        upload.call.upload_granted()

    def _stop_arriving(self, upload: Upload) -> None:
        self._leave_line(upload)
        if upload.is_arriving:
            upload.is_arriving = False
            upload.sender.arriving_bytes -= upload.granted_bytes
            self._ask_for_grant(upload.sender)

    def _end_grant(self, upload: Upload) -> None:
        self._stop_arriving(upload)
        self._granted_bytes -= upload.granted_bytes
        upload.granted_bytes = 0
        self._schedule_grants()

    # Once a second ----------------------------------------------------------------------------
    def check(self, clients: Sequence[Client], now_ms: int) -> None:
        """Refuses uploads that have stalled or waited too long, and ends throttling once memory is free.

        Also recomputes `share_bytes` from the number of busy clients.
        """
        busy_clients = sum(client.waiting_bytes > 0 for client in clients)
        self.share_bytes = self._limits.max_waiting_bytes // max(2, busy_clients)
        self._refuse_excess()
        is_contended = self._queue.length > 0 and not self._has_capacity()
        is_relieved = self.used_bytes <= self.limit_bytes // 2 and not self.queued_count
        for sender in list(self._senders.values()):
            for upload in list(sender.uploads):
                if upload.is_arriving:
                    self._check_progress(upload, now_ms, is_contended=is_contended)
                elif upload in sender.line and now_ms - upload.since_ms >= self._limits.max_wait_ms:
                    self._refuse(upload, TooManyRequests())
            if is_relieved and sender.end_throttling is not None:
                sender.end_throttling()
                sender.end_throttling = None
            if not sender.uploads and sender.end_throttling is None:
                del self._senders[sender.client]

    def _refuse_excess(self) -> None:
        """If too many uploads wait for a grant, refuses each connection's newest beyond an equal share."""
        max_count = self._limits.max_waiting_bytes // CALL_BYTES
        if self.queued_count > max_count:
            lines = [sender.line for sender in self._senders.values() if sender.line]
            for line in lines:
                while len(line) > max(1, max_count // len(lines)):
                    self._refuse(next(reversed(line)), TooManyRequests())

    def _check_progress(self, upload: Upload, now_ms: int, *, is_contended: bool) -> None:
        if not is_contended or upload.size_bytes - upload.since_bytes >= upload.granted_bytes // _PARTS:
            upload.since_bytes, upload.since_ms = upload.size_bytes, now_ms
        elif now_ms - upload.since_ms >= STALL_MS:
            self._refuse(upload, RequestNotSent())

    def _refuse(self, upload: Upload, error: EtcdError) -> None:
        self._monitor.refused_count += 1
        self.release(upload.call)
        upload.call.refuse_upload(error)
