"""The basis of all simulated clients: requests, streams, timeouts and tokens.

Each client is a coroutine that is resumed by virtual time and by answers. Serialized requests go through
the members' API. An answer is processed in a separate event, outside the server's call stack. After a
timeout or a lost connection, the outcome of a request is unknown.
"""

from __future__ import annotations

from collections import deque
from functools import partial
from typing import TYPE_CHECKING, Any, NamedTuple

from miniraft.api.operations import OPERATIONS
from miniraft.common.tasks import InlineFuture, InlineTask, Signal
from miniraft.errors import AuthRevisionOld, Code, EtcdError, InvalidAuthToken, KnownError, UserNameEmpty
from miniraft.pb.rpc_pb2 import AuthenticateRequest
from miniraft.sim.clients.credentials import SimStreamCall, SimUnaryCall
from miniraft.sim.world import Observer, must_not_fail

if TYPE_CHECKING:
    from collections.abc import Callable, Coroutine, Mapping
    from random import Random

    from google.protobuf.message import Message

    from miniraft.api.context import Context
    from miniraft.sim.checkers.answers import AnswerChecker
    from miniraft.sim.cluster.server import SimServer
    from miniraft.sim.world import World

PASSWORD = "simulated"  # noqa: S105 (shared by all users)
_LONG_TIMEOUT_US = 60_000_000
_RETRY_US = 100_000  # delay until a request to a server that is down fails
_UNARY = {operation.request: operation for operation in OPERATIONS if operation.is_unary}
_STREAMS = {operation.path: operation.response for operation in OPERATIONS if not operation.is_unary}
# These require a new token. They are matched by message, because locks and watches wrap their errors.
TOKEN_ERROR_MESSAGES = [error.message for error in (AuthRevisionOld, InvalidAuthToken, UserNameEmpty)]


class _ConnectionLost(KnownError):
    code = Code.UNAVAILABLE
    message = "the connection was lost, or the client gave up"


class Answer(NamedTuple):
    """The result of a request: a response or an error."""

    response: Any
    error: EtcdError | None
    server: SimServer
    applied_index: int = 0  # the server's


