"""The task of a call. Each time it resumes, it passes the scheduler."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from miniraft.api.admission.fair_queue import Ticket
from miniraft.api.admission.scheduler import Stage
from miniraft.common.tasks import Future, Task, Turn

if TYPE_CHECKING:
    from collections.abc import Callable, Coroutine

    from miniraft.api.call import Call


class ScheduledTask(Task):
    """A task that asks the scheduler for CPU time before it resumes after an event.

    One event, such as a read index, can resume thousands of calls. Those beyond the time slice are queued.
    Operations need not know this: to them, the event has only come later.
    """

    __slots__ = ("_call",)

    def __init__(
        self,
        call: Call,
        coroutine: Coroutine[Future[Any], None, Any],
        done: Callable[[Any, BaseException | None], None],
        awaited: Future[Any] | None = None,
    ) -> None:
        """Runs a call's coroutine, and calls `done(result, error)` when it ends.

        `awaited` is the future that an already started coroutine waits for. This repeats `Task.__init__`,
        inlined because nearly every request has a task.
        """
        self._call = call
        self._coroutine = coroutine
        self._done = done
        self._awaited = awaited
        self.is_done = self._is_cancelled = False
        if awaited is None:
            self._resume()
        elif type(awaited) is Future:
            awaited.when_done(self._event_arrived)
        else:
            self._await(awaited)

    def _await(self, awaited: Future[Any]) -> None:
        kind = type(awaited)
        if kind is Turn:  # the scheduler takes turns between clients instead of between operations
            awaited.resolve(None)
            call = self._call
            route = call.route
            awaited, kind = route.scheduler.wait_for_step(route.client, call.steps_done), Ticket
            call.steps_done += 1
        self._awaited = awaited
        awaited.when_done(self._resume if kind is Ticket else self._event_arrived)

    def _event_arrived(self) -> None:
        call = self._call
        window, scheduler = call.window, call.route.scheduler
        if window is None:
            pass
        elif window.timed is call or window.queue.length:
            call.leave_window(is_complete=True)
        else:  # all that `leave_window` would do
            call.window = None
            window.used -= call.window_cost
        if scheduler.clock() < scheduler.open_until or scheduler.may_run():
            self._resume()
        else:
            self._await(scheduler.wait_for_cpu(call.route.client, Stage.RESUME))
