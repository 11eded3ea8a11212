"""One real member in virtual time, behind a transport that records, delays, fails or changes messages."""

import asyncio
import inspect
import math
from typing import Any, NamedTuple

from miniraft.client import AsyncClient, rpcs
from miniraft.client import messages as pb
from miniraft.client.transport.interfaces import PoolingTransport, RpcFailure
from miniraft.errors import Code
from miniraft.testing import simulate

ALL = "all RPCs without a hook of their own"
DROP = "a hook's result: a stream's response is not delivered"
REFUSED = RpcFailure(Code.UNAVAILABLE, "Connection refused", sent=False)
BROKEN = RpcFailure(Code.UNAVAILABLE, "Socket closed")
_RPCS = {rpc.path: rpc for rpc in vars(rpcs).values() if isinstance(rpc, rpcs.Rpc)}


def tapped(test):
    """Runs an async test, which may ask for `tap`, a `client` behind it, and an `operator` that is not."""
    parameters = inspect.signature(test).parameters
    own = parameters.keys() & {"client", "tap", "operator"}

    def run(**arguments):
        async def program(cluster):
            cluster.heal()
            asyncio.get_running_loop().set_exception_handler(lambda _, context: crashes.append(context))
            tap = Tap(cluster.client())
            async with tap.client() as client, cluster.client(timeout=60) as operator:
                await operator.get("ready")
                offered = {"client": client, "tap": tap, "operator": operator}
                await test(**{name: offered[name] for name in own}, **arguments)

        crashes = []
        simulate(program, runs=1, nodes=1)
        assert not crashes

    run.__name__, run.__doc__ = test.__name__, test.__doc__
    run.__signature__ = inspect.Signature([parameters[name] for name in parameters if name not in own])
    return run


def now():
    return asyncio.get_running_loop().time()


async def pending(work, seconds=1):
    """Starts a task, and returns it after checking that it waits."""
    task = asyncio.ensure_future(work)
    await asyncio.sleep(seconds)
    assert not task.done()
    return task


def background_tasks():
    return [task for task in asyncio.all_tasks() if task.get_name().startswith("etcd ")]


# Hooks --------------------------------------------------------------------------------------
async def hang(_):
    await asyncio.Event().wait()


def delay(seconds):
    return lambda _: asyncio.sleep(seconds)


def fail(error, when=lambda _: True):
    async def hook(message):
        if when(message):
            raise RpcFailure(error.code, error.message, sent=getattr(error, "sent", True))

    return hook


def change(**fields):
    async def hook(message):
        message.MergeFrom(type(message)(**fields))

    return hook


def once(hook):
    hooks = iter([hook])

    def first_time_only(message):
        return next(hooks, _do_nothing)(message)

    return first_time_only


async def _do_nothing(_):
    pass


class Request(NamedTuple):
    at: float
    rpc: rpcs.Rpc
    message: Any


class Tap(PoolingTransport):
    """`on_request` and `on_response` map an RPC to a hook, which is awaited with each decoded message.

    A hook may wait, raise RpcFailure or change the message. It answers a request by returning a response.
    """

    def __init__(self, direct):
        self.on_request, self.on_response = {}, {}
        self.requests = []
        self.reconnections = 0
        self._streams = []
        self._direct = direct._connection
        self.close = self._direct.transport.close

    def client(self, **options):
        direct = self._direct
        return AsyncClient(direct.endpoints.addresses, transport=self, runtime=direct.runtime, **options)

    def sent(self, *wanted):
        return [request for request in self.requests if request.rpc in wanted]

    def streams(self, rpc):
        return [stream for stream in self._streams if stream.rpc == rpc]

    def open_streams(self, rpc=None):
        return [stream for stream in self._streams if stream.is_open and rpc in (None, stream.rpc)]

    def break_streams(self, rpc=None, failure=BROKEN):
        """With a `failure` of None, the member ends them without an error."""
        for stream in self.open_streams(rpc):
            stream.end(failure)

    def heal(self):
        self.on_request.clear()
        self.on_response.clear()

    # Transport ------------------------------------------------------------------------------
    async def call(self, endpoint, path, request, metadata, timeout):
        rpc = _RPCS[path]
        try:
            async with asyncio.timeout(timeout):
                response = await _apply(self.on_request, rpc, self.record(rpc, request))
                if response is None:
                    answer = await self._direct.transport.call(endpoint, path, request, metadata, math.inf)
                    response = rpc.answer().FromString(answer)
                    await _apply(self.on_response, rpc, response)
        except TimeoutError:
            raise RpcFailure(Code.DEADLINE_EXCEEDED, "Deadline Exceeded") from None
        return response.SerializeToString()

    def open(self, endpoint, path, metadata):
        inner = self._direct.transport.open(endpoint, path, metadata)
        self._streams.append(TappedStream(self, _RPCS[path], inner))
        return self._streams[-1]

    def reconnect(self, endpoint):
        self.reconnections += 1

    def record(self, rpc, request):
        message = getattr(pb, rpc.answer().__name__.replace("Response", "Request")).FromString(request)
        self.requests.append(Request(now(), rpc, message))
        return message


def _apply(hooks, rpc, message):
    return hooks.get(rpc, hooks.get(ALL, _do_nothing))(message)


class TappedStream:
    """Messages keep their order, so a hook that waits holds back the later ones too."""

    def __init__(self, tap, rpc, inner):
        self.rpc = rpc
        self.opened_at = now()
        self.is_open = True
        self.outcome = None  # the failure that ended it
        self._tap, self._inner = tap, inner
        self._requests, self._responses = asyncio.Queue(), asyncio.Queue()
        steps = self._pass_request, self._pass_response
        self._tasks = [asyncio.ensure_future(self._repeat(step)) for step in steps]

    async def send(self, message):
        self._requests.put_nowait(self._tap.record(self.rpc, message))

    async def finish(self):
        self._requests.put_nowait(None)

    async def receive(self, timeout):
        if self.is_open or not self._responses.empty():
            async with asyncio.timeout(timeout):
                if (response := await self._responses.get()) is not None:
                    return response.SerializeToString()
        if self.outcome:
            raise RpcFailure(self.outcome.code, self.outcome.message, sent=self.outcome.sent)
        return None

    def cancel(self):
        self.end(RpcFailure(Code.CANCELLED, "the stream was closed"))

    def end(self, failure):
        if self.is_open:
            self.is_open, self.outcome = False, failure
            self._responses.put_nowait(None)
            self._inner.cancel()
            for task in self._tasks:
                task.cancel()

    async def _repeat(self, step):
        try:
            while self.is_open:
                await step()
        except RpcFailure as failure:
            self.end(failure)

    async def _pass_request(self):
        if (request := await self._requests.get()) is None:
            await self._inner.finish()
        elif (response := await _apply(self._tap.on_request, self.rpc, request)) is not None:
            self._responses.put_nowait(response)
        else:
            await self._inner.send(request.SerializeToString())

    async def _pass_response(self):
        if (message := await self._inner.receive(None)) is None:
            self.end(None)
            return
        response = self.rpc.answer().FromString(message)
        if await _apply(self._tap.on_response, self.rpc, response) is not DROP:
            self._responses.put_nowait(response)