class Clients(Observer):
    """The state and operations that all clients of a run share."""

    def __init__(self, world: World, random: Random, checker: AnswerChecker) -> None:
        self.is_stopping = False  # makes the clients leave their loops
        self.world = world
        self.random = random
        self.checker = checker
        self._waiting: dict[InlineFuture[Answer], SimServer] = {}
        self._streams: dict[Stream, None] = {}
        self._tokens: dict[str, bytes] = {}  # by user

    def start(self, work: Coroutine[InlineFuture[Any], None, Any]) -> None:
        """Starts a client's coroutine. If it raises, the run fails."""
        InlineTask(work, must_not_fail)

    async def pause(self, shortest_us: int, longest_us: int) -> bool:
        """Sleeps for a random time. Returns whether the client should continue its loop."""
        future: InlineFuture[None] = InlineFuture()
        delay_us = self.random.randint(shortest_us, longest_us)
        self.world.scheduler.after(delay_us, partial(future.resolve, None))
        await future
        return not self.is_stopping

    async def ask(
        self,
        request: Message,
        server: SimServer | None = None,
        *,
        user: str = "root",
        expected_error: str = "",
        timeout_us: int = 0,
        login_server: SimServer | None = None,
    ) -> Answer:
        """Sends a request to `server`, by default a random one, and returns the answer.

        `expected_error`: the error message, if the request is invalid. `timeout_us`: 0 for a random
        timeout. `login_server`: where to replace a refused token; by default at a random server.
        """
        if server is None:
            server = self.random.choice(self.world.servers)
        future: InlineFuture[Answer] = InlineFuture()
        self._waiting[future] = server
        calls: list[SimUnaryCall] = []
        metadata = self.metadata(user)
        process = server.process
        operation = _UNARY[type(request)]
        invocation = self.checker.invoked(request, server, self.known_as(user), expected_error)
        certified = self._certified(user)

        def call(api: Context) -> None:
            calls.append(
                SimUnaryCall(api, operation.path, invocation.data, answered, metadata, certified=certified)
            )

        def answered(data: bytes, error: EtcdError | None) -> None:
            self.world.scheduler.after(0, partial(end, data, error, server.applied_index))

        def end(data: bytes, error: EtcdError | None, applied_index: int) -> None:
            if not future.is_done:  # otherwise the client has given up
                response = operation.response.FromString(data) if error is None else None
                self.checker.answered(invocation, response, error, applied_index)
                self._end(future, Answer(response, error, server, applied_index))

        def give_up() -> None:
            if not future.is_done:
                self._end(future, Answer(None, _ConnectionLost(), server))
                if calls and process is not None:
                    process.run(calls[0].cancel)

        is_serving = server.ask(call, partial(self.world.scheduler.after, 0, give_up))
        self.world.scheduler.after(
            (timeout_us or self._random_timeout_us()) if is_serving else _RETRY_US, give_up
        )
        answer = await future
        if answer.error is not None and answer.error.message in TOKEN_ERROR_MESSAGES:
            await self.log_in(user, login_server)
        return answer

    def _end(self, future: InlineFuture[Answer], answer: Answer) -> None:
        self._waiting.pop(future, None)
        future.resolve(answer)

    def _random_timeout_us(self) -> int:
        if self.random.random() < self.world.options.patient_share:
            return _LONG_TIMEOUT_US
        return int(self.random.expovariate(1 / self.world.options.timeout_us))

    def open(self, path: str, server: SimServer, max_unread: int = 1, *, user: str = "root") -> Stream:
        """Opens a stream of the RPC `path` at a server. `max_unread` responses may arrive before a `read`."""
        stream = Stream(self.world, path, server, (self.metadata(user), self._certified(user)), max_unread)
        self._streams[stream] = None
        return stream

    # Users ------------------------------------------------------------------------------------
    def metadata(self, user: str) -> Mapping[bytes, bytes]:
        """Returns the gRPC metadata for a call by this user."""
        token = self._tokens.get(user)
        return {} if token is None else {b"token": token}

    def known_as(self, user: str) -> str:
        """Returns `user` if it has a token or a certificate to authenticate with, else "" (anonymous)."""
        return user if user in self._tokens else self._certified(user)

    def _certified(self, user: str) -> str:
        return user if user in self.world.options.certified else ""

    async def log_in(self, user: str, server: SimServer | None = None) -> None:
        """Discards a user's token and tries once to get a new one."""
        self._tokens.pop(user, None)
        if user and not self._certified(user):
            answer = await self.ask(AuthenticateRequest(name=user, password=PASSWORD), server, user="")
            if answer.error is None:
                self._tokens[user] = answer.response.token.encode()

    # Observer ---------------------------------------------------------------------------------
    def crashed(self, server: SimServer) -> None:
        """Fails the clients' pending requests to a crashed server, and closes their streams to it."""
        for future in [waiting for waiting, asked in self._waiting.items() if asked is server]:
            self._end(future, Answer(None, _ConnectionLost(), server))
        self._streams = {stream: None for stream in self._streams if not stream.is_closed}
        for stream in [stream for stream in self._streams if stream.server is server]:
            stream.close()


class Stream:
    """The client's side of a stream. Unread responses are lost when it is closed."""

    def __init__(
        self,
        world: World,
        path: str,
        server: SimServer,
        proof: tuple[Mapping[bytes, bytes], str],
        max_unread: int,
    ) -> None:
        """Starts the call at the server.

        `proof` is the gRPC metadata and the user in the client's certificate. `max_unread` is the number of
        responses that may arrive before `read` is called.
        """
        metadata, certified = proof
        self.server = server
        self.is_closed = False
        self._scheduler = world.scheduler
        self._response = _STREAMS[path]
        self._process = server.process
        self._call: SimStreamCall | None = None
        self._unread: deque[bytes] = deque()
        self._changed = Signal()

        def call(api: Context) -> None:
            ended: Callable[[EtcdError | None], None] = lambda _: self.close()  # noqa: E731
            self._call = SimStreamCall(
                api, path, self._responded, ended, metadata, max_unread=max_unread, certified=certified
            )

        if not server.ask(call, self.close):
            self.is_closed = True

    def send(self, request: Message) -> None:
        """Sends a request, unless the stream is closed."""

        def send() -> None:
            if self._call is not None and not self.is_closed:
                self._call.add_request(request.SerializeToString())

        if self._process is not None:
            self._process.run(send)

    async def read(self) -> Any:
        """Returns the next response, or None once the stream is closed."""
        while not self._unread and not self.is_closed:
            await self._changed.wait()
        if self.is_closed:
            return None
        data = self._unread.popleft()
        if self._call is not None and self._process is not None:
            self._process.run(self._call.read)
        return self._response.FromString(data)

    def close(self) -> None:
        """Closes the stream and cancels the call at the server."""
        if not self.is_closed:
            self.is_closed = True
            self._wake_reader()
            if self._call is not None and self._process is not None:
                self._process.run(self._call.cancel)

    def _responded(self, data: bytes) -> None:
        self._unread.append(data)
        if len(self._unread) == 1:
            self._wake_reader()

    def _wake_reader(self) -> None:
        self._scheduler.after(0, self._changed.set)
