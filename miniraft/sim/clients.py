"""Clients: each asks a server, waits, thinks, asks another. When in doubt it does not know.

What a client does is a coroutine; virtual time and the servers' answers carry it on. Requests go as
bytes through the members' API. An answer is looked at in the next moment, not inside the server.
"""

from __future__ import annotations

from collections import deque
from functools import partial
from typing import TYPE_CHECKING, Any, NamedTuple

from miniraft.api.direct import DirectStreamCall, DirectUnaryCall
from miniraft.api.operations import OPERATIONS
from miniraft.errors import (
    AuthRevisionOld,
    Code,
    EtcdError,
    InvalidAuthToken,
    KnownError,
    UserNameEmpty,
)
from miniraft.pb.rpc_pb2 import AuthenticateRequest
from miniraft.sim.world import Observer, must_not_fail
from miniraft.tasks import Future, Signal, Task

if TYPE_CHECKING:
    from collections.abc import Callable, Coroutine, Mapping
    from random import Random

    from google.protobuf.message import Message

    from miniraft.api.context import Context
    from miniraft.sim.answers import AnswerChecker
    from miniraft.sim.server import SimServer
    from miniraft.sim.world import World

PASSWORD = "simulated"  # noqa: S105 (everybody's)
_MEAN_PATIENCE_US = 1_500_000  # of a client with one request
_STUBBORN_SHARE = 0.1  # of requests, whose client waits for the server's answer whatever it takes
_STUBBORN_PATIENCE_US = 60_000_000
_RETRY_US = 100_000  # after a server that is down
_UNARY = {operation.request: operation for operation in OPERATIONS if operation.is_unary}
_STREAMS = {operation.path: operation.response for operation in OPERATIONS if not operation.is_unary}
# Who is told one of these has to log in again.
WITHOUT_TOKEN = [error.message for error in (AuthRevisionOld, InvalidAuthToken, UserNameEmpty)]


class _ConnectionLost(KnownError):
    code = Code.UNAVAILABLE
    message = "the connection was lost, or the client gave up"


class Answer(NamedTuple):
    """How a request ended: with a response, or an error."""

    response: Any
    error: EtcdError | None
    server: SimServer
    applied_index: int = 0  # the server's


