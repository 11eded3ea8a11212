"""Disturbs a call at its first wait, then again at its second, and so on, over real sockets.

    python -m tests.client.injection ADDRESS      reads lines "CLIENT CALL INJECTION"; prints how many waits

It is a process of its own because it forks, takes signals and moves the clock. A wait is a call of `poll` or
a block on a lock in a `Client`, and a suspension of the task in an `AsyncClient`. From the chosen wait on, a
relay holds back every response, and no timeout expires unless that is the injection. So a call that only the
network or a timeout would end never ends, and is reported with its stack.
"""

import asyncio
import contextlib
import faulthandler
import inspect
import itertools
import os
import selectors
import signal
import sys
import threading
import time
import traceback
import types
import warnings
from functools import partial

from miniraft.client import (
    AsyncClient,
    Client,
    ClosedError,
    EtcdError,
    OutcomeUnknownError,
    UnavailableError,
    prefix,
    retry,
)
from miniraft.client.leases import key_watcher, upkeep
from miniraft.client.runtime import threads
from miniraft.client.runtime.sync_or_async import Feed, Handle
from miniraft.client.transport import async_sockets, socket_link, sockets
from miniraft.client.watches import currency, liveness
from tests.client.calls import CALLS, OF_MANY_REQUESTS, SUBJECTS, TTL
from tests.client.relay import Relay
from tests.support.patience import PATIENCE_SECONDS

INJECTIONS = {
    "Client": ("interrupt", "close", "close-in-handler", "close-object", "timeout", "fork"),
    "AsyncClient": ("cancel", "close", "close-object", "timeout", "fork"),
}
TIMEOUT = 1000.0  # seconds on the clock that the injection "timeout" moves
FOREVER = 10 * TIMEOUT
_QUIET_SECONDS = 0.05  # after which a wait is taken to be for another program; too early only skips a wait
_NO_ANSWER = (UnavailableError, OutcomeUnknownError, TimeoutError)
_names = itertools.count()
_skipped_seconds = 0.0
_trial = None  # while its call runs
_unblocking = threading.Lock()


def applies(call, injection):
    owner, _, method = call.partition(".")
    if injection == "close-object":
        return f"{owner}.close" in CALLS and method in ("next", "read", "iterate", "wait_for", "wait_lost")
    has_timeout = method != "iterate" and call not in OF_MANY_REQUESTS  # a loop has none
    return injection != "timeout" or has_timeout


