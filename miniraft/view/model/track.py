"""Tracks one member for the viewer: its last reported state, and its clock's offset from the viewer's."""

from __future__ import annotations

from typing import TYPE_CHECKING

from miniraft.pb import observer_pb2 as pb
from miniraft.view.model.elections import RaftState, Step
from miniraft.view.model.events import ReportedEvent
from miniraft.view.model.sentences import Sentences
from miniraft.view.model.state import Answer

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from miniraft.pb.rpc_pb2 import MemberListResponse, StatusResponse

_MAX_DELAY_MS = 2000  # of a response; more means that a clock has jumped or drifted


class Track:
    """What the viewer knows of one member.

    `number` is 0 unless the source runs the member's process. Times are on the viewer's clock, in ms.
    """

    def __init__(self, name: str, name_of: Callable[[int], str]) -> None:
        self.name = name
        self.number = 0
        self.url = ""
        self.process = "unreachable"
        self.pid: int | None = None
        self.started_ms = self.changed_ms = 0.0
        self.state: pb.State | None = None  # the last that it reported, even if it no longer answers
        self.state_ms = 0.0  # when that was, or when it was found silent
        self.answers = False
        self.is_silent = False  # it does not report its state although its process runs
        self.refusal = ""  # see `MemberView`
        self.absence = ""  # likewise
        self.raft = RaftState()
        self.recorded: dict[str, pb.State] = {}  # by kind of record: the last state that it was made from
        self._name_of = name_of
        self._sentences = Sentences(0, name_of)
        self._zero_ms = 0.0  # when its uptime began
        self._last_event_us = -1

    @property
    def is_detailed(self) -> bool:
        """Whether the member streams its events, and does not only answer Status."""
        return self.state is not None and bool(self.state.start_id)

    @property
    def answer(self) -> Answer | None:
        """The member's status, or None while it does not answer."""
        if not self.answers or (state := self.state) is None:
            return None
        return Answer(
            state.member_id,
            state.leader,
            state.term,
            state.revision,
            state.applied_index,
            state.db_size_bytes,
            tuple(state.errors),
            state.commit_index,
            any(member.is_learner for member in state.members if member.id == state.member_id),
        )

    def has_newer_than(self, state: pb.State) -> bool:
        """Whether the same process has already reported a later state than `state`."""
        known = self.state
        return known is not None and known.start_id == state.start_id and known.uptime_us > state.uptime_us

    def take(self, response: pb.ObserveResponse, now_ms: float, *, is_first: bool) -> list[ReportedEvent]:
        """Updates the state and the clock offset from a response, and returns the events that are new.

        `is_first` marks a stream's first response, which repeats recent events.
        """
        earlier, state = self.state, response.state
        zero_ms = now_ms - state.uptime_us / 1000
        is_new = earlier is None or earlier.start_id != state.start_id
        if is_new:
            self._sentences = Sentences(state.member_id, self._name_of)
            self.raft = RaftState()
            self._zero_ms = zero_ms
            self._last_event_us = -1
            if not self.number:
                self.started_ms = max(zero_ms, self.changed_ms) if state.start_id else 0.0
        elif not 0 <= zero_ms - self._zero_ms <= _MAX_DELAY_MS or not state.start_id:
            self._zero_ms = zero_ms  # the fastest response is the best estimate
        self.state = state
        self.state_ms = self._place(state.uptime_us)
        told = list(
            self._told(response, is_first=is_first) if state.start_id else self._guessed(earlier, state)
        )
        if not self.number and (self.process != "running" or is_new):
            # A late viewer's history begins with the first event that it is told.
            self.process = "running"
            self.changed_ms = told[0].time_ms if is_new and told else self.state_ms
        self.answers = self.process == "running"
        self.is_silent = False
        self.refusal = ""
        return told

    def _place(self, uptime_us: int) -> float:
        return max(round(self._zero_ms + uptime_us / 1000, 3), self.started_ms)

    def _told(self, response: pb.ObserveResponse, *, is_first: bool) -> Iterator[ReportedEvent]:
        known_us = self._last_event_us if is_first else -1  # each stream begins with the latest events
        for event in response.events:
            if event.uptime_us > known_us:
                self._last_event_us = event.uptime_us
                yield ReportedEvent(
                    min(self._place(event.uptime_us), self.state_ms), self.name, *self._sentences.of(event)
                )

    def _guessed(self, earlier: pb.State | None, state: pb.State) -> Iterator[ReportedEvent]:
        """Yields the election events inferred from a change of leader or term between two statuses."""
        if earlier is None or (earlier.leader, earlier.term) == (state.leader, state.term):
            return
        term, leader = state.term, self._name_of(state.leader)
        if leader:  # its followers may be asked before it is
            yield ReportedEvent(
                self.state_ms, leader, f"elected leader of term {term}", Step("elected", term)
            )
        if leader and state.role != pb.LEADER:
            text = f"follows {leader}, leader of term {term}"
            yield ReportedEvent(self.state_ms, self.name, text, Step("follows", term, other=leader))
        elif earlier.leader and not leader:
            yield ReportedEvent(
                self.state_ms, self.name, f"knows no leader in term {term}", Step("leaderless", term)
            )

    def fall_silent(self, now_ms: float) -> None:
        """Marks the member as not answering."""
        self.answers = False
        self.is_silent = True
        self.state_ms = now_ms
        self.refusal = ""
        if not self.number and self.process == "running":
            self.process = "unreachable"
            self.absence = "silent"
            self.changed_ms = now_ms

    def refuse(self, refusal: str, now_ms: float) -> None:
        """Marks the member as refusing the viewer's requests, which shows that its process runs."""
        if not self.number and self.process != "running":
            self.process = "running"
            self.changed_ms = now_ms
        if self.process == "running":
            self.answers = False
            self.is_silent = True
            self.state_ms = now_ms
            self.refusal = refusal


def from_status(status: StatusResponse, members: MemberListResponse | None) -> pb.ObserveResponse:
    """Converts Status and MemberList responses to an ObserveResponse without events or a `start_id`."""
    state = pb.State(
        cluster_id=status.header.cluster_id,
        member_id=status.header.member_id,
        role=pb.LEADER if status.leader == status.header.member_id else pb.FOLLOWER,
        term=status.raftTerm,
        leader=status.leader,
        commit_index=status.raftIndex,
        applied_index=status.raftAppliedIndex,
        last_index=status.raftIndex,
        revision=status.header.revision,
        db_size_bytes=status.dbSize,
        errors=status.errors,
    )
    for member in members.members if members else ():
        state.members.add(
            id=member.ID,
            name=member.name,
            peer_urls=member.peerURLs,
            client_urls=member.clientURLs,
            is_learner=member.isLearner,
        )
    return pb.ObserveResponse(state=state)
