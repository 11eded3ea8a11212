"""What the cluster must hold, given what its clients were told. Does no I/O.

Each key, lease and user has a list of states, one for each write that was sent. An acknowledgement rules out
all earlier states. A write that got no answer may have been applied, or may still be, so both states remain
possible, and the traffic leaves that record alone.
"""

import threading
from typing import NamedTuple

ABSENT = None


class Record(NamedTuple):
    kind: str  # key, lease, user or setting
    name: str

    def __str__(self):
        return f"{self.kind} {self.name}"


AUTHENTICATION = Record("setting", "authentication")  # "enabled", or absent


class KeyState(NamedTuple):
    checksum: int
    version: int  # shows a write that was applied twice
    lease: int


class Mark(NamedTuple):
    """What was certain at one moment."""

    oldest: dict
    compacted: int


class Copy(NamedTuple):
    """What a copy of one member's data may hold."""

    mark: Mark
    states: dict
    revisions: dict


class Model:
    """A lease's state is "granted", a user's the tuple of its roles. Threads hold `lock`."""

    def __init__(self):
        self.lock = threading.RLock()
        self.compacted = 0  # the revision of the last acknowledged compaction
        self.revision = 0  # the highest that was acknowledged
        self.history = 0  # how often the cluster has gone back
        self._states = {}  # by record; the first is ABSENT
        self._oldest = {}  # by record: the position of the oldest state that is still possible
        self._revisions = {}  # by record and position, for the acknowledged writes of keys

    def knows(self, record):
        return record in self._states

    def certain(self, kind):
        """Returns the records of a kind that exist and have one possible state, with that state."""
        with self.lock:
            return {
                record: states[-1]
                for record, states in self._states.items()
                if record.kind == kind
                and states[-1] is not ABSENT
                and self._oldest[record] == len(states) - 1
            }

    def ban(self, user):
        """Returns None if a user may have access. Otherwise a value that changes if access may return."""
        records = AUTHENTICATION, Record("user", user)
        with self.lock:
            states = [self._states.get(record, (ABSENT,)) for record in records]
            settings, roles = (
                history[self._oldest.get(record, 0) :]
                for record, history in zip(records, states, strict=True)
            )
            return (self.history, *map(len, states)) if all(settings) and not any(roles) else None

    def send(self, changes):
        """Notes a write, as new states by record, before it is sent."""
        with self.lock:
            for record, state in changes.items():
                self._states[record] = (*self._states.get(record, (ABSENT,)), state)
                self._oldest.setdefault(record, 0)

    def acknowledge(self, changes, revision):
        with self.lock:
            for record in changes:
                self._oldest[record] = position = len(self._states[record]) - 1
                if record.kind == "key":
                    self._revisions[record, position] = revision
                    self.revision = max(self.revision, revision)

    def observe(self, kind, found, mod_revisions=None):
        """Returns what is wrong with all records of a kind on one member. What was seen once must stay."""
        problems = [f"{record} was never written" for record in found if record not in self._states]
        for record, states in self._states.items():
            if record.kind != kind:
                continue
            state, possible = found.get(record, ABSENT), states[self._oldest[record] :]
            if state not in possible:
                problems.append(f"{record} is {_shown(state)}, not {' or '.join(map(_shown, possible))}")
                continue
            self._oldest[record] += possible.index(state)
            revision = self._revisions.get((record, self._oldest[record]))
            if revision and state is not ABSENT and mod_revisions[record] != revision:
                problems.append(f"{record} was written at revision {revision}, not {mod_revisions[record]}")
        return problems

    def mark(self):
        with self.lock:
            return Mark(dict(self._oldest), self.compacted)

    def copy(self, mark):
        """Describes a copy, just finished, of a member that had applied everything up to `mark`."""
        with self.lock:
            return Copy(mark, dict(self._states), dict(self._revisions))

    def go_back(self, copy, revision=0):
        """The cluster continues from a copy, which also has all writes of keys up to `revision`."""
        with self.lock:
            self.compacted, self.revision = copy.mark.compacted, revision
            self.history += 1
            self._states = dict(copy.states)
            self._oldest = dict.fromkeys(copy.states, 0) | copy.mark.oldest
            for (record, position), written_at in copy.revisions.items():
                if written_at <= revision:
                    self._oldest[record] = max(self._oldest[record], position)
            # The revisions of the other writes may be given out again.
            self._revisions = {
                (record, position): written_at
                for (record, position), written_at in copy.revisions.items()
                if position <= self._oldest[record]
            }


def _shown(state):
    return "absent" if state is ABSENT else str(state)
