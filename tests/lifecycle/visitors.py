"""Clients that try to read and write what they are forbidden.

A member that is cut off may serve its old data by its old rules. So reads of a member's own data must be
refused only if it has started, or caught up, since the client was forbidden. Changes, linearizable reads and
the events of later writes must be refused everywhere.
"""

import re
from concurrent.futures import ThreadPoolExecutor, wait
from functools import partial
from typing import NamedTuple

import grpc

from miniraft.client import messages as pb
from miniraft.client import rpcs
from tests.lifecycle.cluster import Violation
from tests.lifecycle.security import with_token
from tests.support.patience import PATIENCE_SECONDS

SECRET = b"~secret"  # the key of the role; it sorts after those that the model knows
_LATER = b"written after the ban"
_REFUSAL = re.compile("permission denied|user (name )?(is empty|not found)|invalid auth token| is old")
_PAST_THE_CHECK = "future revision"
_RECONNECT_MS = 15  # to be waiting at the port before the member is ready
_LATE_ANSWER_SECONDS = 2
_MAX_WAITING_CALLS = 200


class Call(NamedTuple):
    name: str
    rpc: rpcs.Rpc
    request: object


_WATCH = pb.WatchRequest(create_request=pb.WatchCreateRequest(key=SECRET))
_PUT = Call("put", rpcs.PUT, pb.PutRequest(key=SECRET))
_READ = Call("linearizable read", rpcs.RANGE, pb.RangeRequest(key=SECRET))
_COMPACT = Call("compaction", rpcs.COMPACT, pb.CompactionRequest(revision=1 << 60))  # would change nothing
_WATCH_FOR_LATER = Call("watch for later writes", rpcs.WATCH, _WATCH)
_OF_THE_ROLE = (
    *(_PUT, _READ, Call("watch", rpcs.WATCH, _WATCH)),
    Call("serializable read", rpcs.RANGE, pb.RangeRequest(key=SECRET, serializable=True)),
)
_ALL = (*_OF_THE_ROLE, _COMPACT, Call("snapshot", rpcs.SNAPSHOT, pb.SnapshotRequest()))


class Visitor(NamedTuple):
    name: str
    token: str | None = None
    history: int = 0  # the model's, when the token was issued


STRANGER = Visitor("stranger")  # has no token, and a certificate that names no user


class _Knock(NamedTuple):
    """Calls of one visitor, which wait until one process answers."""

    process: object
    channel: grpc.Channel
    calls: list


class Visitors:
    """The stranger, and the user who was expelled last."""

    def __init__(self, cluster, model):
        self.expelled = None
        self.refused = 0
        self._cluster, self._model = cluster, model
        self._threads = ThreadPoolExecutor(_MAX_WAITING_CALLS)
        self._knocks = []

    def log_in(self, name, member):
        """Returns a user as a visitor. Raises grpc.RpcError."""
        token = member.log_in(name) if self._cluster.keys.has_tokens else None
        return Visitor(name, token, self._model.history)

    def is_admitted(self, visitor, member):
        """Whether all calls succeed that the role allows: otherwise a later refusal would prove nothing."""
        with self._cluster.keys.channel(member.client_url, visitor.name) as channel:
            return all(_is_admitted(channel, visitor, call) for call in _OF_THE_ROLE)

    def knock_at_starting(self, member):
        """Sends calls that the member gets as the first of all."""
        self._knock(member, _ALL, "as it started")

    def knock_at_cut_off(self, member):
        """Sends calls that wait for the member's return, and writes a value that they must not get."""
        self._knock(member, (_PUT, _READ, _COMPACT, _WATCH_FOR_LATER), "while it was cut off")
        voter, put = self._cluster.serving_voters()[0], pb.PutRequest(key=SECRET, value=_LATER)
        self._cluster.until(lambda: voter.call(rpcs.PUT, put), "a write of the secret")

    def check(self, member):
        """Raises Violation if a knock got in, or a forbidden client gets in at an up-to-date voter."""
        running = [member.process for member in self._cluster.running()]
        waiting = [call for knock in self._knocks if knock.process in running for call in knock.calls]
        wait(waiting, _LATE_ANSWER_SECONDS)
        self._end_knocks()
        for visitor, ban in self._forbidden():
            with self._cluster.keys.channel(member.client_url, visitor.name) as channel:
                for call in _ALL:
                    attempt = (channel, visitor, ban, call, f"{member.name}, which had caught up")
                    self._cluster.until(partial(self._is_refused, *attempt), f"a refusal of a {call.name}")
                    self.refused += 1

    def close(self):
        for knock in self._knocks:
            knock.channel.close()
        self._threads.shutdown()

    def _end_knocks(self):
        """Ends the calls that still wait. Raises Violation if one got in."""
        knocks, self._knocks = self._knocks, []
        for knock in knocks:
            knock.channel.close()
        self.refused += sum(call.result() for knock in knocks for call in knock.calls)

    def _forbidden(self):
        for visitor in filter(None, (STRANGER, self.expelled)):
            # A member waits for seconds until it has the log entry that a token of another history names.
            is_usable = not visitor.token or visitor.history == self._model.history
            if is_usable and (ban := self._model.ban(visitor.name)):
                yield visitor, ban

    def _knock(self, member, calls, when):
        running = [member.process for member in self._cluster.running()]
        for knock in self._knocks:
            if knock.process not in running:
                knock.channel.close()
        for visitor, ban in self._forbidden():
            channel = self._cluster.keys.channel(member.client_url, visitor.name, _RECONNECT_MS)
            where = f"{member.name} {when}"
            sent = [self._threads.submit(self._try, channel, visitor, ban, call, where) for call in calls]
            self._knocks.append(_Knock(member.process, channel, sent))

    def _try(self, *attempt):
        """Returns whether a call was refused: it may get no answer instead. Raises Violation."""
        try:
            return self._is_refused(*attempt)
        except (grpc.RpcError, ValueError):  # the latter: its channel was closed
            return False

    def _is_refused(self, channel, visitor, ban, call, where):
        """Raises Violation if the call got in and was forbidden throughout; grpc.RpcError."""
        is_admitted = _is_admitted(channel, visitor, call)
        if is_admitted and self._model.ban(visitor.name) == ban:
            raise Violation(f"a forbidden client got in: the {call.name} of {visitor.name}, at {where}")
        return not is_admitted


def _is_admitted(channel, visitor, call):
    """Raises grpc.RpcError if the answer is neither yes nor no."""
    send, request = channel.unary_stream(call.rpc.path), call.request.SerializeToString()
    responses = send(request, PATIENCE_SECONDS, with_token(visitor.token), wait_for_ready=True)
    try:
        response = next(
            response for response in map(call.rpc.answer().FromString, responses) if _decides(call, response)
        )
    except grpc.RpcError as error:
        if _PAST_THE_CHECK in error.details():
            return True
        if _REFUSAL.search(error.details()):
            return False
        raise
    responses.cancel()
    return call.rpc is not rpcs.WATCH or not response.canceled


def _decides(call, response):
    if call is not _WATCH_FOR_LATER:
        return True
    return response.canceled or any(event.kv.value == _LATER for event in response.events)