class Trial:
    """One call with one injection at one wait. Its coroutines run for both clients."""

    def __init__(self, world, kind, call, injection, target):
        self.relay, self.other = world
        self.is_blocking = kind == "Client"
        self.owner, _, method = call.partition(".")
        self.method, self.call = method.partition("(")[0], CALLS[call]
        self.injection, self.target = injection, target
        self.name = f"t{os.getpid()}-{next(_names)}"
        self.timeout = TIMEOUT if injection == "timeout" else FOREVER
        self.client = (Client if self.is_blocking else AsyncClient)(
            self.relay.address,
            user="ann",
            password="x",
            timeout=FOREVER if self.call.has_timeout else self.timeout,
        )
        self.subject = None
        self.waits = 0
        self.waiting_since = None  # unless the network is held back
        self.was_injected = self.is_held_back = self.is_child = False
        self.child = self.task = None
        self.helpers = []

    # The call -------------------------------------------------------------------------------
    async def run(self):
        global _trial  # noqa: PLW0603
        self.subject = SUBJECTS[self.owner](self.client, self.name, self.timeout)
        if self.call.before:
            self.call.before(self.other, self.name, self.subject)
        if self.call.is_entered:
            await self.invoke("enter")
        if self.target == 1:
            self.relay.passing.clear()
        began, _trial = time.monotonic(), self
        try:
            outcome = await self.outcome(self.observed(self.repeat(self.timeout)))
        finally:
            self.relay.passing.set()  # `unblock` may be waiting for a response
            with contextlib.nullcontext() if self.is_child else _unblocking:
                _trial = None
        if self.is_child:
            await self.be_child(outcome)
        if self.was_injected:
            self.judge(outcome, time.monotonic() - began)
        else:
            assert _is_ordinary(outcome), f"without any injection: {outcome!r}"
        await self.check_afterwards(outcome)

    async def repeat(self, timeout):
        own = (
            {"timeout": timeout} if self.call.has_timeout and self.method not in ("enter", "acquire") else {}
        )
        return await self.invoke(self.method, *self.call.arguments, **dict(self.call.options), **own)

    async def invoke(self, method, *arguments, **options):
        if method in ("enter", "exit", "iterate"):
            arguments = (None, None, None) if method == "exit" else ()
            method = f"__{'' if self.is_blocking else 'a'}{method.replace('iterate', 'next')}__"
        with contextlib.suppress(StopIteration, StopAsyncIteration):
            return await _done(getattr(self.subject, method)(*arguments, **options))
        return None

    @staticmethod
    async def outcome(work):
        try:
            return await work
        except (Exception, KeyboardInterrupt, asyncio.CancelledError) as error:  # noqa: BLE001
            return error

    async def observed(self, work):
        if self.is_blocking:
            return await work

        async def in_task():
            return await self.suspensions(work)

        self.task = asyncio.create_task(in_task())
        return await self.task

    @types.coroutine
    def suspensions(self, work):
        step = partial(work.send, None)
        while True:
            try:
                awaited = step()
            except StopIteration as end:
                return end.value
            with self.wait():
                try:
                    yield awaited
                    step = partial(work.send, None)
                except BaseException as error:  # noqa: BLE001
                    step = partial(work.throw, error)

    @contextlib.contextmanager
    def wait(self):
        """Lets responses pass during the waits before the chosen one."""
        self.waits += 1
        if self.waits == self.target:
            self.was_injected, self.is_held_back = True, self.injection not in ("fork", "close-object")
            self.inject()
        elif self.waits == self.target - 1 and self.injection == "timeout":
            _skip(0.6 * TIMEOUT)  # so that a step that starts the timeout anew ends too late
        if not self.is_held_back and not self.is_child:
            self.relay.passing.set()
            self.waiting_since = time.perf_counter()
        try:
            yield
        finally:
            self.waiting_since = None
            if not self.is_child and self.waits == self.target - 1:
                self.relay.passing.clear()

    def unblock(self):
        """Called by another thread."""
        result = self.call.unblock(self.other, self.name, self.subject)
        if inspect.iscoroutine(result):
            asyncio.run_coroutine_threadsafe(result, self.task.get_loop())

    # The injections -------------------------------------------------------------------------
    def inject(self):
        closed = self.subject if self.injection == "close-object" else self.client
        match self.injection:
            case "interrupt":
                signal.raise_signal(signal.SIGINT)
            case "cancel":
                self.task.cancel()
            case "close-in-handler":
                signal.signal(signal.SIGTERM, lambda *_: closed.close())
                signal.raise_signal(signal.SIGTERM)
            case "close" | "close-object" if self.is_blocking:
                self.helpers.append(threading.Timer(0.002, closed.close))
                self.helpers[-1].start()
            case "close" | "close-object":
                self.helpers.append(asyncio.create_task(closed.close()))
            case "fork":
                self.relay.passing.set()
                self.child = os.fork()
                self.is_child = not self.child
                if self.is_child:
                    signal.alarm(int(PATIENCE_SECONDS))  # the parent's is not inherited
                    self.relay.passing = threading.Event()  # a thread of the relay may have held its lock
                if self.is_child and not self.is_blocking:  # asyncio cannot go on with the parent's loop
                    asyncio.run(self.be_child(None))

    async def be_child(self, outcome):
        """What it inherits works or raises; its client works. Never returns."""
        try:
            outcomes = [outcome]
            if self.method not in ("iterate", "enter", "acquire"):  # those may wait for the parent
                outcomes.append(await self.outcome(self.repeat(0.01)))
            outcomes.append(await self.outcome(self.leave()))
            for result in outcomes:
                if isinstance(result, BaseException) and not isinstance(result, EtcdError | TimeoutError):
                    raise result  # noqa: TRY301
            if not self.client._connection.closed.is_set():
                assert (await _done(self.client.get("listed/a"))).text == "1"
            await _done(self.client.close())
        except BaseException:  # noqa: BLE001
            traceback.print_exc()
            os._exit(1)
        os._exit(0)

    def judge(self, outcome, seconds):
        """A response that had passed before the injection may still end the call in the ordinary way."""
        expected = {
            "interrupt": isinstance(outcome, KeyboardInterrupt),
            "cancel": isinstance(outcome, asyncio.CancelledError),
            "timeout": isinstance(outcome, _NO_ANSWER) or _is_ordinary(outcome),
            "close": isinstance(outcome, ClosedError) or _is_ordinary(outcome),
            "close-in-handler": isinstance(outcome, ClosedError) or _is_ordinary(outcome),
        }.get(self.injection, _is_ordinary(outcome))
        if not expected:
            raise AssertionError(f"it ended with {outcome!r}") from _as_cause(outcome)
        if self.injection == "timeout":
            assert seconds < 1.2 * TIMEOUT, f"it took {seconds / TIMEOUT:.1f} times its timeout"
            if not self.call.has_timeout:
                assert not isinstance(outcome, TimeoutError), "the client's timeout raises an EtcdError"

    # Afterwards -----------------------------------------------------------------------------
    async def leave(self):
        if isinstance(self.subject, Handle) and self.subject is not self.client:
            failure = (KeyError, KeyError(), None)
            await _done(getattr(self.subject, "__exit__" if self.is_blocking else "__aexit__")(*failure))

    async def check_afterwards(self, outcome):
        for helper in self.helpers:
            helper.join() if self.is_blocking else await helper
        was_interrupted = isinstance(outcome, KeyboardInterrupt | asyncio.CancelledError)
        is_closed = self.client._connection.closed.is_set()
        if is_closed:
            assert isinstance(await self.outcome(_call(self.client.get, "a")), ClosedError)
        else:
            assert (await _done(self.client.get("listed/a"))).text == "1", "the client still works"
        if was_interrupted and isinstance(self.subject, Feed) and self.method not in ("exit", "close"):
            if self.owner == "Watch":
                await self.invoke("enter")  # it may not have had a start yet
            self.other.put(f"{self.name}/a", "1", ttl=TTL)
            assert await self.invoke("next") is not None, "the feed goes on"
        if (
            not was_interrupted
            or self.method in ("wait_lost", "proclaim")
            or self.owner not in ("Lock", "Leadership", "Lease")
        ):
            await self.outcome(self.leave())  # otherwise the call itself has to clean up
        self.other.delete(f"{self.name}/a")
        if self.child:
            await self.reap_child()
        if not is_closed and self.injection not in ("timeout", "fork"):
            await self.until(lambda: not self.other.get_range(prefix(f"{self.name}/")))  # no key is left
            if self.owner == "Lease" and self.subject.id:
                await self.until(lambda: self.other.leases.status(self.subject.id).ttl < 0)
        await _done(self.client.close())
        await self.until(lambda: not self.background())

    async def reap_child(self):
        """The child may be waiting for a change that came before it began to watch."""
        while not (ended := os.waitpid(self.child, os.WNOHANG))[0]:  # noqa: ASYNC222
            if self.call.unblock and self.is_blocking:
                self.unblock()
            await self.pause()
        assert ended[1] == 0, "the child failed: see the captured stderr"
        self.other.delete(prefix(f"{self.name}/"))

    def background(self):
        tasks = () if self.is_blocking else asyncio.all_tasks() - {asyncio.current_task()}
        return [*tasks, *(thread for thread in threading.enumerate() if thread.name.startswith("etcd"))]

    async def until(self, condition):
        while not condition():
            await self.pause()

    async def pause(self):
        time.sleep(0.002) if self.is_blocking else await asyncio.sleep(0.002)  # noqa: ASYNC251


