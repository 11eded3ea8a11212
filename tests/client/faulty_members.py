"""Makes one real member, in virtual time, look like several that can each be slow, paused or cut off."""

import asyncio
import itertools
import math
from dataclasses import dataclass, field

from miniraft import errors
from miniraft.client import AsyncClient
from miniraft.client import messages as pb
from miniraft.client.rpcs import AUTHENTICATE, LEASE_GRANT, LEASE_KEEP_ALIVE, WATCH
from miniraft.client.transport.interfaces import ResumableTransport, RpcFailure
from tests.client.tap import ALL, REFUSED, Tap, fail, hang, now

BALANCER = "http://balancer.test:1"
PAUSED, DOWN, CUT_OFF = FAULTS = "paused", "down", "cut off"
_FAILURES = {DOWN: REFUSED, CUT_OFF: RpcFailure(errors.NoLeader.code, errors.NoLeader.message)}


@dataclass
class Member:
    fault: str = ""
    delay_seconds: float = 0
    taps: list = field(default_factory=list)  # one for each call or stream

    def suffer(self, fault):
        self.fault = fault
        for tap in self.taps if fault in _FAILURES else ():
            tap.break_streams(failure=_FAILURES[fault])


class FaultyMembers(ResumableTransport):
    """The balancer takes the members in turn, for each new connection."""

    def __init__(self, direct, size):
        self.members = {f"http://m{number}.test:1": Member() for number in range(size)}
        self.token = "first"  # the only one that is accepted
        self.reconnections = self.most_open = 0
        self.renewed_at = 0  # when a grant or renewal was last passed to the real member
        self._direct = direct
        self._calls = []
        self._turns = itertools.cycle(self.members.values())
        self._balanced = next(self._turns)

    def client(self, endpoints):
        runtime = self._direct._connection.runtime
        return AsyncClient(endpoints, transport=self, runtime=runtime, user="app", password="secret")

    @property
    def taps(self):
        return [tap for member in self.members.values() for tap in member.taps]

    def begin(self, endpoint, path, request, metadata, timeout):
        tap = self._tap(endpoint, path, metadata)
        self._calls.append(_Call(tap.call(self._direct.endpoints[0], path, request, (), math.inf)))
        return self._calls[-1]

    def open(self, endpoint, path, metadata):
        return self._tap(endpoint, path, metadata).open(self._direct.endpoints[0], path, ())

    def reconnect(self, endpoint):
        self.reconnections += 1
        self._balanced = next(self._turns)

    async def close(self):
        for tap in self.taps:
            tap.break_streams()

    def _tap(self, endpoint, path, metadata):
        if self._balanced.fault == DOWN:
            self._balanced = next(self._turns)
        member = self.members.get(endpoint, self._balanced)

        async def on_request(request):
            if member.fault:
                await (hang if member.fault == PAUSED else fail(_FAILURES[member.fault]))(request)
            if path == AUTHENTICATE.path:
                return await asyncio.sleep(member.delay_seconds, pb.AuthenticateResponse(token=self.token))
            if path != WATCH.path and dict(metadata)["token"] != self.token:
                await asyncio.sleep(member.delay_seconds)
                await fail(errors.InvalidAuthToken)(request)
            if path in (LEASE_GRANT.path, LEASE_KEEP_ALIVE.path):
                self.renewed_at = now()
            return None

        async def on_response(response):
            if isinstance(response, pb.MemberListResponse):  # with one voter, the client reads no lock keys
                for number in range(1, len(self.members)):
                    response.members.add(ID=number)
            await (hang(response) if member.fault == PAUSED else asyncio.sleep(member.delay_seconds))

        open_calls = sum(not call.task.done() for call in self._calls)
        open_streams = sum(len(tap.open_streams()) for tap in self.taps)
        self.most_open = max(self.most_open, open_calls + open_streams + 1)
        tap = Tap(self._direct)
        tap.on_request[ALL] = on_request
        tap.on_response[ALL] = on_response
        member.taps.append(tap)
        return tap


class _Call:
    has_begun = True
    received_bytes = 0

    def __init__(self, work):
        self.task = asyncio.ensure_future(work)
        self.close = self.task.cancel

    async def answer(self, timeout):
        if timeout:
            await asyncio.wait([self.task], timeout=timeout)
        if not self.task.done():
            raise TimeoutError
        return self.task.result()
