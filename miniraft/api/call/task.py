"""The task of a call. Each time it resumes, it passes the scheduler."""

from __future__ import annotations

from math import inf
from typing import TYPE_CHECKING, Any

from miniraft.api.admission.fair_queue import Ticket
from miniraft.api.admission.scheduler import Stage
from miniraft.common.tasks import InlineFuture, InlineTask, Turn

if TYPE_CHECKING:
    from collections.abc import Callable, Coroutine

    from miniraft.api.call.base import Call


class ScheduledTask(InlineTask):
    """A task that asks the scheduler for CPU time before it resumes after an event.

    One event, such as a read index, can resume thousands of calls. Those beyond the time slice are queued.
    Operations need not know this: to them, the event has only come later.
    """

    __slots__ = ("_call",)

    def __init__(
        self,
        call: Call,
        coroutine: Coroutine[InlineFuture[Any], None, Any],
        done: Callable[[Any, BaseException | None], None],
        awaited: InlineFuture[Any] | None = None,
    ) -> None:
        """Runs a call's coroutine, and calls `done(result, error)` when it ends.

        `awaited` is the future that an already started coroutine waits for. This repeats
        `InlineTask.__init__`, because nearly every request has a task.
        """
        self._call = call
        self._coroutine = coroutine
        self._done = done
        self._awaited = awaited
        self.is_done = self._is_cancelled = False
        if awaited is None:
            self._resume()
        elif type(awaited) is InlineFuture:
            awaited.when_done(self._event_arrived)
        else:
            self._await(awaited)

    def _await(self, awaited: InlineFuture[Any]) -> None:
        kind = type(awaited)
        if kind is Turn:  # the scheduler takes turns between clients instead of between operations
            awaited.resolve(None)
            call = self._call
            route = call.route
            awaited = route.scheduler.wait_for_step(route.client, call.steps_done, self._deadline_ms())
            kind = Ticket
            call.steps_done += 1
        self._awaited = awaited
        awaited.when_done(self._resume if kind is Ticket else self._event_arrived)

    def _event_arrived(self) -> None:
        route = self._call.route
        if route.scheduler.may_run():
            self._resume()
        else:
            self._await(route.scheduler.wait_for_cpu(route.client, Stage.RESUME, self._deadline_ms()))

    def _deadline_ms(self) -> float:
        """Returns the deadline for the scheduler. A stream or a write that has begun is never skipped."""
        call = self._call
        endpoint = call.route.endpoint
        return call.deadline_ms if endpoint.is_short and (call.is_read or not endpoint.may_write) else inf
