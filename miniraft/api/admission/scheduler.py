"""Decides which client's work runs next, and how much of it in one turn of the event loop.

Work runs as soon as it arrives, for one burst of time. If the event loop has not had a turn by then, further
work is queued, and from then on all work is, until the queue is empty. Each turn serves the queues for one
shorter slice, or empties them in one burst. A turn therefore takes three bursts at most, however much
clients send, and Raft's timers and messages wait no longer than that.
"""

from __future__ import annotations

from enum import Enum, auto
from functools import partial
from math import inf
from typing import TYPE_CHECKING, Final
from weakref import WeakValueDictionary

from miniraft.api.admission.clients import Client
from miniraft.api.admission.fair_queue import FairQueue
from miniraft.api.admission.limits import AdmissionLimits
from miniraft.api.admission.memory import RequestMemory
from miniraft.api.admission.monitor import Monitor
from miniraft.api.admission.windows import PUT_BYTES, Window, WriteWindow
from miniraft.errors import TooManyRequests
from miniraft.http.http2.receiving import THROTTLED_WINDOW_BYTES

if TYPE_CHECKING:
    from miniraft.api.admission.fair_queue import Ticket
    from miniraft.api.call import Call
    from miniraft.http.exchange import RemoteAddress
    from miniraft.member.service import Service

_CLOSED: Final = -inf
_QUANTUM_SECONDS: Final = 0.0005
_MIN_COST_SECONDS: Final = 0.000_002  # so that flows take turns without a clock too, as in the simulator
# A client must not pay for a garbage collection, or for the time that another process had the CPU.
_MAX_COST_SECONDS: Final = 4 * _QUANTUM_SECONDS
_AVERAGED_TICKETS: Final = 64
_STEPS_IN_A_ROW: Final = 32
_CHECK_MS: Final = 1000


class Stage(Enum):
    """The kinds of work for which a client waits for CPU time. They take turns, so none blocks another."""

    INPUT = auto()  # to parse received bytes
    START = auto()  # to start a call
    RESUME = auto()  # to continue a call after the event that it waited for

    __hash__ = object.__hash__  # Enum's is written in Python


