"""What unary and streaming calls share: what operations may ask of them, and their life cycle."""

from __future__ import annotations

import contextlib
import logging
from typing import TYPE_CHECKING, Final

from google.protobuf.message import DecodeError

from miniraft.api.admission.memory import CALL_BYTES
from miniraft.api.admission.windows import PUT_BYTES, write_cost
from miniraft.api.callers import common_name, token_of
from miniraft.api.responses.memory import Holder, ResponseMemoryExhausted
from miniraft.common.tasks import Cancelled, Task
from miniraft.errors import (
    OUT_OF_SPACE,
    Code,
    DeadlineExceeded,
    EtcdError,
    InvalidClientApiVersion,
    KnownError,
    LearnerUnsupported,
    NoLeader,
    NoSpace,
    ServerStopped,
)
from miniraft.http.grpc import parse_timeout_ms
from miniraft.member.auth.users import ANONYMOUS, AuthenticatedUser
from miniraft.member.commands import Request, RequestKind, Result
from miniraft.member.maintenance.alarms import NOSPACE, alarm_request
from miniraft.pb.log_pb2 import ProposalHeader

if TYPE_CHECKING:
    from collections.abc import Callable

    from miniraft.api.admission.memory import Upload
    from miniraft.api.admission.windows import Window
    from miniraft.api.call.route import Route
    from miniraft.api.context import Context, Endpoint
    from miniraft.member.commands import CommandKind
    from miniraft.member.service import Service
    from miniraft.pb.rpc_pb2 import ResponseHeader

_log = logging.getLogger("miniraft.api")

OK: Final = Code.OK  # in Python 3.11, accessing the enum member takes ten times as long


class ClientGone(KnownError):
    """Ends a call whose client has disconnected. It is counted, but no response is sent."""

    code = Code.CANCELLED
    message = "the client has disconnected"


