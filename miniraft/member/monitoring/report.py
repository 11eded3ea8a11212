"""A member's state and events as the messages of proto/miniraft/pb/observer.proto."""

from __future__ import annotations

import struct
from itertools import islice
from typing import TYPE_CHECKING

from google.protobuf.message import DecodeError

from miniraft.common.wire import embedded_fields
from miniraft.member.commands import CommandKind, RequestKind
from miniraft.member.effects import MembersChanged
from miniraft.member.identity.ids import format_id
from miniraft.member.proposals import peek_proposal
from miniraft.pb import observer_pb2 as pb
from miniraft.pb.log_pb2 import ConfigChange
from miniraft.raft import observation as raft_event
from miniraft.raft.entry import EntryKind
from miniraft.raft.state import ConfigChangeKind, Role

if TYPE_CHECKING:
    from collections.abc import Iterator
    from typing import Any

    from miniraft.member.monitoring.recent_events import Recorded
    from miniraft.member.service import Service
    from miniraft.raft.entry import Entry

MAX_ENTRIES = 32
MAX_KEY_BYTES = 128
_MAX_FIELDS = 32  # of a request, searched for a key

_ROLES = {
    Role.FOLLOWER: pb.FOLLOWER,
    Role.PRE_CANDIDATE: pb.PRE_CANDIDATE,
    Role.CANDIDATE: pb.CANDIDATE,
    Role.LEADER: pb.LEADER,
}
# The name of the entry, and of the event once it is applied
_CHANGES = {
    ConfigChangeKind.ADD_VOTER: ("member add", "added"),
    ConfigChangeKind.ADD_LEARNER: ("member add", "added as learner"),
    ConfigChangeKind.REMOVE: ("member remove", "removed"),
    ConfigChangeKind.UPDATE: ("member update", "moved"),
    ConfigChangeKind.PROMOTE: ("member promote", "promoted"),
}
_OPERATIONS: dict[int, str] = {
    kind: name.lower().replace("_", " ")
    for name, kind in vars(RequestKind).items()
    if isinstance(kind, CommandKind)
} | {RequestKind.DELETE_RANGE: "delete"}
# Field numbers in rpc.proto
_KEY, _RANGE_END = 1, 2
_COMPARE = 1
_SUCCESS = 2
_FAILURE = 3
_COMPARED_KEY = 3
_PUT, _DELETE = 2, 3


class Report:
    """Builds the responses for one viewer: each has the whole state, and the events since the last one."""

    def __init__(self, service: Service) -> None:
        self._service = service
        self._events_seen: int | None = None
        self._summary: object = None

    @property
    def has_news(self) -> bool:
        """Whether more than the clock has changed since the last response."""
        return self._summarise() != self._summary

    def next(self) -> pb.ObserveResponse:
        """Returns the next response. The first one has all events that the member still keeps."""
        history, seen = self._service.history, self._events_seen
        events = history.since(seen or 0)
        self._events_seen = history.count
        self._summary = self._summarise()
        return pb.ObserveResponse(
            state=_state(self._service),
            events=[_event(self._service, event) for event in events],
            missed_events=0 if seen is None else history.count - seen - len(events),
        )

    def _summarise(self) -> object:
        service = self._service
        raft = service.member.raft
        positions = (raft.last_index, raft.committed, raft.applied)
        return service.history.count, raft.term, positions, raft.progress(), service.cut_off


# The state ------------------------------------------------------------------------------------
def _state(service: Service) -> pb.State:
    member, now_ms = service.member, service.host.now_ms()
    raft = member.raft
    status = member.status()
    lineage = member.recognition.directory.lineage
    members = _members(service, now_ms)
    entries = raft.log.slice(max(raft.first_index, raft.last_index - MAX_ENTRIES + 1), raft.last_index)
    return pb.State(
        uptime_us=(now_ms - service.history.started_ms) * 1000,
        start_id=member.start_id,
        cluster_id=member.cluster_id,
        member_id=member.member_id,
        name=member.config.name,
        lineage=format_id(lineage) if lineage else "",
        role=_ROLES[raft.role],
        term=raft.term,
        leader=raft.leader,
        voted_for=raft.vote,
        election_timer=election_timer(service, now_ms),
        commit_index=status.commit_index,
        applied_index=status.applied_index,
        log=[_entry(entry, members) for entry in entries],
        last_index=raft.last_index,
        revision=service.revision,
        db_size_bytes=status.db_size_bytes,
        errors=status.errors,
        members=members,
        allows_partitions=service.allows_partitions,
    )


