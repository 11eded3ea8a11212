"""Checks that no client reads or writes what it was forbidden before its call began.

A call that succeeds must be allowed by the model's users and roles after some entry that is recent enough:

- for every call, no older than what the cluster had committed when the member's process started, or than what
  the member had applied when the call began;
- for writes, linearizable reads, logins, compactions and changes of members, users and roles, also no older
  than what any client had observed (for keys, `answers.py` checks that).

So a member that lags or is partitioned may judge serializable reads, new watches and maintenance by the rules
that it knows. But an event must be allowed by rules that are no older than its write.

A refusal of a write must be true too: `answers.py` checks that with `refusals`.
"""

from __future__ import annotations

from bisect import bisect_left
from typing import TYPE_CHECKING, Any

from miniraft.errors import EtcdError, UserNameEmpty, UserNotFound
from miniraft.member.start.bootstrap import FIRST_INDEX
from miniraft.pb import rpc_pb2 as rpc
from miniraft.sim.checkers.users import Caller
from miniraft.sim.world import Observer, Violation

if TYPE_CHECKING:
    from miniraft.sim.checkers.model import Model
    from miniraft.sim.checkers.users import Users
    from miniraft.sim.cluster.server import SimServer

_FOR_KEYS = (rpc.RangeRequest, rpc.PutRequest, rpc.DeleteRangeRequest, rpc.TxnRequest)
# By the start of the request's name
_NEVER_BY_OLD_RULES = ("Auth", "Compaction", "Member")
_FOR_ROOT = (*_NEVER_BY_OLD_RULES, "Defragment", "MoveLeader")


class AccessChecker(Observer):
    """Checks that the permissions in force allowed each call that succeeded."""

    def __init__(self, model: Model) -> None:
        self._model = model
        self._committed_at_start: dict[SimServer, int] = {}

    def started(self, server: SimServer, recovered: object) -> None:  # noqa: ARG002 (see Observer)
        """Records the commit index at a member's start. Its permissions must be at least that recent."""
        self._committed_at_start[server] = self._model.last_index

    def oldest_rules(self, server: SimServer, request: object, observed_index: int) -> int:
        """Returns the oldest log index whose permissions may be used to authorize a call that begins now.

        `observed_index` is the highest index that any client has observed.
        """
        oldest = max(self._committed_at_start.get(server, 0), server.applied_index)
        is_strict = type(request).__name__.startswith(_NEVER_BY_OLD_RULES)
        return max(oldest, observed_index) if is_strict else oldest

    def check_allowed(self, call: object, user: str, request: Any, oldest: int) -> None:
        """Raises Violation unless the permissions at some index from `oldest` on allow a successful call.

        `user` is empty for an anonymous client.
        """
        for index in range(oldest, self._model.last_index + 1):
            try:
                _authorize(self._model.state(index).users, user, request)
            except EtcdError as denial:
                reason = denial.message
            else:
                return
        raise Violation(
            f"access: {call} succeeds for {user or 'an anonymous client'}, but is forbidden since entry"
            f" {oldest} or earlier: {reason}"
        )

    def check_event(self, call: object, user: str, request: rpc.WatchCreateRequest, revision: int) -> None:
        """Raises Violation unless the permissions have allowed a watch since the write at `revision`."""
        model = self._model
        indexes = range(FIRST_INDEX, model.last_index + 1)
        written = indexes[bisect_left(indexes, revision, key=lambda index: model.state(index).revision)]
        self.check_allowed(f"revision {revision} in {call}", user, request, written)

    def refusals(self, user: str, request: Any, first: int, last: int) -> set[str]:
        """Returns the errors that the rules from index `first` to `last` give a request, "" for none."""
        found = set()
        for index in range(first, last + 1):
            try:
                _authorize(self._model.state(index).users, user, request)
            except EtcdError as denial:
                found.add(denial.message)
            else:
                found.add("")
        return found


def _authorize(users: Users, user: str, request: Any) -> None:
    """Raises EtcdError if these users and roles do not permit `user` to send the request."""
    if not users.enabled:
        return
    caller = Caller(user, users.revision) if user else Caller()
    if isinstance(request, rpc.AuthenticateRequest):
        if request.name not in users.roles_of:
            raise UserNotFound
    elif isinstance(request, _FOR_KEYS):
        users.check_request(caller, request)
    elif isinstance(request, rpc.WatchCreateRequest):
        users.check_read(caller, request)
    elif type(request).__name__.startswith(_FOR_ROOT):
        users.check_root(caller)
    elif not user:
        raise UserNameEmpty
