"""Follows the members of a running cluster, and feeds the model with what they report."""

from __future__ import annotations

import asyncio
import contextlib
from functools import partial
from typing import TYPE_CHECKING

from google.protobuf.message import DecodeError

from miniraft import errors
from miniraft.client import rpcs
from miniraft.client.transport.endpoints import address, uses_tls
from miniraft.client.transport.interfaces import ConnectionFailure, RpcFailure
from miniraft.common.background import keep_running
from miniraft.errors import Code
from miniraft.pb import observer_pb2, rpc_pb2
from miniraft.view.model.state import ANSWERS_AGAIN, FELL_SILENT
from miniraft.view.model.track import from_status
from miniraft.view.sources.caller import NEEDS_LOGIN, LoginDelayed

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Iterator

    from miniraft.client.transport.interfaces import Stream
    from miniraft.view.model.roster import Listed
    from miniraft.view.sources.caller import Caller
    from miniraft.view.sources.source import Source

SILENT_SECONDS = 1.0  # a member sends at least four times as often
GIVE_UP_SECONDS = 10  # on a silent stream
RETRY_SECONDS = 0.1
SLOW_RETRY_SECONDS = 5.0  # at most, where nothing has ever answered, or a password is wrong
POLL_SECONDS = 0.25
POLLS_PER_ATTEMPT = 120  # to observe, since a member may be upgraded or a permission granted
MAX_FOLLOWED = 64  # URLs from the member list
_ATTEMPTS = 3
_DENIED = (Code.PERMISSION_DENIED, Code.UNAUTHENTICATED)


class _Elsewhere(Exception):
    """The member at a URL is followed at another one, or is not the one that advertises it."""


class Target:
    """A URL to follow. `member_id` is 0 if the user gave it, else that of the member that advertises it."""

    def __init__(self, url: str, member_id: int) -> None:
        self.url = url
        self.member_id = member_id
        self.name = ""  # of the member that last answered there
        self.is_live = False
        self.refuser = ""  # the name of the member there, while it refuses the viewer
        self.failure: RpcFailure | None = None  # of the last attempt
        self.failures = 0  # in a row
        self.task: asyncio.Task[None] | None = None

    @property
    def is_settled(self) -> bool:
        """Whether the URL has answered, or has failed several times. One failure may be a busy machine."""
        has_answered = (bool(self.name) and self.failure is None) or self.is_refused or self.is_delayed
        return has_answered or self.failures >= _ATTEMPTS

    @property
    def is_delayed(self) -> bool:
        """Whether the member runs, but could not carry out the viewer's login."""
        return isinstance(self.failure, LoginDelayed)

    @property
    def is_refused(self) -> bool:
        """Whether the last attempt failed for a reason that waiting does not change."""
        failure = self.failure
        if failure is None or failure.is_permanent:
            return failure is not None
        return _is_refusal(failure) and failure.code not in (Code.UNAVAILABLE, Code.CANCELLED)


