"""The records that the web UI receives, one for each change or event, and their bounded history.

A record is a dict for JSON. `kind` determines its other fields, `time` is in milliseconds since the epoch on
the viewer's clock, and members are given by name. `web/session.py` has the messages that carry them.
Of the records of one kind and member that describe a state, a later one never has an earlier time.

Of one `member`:

process     state, pid, started (ms), heard: its process. A source without processes says running or
            unreachable. `heard`: the viewer has never reached it, but another member hears from it.
            `absence`: whether an unreachable member's connection is "closed" or only "silent"; else "".
answer      answer, asked (ms), refusal: its status; null if it does not answer, or refuses the viewer.
            Then `refusal` says why, and what to do.
raft        role, term, leader, cast, received, and `why` it last stood, after `silenceMs`
pulse       timer: {remainingMs, lengthMs} or null, silenceMs: {peer: ms}, match: {peer: index}
log         commit, applied, last, revision, and its last entries: [{index, term, operation, key, origin}]
event       text, category (see `ViewEvent.kind`), action, step, term, other; `member` may be empty
request     a put or get of the web UI, see `request_record`

Of the cluster:

membership  members: [{name, id (hex), url, peerUrls, learner, started}]: its own list
cuts        links: [[a, b]], sides: [{members, voters, total, needs}], both empty when healed; else canLose
alarms      names: of the active alarms, which make all members refuse puts
mismatch    text: a warning while the endpoints belong to different clusters, then empty

A source may add other kinds: `message` in the playground, `kubernetes` in the lab.
"""

from __future__ import annotations

from collections import deque
from datetime import datetime
from heapq import merge
from itertools import takewhile
from operator import itemgetter
from typing import TYPE_CHECKING, Any

from miniraft.common.terminal import printable

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from miniraft.pb.observer_pb2 import Entry, State
    from miniraft.view.model.elections import RaftState, Round
    from miniraft.view.model.requests import KeyAnswer, KeyRequest
    from miniraft.view.model.roster import Listed
    from miniraft.view.model.state import ClusterView, MemberView, ViewEvent

Record = dict[str, Any]
MAX_SHOWN = 200  # characters of a value in a record
MAX_RECORDS = 20_000  # about an hour, with a write per second
MAX_LOG_RECORDS = 1000  # each has up to 32 entries
PULSES_KEPT_MS = 120_000
# Of every other kind, the last dropped record is kept as the state at the start of the history.
_PASSING_KINDS = frozenset({"event", "request", "message", "pulse"})


def milliseconds(time: str) -> float:
    """Converts an ISO 8601 time to milliseconds since the epoch, rounded to microseconds."""
    return round(datetime.fromisoformat(time).timestamp() * 1000, 3)


def process_record(member: MemberView, now_ms: float) -> Record:
    """Returns the record of a member's process."""
    return {
        "kind": "process",
        "time": now_ms,
        "member": member.name,
        "state": member.state,
        "pid": member.pid,
        "started": round(member.started_at * 1000, 3),
        "heard": member.is_heard,
        "absence": member.absence,
    }


def answer_record(member: MemberView, now_ms: float) -> Record:
    """Returns the record of a member's status, which was received at `now_ms`."""
    answer = member.answer
    status = answer and {
        "term": answer.term,
        "leader": member.leader,
        "leads": answer.leader_id == answer.member_id,
        "revision": answer.revision,
        "applied": answer.applied_index,
        "committed": answer.commit_index,
        "bytes": answer.database_bytes,
        "learner": answer.learner,
        "errors": list(answer.errors),
    }
    return {
        "kind": "answer",
        "time": now_ms,
        "member": member.name,
        "asked": round(member.asked_at * 1000, 3),
        "answer": status,
        "refusal": member.refusal,
    }


def raft_record(member: str, time_ms: float, state: RaftState) -> Record:
    """Returns the record of a member's role, term, leader and latest votes."""
    return {
        "kind": "raft",
        "time": time_ms,
        "member": member,
        "role": state.role,
        "term": state.term,
        "leader": state.leader,
        "cast": _round(state.cast),
        "received": _round(state.received),
        "why": state.why,
        "silenceMs": state.silence_ms,
    }


def _round(votes: Round) -> Record:
    return {
        "term": votes.term,
        "preVote": votes.pre_vote,
        "needed": votes.needed,
        "votes": [vote._asdict() for vote in votes.votes],
    }


def event_record(event: ViewEvent) -> Record:
    """Returns the record of an event. `action` is killed, stopped, paused, resumed, started, or empty."""
    return {
        "kind": "event",
        "time": milliseconds(event.time),
        "member": event.member,
        "text": event.text,
        "category": event.kind,
        "action": event.text.partition(":")[0] if event.kind == "action" else "",
        "step": event.step.what if event.step else "",
        "term": event.step.term if event.step else 0,
        "other": event.step.other if event.step else "",
    }


