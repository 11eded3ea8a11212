"""Sends the viewer's requests, each to one member, with its certificates and its user's token."""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING, NamedTuple, TypeVar

from miniraft import errors
from miniraft.client import rpcs
from miniraft.client.transport.async_sockets import AsyncSocketGrpc
from miniraft.client.transport.interfaces import ConnectionFailure, RpcFailure
from miniraft.errors import Code
from miniraft.pb import observer_pb2, rpc_pb2

if TYPE_CHECKING:
    import ssl
    from collections.abc import Awaitable, Callable

    from google.protobuf.message import Message

    from miniraft.cli.options import Options
    from miniraft.client.transport.certificates import TlsFiles
    from miniraft.client.transport.interfaces import Metadata, Stream

Answer = TypeVar("Answer", bound="Message")
Result = TypeVar("Result")

OBSERVE = rpcs.Rpc("/miniraft.observer.Observer/Observe", lambda: observer_pb2.ObserveResponse)
CUT = rpcs.Rpc("/miniraft.observer.Observer/Cut", lambda: observer_pb2.CutResponse)
CALL_SECONDS = 5.0  # as etcdctl's --command-timeout
_PROBE_SECONDS = 0.5
NEEDS_LOGIN = (errors.UserNameEmpty.message, errors.InvalidAuthToken.message, errors.AuthRevisionOld.message)
_REQUIRE_LEADER = (("hasleader", "true"),)  # or the login would wait, and hold up those at other members
_NO_LEADER = "it has no leader, which a login needs; bring back its majority, or use root's certificate"


class LoginDelayed(RpcFailure):
    """A member runs and asks for a login, but cannot carry one out for now."""


class Access(NamedTuple):
    """The viewer's credentials. If a `token` is set, it is sent instead of logging in."""

    tls: TlsFiles[ssl.SSLContext]
    user: str = ""
    password: str = ""
    token: str = ""
    options: Options | None = None  # the flags and variables that it came from, if any


class Caller:
    """Sends RPCs to a given member, and logs in when needed.

    Unlike a client, it never fails over to another member, and needs no leader except to log in.
    """

    def __init__(self, access: Access) -> None:
        self.access = access
        self._transport = AsyncSocketGrpc(access.tls, is_viewer=True)
        self._token = access.token
        self._logging_in = asyncio.Lock()
        self._needs_login = bool(access.user)  # even if a certificate would name another user

    @property
    def metadata(self) -> Metadata:
        """The gRPC metadata to send with each request: the auth token, if there is one."""
        return (("token", self._token),) if self._token else ()

    async def call(
        self, url: str, rpc: rpcs.Rpc[Answer], request: Message, timeout_seconds: float = CALL_SECONDS
    ) -> Answer:
        """Sends a unary RPC to the member at `url` and returns the response. Raises RpcFailure."""
        payload = request.SerializeToString()
        answer = await self._logged_in(
            url, lambda: self._transport.call(url, rpc.path, payload, self.metadata, timeout_seconds)
        )
        return rpc.answer().FromString(answer)

    async def observe(self, url: str) -> tuple[Stream, bytes | None]:
        """Opens a member's Observe stream; returns it and its first message (None if it ended at once).

        Raises RpcFailure, TimeoutError.
        """

        async def attempt() -> tuple[Stream, bytes | None]:
            stream = self._transport.open(url, OBSERVE.path, self.metadata)
            try:
                await stream.send(b"")
                await stream.finish()
                return stream, await stream.receive(CALL_SECONDS)
            except BaseException:
                stream.cancel()
                raise

        return await self._logged_in(url, attempt)

    async def log_in(self, url: str, stale: Metadata) -> None:
        """Logs in at `url` for a new token. Raises RpcFailure.

        Does nothing if another request has already replaced `stale`, the metadata that was refused.
        """
        async with self._logging_in:
            if self.metadata != stale:
                return
            login = rpc_pb2.AuthenticateRequest(name=self.access.user, password=self.access.password)
            try:
                answer = await self._transport.call(
                    url, rpcs.AUTHENTICATE.path, login.SerializeToString(), _REQUIRE_LEADER, CALL_SECONDS
                )
                self._token = rpc_pb2.AuthenticateResponse.FromString(answer).token
            except RpcFailure as failure:
                if why := _why_delayed(failure):
                    raise LoginDelayed(Code.UNAVAILABLE, why) from None
                if failure.message != errors.AuthNotEnabled.message:
                    raise
                self._token = ""
            self._needs_login = False

    async def _logged_in(self, url: str, attempt: Callable[[], Awaitable[Result]]) -> Result:
        """Runs `attempt`; if the member asks for a login, logs in and runs it once more.

        Logging in only on demand lets the viewer show a cluster that has no leader.
        """
        metadata = self.metadata
        try:
            return await attempt()
        except TimeoutError:
            await self._explain_silence(url)
            raise
        except RpcFailure as failure:
            if failure.code == Code.DEADLINE_EXCEEDED:
                await self._explain_silence(url)
            is_denied = self._needs_login and failure.message == errors.PermissionDenied.message
            if not self.access.user or not (is_denied or failure.message in NEEDS_LOGIN):
                raise
        await self.log_in(url, metadata)
        return await attempt()

    async def _explain_silence(self, url: str) -> None:
        """Probes a member after a timeout, and raises LoginDelayed if it has no leader.

        Such a member waits to learn of the viewer's token, instead of answering.
        """
        if self._token:
            try:
                await self._transport.call(url, rpcs.STATUS.path, b"", _REQUIRE_LEADER, _PROBE_SECONDS)
            except RpcFailure as failure:
                if failure.message == errors.NoLeader.message:
                    raise LoginDelayed(Code.UNAVAILABLE, _NO_LEADER) from None

    async def close(self) -> None:
        """Ends every call and stream."""
        await self._transport.close()


def _why_delayed(failure: RpcFailure) -> str:
    """Returns why a login failed if the cause is temporary, such as no leader or a busy member; else ""."""
    if failure.message == errors.NoLeader.message:
        return _NO_LEADER
    is_busy = failure.code == Code.UNAVAILABLE and not isinstance(failure, ConnectionFailure)
    return f"its login failed: {failure.message}" if is_busy or failure.code == Code.DEADLINE_EXCEEDED else ""
