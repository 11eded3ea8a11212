"""Sends the web UI's puts and gets: chooses the member, and explains why an answer is missing."""

from __future__ import annotations

import contextlib
from typing import TYPE_CHECKING, Any, Protocol

from miniraft.client.keyspace import get_range, put
from miniraft.client.retry import Verdict, judge
from miniraft.client.transport.interfaces import ConnectionFailure, RpcFailure
from miniraft.errors import Code, NoSpace
from miniraft.view.model.requests import (
    ANY,
    KeyAnswer,
    get_answer,
    put_answer,
    refused_answer,
    why_refused,
    why_silent,
)

if TYPE_CHECKING:
    from collections.abc import Callable

    from miniraft.client.keyspace import Operation
    from miniraft.client.transport.interfaces import Metadata, Transport
    from miniraft.view.model.requests import KeyRequest
    from miniraft.view.model.state import ClusterView, MemberView

ANSWER_TIMEOUT_SECONDS = 5.0  # as etcdctl's --command-timeout
DIAL_TIMEOUT_SECONDS = 0.5  # while there are other members to try


class NotSent(Exception):
    """The member did not accept the connection, so it certainly did not receive the request."""


class Exchange(Protocol):
    """Sends one request and returns the answer."""

    async def __call__(
        self, member: MemberView, request: KeyRequest, dial_timeout_seconds: float | None, /
    ) -> KeyAnswer:
        """Sends a put or get to a member, and returns the answer.

        Raises NotSent, TimeoutError after ANSWER_TIMEOUT_SECONDS, and OSError if the connection is lost.
        `dial_timeout_seconds` limits connecting; None selects the usual timeout.
        """


async def exchange(
    transport: Transport, url: str, member: str, request: KeyRequest, metadata: Metadata = ()
) -> KeyAnswer:
    """Sends a put or get to the member named `member` at `url`, and returns the answer.

    Raises NotSent, TimeoutError, and ConnectionError if the connection is lost.
    """
    if request.operation == "put":
        operation: Operation[Any] = put(request.key, request.value)
    else:
        operation = get_range(request.key, serializable=request.serializable)
    if request.needs_leader:
        metadata = (*metadata, ("hasleader", "true"))
    try:
        answer = await transport.call(
            url, operation.rpc.path, operation.request.SerializeToString(), metadata, ANSWER_TIMEOUT_SECONDS
        )
    except RpcFailure as failure:
        if not failure.sent:
            raise NotSent from failure
        if failure.code == Code.DEADLINE_EXCEEDED:
            raise TimeoutError from failure
        if isinstance(failure, ConnectionFailure):
            raise ConnectionError from failure
        verdict = judge(failure, repeatable=request.operation == "get", has_password=False)
        return refused_answer(member, failure.message)._replace(is_unknown=verdict is Verdict.OUTCOME_UNKNOWN)
    result = operation.read(operation.rpc.answer().FromString(answer))
    if request.operation == "put":
        return put_answer(member, result.revision)
    return get_answer(member, result.revision, result[0] if result else None)


class Members:
    """A client of all members. `now` is a monotonic clock in seconds."""

    def __init__(self, view: Callable[[], ClusterView], exchange: Exchange, now: Callable[[], float]) -> None:
        self._view = view
        self._exchange = exchange
        self._now = now
        self._preferred = 0  # index of the member to try first
        self._answered_at = 0.0  # when that member last answered

    async def ask(self, request: KeyRequest) -> KeyAnswer:
        """Sends a put or get. With ANY, it tries the next member if one does not accept the connection.

        Raises ClusterError if the member does not exist.
        """
        view, begun = self._view(), self._now()
        voters = [member for member in view.members if member.is_voter]
        if request.member == ANY and voters:
            first = self._preferred % len(voters)
            *others, last = voters[first:] + voters[:first]
        else:
            others, last = [], view.member(request.member)
        for member in (*others, last):
            with contextlib.suppress(NotSent):
                answer = await self._send(member, request, None if member is last else DIAL_TIMEOUT_SECONDS)
                if others:
                    self._update_preferred(voters.index(member), begun, ok=answer.ok)
                return answer
        return KeyAnswer(False, why_refused(self._view(), last.name), last.name, self._since(begun))

    def _update_preferred(self, index: int, begun: float, *, ok: bool) -> None:
        """Updates which member to try first, after a request to the member at `index`.

        On success it is that member. On failure it is the next one, unless a request succeeded since `begun`.
        """
        if ok:
            self._preferred = index
            self._answered_at = self._now()
        elif self._answered_at < begun:
            self._preferred = index + 1

    async def _send(self, member: MemberView, request: KeyRequest, dial_timeout: float | None) -> KeyAnswer:
        """Sends a request to one member. Timeouts and lost connections become answers. Raises NotSent."""
        begun, had_alarm = self._now(), "NOSPACE" in self._view().alarms
        try:
            answer = await self._exchange(member, request, dial_timeout)
        except TimeoutError:
            text = why_silent(self._view(), request, member.name, ANSWER_TIMEOUT_SECONDS)
        except OSError:
            text = f"the connection was lost before {member.name} answered: its process has exited, or hangs"
        else:
            if not answer.ok and answer.text == NoSpace.message and not had_alarm:
                answer = answer._replace(is_unknown=True)  # the put that exceeds the quota may be kept
            return answer._replace(took_ms=self._since(begun))
        return KeyAnswer(False, text, member.name, self._since(begun), is_unknown=request.operation == "put")

    def _since(self, begun: float) -> int:
        """Returns the milliseconds since `begun`."""
        return round((self._now() - begun) * 1000)
