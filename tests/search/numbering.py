"""Numbers the states of members and the messages, and remembers what each event makes of each state."""

import pickle
from collections import deque
from functools import cache
from typing import NamedTuple

from miniraft.member.identity import introduction
from miniraft.raft.state import InvariantViolation, Role
from tests.search.history import Violation
from tests.search.member import numbers_in

# Left out of a state. A field that is wrongly named here hides executions.
_UNREAD = {
    *("settings", "_is_waiting", "removed_by"),  # constant
    *("_ends", "_slice", "_slice_first", "_slice_last", "size_bytes", "idle"),  # follow from the rest
    *("sequence", "_writes"),  # follow from `Member.unsynced`
    *("leader_heard_at", "snapshot_sent_at"),  # times
    *("expiry_reason", "start_reason"),  # only reported
}


def freeze(value):
    """Returns a hashable value that is equal for equal states."""
    if value is None or isinstance(value, (int, str, bytes, frozenset)):
        return value
    if isinstance(value, (tuple, list, deque)):
        return tuple(map(freeze, value))
    if isinstance(value, dict):
        return tuple((key, freeze(item)) for key, item in value.items())
    if isinstance(value, set):
        return frozenset(value)
    names = _slots(type(value)) or sorted(vars(value).keys() - _UNREAD)
    return (type(value), *[freeze(getattr(value, name)) for name in names])


@cache
def _slots(kind):
    return [name for base in kind.__mro__ for name in vars(base).get("__slots__", ()) if name not in _UNREAD]


class View(NamedTuple):
    """What the search reads of a member's state."""

    leads: bool
    leader: int
    term: int
    voters: tuple
    applied: int
    is_idle: bool  # it has applied its whole log
    is_stalled: bool
    changes: tuple  # in its log and not applied, or still to be proposed: kind and member id
    acknowledged: dict  # of a leader, by follower: index and term of the last such entry
    disk: object
    introduction: object


def _view(member):
    raft, log = member.raft, member.raft.log
    unapplied = log.slice(log.applied + 1, log.last_index)
    buffered = [
        *member.buffer._changes.proposals.values(),
        *(data for _, data in member.buffer._accepted.values()),
    ]
    return View(
        raft.role == Role.LEADER,
        raft.leader,
        raft.term,
        raft.config.voters,
        log.applied,
        not unapplied,
        member.is_stalled,
        tuple(
            numbers_in(data)
            for data in (*(entry.data for entry in unapplied), *buffered)
            if b"change" in data
        ),
        {
            member_id: (follower.match, log.term(follower.match))
            for member_id, follower in raft.replication.followers.items()
        },
        member.disk,
        member.introduce(),
    )


class Numbering:
    def __init__(self):
        self.views = []  # by state
        self.messages = []  # by number: the message, and a keyspace or None
        self._pickles, self._states, self._numbers = [], {}, {}
        self.after = cache(self._after)
        self.is_told = cache(self._is_told)

    def state_of(self, member):
        state = self._states.setdefault(freeze(member), len(self.views))
        if state == len(self.views):
            self._pickles.append(pickle.dumps(member))
            self.views.append(_view(member))
        return state

    def _number_of(self, sent):
        number = self._numbers.setdefault(freeze(sent), len(self.messages))
        if number == len(self.messages):
            self.messages.append(sent)
        return number

    def _after(self, state, event, *arguments):
        """Returns the next state, the numbers of the messages sent, and the facts."""
        member = pickle.loads(self._pickles[state])
        if event == "receive":
            arguments = self.messages[arguments[0]]
        try:
            sent, facts = member.handle(event, *arguments)
        except InvariantViolation as violation:
            raise Violation(f"a member stops: {violation}") from None
        return self.state_of(member), tuple(map(self._number_of, sent)), facts

    def _is_told(self, state, witness):
        """Whether a meeting can change this state."""
        own, other = self.views[state].introduction, self.views[witness].introduction
        # A member that is not in the list has been removed, or was added by an entry that this one lacks.
        is_ahead = other.log.commit_index > own.log.commit_index
        is_newcomer = is_ahead and other.record_of(other.member_id) is not None
        if own.record_of(other.member_id) is None and not is_newcomer:
            return False  # a removed member is turned away; here, its messages may still arrive
        return not own.directory.is_catching_up and introduction.is_stale(own, other)
