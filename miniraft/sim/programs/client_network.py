"""The transport that connects the real client, in a user's program, to the simulated members.

Serialized requests go through the members' API, like those of the simulator's own clients. While faults are
enabled, connections break between a request and its response, and the program is sometimes paused, as if
its machine were suspended: it neither sends nor receives, while the cluster keeps running.
"""

from __future__ import annotations

import math
from collections import deque
from functools import partial
from typing import TYPE_CHECKING, Any, Protocol, TypeVar
from urllib.parse import urlsplit

from miniraft.api.direct import DirectStreamCall, DirectUnaryCall
from miniraft.client.transport.interfaces import ConnectionFailure, RpcFailure, Transport
from miniraft.common.tasks import InlineFuture
from miniraft.errors import Code
from miniraft.sim.world import Observer, to_us

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping
    from random import Random

    from miniraft.api.context import Context
    from miniraft.client.transport.interfaces import Metadata
    from miniraft.errors import EtcdError
    from miniraft.sim.cluster.process import Process
    from miniraft.sim.cluster.server import SimServer
    from miniraft.sim.world import World

Result = TypeVar("Result")

_DELAY_US = (50, 5_000)  # between a program and all members, one way
_HOLD_US = 10_000  # until a call looks again whether a starting member serves
_LOST_SHARE = 0.02  # share of calls whose connection breaks before the response arrives
_PAUSE_RATE = 0.4  # per second
_PAUSE_US = (500_000, 20_000_000)  # many outlast a short lease; shorter ones are more frequent


class Wait(Protocol):
    """A function that awaits a simulator future, in a virtual thread or in an asyncio task."""

    async def __call__(self, future: InlineFuture[Result], /) -> Result:
        """Returns the future's result or raises its error."""


async def in_virtual_thread(future: InlineFuture[Result], /) -> Result:
    """Waits for a future in a coroutine that `VirtualThread` runs."""
    return await future


class ClientNetwork(Observer, Transport):
    """The network between one program and the members."""

    def __init__(
        self, world: World, random: Random, wait: Wait = in_virtual_thread, *, has_faults: bool = False
    ) -> None:
        self.wait = wait
        self.calls: dict[_Connection, None] = {}  # in progress
        self._world = world
        self._random = random
        self._has_faults = has_faults
        self._delay_us = random.randint(*_DELAY_US)
        self._paused_until_us = 0
        self._deferred: list[Callable[[], None]] = []  # deliveries that wait for the end of a pause
        world.observers.append(self)
        if has_faults:
            self._schedule_pause()

    async def call(
        self, endpoint: str, path: str, request: bytes, metadata: Metadata, timeout: float
    ) -> bytes:
        answer: InlineFuture[bytes] = InlineFuture()
        breaks = self._has_faults and self._random.random() < _LOST_SHARE
        connection = _Connection(self, endpoint, answer.fail)

        def answered(response: bytes, error: EtcdError | None) -> None:
            if breaks:
                connection.fail(_broken())
            elif error is not None:
                connection.fail(RpcFailure(error.code, error.message))
            else:
                self.deliver(partial(answer.resolve, response))

        headers = _headers(metadata)

        def begin(api: Context) -> DirectUnaryCall | DirectStreamCall:
            if api.endpoints[path].is_unary:
                return DirectUnaryCall(api, path, request, answered, headers)
            # On the wire, a unary call is the same as a stream with one message in each direction.
            stream = DirectStreamCall(
                api,
                path,
                lambda response: answered(response, None),
                lambda error: answered(b"", error),
                headers,
            )
            stream.add_request(request)
            stream.end_requests()
            return stream

        connection.begin(begin)
        if timeout < math.inf:
            late = ConnectionFailure(Code.DEADLINE_EXCEEDED, "Deadline Exceeded")
            self.deliver(partial(answer.fail, late), to_us(timeout))
        try:
            return await self.wait(answer)
        finally:
            connection.close()

    def open(self, endpoint: str, path: str, metadata: Metadata) -> _Stream:
        return _Stream(self, endpoint, path, _headers(metadata))

    async def close(self) -> None:
        self.heal()
        for connection in list(self.calls):
            connection.fail(RpcFailure(Code.CANCELLED, "the client was closed"))
        if self in self._world.observers:
            self._world.observers.remove(self)

    def heal(self) -> None:
        """Ends the current pause and injects no more faults."""
        self._has_faults = False
        self._paused_until_us = 0
        self._world.scheduler.after(0, self._resume)

    def deliver(self, action: Callable[[], None], delay_us: int | None = None) -> None:
        """Schedules an action after `delay_us`, or after the network's fixed delay, which keeps the order."""
        delay_us = self._delay_us if delay_us is None else delay_us
        self._world.scheduler.after(delay_us, partial(self._arrive, action))

    def server(self, endpoint: str) -> SimServer | None:
        """Returns the server whose name is the endpoint's host, or None."""
        host = urlsplit(endpoint).hostname
        servers = reversed(self._world.all_servers.values())  # the playground uses a name again
        return next((server for server in servers if server.name == host), None)

    def crashed(self, server: SimServer) -> None:
        for connection in list(self.calls):
            if connection.server is server:
                connection.fail(_broken())

    def _arrive(self, action: Callable[[], None]) -> None:
        if self._world.scheduler.now_us < self._paused_until_us:
            self._deferred.append(action)
        else:
            action()

    def _resume(self) -> None:
        if self._world.scheduler.now_us >= self._paused_until_us:
            deferred, self._deferred = self._deferred, []
            for action in deferred:
                action()

    def _schedule_pause(self) -> None:
        def pause() -> None:
            if self._has_faults:
                shortest_us, longest_us = _PAUSE_US
                duration_us = int(shortest_us * (longest_us / shortest_us) ** self._random.random())
                self._paused_until_us = max(self._paused_until_us, self._world.scheduler.now_us + duration_us)
                self._world.scheduler.after(duration_us, self._resume)
                self._world.trace.add("program", f"is paused for {duration_us / 1e6:.3f} s")
                self._schedule_pause()

        self._world.scheduler.after(int(self._random.expovariate(_PAUSE_RATE) * 1e6), pause)


