"""Kept only for programs that import it: `miniraft/view/model.py` makes the records now."""

from __future__ import annotations

from typing import TYPE_CHECKING

from miniraft.view.elections import RaftState
from miniraft.view.records import (
    answer_record,
    event_record,
    milliseconds,
    process_record,
    raft_record,
)

if TYPE_CHECKING:
    from collections.abc import Sequence

    from miniraft.view.records import Record
    from miniraft.view.state import Answer, ClusterView, Event, MemberView


class _Seen:
    """The last recorded state of a member."""

    def __init__(self) -> None:
        self.process: tuple[str, int | None] | None = None
        self.process_ms = 0.0
        self.asked_at = 0.0
        # The following belong to the process that was started at this time, in seconds.
        self.started_at = 0.0
        self.answer: tuple[Answer | None, str] | None = None
        self.raft = RaftState()


class Observer:
    """Makes records of changes. Deterministic: the same views and events give the same records."""

    def __init__(self) -> None:
        self._seen: dict[str, _Seen] = {}

    def observe(self, view: ClusterView, events: Sequence[Event], now_ms: float) -> list[Record]:
        """Returns the records of all changes since the last call. `events` are the new events."""
        records: list[Record] = []
        for member in view.members:
            self._reset_for_new_process(member)
            own = [event for event in events if event.member == member.name]
            records += self._processes(member, now_ms)
            records += self._elections(member, own)
            records += self._answers(member, now_ms)
        records += [event_record(event) for event in events]
        return records

    def _reset_for_new_process(self, member: MemberView) -> None:
        seen = self._of(member)
        if seen.started_at != member.started_at:
            seen.started_at, seen.answer, seen.raft = member.started_at, None, RaftState()

    def _processes(self, member: MemberView, now_ms: float) -> list[Record]:
        seen = self._of(member)
        if (member.state, member.pid) == seen.process:
            return []
        seen.process = (member.state, member.pid)
        # The time of the command, not of its detection, but never before the previous change.
        changed_ms = round(member.changed_at * 1000, 3) or now_ms
        seen.process_ms = max(seen.process_ms, changed_ms)
        return [process_record(member, seen.process_ms)]

    def _elections(self, member: MemberView, own: Sequence[Event]) -> list[Record]:
        seen = self._of(member)
        records = []
        for event in own:
            time_ms = milliseconds(event.time)
            if event.step is None or time_ms < member.started_at * 1000:
                continue  # from an earlier process
            seen.raft = seen.raft.after(event.step, member.name)
            records.append(raft_record(member.name, time_ms, seen.raft))
        return records

    def _answers(self, member: MemberView, now_ms: float) -> list[Record]:
        seen = self._of(member)
        status = (member.answer, member.leader)
        is_new = member.state == "running" and member.asked_at > max(seen.asked_at, member.started_at)
        if not is_new or status == seen.answer:
            return []
        seen.answer, seen.asked_at = status, member.asked_at
        return [answer_record(member, now_ms)]

    def _of(self, member: MemberView) -> _Seen:
        return self._seen.setdefault(member.name, _Seen())
