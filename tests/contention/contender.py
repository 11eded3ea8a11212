"""One process that contends for the lock, with a `Client` or an `AsyncClient`, and notes what it is told.

It is careless on purpose: it writes without looking at `lock.lost`, and again after it has left the lock.

| signal | effect |
|---|---|
| SIGINT | cancels its task, or raises KeyboardInterrupt |
| SIGTERM | closes its client, and goes on with a new one |
| SIGUSR1 | forks when it next holds the lock; the child exits through the `with` block |
"""

import asyncio
import contextlib
import importlib
import inspect
import json
import os
import random
import signal
import sys
import time
import traceback
from pathlib import Path

from miniraft.client import (
    AsyncClient,
    Client,
    ClosedError,
    LeaseExpiredError,
    OutcomeUnknownError,
    UnavailableError,
    put,
)
from miniraft.common.system import clock

LOCK = "contention/lock"
WRITTEN = "contention/written"
TTL_SECONDS = 3
NO_ANSWER = (OutcomeUnknownError, UnavailableError)
EXPECTED = (*NO_ANSWER, ClosedError, LeaseExpiredError, TimeoutError)
# Python can raise KeyboardInterrupt as `__enter__` returns or `__exit__` begins, where no code can catch it.
AT_THE_EDGE = {"run_blocking", "_round", "__enter__", "__exit__", "run", "_open", "_leave"}


async def done(result):
    return await result if inspect.isawaitable(result) else result


def complete(work):
    """Runs a coroutine that uses a blocking client."""
    with contextlib.suppress(StopIteration):
        work.send(None)


class Contender:
    def __init__(self, directory, endpoints, seed):
        self.directory = Path(directory)
        self.endpoints = endpoints
        self.random = random.Random(seed)
        self.notes = os.open(self.directory / "notes", os.O_WRONLY | os.O_APPEND)
        self.parent_id, self.process_id = os.getppid(), os.getpid()
        self.client = self.condition = self.task = None
        self.is_interruptible = self.wants_fork = False
        signal.signal(signal.SIGUSR1, lambda *_: setattr(self, "wants_fork", True))

    def note(self, kind, **fields):
        line = json.dumps({"kind": kind, "process": os.getpid(), "at": clock(), **fields})
        os.write(self.notes, line.encode() + b"\n")

    def goes_on(self):
        return os.getppid() == self.parent_id and not (self.directory / "stop").exists()

    def new_lock(self):
        self.condition = None
        return self.client.lock(LOCK, ttl=TTL_SECONDS, timeout=self.random.choice([None, None, None, 0, 0.3]))

    def perhaps_interrupt_soon(self):
        """Aims at the requests that acquire or release the lock."""
        if self.random.random() < 0.15:
            signal.setitimer(signal.ITIMER_REAL, 10 ** self.random.uniform(-4, -1.7))

    async def hold(self, lock):
        name, self.condition = lock.key.decode(), lock.held
        self.note("held", key=name, token=lock.token)
        writes, order, refused_at = self.random.randint(1, 3), None, None
        while writes > 0 or order:
            before = clock()
            promised, lost = lock._ticket.remaining, lock.lost
            self.note("look", key=name, at=before, lost=lost, until=before + promised if promised else 0)
            if refused_at is not None:  # it waits to be told
                if lost or before > refused_at + TTL_SECONDS:
                    return
            elif await self.write(name) is False:
                refused_at, writes = clock(), 1
                self.note("refused", key=name, at=refused_at)
            else:
                writes, earlier, order = writes - 1, order, self.order()
                if order and order != earlier:
                    self.note("stays", key=name, order=order)
            if self.wants_fork:
                self.fork(lock)
                writes += 1
            if lost:
                await self.sleep(0.05)
            else:
                await done(lock.wait_lost(0.05))
        self.perhaps_interrupt_soon()

    async def write(self, name):
        """Returns whether the cluster accepted a guarded write; None if it did not answer."""
        with contextlib.suppress(*NO_ANSWER):
            return bool(await done(self.client.transaction(if_=[self.condition], then=[put(WRITTEN, name)])))

    def order(self):
        """The number of the director's order to stay in the lock, if there is one."""
        with contextlib.suppress(FileNotFoundError):
            return (self.directory / "stay").read_text()

    def fork(self, lock):
        self.wants_fork = False
        if child := os.fork():
            self.note("forked", status=os.waitpid(child, 0)[1])
        else:
            self.note("child", lost=lock.lost)
            sys.exit()

    def end_if_child(self):
        if os.getpid() != self.process_id:
            os._exit(0 if isinstance(sys.exception(), SystemExit) else 1)

    async def after(self, lock, error):
        self.note("left", lost=lock.lost, error=type(error).__name__)
        if self.condition is not None:
            with contextlib.suppress(ClosedError):
                await self.write(lock.key.decode())
        if error is not None:
            await self.sleep(self.random.random() * 0.5)

    async def idle(self):
        """Keeps the client open, which would go on renewing a lease that it has forgotten."""
        self.note("idle")
        while os.getppid() == self.parent_id:
            await self.sleep(0.2)