def election_timer(service: Service, now_ms: int) -> pb.Timer | None:
    """Returns the member's election timer, or None if it is the leader or not a voter."""
    raft, tick_ms = service.member.raft, service.member.config.tick_ms
    if raft.role == Role.LEADER or raft.member_id not in raft.config.voters:
        return None
    since_tick_ms = min(now_ms - service.history.ticked_ms, tick_ms)
    remaining_ms = (raft.timer.timeout - raft.timer.elapsed) * tick_ms - since_tick_ms
    return pb.Timer(remaining_ms=max(0, remaining_ms), length_ms=raft.timer.timeout * tick_ms)


def _members(service: Service, now_ms: int) -> list[pb.Member]:
    heard_ms = service.history.heard_ms
    match = {view.member_id: view.match for view in service.member.raft.progress()}
    return [
        pb.Member(
            id=known.id,
            name=known.name,
            peer_urls=known.peer_urls,
            client_urls=known.client_urls,
            is_learner=known.is_learner,
            is_cut=known.id in service.cut_off,
            silence_ms=_uint32(now_ms - heard_ms[known.id]) if known.id in heard_ms else None,
            match_index=match.get(known.id, 0),
        )
        for known in service.member.cluster.members()
    ]


def _uint32(duration_ms: int) -> int:
    return min(duration_ms, 0xFFFF_FFFF)  # 49 days


# The log --------------------------------------------------------------------------------------
def _entry(entry: Entry, members: list[pb.Member]) -> pb.Entry:
    request_id = 0
    operation = "new leader"
    key = b""
    is_range = False
    try:
        if entry.kind == EntryKind.CONFIG_CHANGE:
            change = ConfigChange.FromString(entry.data)
            request_id, operation = change.request_id, _CHANGES[change.kind][0]
        elif entry.data:
            request_id, kind, request = peek_proposal(entry.data)
            operation, key = _OPERATIONS[kind], bytes(_first_key(kind, request)[:MAX_KEY_BYTES])
            is_range = kind == RequestKind.DELETE_RANGE and any(_fields(request, _RANGE_END))
    except (DecodeError, KeyError, struct.error):
        operation = "unknown"  # from a later release, or damaged: applying it reports that
    # A request id begins with the last 16 bits of the member id.
    origins = [known.id for known in members if request_id and known.id & 0xFFFF == request_id >> 48]
    origin = origins[0] if len(origins) == 1 else 0
    return pb.Entry(
        index=entry.index, term=entry.term, operation=operation, key=key, origin=origin, is_range=is_range
    )


def _first_key(kind: int, request: memoryview) -> memoryview | bytes:
    """Returns the key of a write; of a transaction, the first that it may write, else that it compares.

    The request is not decoded, because that would copy its values.
    """
    if kind in (RequestKind.PUT, RequestKind.DELETE_RANGE):
        return next(_fields(request, _KEY), b"")
    if kind != RequestKind.TXN:
        return b""
    for operation in _fields(request, _SUCCESS, _FAILURE):
        for write in _fields(operation, _PUT, _DELETE):
            return next(_fields(write, _KEY), b"")
    for comparison in _fields(request, _COMPARE):
        return next(_fields(comparison, _COMPARED_KEY), b"")
    return b""


def _fields(message: memoryview, *numbers: int) -> Iterator[memoryview]:
    for number, payload in islice(embedded_fields(message), _MAX_FIELDS):
        if number in numbers and payload is not None:
            yield payload


# Events ---------------------------------------------------------------------------------------
def _event(service: Service, recorded: Recorded) -> pb.Event:
    name, fields = _describe(recorded.what, service.member.config.tick_ms)
    what: dict[str, Any] = {name: fields}
    uptime_us = (recorded.at_ms - service.history.started_ms) * 1000
    return pb.Event(uptime_us=uptime_us, term=recorded.term, **what)


def _describe(what: raft_event.Observation | MembersChanged, tick_ms: int) -> tuple[str, dict[str, Any]]:
    """Returns the name of an event's field in `Event.what`, and the fields of its message."""
    if isinstance(what, MembersChanged):
        change = _CHANGES[what.kind][1]
        return "membership_changed", {"change": change, "member": what.member.id, "index": what.entry_index}
    fields = what._asdict()
    fields.pop("term", None)
    match what:
        case raft_event.ElectionStarted():
            fields["silence_ms"] = _uint32(fields.pop("ticks_without_leader") * tick_ms)
        case raft_event.VoteCast() | raft_event.VoteReceived():
            fields["granted"] = what.granted
            fields["refusal"] = int(fields.pop("result"))
        case raft_event.SteppedDown():
            fields["role"] = _ROLES[what.role]
        case raft_event.TransferStarted():
            fields["stalled_ms"] = _uint32(fields.pop("stalled_ticks") * tick_ms)
    return _EVENT_FIELDS[type(what).__name__], fields


# An observation has the same name as its message.
_EVENT_FIELDS = {
    field.message_type.name: field.name
    for field in pb.Event.DESCRIPTOR.oneofs_by_name["what"].fields
    if field.message_type is not None
}