async def _done(result):
    return await result if inspect.iscoroutine(result) else result


async def _call(method, *arguments):
    return await _done(method(*arguments))


def _is_ordinary(outcome):
    """Whether it is a result, or a refusal by the server."""
    if isinstance(outcome, EtcdError):
        return not isinstance(outcome, (ClosedError, *_NO_ANSWER))
    return not isinstance(outcome, BaseException)


def _as_cause(outcome):
    return outcome if isinstance(outcome, BaseException) else None


# Hooks --------------------------------------------------------------------------------------
def _skip(seconds):
    global _skipped_seconds  # noqa: PLW0603
    _skipped_seconds += seconds


def _is_skipping():
    return _trial is not None and _trial.is_held_back and _trial.injection == "timeout"


def _hooked(wait):
    def hooked(waited_for, seconds, **options):
        if _trial is None or seconds == 0 or threading.current_thread() is not threading.main_thread():
            return wait(waited_for, seconds, **options)
        before = _skipped_seconds
        with _trial.wait():
            if _is_skipping() and seconds is not None:
                return _skip(max(seconds - (_skipped_seconds - before), 0))
            return wait(waited_for, seconds, **options)

    return hooked


class _Selector(selectors.DefaultSelector):
    def select(self, timeout=None):
        if timeout and _is_skipping():
            _skip(timeout)
            timeout = 0
        return super().select(timeout)