class _Connection:
    """One call in progress at one member."""

    def __init__(self, network: ClientNetwork, endpoint: str, failed: Callable[[RpcFailure], None]) -> None:
        self.server = network.server(endpoint)
        self._network = network
        self._failed = failed
        self._process: Process | None = None
        self._call: Any = None
        self._held: list[Callable[[Any], None]] = []  # actions that arrived before the member served
        self._is_closed = False
        network.calls[self] = None

    def begin(self, call: Callable[[Context], DirectUnaryCall | DirectStreamCall]) -> None:
        """Starts the call at the member. Fails if the member is down, and waits if it is starting.

        `call` creates the member's side of the call from its API.
        """

        def arrive() -> None:
            server = self.server
            if self._is_closed:
                return
            if server is not None and server.process is not None and not server.is_serving:
                self._network.deliver(arrive, _HOLD_US)
            elif server is None or not server.ask(partial(self._start_call, call)):
                self.fail(ConnectionFailure(Code.UNAVAILABLE, "Connection refused", sent=False))
            else:
                self._process = server.process

        self._network.deliver(arrive)

    def _start_call(
        self, call: Callable[[Context], DirectUnaryCall | DirectStreamCall], api: Context
    ) -> None:
        self._call = call(api)
        for action in self._held:
            action(self._call)

    def at_member(self, action: Callable[[Any], None]) -> None:
        """Applies an action to the member's side of the call, after all earlier actions."""

        def arrive() -> None:
            if self._process is not None:
                self._process.run(lambda: action(self._call))
            else:
                self._held.append(action)

        self._network.deliver(arrive)

    def fail(self, failure: RpcFailure) -> None:
        """Reports a failure to the program."""
        self._network.deliver(partial(self._failed, failure))

    def close(self) -> None:
        """Cancels the call at the member."""
        if not self._is_closed:
            self._is_closed = True
            self._network.calls.pop(self, None)
            self.at_member(lambda call: call.cancel())


class _Stream:
    """A streaming call of a user's program to a simulated member: the client transport's `Stream`."""

    def __init__(
        self, network: ClientNetwork, endpoint: str, path: str, headers: Mapping[bytes, bytes]
    ) -> None:
        self._network = network
        self._received: deque[bytes | RpcFailure | None] = deque()
        self._arrival: InlineFuture[bool] = InlineFuture()
        self._connection = _Connection(network, endpoint, self._enqueue)

        def responded(response: bytes) -> None:
            network.deliver(partial(self._enqueue, response))

        def ended(error: EtcdError | None) -> None:
            if error is None:
                network.deliver(partial(self._enqueue, None))
            else:
                self._connection.fail(RpcFailure(error.code, error.message))

        self._connection.begin(lambda api: DirectStreamCall(api, path, responded, ended, headers))

    async def send(self, message: bytes) -> None:
        self._connection.at_member(lambda call: call.add_request(message))

    async def finish(self) -> None:
        self._connection.at_member(lambda call: call.end_requests())

    async def receive(self, timeout: float | None) -> bytes | None:
        while not self._received:
            arrival = self._arrival = InlineFuture()
            if timeout is not None:
                self._network.deliver(partial(arrival.resolve, False), to_us(timeout))
            if not await self._network.wait(arrival):
                raise TimeoutError
        message = self._received[0]
        if isinstance(message, bytes):
            self._received.popleft()
            self._connection.at_member(lambda call: call.read())
            return message
        if message is None:
            return None
        raise message

    def cancel(self) -> None:
        self._connection.close()
        self._enqueue(RpcFailure(Code.CANCELLED, "the stream was closed"))

    def _enqueue(self, message: bytes | RpcFailure | None) -> None:
        self._received.append(message)
        self._arrival.resolve(True)


def _headers(metadata: Metadata) -> dict[bytes, bytes]:
    return {name.encode(): value.encode() if isinstance(value, str) else value for name, value in metadata}


def _broken() -> RpcFailure:
    return ConnectionFailure(Code.UNAVAILABLE, "Socket closed")
