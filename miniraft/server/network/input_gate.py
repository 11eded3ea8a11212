"""Passes the input of a client's connection through the scheduler, because parsing it takes CPU time too."""

from __future__ import annotations

from typing import TYPE_CHECKING

from miniraft.api.admission.scheduler import Stage

if TYPE_CHECKING:
    from collections.abc import Callable

    from miniraft.api.admission.fair_queue import Ticket
    from miniraft.api.admission.scheduler import Scheduler
    from miniraft.http.exchange import RemoteAddress

_PIECE_BYTES = 32 * 1024  # about a thousand of the smallest requests, which take a few milliseconds
_MAX_HELD_BYTES = 64 * 1024  # from here on, the socket is not read


class InputGate:
    """Buffers the bytes that a connection has received until the scheduler lets it parse them.

    Invariant: while it holds bytes, it has a ticket in the scheduler's queue.
    """

    __slots__ = ("_client", "_held", "_process", "_scheduler", "_ticket")

    def __init__(self, scheduler: Scheduler, caller: RemoteAddress, process: Callable[[bytes], None]) -> None:
        self._scheduler = scheduler
        self._client = scheduler.client(caller)
        self._process = process
        self._held = bytearray()
        self._ticket: Ticket | None = None

    @property
    def is_full(self) -> bool:
        """Whether to stop reading from the socket."""
        return len(self._held) >= _MAX_HELD_BYTES

    def holds(self, data: bytes) -> bool:
        """Buffers `data` and returns True if it has to wait; the `process` callback then gets it later.

        Returns False if the caller may process the data now.
        """
        if self._ticket is None:
            if self._scheduler.may_run():
                return False
            self._wait()
        self._held += data
        return True

    def take_all(self) -> bytes:
        """Removes and returns the buffered bytes, and leaves the scheduler's queue."""
        if self._ticket is not None:
            self._ticket.remove_callback()
            self._ticket = None
        data = bytes(self._held)
        self._held.clear()
        return data

    def _wait(self) -> None:
        self._ticket = self._scheduler.wait_for_cpu(self._client, Stage.INPUT)
        self._ticket.when_done(self._process_piece)

    def _process_piece(self) -> None:
        piece = bytes(self._held[:_PIECE_BYTES])
        del self._held[:_PIECE_BYTES]
        self._ticket = None
        if self._held:
            self._wait()
        self._scheduler.begin_input(self._client, len(piece))
        self._process(piece)
