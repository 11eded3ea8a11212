"""Declarations of RPCs.

The request and response types are defined in proto/. The declaration adds the JSON path, authorization, the
cost against the quota, and the implementation. Everything else is derived from these: dispatch by gRPC and
JSON, the order of checks, authorization when the request is applied, the quota and counters.

    @replicated("/etcdserverpb.KV/Put", RequestKind.PUT, json="kv/put", ...)
    def put(state: StateMachine, request: PutRequest) -> PutResult:
        '''Puts a key.'''                           runs on every member, when the entry is applied

    @unary("/etcdserverpb.KV/Range", json="kv/range")
    async def range_(call: Call, request: RangeRequest) -> bytes:
        '''Reads keys.'''                           runs on the member that received the request

    @stream("/etcdserverpb.Watch/Watch", json="watch")
    async def watch(call: StreamCall) -> None: ...
"""

from __future__ import annotations

from dataclasses import dataclass, replace
from typing import TYPE_CHECKING, Any

from google.protobuf.message_factory import GetMessageClass

from miniraft.member.commands import Command, Request, Result, root_only
from miniraft.pb import rpc_pb2

if TYPE_CHECKING:
    from collections.abc import Callable, Coroutine

    from google.protobuf.message import Message

    from miniraft.api.call import Call, StreamCall
    from miniraft.member.apply import StateMachine
    from miniraft.member.auth.authorization import Authorization
    from miniraft.member.auth.users import AuthenticatedUser
    from miniraft.member.commands import CommandKind
    from miniraft.storage.steps import Steps

    Answer = bytes | list[bytes] | Message  # a response: serialized, serialized in pieces, or as a message
    Serve = Callable[[Call, Request], Coroutine[Any, None, Answer]]
    ServeStream = Callable[[StreamCall], Coroutine[Any, None, None]]
    ServeEither = Callable[..., Coroutine[Any, None, Answer | None]]
    # Fast path, called with the serialized request: returns the response, or None if the request has to be
    # decoded and served normally.
    Quick = Callable[[Call, bytes], bytes | None]


@dataclass(frozen=True, slots=True)
class Operation:
    """One RPC."""

    path: str  # "/package.Service/Method"
    request: type[Message]
    response: type[Message]
    serve: ServeEither  # a Serve if `is_unary`, else a ServeStream
    json: tuple[str, ...] = ()  # its paths after "/v3/"; empty: not available by JSON
    many_requests: bool = False
    many_responses: bool = False
    on_learner: bool = False  # also served by learners
    before_ready: bool = False  # also served by a member that has not caught up with a leader since its start
    is_long: bool = False  # may take arbitrarily long: a server that stops does not wait for it
    is_finite: bool = False  # although long, it ends by itself: it needs no connection that may stay
    is_urgent: bool = False  # does not queue behind the other calls of its connection
    command: Command | None = None  # applied by every member, if the operation is replicated
    quick: Quick | None = None  # tried before `serve`

    @property
    def is_unary(self) -> bool:
        """Whether the RPC has exactly one request and one response."""
        return not (self.many_requests or self.many_responses)

    @property
    def service(self) -> str:
        """Returns the full name of the gRPC service."""
        return self.path[1:].rpartition("/")[0]

    @property
    def method(self) -> str:
        """Returns the name of the method."""
        return self.path.rpartition("/")[2]


def _declared(path: str, serve: ServeEither, json: str | tuple[str, ...], **more: Any) -> Operation:
    """Returns the operation for an RPC defined in proto/. Raises KeyError if there is no such RPC."""
    service, _, method = path[1:].rpartition("/")
    rpc: Any = rpc_pb2.DESCRIPTOR.pool.FindServiceByName(service).methods_by_name[method]
    return Operation(
        path,
        GetMessageClass(rpc.input_type),
        GetMessageClass(rpc.output_type),
        serve,
        (json,) if isinstance(json, str) else json,
        many_requests=rpc.client_streaming,
        many_responses=rpc.server_streaming,
        **more,
    )


def unary(
    path: str,
    *,
    json: str | tuple[str, ...] = (),
    on_learner: bool = False,
    before_ready: bool = False,
    is_long: bool = False,
    quick: Quick | None = None,
) -> Callable[[Serve[Request]], Operation]:
    """Declares a unary RPC. The function runs only on the member that receives the request.

    `json` is its gateway path after /v3/. `quick` is a fast path that gets the undecoded request, and returns
    the response or None. The flags allow it on a learner, before the member has caught up, and to take
    arbitrarily long.
    """
    return lambda serve: _declared(
        path, serve, json, on_learner=on_learner, before_ready=before_ready, is_long=is_long, quick=quick
    )


def stream(
    path: str,
    *,
    json: str | tuple[str, ...] = (),
    on_learner: bool = False,
    before_ready: bool = False,
    is_finite: bool = False,
) -> Callable[[ServeStream], Operation]:
    """Declares an RPC that streams its responses, and possibly its requests.

    `json` is its gateway path after /v3/. `on_learner` and `before_ready` allow it on a learner, and before
    the member has caught up. `is_finite`: it ends by itself, unlike a watch.
    """
    return lambda serve: _declared(
        path, serve, json, on_learner=on_learner, before_ready=before_ready, is_long=True, is_finite=is_finite
    )


def replicated(
    path: str,
    kind: CommandKind[Request, Result],
    *,
    json: str | tuple[str, ...] = (),
    check: Callable[[Request], None] | None = None,
    cost: Callable[[Request], int] | None = None,
    authorize: Callable[[Authorization, AuthenticatedUser, Request], None] | None = root_only,
    is_refused_when_corrupt: bool = False,
    answer: Callable[[bytes, Result], bytes] | None = None,
    serve: Serve[Request] | None = None,
) -> Callable[[Callable[[StateMachine, Request], Result | Steps[Result]]], Operation]:
    """Declares an RPC that is replicated through the log. The function applies its entry: see `Command`.

    `check` validates the request before it is proposed. `answer` builds the response from the encoded header
    and the function's result; None: the response is only the header. `serve` replaces these steps for
    operations that need other ones.
    `json` is the gateway path after /v3/. `cost` returns the request's bytes for the quota. `authorize`
    checks the caller before the entry is proposed, and again when it is applied; None: no such checks.
    """

    async def propose(call: Call, message: Request) -> bytes:
        if check is not None:
            check(message)
        if cost is not None:
            await call.require_space(kind, message)
        if authorize is root_only:  # which ignores the auth revision: the token must be valid now
            await call.service.read_index()
        result = await call.propose(kind, call.raw)
        header = call.header_field(getattr(result, "revision", None))
        return header if answer is None else answer(header, result)

    def declare(apply: Callable[[StateMachine, Request], Result | Steps[Result]]) -> Operation:
        operation = _declared(path, serve or propose, json)
        request = operation.request
        name = request.DESCRIPTOR.name.removesuffix("Request")
        command = Command(kind, name, request, apply, authorize, cost, is_refused_when_corrupt)
        return replace(operation, command=command)

    return declare