class Call(Holder):
    """One call, as passed to its operation. Subclasses connect it to a transport.

    Invariants: a call is answered exactly once, unless its client has disconnected; `task` is None unless
    the call is waiting.
    """

    # Set by the subclass
    route: Route
    timeout: bytes | None  # the grpc-timeout header, not parsed

    raw = b""  # the serialized request
    user = ""  # of a watch stream, whose token may expire while it runs
    began = 0.0  # by `Context.seconds`; set by `admit`
    # Only used by calls that wait
    task: Task | None = None
    end_reason: EtcdError | None = None  # set by `end`
    deadline: dict[Call, None] | None = None  # the calls that share this call's timer: see `Deadlines`
    window: Window | None = None  # in which it has work in progress, until the event that it waits for
    window_cost = 0
    steps_done = 0  # of a long operation
    upload: Upload | None = None  # only used by calls with large requests: see `admission/memory.py`
    # Only used by calls with large responses: see `responses/memory.py`
    is_read = False  # set by an operation that changes nothing: its response may be dropped and built again
    is_repeated = False  # served again after waiting for memory; its first read index is still valid

    # For operations ---------------------------------------------------------------------------
    @property
    def context(self) -> Context:
        """The state shared by all calls of this API."""
        return self.route.context

    @property
    def service(self) -> Service:
        """The member that received the call."""
        return self.route.context.service

    def header_field(self, revision: int | None = None) -> bytes:
        """Returns the encoded header field of a response, by default with the current revision."""
        context = self.route.context
        return context.headers.field(context.service.revision if revision is None else revision)

    def header(self, revision: int | None = None) -> ResponseHeader:
        """Returns the response header as a message, by default with the current revision.

        Revision 0 omits the field, as in the Cluster service.
        """
        return self.context.headers.message(self.context.service.revision if revision is None else revision)

    async def propose(
        self, kind: CommandKind[Request, Result], request: bytes, operations: int = 0
    ) -> Result:
        """Replicates a serialized request on behalf of the caller; returns the result of its command.

        `operations` is the number of operations in a transaction, for admission control. Raises what
        `Service.propose` fails with. As in etcd, NoSpace is raised once the alarm is active.
        """
        route = self.route
        service, window = route.context.service, route.writes
        cost = write_cost(len(request), operations) if operations or len(request) >= PUT_BYTES else 1
        if window.used >= window.burst_size or window.queue.length or window.timed is None or self.window:
            await self._wait_for_window(window, cost)
        else:  # the fast path of `_wait_for_window`
            window.used += cost
            self.window, self.window_cost = window, cost
        header = await self.proposal_header() if service.authorization.enabled else b""
        proposed = service.propose(kind, request, header)
        try:
            return await proposed
        except Cancelled:
            service.member.requests.writes.withdraw(proposed)
            raise
        except NoSpace:
            if not service.member.alarms.has(NOSPACE):
                await self._raise_alarm()
            raise

    async def require_space(self, cost: Callable[[Request], int], request: Request) -> None:
        """Checks that the request fits the quota; if not, sets the NOSPACE alarm and raises NoSpace.

        If only this member's disk is full, raises RESOURCE_EXHAUSTED without an alarm. `cost` returns the
        request's size for the quota, and is called only near the quota.
        """
        service = self.route.context.service
        if service.has_space_for(service.member.limits.max_cost_bytes):
            return
        cost_bytes = cost(request)
        if cost_bytes and not service.has_space_for(cost_bytes):
            if service.member.is_full:  # no alarm: the other members may have space
                raise EtcdError(Code.RESOURCE_EXHAUSTED, OUT_OF_SPACE + service.member.shortage)
            if not service.member.alarms.is_raised(service.member.member_id, NOSPACE):
                await self._raise_alarm()
            raise NoSpace

    async def _raise_alarm(self) -> None:
        service = self.context.service
        with contextlib.suppress(EtcdError):  # the client gets NoSpace in any case
            await service.propose(RequestKind.ALARM, alarm_request(service.member.member_id, NOSPACE))

    # Admission control ------------------------------------------------------------------------
    async def wait_to_write(self, size_bytes: int = 0) -> None:
        """Waits until admission control lets one more write of this size start. Raises TooManyRequests.

        `propose` does this itself; an operation that proposes in another way calls it just before.
        """
        await self._wait_for_window(self.route.writes, write_cost(size_bytes))

    async def wait_to_hash_password(self) -> None:
        """Waits for this call's turn to hash or check a password. Raises TooManyRequests."""
        await self._wait_for_window(self.route.scheduler.passwords, 1)

    async def _wait_for_window(self, window: Window, cost: int) -> None:
        has_turn = self.window is window  # see `_wait_behind_own_writes`
        self.leave_window()
        if not has_turn and (window.queue.length or not window.has_capacity()):
            await self.route.scheduler.wait_for_window(window, self.route.client, len(self.raw))
            self._check_deadline()
        if window.timed is None:
            window.start_timing(self)
        window.last_cost = cost
        window.used += cost
        self.window, self.window_cost = window, cost

    async def _wait_behind_own_writes(self) -> None:
        """Waits for a place in the write window if this client already has writes queued for it.

        The call then waits before its request is decoded and validated, instead of after.
        """
        route = self.route
        window = route.writes
        if route.client.flows[window.queue].lines:
            await route.scheduler.wait_for_window(window, route.client, len(self.raw))
            self._check_deadline()
            window.used += 1
            self.window, self.window_cost = window, 1

    def leave_window(self, *, is_complete: bool = False) -> None:
        """Stops counting the call as a write or password hash in progress, so that another may start.

        `is_complete`: its work has finished. Idempotent.
        """
        window = self.window
        if window is not None:
            self.window = None
            if window.timed is self:
                window.stop_timing(is_complete=is_complete)
            window.used -= self.window_cost
            if window.queue.length:
                self.route.scheduler.window_opened()

    async def _wait_to_start(self) -> None:
        """Waits in the scheduler's queue for its turn to start. Raises TooManyRequests, DeadlineExceeded."""
        route = self.route
        size_bytes = 0 if route.endpoint.is_short else len(self.raw) + CALL_BYTES  # see `_wait`
        await route.scheduler.wait_to_start(route.client, size_bytes)
        self._check_deadline()

    def _check_deadline(self) -> None:
        """Raises DeadlineExceeded if the call's timeout has passed while it was queued.

        The timer of the deadline may be late, or not have had its turn.
        """
        if self.timeout is not None:
            context = self.route.context
            if context.service.host.now_ms() - context.waiting[self] >= parse_timeout_ms(self.timeout):
                raise DeadlineExceeded

    # Implemented by transports with flow control: see `RequestMemory`
    def throttle_connection(self) -> Callable[[], None]:
        """Lets the client send only the start of each message. Returns a function to undo that."""
        return lambda: None

    def upload_granted(self) -> None:
        """Lets the client send the rest of its message."""

    def refuse_upload(self, error: EtcdError) -> None:
        """Ends a call whose message is incomplete."""

    # Response memory --------------------------------------------------------------------------
    def reserve(self, size_bytes: int) -> None:
        """Reserves memory for the response, as counted by `memory_for`. Raises ResponseMemoryExhausted.

        A unary call is then served again once there is memory, so it must not have changed anything yet.
        """
        if not self.route.context.memory.reserve(self, size_bytes):
            raise ResponseMemoryExhausted(size_bytes)

    def count_unread(self) -> None:
        self.route.endpoint.send_failures += 1

    def cut_off(self, reason: EtcdError) -> None:
        """Ends the call, and discards what has not been sent."""
        self.end(reason)

    # Authentication and authorization. While authentication is off, all checks pass. -----------
    async def caller(self) -> AuthenticatedUser:
        """Returns the user identified by the token, else by the client certificate, else ANONYMOUS.

        May wait for a token that this member does not know yet. Raises InvalidAuthToken.
        """
        service = self.route.context.service
        if not service.authorization.enabled:
            return ANONYMOUS
        token = token_of(self.route.metadata)
        if token is not None:
            return await service.credentials.identify(token)
        if service.credentials.accepts_certificates:
            certificate = self.client_certificate()
            if certificate is not None:
                return AuthenticatedUser(common_name(certificate), service.authorization.users.revision)
        return ANONYMOUS

    def client_certificate(self) -> bytes | None:
        """Returns the client's certificate (DER), if it may be used to identify the user."""
        return None

    async def proposal_header(self) -> bytes:
        """Returns the proposal header that identifies the caller at apply. Raises as `caller` does."""
        if not self.context.service.authorization.enabled:
            return b""
        caller = await self.caller()
        header = ProposalHeader(username=caller.username, auth_revision=caller.auth_revision)
        return header.SerializeToString()

    async def require_user(self) -> None:
        """Allows any authenticated user. Raises InvalidAuthToken, UserNameEmpty."""
        authorization = self.context.service.authorization
        if authorization.enabled:
            authorization.check_user(await self.caller())

    async def require_root(self) -> None:
        """Allows users with the role root. Raises InvalidAuthToken, and what `check_root` raises."""
        authorization = self.context.service.authorization
        if authorization.enabled:
            authorization.check_root(await self.caller())

    async def require_read(self, key: bytes, range_end: bytes = b"") -> None:
        """Allows users who may read the whole range. Raises InvalidAuthToken, and as `check_read` does."""
        authorization = self.context.service.authorization
        if authorization.enabled:
            authorization.check_read(await self.caller(), key, range_end)

    # Lifecycle --------------------------------------------------------------------------------
    def refuse(self, error: EtcdError) -> None:
        """Ends the call with an error."""
        raise NotImplementedError

    def admit(self) -> None:
        """Counts the call and checks, in etcd's order, whether it may start.

        Raises LearnerUnsupported, InvalidClientApiVersion, NoLeader, ServerStopped, TooManyConnections;
        INVALID_ARGUMENT for a malformed timeout.
        """
        route = self.route
        context, endpoint = route.context, route.endpoint
        endpoint.started += 1
        self.began = context.seconds()
        if self.timeout is not None:
            parse_timeout_ms(self.timeout)
        if not endpoint.operation.on_learner and context.service.member.is_learner:
            raise LearnerUnsupported
        if route.version_counts is None:
            raise InvalidClientApiVersion
        route.version_counts[not endpoint.is_unary] += 1
        if not (context.is_ready or endpoint.operation.before_ready):
            raise NoLeader
        if route.needs_leader and not context.service.member.raft.leader:
            raise NoLeader
        if endpoint.operation.is_long:
            context.admit_long(self)

    def end(self, reason: EtcdError) -> None:
        """Ends a call with an error: now if it is waiting, else as soon as it has to wait."""
        self.end_reason = reason
        if self.task is not None:
            self.task.cancel()
        elif self.upload is not None:
            self.route.scheduler.memory.release(self)

    def _wait(self, task: Task) -> None:
        """Registers a call that has to wait, and starts its deadline."""
        self.task = task
        route = self.route
        context = route.context
        context.waiting[self] = context.service.host.now_ms()
        if route.endpoint.is_short:  # a watch or lock may stay for as long as it likes
            size_bytes, memory = len(self.raw) + CALL_BYTES, route.scheduler.memory
            route.client.waiting_bytes += size_bytes
            memory.waiting_bytes += size_bytes
            if memory.waiting_bytes + memory.upload_bytes > memory.limit_bytes:
                route.scheduler.memory_is_short(self)
        if self.timeout is not None:
            self.deadline = context.deadlines.add(self, parse_timeout_ms(self.timeout))
        if self.end_reason is not None:  # `end` was called before the call had to wait
            task.cancel()

    def _stopped_waiting(self, code: Code = OK, response_bytes: int = 0) -> None:
        self.task = None
        route = self.route
        context, client = route.context, route.client
        now_ms = client.answered_ms = context.service.host.now_ms()
        waited_ms = now_ms - context.waiting.pop(self)
        if route.endpoint.is_short:
            size_bytes = len(self.raw) + CALL_BYTES
            client.waiting_bytes -= size_bytes
            route.scheduler.memory.waiting_bytes -= size_bytes
            if waited_ms >= context.slow_call_ms:
                context.log_slow_call(self, waited_ms, code, response_bytes)
        if self.deadline is not None:
            self.deadline.pop(self, None)

    def failed(self, error: BaseException) -> None:
        """Ends the call with the error that the operation raised, or with the reason passed to `end`."""
        endpoint = self.route.endpoint
        if isinstance(error, Cancelled) and self.end_reason is not None:
            error = self.end_reason
        reported = client_error(endpoint, error)
        if self.task is not None:
            self._stopped_waiting(reported.code)
        endpoint.ended(reported.code, self)
        if not isinstance(reported, ClientGone):
            self.refuse(reported)
        if self.claim is not None:
            self.context.memory.ended(self)


def parse(kind: type[Request], raw: bytes) -> Request:
    """Decodes a request. Raises EtcdError if it is malformed."""
    try:
        return kind.FromString(raw)
    except DecodeError:
        expected = kind.DESCRIPTOR.full_name
        raise EtcdError(
            Code.INTERNAL, f"grpc: error unmarshalling request: not a {expected} message"
        ) from None


class UnexpectedError(EtcdError):
    """What a client gets for a bug in the server."""

    def __init__(self) -> None:
        super().__init__(Code.UNKNOWN, "unexpected error in the server: its log has the details")


def client_error(endpoint: Endpoint, error: BaseException) -> EtcdError:
    """Returns the error to send to the client when an operation has raised `error`.

    An unexpected error, which is a bug, is logged and sent as UNKNOWN rather than INTERNAL, because some
    clients stop using a member that returns INTERNAL.
    """
    if isinstance(error, EtcdError):
        return error
    if isinstance(error, OSError):  # from the store, which logs it: the member is about to stop
        return ServerStopped()
    _log.error("unexpected error in %s", endpoint.operation.path, exc_info=error)
    return UnexpectedError()