class Scheduler:
    """Queues the work of clients in an overload, and serves it fairly. All listeners of a member share one.

    Invariants: `open_until` is in the past while work waits for CPU time; `_run` is scheduled while a queue
    can be served; `_check` is scheduled while anything waits.
    """

    def __init__(self, service: Service, limits: AdmissionLimits | None = None) -> None:
        self.limits = limits = limits or AdmissionLimits()
        self._host = host = service.host
        self.clock = service.member.metrics.clock
        self.open_until = _CLOSED  # until then, work may run without asking `may_run`
        sizes, applies = (
            (limits.write_window, limits.max_write_window, limits.write_burst),
            service.member.metrics.applies,
        )
        self.writes: Window = WriteWindow(*sizes, host.now_ms, applies.total_seconds)
        self.urgent_writes: Window = WriteWindow(*sizes, host.now_ms, applies.total_seconds)
        self.passwords = Window(limits.password_hashes)
        self.monitor = Monitor(service)
        self.memory = RequestMemory(host, limits, self.monitor, self._schedule_check)
        self._cpu = FairQueue(_QUANTUM_SECONDS)
        self._steps = FairQueue(_QUANTUM_SECONDS)
        self._windows = (self.urgent_writes, self.writes, self.passwords)
        self._clients: WeakValueDictionary[tuple[int, bool], Client] = WeakValueDictionary()
        self._has_had_burst = False  # since the event loop's last turn
        self._ticket_seconds = _QUANTUM_SECONDS  # what queued work has cost lately
        self._is_run_scheduled = False
        self._is_check_scheduled = False

    def client(self, caller: RemoteAddress, *, is_urgent: bool = False) -> Client:
        """Returns the client of a connection, which is known by the identity of its `caller`.

        `is_urgent` selects the connection's second client, for calls such as lease renewals.
        """
        client = self._clients.get((id(caller), is_urgent))
        if client is None:
            client = self._clients[id(caller), is_urgent] = Client(caller)
        return client

    @property
    def queued_count(self) -> int:
        """The number of calls that wait for their turn, and of connections whose input does."""
        windows = sum(window.queue.length for window in self._windows)
        return self._cpu.length + windows + self.memory.queued_count

    # CPU time ---------------------------------------------------------------------------------
    def may_run(self) -> bool:
        """Whether work may run now, unqueued, although the last burst has ended. If so, a new one begins."""
        if self._has_had_burst or self._cpu.length or self.memory.is_full or not self.limits.burst_seconds:
            return False
        self._has_had_burst = True
        self.open_until = self.clock() + self.limits.burst_seconds
        self._schedule_run()
        return True

    def memory_is_short(self, call: Call) -> None:
        """Slows clients down while requests take more than `memory.limit_bytes`; called as a call waits.

        Throttles the call's connection if it is a heavy one, and queues all new calls once memory is full.
        """
        self._schedule_check()
        if len(call.raw) > THROTTLED_WINDOW_BYTES:
            self.memory.throttle_if_heavy(call)
        if self.memory.is_full:
            self.open_until = _CLOSED  # so that all calls pass `wait_to_start`

    def wait_for_cpu(self, client: Client, stage: Stage) -> Ticket:
        """Queues work that may not run now; returns a future that resolves when its turn has come."""
        self.open_until = _CLOSED
        self._schedule_run()
        return self._cpu.add(client.flows[self._cpu], self._work_arrived(client), stage)

    async def wait_to_start(self, client: Client, size_bytes: int = 0) -> None:
        """Waits for a new call's turn to start. Raises TooManyRequests if its client has too many waiting.

        `size_bytes` counts as request memory during the wait. It is 0 for a call that is counted already.
        """
        memory = self.memory
        if memory.is_full and client.waiting_bytes >= memory.share_bytes:
            self.monitor.refused_count += 1
            self._schedule_check()
            raise TooManyRequests
        client.waiting_bytes += size_bytes
        memory.waiting_bytes += size_bytes
        try:
            await self.wait_for_cpu(client, Stage.START)
        finally:
            client.waiting_bytes -= size_bytes
            memory.waiting_bytes -= size_bytes

    def wait_for_step(self, client: Client, steps_done: int) -> Ticket:
        """Queues the next step of a long operation. One step runs in each turn of the event loop.

        An operation gets many steps before its client's next one. If 1,000 lists took turns step by step,
        all would hold their memory until the end, and all would be answered late.
        """
        self._schedule_run()
        return self._steps.add(client.flows[self._steps], is_first=steps_done % _STEPS_IN_A_ROW > 0)

    def start_calls_at_once(self, client: Client) -> None:
        """Lets the calls in the input that is about to be parsed start without queueing, for one quantum.

        Does nothing if earlier calls of this client still wait to start, or if memory is full.
        """
        if not (Stage.START in client.flows[self._cpu].lines or self.memory.is_full):
            self.open_until = self.clock() + min(_QUANTUM_SECONDS, self.limits.slice_seconds)

    # Windows ----------------------------------------------------------------------------------
    def wait_for_window(self, window: Window, client: Client, size_bytes: int) -> Ticket:
        """Queues a call behind a full window. The ticket fails with TooManyRequests after a long wait."""
        now_ms, flow = self._work_arrived(client), client.flows[window.queue]
        if size_bytes > PUT_BYTES:  # early turns are for cheap work, or light clients would wait for them
            flow.early_turns = 0
        return window.queue.add(flow, now_ms)

    def window_opened(self) -> None:
        """Schedules a run of the queues, because work has ended in a window for which calls wait."""
        self._schedule_run()

    # Serving the queues -----------------------------------------------------------------------
    def _work_arrived(self, client: Client) -> int:
        """Records that a client has new work to queue; returns the current time in milliseconds."""
        self._schedule_check()
        now_ms = self._host.now_ms()
        client.work_arrived(now_ms)
        return now_ms

    def _schedule_run(self) -> None:
        if not self._is_run_scheduled:
            self._is_run_scheduled = True
            self._host.call_later(0, self._run)

    def _run(self) -> None:
        """Runs one step of a long operation, then serves the other queues in turn for one time slice."""
        self._has_had_burst = False
        try:
            if self._steps.length:
                self._steps.serve_next(self._serve_timed, _never)
            # Otherwise clients that send their next request at once would keep the queue from emptying.
            is_burst = self._cpu.length * self._ticket_seconds < self.limits.burst_seconds
            slice_end = self.clock() + (self.limits.burst_seconds if is_burst else self.limits.slice_seconds)
            while self._serve_each_queue() and self.clock() < slice_end:
                pass
        finally:
            self._is_run_scheduled = False
            can_write = any(window.queue.length and window.has_capacity() for window in self._windows)
            if self._cpu.length or self._steps.length or can_write or self._has_had_burst:
                self._schedule_run()

    def _serve_each_queue(self) -> bool:
        """Serves one quantum of each queue that can be served; returns whether there was one."""
        has_served = self._cpu.length > 0
        if has_served:
            self._cpu.serve_next(self._serve_cpu, _always)
        for window in self._windows:
            if window.queue.length and window.has_capacity():
                has_served = True
                window.queue.serve_next(partial(self._serve_window, window), window.has_capacity)
        return has_served

    def _serve_timed(self, ticket: Ticket) -> float:
        began = self.clock()
        ticket.resolve(None)
        seconds = self.clock() - began + _MIN_COST_SECONDS
        self._ticket_seconds += (seconds - self._ticket_seconds) / _AVERAGED_TICKETS
        return min(seconds, _MAX_COST_SECONDS)

    def _serve_cpu(self, ticket: Ticket) -> float:
        self._count_wait(ticket)
        seconds = self._serve_timed(ticket)
        self.open_until = _CLOSED  # see `start_calls_at_once`
        return seconds

    def _serve_window(self, window: Window, ticket: Ticket) -> float:
        self._count_wait(ticket)
        used = window.used
        ticket.resolve(None)
        return max(1, window.used - used)

    def _count_wait(self, ticket: Ticket) -> None:
        now_ms = ticket.flow.served_ms = self._host.now_ms()
        self.monitor.waited(now_ms - ticket.since_ms)

    # Once a second ----------------------------------------------------------------------------
    def _schedule_check(self) -> None:
        if not self._is_check_scheduled:
            self._is_check_scheduled = True
            self._host.call_later(_CHECK_MS, self._check)

    def _check(self) -> None:
        """Refuses the calls that have waited too long, and reports an overload."""
        self._is_check_scheduled = False
        now_ms, clients = self._host.now_ms(), list(self._clients.values())
        for window in self._windows:
            self._expire(window.queue, now_ms)
        self.memory.check(clients, now_ms)
        self.monitor.report(clients, self.queued_count, now_ms)
        if self.queued_count or self.memory.needs_checks:
            self._schedule_check()

    def _expire(self, queue: FairQueue, now_ms: int) -> None:
        for ticket in queue.older_than(now_ms - self.limits.max_wait_ms):
            ticket.leave()
            self.monitor.refused_count += 1
            ticket.fail(TooManyRequests())
        queue.drop_empty_flows()


def _always() -> bool:
    return True


def _never() -> bool:
    return False
