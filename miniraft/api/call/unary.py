"""A call with one request and one response."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from miniraft.api.admission.memory import CALL_BYTES
from miniraft.api.call.base import OK, Call, parse
from miniraft.api.call.task import ScheduledTask
from miniraft.api.responses.memory import ResponseMemoryExhausted
from miniraft.storage.steps import SMALL_RESPONSE_BYTES

if TYPE_CHECKING:
    from google.protobuf.message import Message


class UnaryCall(Call):
    """One request, one response."""

    def respond(self, message: bytes) -> None:
        """Sends the response and completes the call."""
        raise NotImplementedError

    def respond_in_pieces(self, pieces: list[bytes]) -> None:
        """Sends a possibly large response, the concatenation of `pieces`, and completes the call."""
        self.respond(b"".join(pieces))

    def begin(self, raw: bytes, request: Message | None = None) -> None:
        """Serves a serialized request. `request` is the same decoded, if the transport has it."""
        route = self.route
        context, endpoint = route.context, route.endpoint
        self.raw = raw
        if self.upload is not None:
            self.end_upload()
        try:
            self.admit()
            endpoint.messages_received += 1
            context.received_bytes += len(raw)
            if not route.scheduler.admit(route.client, len(raw) + CALL_BYTES, self.began):
                self._start_later(needs_cpu=True)
                return
            if endpoint.may_write and route.writes.queue.length:
                self._start_later(needs_cpu=False)
                return
            served = None if endpoint.quick is None else endpoint.quick(self, raw)
            if served is not None:
                self._answer(served)
                return
            coroutine = endpoint.serve(self, request or parse(endpoint.operation.request, raw))
            awaited = coroutine.send(None)
        except StopIteration as stop:
            self._answer(stop.value)
        except ResponseMemoryExhausted as error:
            self._repeat(error.size_bytes)
        except Exception as error:  # noqa: BLE001 (answered and, if unexpected, logged)
            self.failed(error)
        else:
            task = ScheduledTask(self, coroutine, self._done, awaited)
            if not task.is_done:
                self._wait(task)

    def _start_later(self, *, needs_cpu: bool) -> None:
        """Queues the call without decoding its request.

        It waits for CPU time if `needs_cpu`, and a write also waits behind its client's queued writes.
        """
        route = self.route
        endpoint = route.endpoint

        async def serve() -> Any:
            # A turn in the window is a turn on the CPU too.
            if needs_cpu and (
                not self._is_behind_writes() or route.scheduler.has_unstarted_calls(route.client)
            ):
                await self._wait_to_start()
            if self._is_behind_writes():
                await self._wait_for_window(route.writes)
            served = None if endpoint.quick is None else endpoint.quick(self, self.raw)
            return served or await endpoint.serve(self, parse(endpoint.operation.request, self.raw))

        task = ScheduledTask(self, serve(), self._done)
        if not task.is_done:
            self._wait(task)

    def _is_behind_writes(self) -> bool:
        route = self.route
        return route.endpoint.may_write and bool(route.client.flows[route.writes.queue].lines)

    def _done(self, response: Any, error: BaseException | None) -> None:
        if error is None:
            self._answer(response)
        elif isinstance(error, ResponseMemoryExhausted):
            self._repeat(error.size_bytes)
        else:
            self.failed(error)

    def _repeat(self, size_bytes: int) -> None:
        """Waits for memory, then serves the request from its beginning, with its check of permissions."""
        endpoint = self.route.endpoint

        async def serve() -> Any:
            await self.context.memory.wait(self, size_bytes)
            return await endpoint.serve(self, parse(endpoint.operation.request, self.raw))

        self.is_repeated = True
        task = ScheduledTask(self, serve(), self._done)
        if self.task is None:
            self._wait(task)
        else:  # it keeps its deadline
            self.task = task
            if self.end_reason is not None:
                task.cancel()

    def _answer(self, response: bytes | list[bytes] | Message) -> None:
        endpoint = self.route.endpoint
        try:
            if not isinstance(response, bytes):
                if not isinstance(response, list):
                    response = response.SerializeToString()
                elif len(response) == 1:
                    response = response[0]
            size_bytes = len(response) if isinstance(response, bytes) else sum(map(len, response))
            is_counted = size_bytes > SMALL_RESPONSE_BYTES or self.claim is not None
            if is_counted:
                self.context.memory.admit_response(self, size_bytes)
            if self.task is not None:
                self._stopped_waiting(OK, size_bytes)
            if isinstance(response, bytes):
                self.respond(response)
            else:
                self.respond_in_pieces(response)
        except ResponseMemoryExhausted as error:
            self._repeat(error.size_bytes)
            return
        except Exception as error:  # noqa: BLE001 (must not propagate to the code that resolved the future)
            self.failed(error)
            return
        if is_counted:
            self.context.memory.written(self)
        endpoint.messages_sent += 1
        self.route.context.sent_bytes += size_bytes
        endpoint.ended(OK, self, size_bytes)
