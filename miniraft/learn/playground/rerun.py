"""Runs a blocking program, such as etcdctl-py, as a coroutine of the simulation.

A tab has one thread, and cannot put a waiting program aside. So a program that has to wait is abandoned, and
run again from its start when there is an answer for it. It gets the earlier answers from a journal, at their
earlier times, and so takes the same path. What it sends or prints takes effect only the first time.
"""

from __future__ import annotations

from collections import deque
from functools import partial
from random import Random
from typing import TYPE_CHECKING, Any, NamedTuple, TypeVar

from miniraft.common.tasks import Cancelled, InlineFuture, InlineTask
from miniraft.sim.programs.virtual_thread import VirtualThread
from miniraft.sim.world import Scheduler

if TYPE_CHECKING:
    from collections.abc import Callable, Coroutine

    from miniraft.client.transport.interfaces import Metadata, Runtime, Stream, Transport

Result = TypeVar("Result")

MAX_ANSWERS = 1000  # each costs a run through all earlier ones


class _Abandoned(BaseException):
    """Unwinds a program that has to wait."""


class _Answer(NamedTuple):
    time_us: int
    question: int | None  # counted from the program's start; None: an interrupt
    result: Any
    error: BaseException | None


class Program:
    """A blocking function that is run again from its start for each new answer in its `journal`.

    `main` must depend only on the `Attempt` that it is given. `ended` gets its exit code. After MAX_ANSWERS
    answers, `exhausted` is called, and the program is interrupted.
    """

    def __init__(
        self,
        main: Callable[[Attempt], int],
        scheduler: Scheduler,
        network: Transport,
        seed: float,
        exhausted: Callable[[], None],
    ) -> None:
        self.ended: InlineFuture[int] = InlineFuture()
        self.scheduler = scheduler
        self.network = network
        self.seed = seed
        self.started_us = scheduler.now_us
        self.journal: list[_Answer] = []
        self.effects: list[Any] = []  # the result of each, in their order
        self._main = main
        self._exhausted = exhausted
        self._is_running = False

    def interrupt(self) -> None:
        """Raises KeyboardInterrupt where the program waits."""
        self.answer(None, None, KeyboardInterrupt())

    def answer(self, question: int | None, result: Any, error: BaseException | None) -> None:
        """Records the result of something that the program waits for, and runs the program again.

        `question` numbers the program's waits from its start; None is an interrupt.
        """
        if self.ended.is_done or isinstance(error, Cancelled):
            return
        self.journal.append(_Answer(self.scheduler.now_us, question, result, error))
        if len(self.journal) == MAX_ANSWERS:
            self._exhausted()
            self.interrupt()
        elif not self._is_running:
            self.run()

    def run(self) -> None:
        """Runs the program until it ends, or waits for an answer that is not in the journal."""
        attempt = Attempt(self)
        self._is_running = True
        try:
            code = self._main(attempt)
        except _Abandoned:
            return
        finally:
            attempt.end()
            self._is_running = False
        self.ended.resolve(code)


class Attempt(Scheduler):
    """One run of a program from its start. It gives the program its clock, network and side effects."""

    def __init__(self, program: Program) -> None:
        super().__init__()
        self.now_us = program.started_us
        self.is_over = False
        self.tasks: list[InlineTask] = []  # in the background
        self._program = program
        self._soon: deque[Callable[[], None]] = deque()
        self._questions: list[InlineFuture[Any]] = []
        self._effect_count = self._answer_count = 0

    def connect(self) -> tuple[Transport, Runtime]:
        """Returns the network and the clock for a client."""
        return _Transport(self, self._program.network), _Thread(self, Random(self._program.seed), self._wait)

    def once(self, effect: Callable[[], Result]) -> Result:
        """Calls `effect` and returns its result, or reuses the result if an earlier attempt got here."""
        if self.is_over:
            raise _Abandoned
        effects = self._program.effects
        if self._effect_count == len(effects):
            effects.append(effect())
        self._effect_count += 1
        return effects[self._effect_count - 1]  # type: ignore[no-any-return]

    async def ask(self, work: Callable[[], Coroutine[Any, Any, Result]]) -> Result:
        """Returns the result of `work`, which runs only once, in a task that outlives this attempt."""
        future, answer = self._question()
        task = self.once(lambda: InlineTask(work(), answer))
        try:
            return await future  # type: ignore[no-any-return]
        finally:
            if not self.is_over:
                task.cancel()

    def after(self, delay_us: int, action: Callable[[], None]) -> None:
        if delay_us == 0:
            self._soon.append(action)
            return
        future, answer = self._question()
        future.when_done(action)
        self.once(partial(self._program.scheduler.after, delay_us, partial(answer, None, None)))

    def end(self) -> None:
        """Marks the attempt as over, and cancels its background tasks."""
        self.is_over = True
        for task in self.tasks:
            while not task.is_done:
                task.cancel()

    def _question(self) -> tuple[InlineFuture[Any], Callable[[Any, BaseException | None], None]]:
        self._questions.append(InlineFuture())
        return self._questions[-1], partial(self._program.answer, len(self._questions) - 1)

    def _wait(self) -> None:
        if self._soon and not self.is_over:
            self._soon.popleft()()
            return
        if self.is_over or self._answer_count == len(self._program.journal):
            self.is_over = True
            raise _Abandoned
        self.now_us, question, result, error = self._program.journal[self._answer_count]
        self._answer_count += 1
        if error is None:
            assert question is not None
            self._questions[question].resolve(result)
            return
        error = error.with_traceback(None)  # which would keep every earlier attempt alive
        if question is None:
            raise error
        self._questions[question].fail(error)


class _Thread(VirtualThread):
    def __init__(self, attempt: Attempt, random: Random, wait: Callable[[], None]) -> None:
        super().__init__(attempt, random, wait)
        self._attempt = attempt

    def start(self, work: Coroutine[Any, Any, None], name: str) -> None:  # noqa: ARG002
        self._attempt.tasks.append(InlineTask(work, self._ended))

    def _ended(self, _result: None, error: BaseException | None) -> None:
        if error is not None and not self._attempt.is_over:
            raise error


class _Transport:
    def __init__(self, attempt: Attempt, network: Transport) -> None:
        self._attempt = attempt
        self._network = network

    async def call(
        self, endpoint: str, path: str, request: bytes, metadata: Metadata, timeout: float
    ) -> bytes:
        return await self._attempt.ask(
            partial(self._network.call, endpoint, path, request, metadata, timeout)
        )

    def open(self, endpoint: str, path: str, metadata: Metadata) -> Stream:
        return _Stream(
            self._attempt, self._attempt.once(partial(self._network.open, endpoint, path, metadata))
        )

    async def close(self) -> None:
        await self._attempt.ask(self._network.close)


class _Stream:
    def __init__(self, attempt: Attempt, stream: Stream) -> None:
        self._attempt = attempt
        self._stream = stream

    async def send(self, message: bytes) -> None:
        await self._attempt.ask(partial(self._stream.send, message))

    async def finish(self) -> None:
        await self._attempt.ask(self._stream.finish)

    async def receive(self, timeout: float | None) -> bytes | None:
        return await self._attempt.ask(partial(self._stream.receive, timeout))

    def cancel(self) -> None:
        # Not `once`: the garbage collector may call this, at another point in each attempt.
        if not self._attempt.is_over:
            self._stream.cancel()