class Tracker:
    """One task for each URL. It observes the member there, or else polls its status.

    `remedy` tells the user what to do if members do not accept the viewer's credentials.
    """

    def __init__(self, source: Source, caller: Caller, remedy: str) -> None:
        self.targets: dict[str, Target] = {}
        # Called with a member's name, URL and state. Returns True if it changed the member after that state.
        self.update_member: Callable[[str, str, observer_pb2.State], Awaitable[bool]] | None = None
        self._source = source
        self._model = source.model
        self._caller = caller
        self._remedy = remedy
        self._said: set[tuple[str, str]] = set()

    def follow(self, url: str, member_id: int = 0) -> None:
        """Starts a task that feeds the model from the member at a URL, replacing any earlier task for it.

        `member_id` is the member that advertises the URL; 0 if the user gave it.
        """
        self.unfollow(url)
        target = self.targets[url] = Target(url, member_id)
        target.task = keep_running(f"the view of {url}", partial(self._follow, target))

    def unfollow(self, url: str) -> None:
        """Stops following a URL."""
        self._model.found_at(url, None)
        if (target := self.targets.pop(url, None)) and target.task:
            target.task.cancel()

    def discover(self) -> None:
        """Updates the followed URLs from the member list, for members that the user's URLs do not reach."""
        given = [target for target in self.targets.values() if not target.member_id]
        for target in given:
            if target.failure and target.is_delayed and not target.refuser:  # the member list may be new
                self._note_refusal(target, target.failure)
        reached = {target.name for target in given}
        is_secure = all(uses_tls(target.url) for target in given)  # then no password is sent in the clear
        member_ids = {}
        for member in self._model.members:
            for url in () if member.name in reached else _urls_of(member):
                if not url.startswith("unix") and (uses_tls(url) or not is_secure):
                    member_ids[url] = member.id
        for url, target in list(self.targets.items()):
            if target.member_id and member_ids.get(url) != target.member_id:
                self.unfollow(url)
        for url, member_id in list(member_ids.items())[:MAX_FOLLOWED]:
            if url not in self.targets:
                self.follow(url, member_id)

    async def close(self) -> None:
        """Stops following all URLs, and waits for their tasks to end."""
        tasks = [target.task for target in self.targets.values() if target.task]
        for url in list(self.targets):
            self.unfollow(url)
        await asyncio.gather(*tasks, return_exceptions=True)

    async def _follow(self, target: Target) -> None:
        pause_seconds = RETRY_SECONDS
        while True:
            is_hopeless = False
            try:
                await self._observe_or_poll(target)
            except (RpcFailure, TimeoutError, DecodeError) as error:
                self._lose(target, _as_failure(error))
                is_hopeless = target.is_refused or bool(target.member_id and not target.name)
            except _Elsewhere:
                is_hopeless = True
                target.is_live = False
            longest_seconds = POLL_SECONDS if self._model.expected_at(target.url) else SLOW_RETRY_SECONDS
            pause_seconds = min(2 * pause_seconds, longest_seconds) if is_hopeless else RETRY_SECONDS
            await asyncio.sleep(pause_seconds)

    async def _observe_or_poll(self, target: Target) -> None:
        try:
            stream, message = await self._caller.observe(target.url)
        except RpcFailure as failure:
            if failure.code == Code.UNIMPLEMENTED or "not supported for learner" in failure.message:
                await self._poll(target, "it is etcd, or an earlier miniraft")
            elif _is_denied(failure):
                await self._poll(target, f"only root may see more; {self._remedy}")
            else:
                raise
            return
        try:
            is_first = True
            while message is not None:
                response = observer_pb2.ObserveResponse.FromString(message)
                name = self._identify(target, response.state)
                if self.update_member and await self.update_member(name, target.url, response.state):
                    return  # what the stream holds is from before the change
                self._take(target, response, is_first=is_first)
                is_first, message = False, await self._receive(target, stream)
        except RpcFailure as failure:
            if not _is_denied(failure):
                raise
            return  # the next attempt logs in again, or polls; only that shows whether it is refused
        finally:
            stream.cancel()
        raise ConnectionFailure(Code.UNAVAILABLE, "it is stopping")

    async def _receive(self, target: Target, stream: Stream) -> bytes | None:
        # Two waits, so that a stall of the viewer itself is not taken for the member's silence
        for _ in range(2):
            with contextlib.suppress(TimeoutError):
                return await stream.receive(SILENT_SECONDS / 2)
        self._lose(target, _as_failure(TimeoutError()))
        return await stream.receive(GIVE_UP_SECONDS)

    async def _poll(self, target: Target, why: str) -> None:
        call, url = self._caller.call, target.url
        for _ in range(POLLS_PER_ATTEMPT):
            members = None
            status = await call(url, rpcs.STATUS, rpc_pb2.StatusRequest(), SILENT_SECONDS)
            try:
                members = await call(url, rpcs.MEMBER_LIST, rpc_pb2.MemberListRequest(), SILENT_SECONDS)
            except RpcFailure as failure:  # etcd's learners refuse it
                if not _is_refusal(failure):
                    raise
            response = from_status(status, members)
            self._identify(target, response.state)
            self._take(target, response, is_first=False)
            self._say_once(target.name, f"tells only its status: {why}", "event")
            await asyncio.sleep(POLL_SECONDS)

    def _identify(self, target: Target, state: observer_pb2.State) -> str:
        """Returns the name of the member that answered at the target, and notes it in the model.

        Raises _Elsewhere if that member is already followed at another URL, or is not the expected one.
        """
        name = self._model.name_in(state, target.url)
        is_taken = any(
            other.is_live and other.name == name for other in self.targets.values() if other is not target
        )
        if target.is_live and target.name != name:  # another member answers there, as behind a balancer
            self._model.silent(target.name, self._source.now_ms())
        if target.member_id not in (0, state.member_id):
            self._lose(target, ConnectionFailure(Code.UNAVAILABLE, "another member answers there"))
            raise _Elsewhere
        self._model.found_at(target.url, state)
        if is_taken:
            target.name = name
            target.failure = None
            raise _Elsewhere
        return name

    def _take(self, target: Target, response: observer_pb2.ObserveResponse, *, is_first: bool) -> None:
        is_back = target.name and target.failure
        target.name = self._model.observed(response, self._source.now_ms(), target.url, is_first=is_first)
        target.is_live = True
        target.failure = None
        target.failures = 0
        target.refuser = ""
        if is_back and not self._model.expected_at(target.url):
            self._source.say(target.name, ANSWERS_AGAIN)

    def _lose(self, target: Target, failure: RpcFailure) -> None:
        was_live, target.is_live, target.failure = target.is_live, False, failure
        target.failures += 1
        self._model.found_at(target.url, None)
        answered = target.name if was_live else target.refuser
        self._note_refusal(target, failure)
        if answered and not target.refuser:
            self._model.silent(answered, self._source.now_ms())
        # The viewer itself may close a connection that has been silent for long, so that proves nothing.
        if (
            failure.code == Code.UNAVAILABLE
            and (was_live or not failure.sent)
            and not self._is_live(target.name)
        ):
            self._model.closed(target.name)
        if target.is_refused or target.is_delayed:
            why = explained(failure, self._remedy)
            self._say_once(target.refuser or target.name, f"{target.url} cannot be viewed: {why}", "problem")
        elif self._model.expected_at(target.url):
            pass  # the source knows what became of its process
        elif answered:
            self._source.say(answered, FELL_SILENT, "problem")
        elif not target.name and target.is_settled:
            name = self._model.name_of(target.member_id)
            advice = "; if it has another address from here, add that to --endpoints" if name else ""
            text = f"cannot reach {target.url}: {failure.message}{advice}"
            self._say_once(name, text, "event", key=target.url)

    def _note_refusal(self, target: Target, failure: RpcFailure) -> None:
        target.refuser = self._refuser(target, failure)
        if target.refuser:
            self._model.refused(target.refuser, explained(failure, self._remedy), self._source.now_ms())

    def _refuser(self, target: Target, failure: RpcFailure) -> str:
        """Returns the name of the member that has refused the viewer; empty if none is known to have."""
        if not (target.is_refused or target.is_delayed) or failure.code == Code.INTERNAL:
            return ""
        name = target.name or self._model.expected_at(target.url)
        if not name and (target.is_delayed or _lacks_credentials(failure)):
            # After other failures, an advertised URL may lead to something else.
            name = self._model.name_of(target.member_id or self._advertiser(target.url))
        return "" if self._is_live(name) else name

    def _is_live(self, name: str) -> bool:
        return any(target.is_live and target.name == name for target in self.targets.values())

    def _advertiser(self, url: str) -> int:
        """Returns the id of the only member that advertises a URL, or 0."""
        ids = [member.id for member in self._model.members if url in _urls_of(member)]
        return ids[0] if len(ids) == 1 else 0

    def _say_once(self, name: str, text: str, kind: str, key: str = "") -> None:
        if (name, key or text) not in self._said:
            self._said.add((name, key or text))
            self._source.say(name, text, kind)


def explained(failure: RpcFailure, remedy: str) -> str:
    """Returns the message of a failure, with the remedy if the viewer's credentials are the cause."""
    return f"{failure.message}; {remedy}" if _lacks_credentials(failure) else failure.message


def _urls_of(member: Listed) -> Iterator[str]:
    """Yields the client URLs that can be parsed, in the form of a target's."""
    for written in member.client_urls:
        with contextlib.suppress(ValueError):
            yield address(written, tls=False)


def _is_denied(failure: RpcFailure) -> bool:
    return failure.code in _DENIED or failure.message in NEEDS_LOGIN


def _lacks_credentials(failure: RpcFailure) -> bool:
    return _is_denied(failure) or failure.message == errors.AuthFailed.message


def _is_refusal(failure: RpcFailure) -> bool:
    """Returns whether the member itself answered with this error."""
    return not isinstance(failure, ConnectionFailure) and failure.code != Code.DEADLINE_EXCEEDED


def _as_failure(error: Exception) -> RpcFailure:
    if isinstance(error, RpcFailure):
        return error
    if isinstance(error, DecodeError):
        return RpcFailure(Code.INTERNAL, "its response is not etcd's")
    return ConnectionFailure(Code.DEADLINE_EXCEEDED, "no answer in time")
