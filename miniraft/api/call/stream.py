"""A call with any number of requests and responses."""

from __future__ import annotations

from collections import deque
from typing import TYPE_CHECKING, Any, NoReturn

from miniraft.api.admission.memory import CALL_BYTES
from miniraft.api.call.base import OK, Call, client_error, parse
from miniraft.api.call.task import ScheduledTask
from miniraft.common.tasks import Cancelled, InlineFuture, InlineTask, Signal
from miniraft.errors import EtcdError

if TYPE_CHECKING:
    from collections.abc import Callable, Coroutine, Sequence

    from google.protobuf.message import Message

    from miniraft.member.commands import Request


class StreamCall(Call):
    """Any number of requests and responses.

    Both directions have flow control: the client is throttled while its requests are not processed, and the
    operation waits while the client does not read. Memory use is therefore bounded.
    """

    requests: deque[bytes]  # received but not processed yet
    taken_count = 0  # of the requests before those
    requests_have_ended: bool
    fault: EtcdError | None  # a malformed request after `requests`: no more are accepted
    incoming: Signal
    on_incoming: Callable[
        [], None
    ]  # called when requests begin to queue, after their end, or after a bad one
    writable: Signal  # set when the client has read enough for more to be sent
    background: InlineTask | None  # see `run_in_background`
    shares_responses = True  # with other streams that send the same bytes
    pending_bytes: Callable[[], int] | None = None  # of responses that the operation has not written yet

    def _open(self) -> None:
        """Initialises the stream's state. Must be called once, by the subclass."""
        self.requests = deque()
        self.requests_have_ended = False
        self.fault = None
        self.incoming = Signal()
        self.on_incoming = self.incoming.set
        self.writable = Signal()
        self.background = None

    # Implemented by the subclass
    def write(self, pieces: Sequence[bytes], size_bytes: int) -> None:
        """Sends one response, the concatenation of `pieces`. `size_bytes`: their total size."""
        raise NotImplementedError

    def write_all(self, responses: Sequence[bytes]) -> None:
        """Sends several responses."""
        for response in responses:
            self.write((response,), len(response))

    def finish(self) -> None:
        """Ends the stream successfully."""
        raise NotImplementedError

    def requests_taken(self, count: int, size_bytes: int) -> None:
        """Lets the client send more, after the operation has taken `count` requests from the queue."""
        raise NotImplementedError

    @property
    def has_capacity(self) -> bool:
        """Whether more can be sent now: False while the client does not read."""
        raise NotImplementedError

    @property
    def held_bytes(self) -> int:
        return super().held_bytes + (0 if self.pending_bytes is None else self.pending_bytes())

    # For operations ---------------------------------------------------------------------------
    async def receive(self, kind: type[Request]) -> Request | None:
        """Returns the next request, or None after the last one. Raises EtcdError for a malformed request."""
        found = await self.receive_some(kind, 1)
        return found[0] if found else None

    async def receive_some(self, kind: type[Request], most: int) -> list[Request]:
        """Waits for a request; returns up to `most` requests that have arrived, or none after the last one.

        Raises EtcdError for a malformed request.
        """
        while not self.requests:
            if self.fault is not None:
                raise self.fault
            if self.requests_have_ended:
                return []
            await self.incoming.wait()
        return [parse(kind, raw) for raw in self.take(min(most, len(self.requests)))]

    def take(self, count: int) -> list[bytes]:
        """Removes and returns the first `count` requests, still serialized."""
        requests = self.requests
        if count == 1:  # nearly always
            taken = [requests.popleft()]
            size_bytes = len(taken[0])
        else:
            taken = [requests.popleft() for _ in range(count)]
            size_bytes = sum(map(len, taken))
        self.taken_count += count
        route = self.route
        route.endpoint.messages_received += count
        route.context.received_bytes += size_bytes
        if route.context.tallies:
            for tally in route.context.tallies:
                tally.received(self, taken)
        self.requests_taken(count, size_bytes)
        return taken

    async def send(self, response: bytes | Message) -> None:
        """Sends a response, then waits until the client has read enough for more."""
        self.send_now((response if isinstance(response, bytes) else response.SerializeToString(),))
        await self.wait_for_capacity()

    async def wait_for_capacity(self) -> None:
        """Waits until the client has read enough for more to be sent."""
        while not self.has_capacity:
            await self.writable.wait()

    def send_now(self, pieces: Sequence[bytes]) -> None:
        """Sends a response, given in pieces (`responses/pieces.py`), at once. Check `has_capacity` first."""
        size_bytes = sum(map(len, pieces))
        self.route.endpoint.messages_sent += 1
        self.route.context.stream_sent(self, size_bytes)
        self.write(pieces, size_bytes)
        if self.claim is not None:
            self.context.memory.written(self)

    def send_all_now(self, responses: Sequence[bytes]) -> None:
        """Sends several responses at nearly the cost of one, without waiting. Check `has_capacity` first."""
        self.route.endpoint.messages_sent += len(responses)
        self.route.context.stream_sent(self, sum(map(len, responses)))
        self.write_all(responses)

    async def wait_until_disconnected(self) -> NoReturn:
        """Waits forever: the call ends when the client disconnects."""
        while True:
            await InlineFuture()

    def run_in_background(self, work: Coroutine[Any, None, None]) -> None:
        """Runs `work` concurrently with the operation, and cancels it at the end. Its errors end the call."""
        self.background = InlineTask(work, self._background_ended)

    def _background_ended(self, _result: None, error: BaseException | None) -> None:
        if error is not None and not isinstance(error, Cancelled):
            self.end(client_error(self.route.endpoint, error))

    # Lifecycle --------------------------------------------------------------------------------
    def begin(self) -> None:
        """Starts the operation."""
        try:
            self.admit()
        except EtcdError as error:
            self.failed(error)
            return
        if self.route.endpoint.operation.is_urgent:  # renewals are batched, and must never wait for a turn
            task = InlineTask(self._serve(), self._done)
        else:
            task = ScheduledTask(self, self._serve(), self._done)
        if not task.is_done:
            self._wait(task)

    async def _serve(self) -> None:
        if not self.route.scheduler.admit(self.route.client, CALL_BYTES, self.began):
            await self._wait_to_start()
        await self.route.endpoint.operation.serve(self)

    def add_request(self, request: bytes) -> None:
        """Queues a serialized request from the client."""
        if self.fault is None:
            self.requests.append(request)
            if len(self.requests) == 1:
                self.on_incoming()

    def refuse_request(self, fault: EtcdError) -> None:
        """Reports a malformed request. The call fails once the requests before it are processed."""
        if self.fault is None:
            self.fault = fault
            self.on_incoming()

    def count_input(self, size_bytes: int) -> None:
        """Reports the size of the unprocessed requests. A few small ones are not worth counting."""
        if size_bytes >= CALL_BYTES and self.task is not None and self.end_reason is None:
            self.count_upload(size_bytes)
        elif self.upload is not None:
            self.end_upload()

    def end_requests(self) -> None:
        """Reports that the client has closed its sending side."""
        self.requests_have_ended = True
        self.on_incoming()

    def _done(self, _result: None, error: BaseException | None) -> None:
        if self.task is not None:
            self._stopped_waiting()
        self.end_upload()
        background, self.background = self.background, None
        if background is not None:
            background.cancel()
        if error is None:
            with self.ending_on_error():
                self.finish()
            self.route.endpoint.ended(OK, self)
            if self.claim is not None:
                self.context.memory.ended(self)
        else:
            self.route.endpoint.stream_failed(self, error)
            self.failed(error)