class WithThreads(Contender):
    async def sleep(self, seconds):
        time.sleep(seconds)  # noqa: ASYNC251 (there is no event loop)

    def interrupt(self, *_):
        if self.is_interruptible:
            self.is_interruptible = False
            raise KeyboardInterrupt

    def replace_client(self, *_):
        closed, self.client = self.client, Client(self.endpoints, timeout=TTL_SECONDS)
        if closed is not None:
            closed.close()

    def run_blocking(self):
        self.replace_client()
        signal.signal(signal.SIGINT, self.interrupt)
        signal.signal(signal.SIGALRM, self.interrupt)
        signal.signal(signal.SIGTERM, self.replace_client)
        self.note("started")
        while self.goes_on():
            lock, error = self.new_lock(), None
            try:
                self._round(lock)
            except (KeyboardInterrupt, *EXPECTED) as raised:
                error = raised
            except RuntimeError as raised:  # the module `threading` can turn the interrupt into this
                if not isinstance(error := raised.__context__, KeyboardInterrupt):
                    raise
            if isinstance(error, KeyboardInterrupt) and not lock.lost:
                frames = traceback.extract_tb(error.__traceback__)[:-1]  # the last is the signal's handler
                if {frame.name for frame in frames} <= AT_THE_EDGE:
                    with contextlib.suppress(*EXPECTED):
                        lock.release()
            complete(self.after(lock, error))
        complete(self.idle())

    def _round(self, lock):
        try:
            self.is_interruptible = True
            self.perhaps_interrupt_soon()
            with lock:
                complete(self.hold(lock))
        finally:
            self.is_interruptible = False
            self.end_if_child()


class WithAsyncio(Contender):
    sleep = staticmethod(asyncio.sleep)

    async def run_async(self):
        loop, closing = asyncio.get_running_loop(), []

        def replace_client():
            closed, self.client = self.client, AsyncClient(self.endpoints, timeout=TTL_SECONDS)
            if closed is not None:
                closing.append(loop.create_task(closed.close()))

        replace_client()
        for number in (signal.SIGINT, signal.SIGALRM):
            loop.add_signal_handler(number, lambda: self.task and self.task.cancel())
        loop.add_signal_handler(signal.SIGTERM, replace_client)
        self.note("started")
        while self.goes_on():
            lock, error = self.new_lock(), None
            self.task = loop.create_task(self._round(lock))
            try:
                await self.task
            except (asyncio.CancelledError, *EXPECTED) as raised:
                error = raised
            await self.after(lock, error)
        await self.idle()

    async def _round(self, lock):
        try:
            self.perhaps_interrupt_soon()
            async with lock:
                await self.hold(lock)
        finally:
            self.end_if_child()


if __name__ == "__main__":
    kind, *arguments = sys.argv[1:]
    importlib.import_module("miniraft.pb.rpc_pb2")  # protobuf cannot be imported again after an interrupt
    if kind == "threads":
        WithThreads(*arguments).run_blocking()
    else:
        asyncio.run(WithAsyncio(*arguments).run_async())