def _install_hooks():
    socket_link.wait_for_socket = _hooked(socket_link.wait_for_socket)
    threads._block = _hooked(threads._block)
    monotonic, clock_gettime = time.monotonic, time.clock_gettime
    time.monotonic = lambda: monotonic() + _skipped_seconds
    time.clock_gettime = lambda clock: clock_gettime(clock) + _skipped_seconds
    sockets.SETTINGS = sockets.SETTINGS._replace(ping_interval_ms=0, ping_timeout_ms=4000 * FOREVER)
    async_sockets.CONNECT_TIMEOUT_SECONDS = FOREVER
    liveness.PROBE_INTERVAL_SECONDS = key_watcher.PROBE_INTERVAL_SECONDS = FOREVER
    currency.READ_INTERVAL_SECONDS = FOREVER
    upkeep._MAX_PATIENCE_SECONDS = retry._POLL_SECONDS = FOREVER
    sockets.SocketGrpc.__init__.__defaults__ = (4 * FOREVER,)
    sockets.SocketGrpc.__init__.__kwdefaults__["settings"] = sockets.SETTINGS
    signal.signal(signal.SIGINT, signal.default_int_handler)  # a background job inherits it as ignored
    faulthandler.register(signal.SIGALRM, chain=True)  # shows where it hangs, and ends the process
    warnings.filterwarnings("ignore", ".*use of fork", DeprecationWarning)


def _unblock_quiet_waits():
    while True:
        time.sleep(_QUIET_SECONDS / 5)
        with _unblocking:
            trial = _trial
            since = trial and trial.call.unblock and trial.waiting_since
            is_closing = trial and trial.was_injected and trial.injection == "close-object"
            if since and time.perf_counter() > since + _QUIET_SECONDS and not is_closing:
                trial.waiting_since = time.perf_counter()
                trial.unblock()


def _at_every_wait(world, kind, call, injection):
    """Returns the number of waits at which it was injected."""
    for target in itertools.count(1):
        signal.alarm(2 * int(PATIENCE_SECONDS))
        print(f"{call}, {injection} at wait {target}", file=sys.stderr, flush=True)
        trial = Trial(world, kind, call, injection, target)
        if trial.is_blocking:
            threads.Threads().run(trial.run())
        else:
            with asyncio.Runner(loop_factory=lambda: asyncio.SelectorEventLoop(_Selector())) as runner:
                runner.run(trial.run())
        signal.alarm(0)
        if not trial.was_injected:
            return target - 1
    return None


def main(address):
    other = Client(address, timeout=100 * FOREVER)
    _install_hooks()
    for name in "ab":
        other.put(f"listed/{name}", "1")
    threading.Thread(target=_unblock_quiet_waits, daemon=True).start()
    with Relay(address) as relay:
        for line in sys.stdin:
            print(_at_every_wait((relay, other), *line.split()), flush=True)


if __name__ == "__main__":
    main(sys.argv[1])