def pulse_record(member: str, time_ms: float, state: State, name_of: Callable[[int], str]) -> Record:
    """Returns the record of a member's election timer, and of what it last heard from the others.

    `name_of` maps a member id to its name.
    """
    timer = {"remainingMs": state.election_timer.remaining_ms, "lengthMs": state.election_timer.length_ms}
    return {
        "kind": "pulse",
        "time": time_ms,
        "member": member,
        "timer": timer if state.HasField("election_timer") else None,
        "silenceMs": {
            name_of(peer.id): peer.silence_ms for peer in state.members if peer.HasField("silence_ms")
        },
        "match": {name_of(peer.id): peer.match_index for peer in state.members if peer.match_index},
    }


def log_record(member: str, time_ms: float, state: State, name_of: Callable[[int], str]) -> Record:
    """Returns the record of the end of a member's log.

    `name_of` maps a member id to its name.
    """
    return {
        "kind": "log",
        "time": time_ms,
        "member": member,
        "commit": state.commit_index,
        "applied": state.applied_index,
        "last": state.last_index,
        "revision": state.revision,
        "entries": [
            {
                "index": entry.index,
                "term": entry.term,
                "operation": operation_text(entry),
                "key": key_text(entry.key),
                "origin": name_of(entry.origin),
            }
            for entry in state.log
        ],
    }


def operation_text(entry: Entry) -> str:
    """Returns the name of a log entry's operation, with " range" appended if it covers a range of keys."""
    return f"{entry.operation} range" if entry.is_range else entry.operation


def key_text(key: bytes) -> str:
    """Returns any key as text that is safe to show."""
    return printable(key.decode("utf-8", "backslashreplace"))


def membership_record(members: Iterable[Listed], time_ms: float) -> Record:
    """Returns the record of the cluster's member list."""
    return {
        "kind": "membership",
        "time": time_ms,
        "members": [
            {
                "name": member.name,
                "id": f"{member.id:x}",
                "url": member.url,
                "peerUrls": [printable(url) for url in member.peer_urls],
                "learner": member.is_learner,
                "started": bool(member.client_urls),
            }
            for member in members
        ],
    }


def cuts_record(view: ClusterView, time_ms: float) -> Record:
    """Returns the record of the links that are cut."""
    sides = [side._asdict() | {"members": list(side.members)} for side in view.sides]
    record = {"kind": "cuts", "time": time_ms, "links": list(map(list, view.links)), "sides": sides}
    return record | {"canLose": view.can_lose} if view.links else record


def request_record(request: KeyRequest, answer: KeyAnswer, time_ms: float, *, writer: bool) -> Record:
    """Returns the record of a put or get whose result became known at `time_ms`.

    `writer`: the web UI's automatic once-a-second writer sent it, not the user.
    """
    return {
        "kind": "request",
        "time": time_ms,
        "member": answer.member,
        "operation": request.operation,
        "key": shortened(request.key),
        "value": shortened(request.value),
        "serializable": request.serializable,
        "ok": answer.ok,
        "unknown": answer.is_unknown,
        "text": shortened(answer.text),
        "modRevision": answer.mod_revision,
        "tookMs": answer.took_ms,
        "writer": writer,
    }


def shortened(text: str) -> str:
    """Shortens a text to MAX_SHOWN characters."""
    return text if len(text) <= MAX_SHOWN else f"{text[:MAX_SHOWN]}… ({len(text)} characters)"


class History:
    """Records, numbered in order of arrival, which may differ slightly from the order of their times."""

    def __init__(self, capacity: int = MAX_RECORDS) -> None:
        # Frequent and large records have queues of their own, so that they do not push out the others.
        self._pulses: deque[tuple[int, Record]] = deque()
        self._logs: deque[tuple[int, Record]] = deque()
        self._others: deque[tuple[int, Record]] = deque()
        self._capacity = capacity
        self._complete_from = 0  # no record from this number on has been dropped
        self._before: dict[tuple[str, str], Record] = {}
        self.end = 0  # the number of the next record
        self.since_ms = 0.0  # the history is complete from this time on, but for pulses and logs

    def add(self, record: Record) -> None:
        """Adds a record, and drops the oldest if there are too many."""
        queue = {"pulse": self._pulses, "log": self._logs}.get(record["kind"], self._others)
        queue.append((self.end, record))
        self.end += 1
        while queue is self._pulses and queue[0][1]["time"] < record["time"] - PULSES_KEPT_MS:
            self._drop(queue)
        capacity = MAX_LOG_RECORDS if queue is self._logs else self._capacity
        if len(queue) > capacity:
            self._drop(queue)

    def _drop(self, queue: deque[tuple[int, Record]]) -> None:
        number, record = queue.popleft()
        self._complete_from = max(self._complete_from, number + 1)
        if queue is self._others:
            self.since_ms = max(self.since_ms, record["time"])
        if record["kind"] not in _PASSING_KINDS:
            self._before[record["kind"], record.get("member", "")] = record

    def all(self) -> list[Record]:
        """Returns all records, oldest first."""
        return [*self._before.values(), *self._from(0)]

    def after(self, number: int) -> list[Record] | None:
        """Returns the records from a number on, or None if some of them have been dropped."""
        return None if number < self._complete_from else self._from(number)

    def _from(self, number: int) -> list[Record]:
        ends = (
            list(takewhile(lambda kept: kept[0] >= number, reversed(queue)))[::-1]
            for queue in (self._pulses, self._logs, self._others)
        )
        return [record for _, record in merge(*ends, key=itemgetter(0))]