class Clients(Observer):
    """What all clients of a run have in common."""

    def __init__(self, world: World, random: Random, checker: AnswerChecker) -> None:
        self.is_over = False  # whoever does something again and again comes to an end
        self.world = world
        self.random = random
        self.checker = checker
        self._waiting: dict[Future[Answer], SimServer] = {}
        self._streams: dict[Stream, None] = {}
        self._tokens: dict[str, bytes] = {}  # by user

    def start(self, work: Coroutine[Future[Any], None, Any]) -> None:
        """Somebody begins to do something."""
        Task(work, must_not_fail)

    async def pause(self, shortest_us: int, longest_us: int) -> bool:
        """Waits a while; returns whether to go on with what is done again and again."""
        future: Future[None] = Future()
        delay_us = self.random.randint(shortest_us, longest_us)
        self.world.scheduler.after(delay_us, partial(future.resolve, None))
        await future
        return not self.is_over

    async def ask(
        self,
        request: Message,
        server: SimServer | None = None,
        *,
        user: str = "root",
        refusal: str = "",
        patience_us: int = 0,
    ) -> Answer:
        """Asks a server, any unless one is given, and returns how that ended.

        `refusal`: what the request is always told. `patience_us` 0: as clients have it.
        """
        if server is None:
            server = self.random.choice(self.world.servers)
        future: Future[Answer] = Future()
        self._waiting[future] = server
        calls: list[DirectUnaryCall] = []
        metadata, process, operation = self.metadata(user), server.process, _UNARY[type(request)]
        question = self.checker.asked(request, server, user if metadata else "", refusal)

        def call(api: Context) -> None:
            calls.append(DirectUnaryCall(api, operation.path, question.data, answered, metadata))

        def answered(data: bytes, error: EtcdError | None) -> None:
            self.world.scheduler.after(0, partial(end, data, error, server.applied_index))

        def end(data: bytes, error: EtcdError | None, applied_index: int) -> None:
            if not future.is_done:  # or nobody waits for it any more
                response = operation.response.FromString(data) if error is None else None
                self.checker.answered(question, response, error, applied_index)
                self._end(future, Answer(response, error, server, applied_index))

        def give_up() -> None:
            if not future.is_done:
                self._end(future, Answer(None, _ConnectionLost(), server))
                if calls and process is not None:
                    process.run(calls[0].cancel)

        is_there = server.ask(call)
        self.world.scheduler.after((patience_us or self._patience()) if is_there else _RETRY_US, give_up)
        answer = await future
        if answer.error is not None and answer.error.message in WITHOUT_TOKEN:
            await self.log_in(user)
        return answer

    def _end(self, future: Future[Answer], answer: Answer) -> None:
        self._waiting.pop(future, None)
        future.resolve(answer)

    def _patience(self) -> int:
        if self.random.random() < _STUBBORN_SHARE:
            return _STUBBORN_PATIENCE_US
        return int(self.random.expovariate(1 / _MEAN_PATIENCE_US))

    def open(self, path: str, server: SimServer, max_unread: int = 1) -> Stream:
        """Opens a stream, for root."""
        stream = Stream(self.world, path, server, self.metadata("root"), max_unread)
        self._streams[stream] = None
        return stream

    # Users ------------------------------------------------------------------------------------
    def metadata(self, user: str) -> Mapping[bytes, bytes]:
        """Returns what a call of this user comes with."""
        token = self._tokens.get(user)
        return {} if token is None else {b"token": token}

    async def log_in(self, user: str) -> None:
        """Gets a new token for a user, if one can be had now."""
        self._tokens.pop(user, None)
        if user:
            answer = await self.ask(AuthenticateRequest(name=user, password=PASSWORD), user="")
            if answer.error is None:
                self._tokens[user] = answer.response.token.encode()

    # Observer ---------------------------------------------------------------------------------
    def crashed(self, server: SimServer) -> None:
        """The connections to this server break."""
        for future in [waiting for waiting, asked in self._waiting.items() if asked is server]:
            self._end(future, Answer(None, _ConnectionLost(), server))
        self._streams = {stream: None for stream in self._streams if not stream.is_over}
        for stream in [stream for stream in self._streams if stream.server is server]:
            stream.close()


class Stream:
    """A stream as its client has it. What has not been read when it ends is lost."""

    def __init__(
        self, world: World, path: str, server: SimServer, metadata: Mapping[bytes, bytes], max_unread: int
    ) -> None:
        """`max_unread`: the number of responses that may arrive before `read` is called."""
        self.server = server
        self.is_over = False
        self._scheduler = world.scheduler
        self._response = _STREAMS[path]
        self._process = server.process
        self._call: DirectStreamCall | None = None
        self._unread: deque[bytes] = deque()
        self._news = Signal()

        def call(api: Context) -> None:
            ended: Callable[[EtcdError | None], None] = lambda _: self.close()  # noqa: E731
            self._call = DirectStreamCall(api, path, self._responded, ended, metadata, max_unread=max_unread)

        if not server.ask(call):
            self.is_over = True

    def send(self, request: Message) -> None:
        """Sends a request, if the server is still there."""

        def send() -> None:
            if self._call is not None and not self.is_over:
                self._call.add_request(request.SerializeToString())

        if self._process is not None:
            self._process.run(send)

    async def read(self) -> Any:
        """Returns the next response, or None when the stream is over."""
        while not self._unread and not self.is_over:
            await self._news.wait()
        if self.is_over:
            return None
        data = self._unread.popleft()
        if self._call is not None and self._process is not None:
            self._process.run(self._call.read)
        return self._response.FromString(data)

    def close(self) -> None:
        """The client has seen enough, or the connection breaks."""
        if not self.is_over:
            self.is_over = True
            self._tell()
            if self._call is not None and self._process is not None:
                self._process.run(self._call.cancel)

    def _responded(self, data: bytes) -> None:
        self._unread.append(data)
        if len(self._unread) == 1:
            self._tell()

    def _tell(self) -> None:
        self._scheduler.after(0, self._news.set)
