"""Decides whether what a member has logged still holds at the end of its log.

With a threshold of 10 lines in 5 minutes, over at least 20 s:

    the log has                                   verdict
    one line a month                              OCCASIONAL
    a line each second, up to its end             HOLDS
    the same, and then an hour of other lines     OVER
    50 lines in its last 2 seconds                UNKNOWN: it may be a burst

If a log of miniraft ends during a start, the cause that the member has logged for its wait HOLDS, however
rarely and however long ago it was logged.

A sighting sums up the lines with one message (`history.py`). A line that shows the end of a problem, such as
"peer became active", has already removed its sighting.
"""

from __future__ import annotations

from enum import IntEnum
from typing import TYPE_CHECKING

from miniraft.tools.doctor.logs.history import RECENT_SECONDS, SHORT_RUN_SECONDS

if TYPE_CHECKING:
    from miniraft.tools.doctor.logs.history import Line, Member, Sighting

_CRASH_LOOP_SECONDS = 86_400  # two crashes within this time before the end: one may be a reboot


class Verdict(IntEnum):
    """Whether a logged problem still exists at the end of the log, from the most to the least urgent."""

    HOLDS = 0
    UNKNOWN = 1  # the log cannot tell
    OCCASIONAL = 2
    OVER = 3


def has_served_since(sighting: Sighting, member: Member) -> bool:
    """Whether the member has restarted and become ready since it last logged this message."""
    return sighting.run < member.ready_run


def judge(member: Member) -> list[tuple[Sighting, Verdict]]:
    """Returns each problem that the member has logged, with whether it still holds at the log's end.

    One recent line is enough for the cause of something that holds: etcd logs "bad certificate" ten times a
    second, and why it is bad only when it probes the peer.
    """
    waits = _causes_of_wait(member)
    judged = [
        (sighting, Verdict.HOLDS if sighting.line in waits else _judge_alone(sighting, member))
        for sighting in member.sightings.values()
    ]
    holding = [sighting for sighting, verdict in judged if verdict is Verdict.HOLDS]
    cause_names = {name for sighting in holding for name in sighting.message.caused_by}

    def is_cause(sighting: Sighting) -> bool:
        is_recent = member.clock.seconds - sighting.latest_seconds[-1] <= RECENT_SECONDS
        return (
            sighting.message.name in cause_names
            and is_recent
            and not _is_one_rejection(sighting)
            and sighting.run >= max(member.ready_run, member.fatal_run)
        )

    return [(sighting, Verdict.HOLDS if is_cause(sighting) else verdict) for sighting, verdict in judged]


def _causes_of_wait(member: Member) -> set[Line]:
    """Returns the lines in which a member of miniraft has said why its last start does not end.

    Of the reasons why it cannot ask a peer, only the latest counts. etcd repeats its reasons, also harmless
    ones, so their rate is the better evidence.
    """
    if not (member.is_miniraft and member.is_starting):
        return set()
    lines: set[Line] = set()
    by_peer: dict[str, Line] = {}
    for (message, peer), sighting in sorted(member.sightings.items(), key=lambda item: item[1].line.number):
        is_beside_the_point = message.is_incidental or message.is_event or _is_rejection(sighting)
        if sighting.run < member.run or is_beside_the_point:
            continue
        if message.ends_with_peer:
            by_peer[peer] = sighting.line
        elif message.min_count == 1 and not message.is_symptom:
            lines.add(sighting.line)
    return lines | set(by_peer.values())


def _is_one_rejection(sighting: Sighting) -> bool:
    """Whether a single incoming handshake has failed, which any mistyped command causes."""
    return sighting.count == 1 and _is_rejection(sighting)


def _is_rejection(sighting: Sighting) -> bool:
    return "rejected connection" in sighting.line.text


def _judge_alone(sighting: Sighting, member: Member) -> Verdict:
    message = sighting.message
    if message.name == "stopped":
        return _judge_stops(sighting, member)
    if has_served_since(sighting, member):
        crashes_seconds = sighting.crashes_seconds
        if len(crashes_seconds) > 1 and member.clock.seconds - crashes_seconds[0] <= _CRASH_LOOP_SECONDS:
            return Verdict.HOLDS
        return Verdict.UNKNOWN if message.outlives_restart else Verdict.OVER
    if sighting.run < member.fatal_run:  # a later start has failed, perhaps before it got as far
        return Verdict.UNKNOWN
    if sighting.is_fatal or message.is_crash:
        return Verdict.HOLDS
    if message.is_ordinary or _is_one_rejection(sighting):
        return Verdict.OCCASIONAL
    if member.clock.seconds - sighting.severe_at_seconds <= RECENT_SECONDS:
        return Verdict.HOLDS
    if message.is_early_warning:
        return Verdict.UNKNOWN
    if sighting.is_lasting:
        return Verdict.HOLDS if member.has_info_lines else Verdict.UNKNOWN
    return _judge_rate(sighting, member)


def _judge_stops(sighting: Sighting, member: Member) -> Verdict:
    is_loop = sighting.count >= sighting.message.min_count
    if member.is_stopping:
        return Verdict.HOLDS if is_loop else Verdict.UNKNOWN
    may_stop_again = is_loop and member.clock.seconds - member.started_seconds <= SHORT_RUN_SECONDS
    return Verdict.UNKNOWN if may_stop_again else Verdict.OVER


def _judge_rate(sighting: Sighting, member: Member) -> Verdict:
    message = sighting.message
    clock = member.clock
    times_seconds = sighting.latest_seconds
    first_seconds, last_seconds = times_seconds[0], times_seconds[-1]
    has_enough = len(times_seconds) >= message.min_count
    if clock.seconds - last_seconds > RECENT_SECONDS:
        if message.min_count == 1:  # it is logged once, so silence does not show its end
            return Verdict.OVER if message.is_event else Verdict.UNKNOWN
        was_frequent = has_enough and last_seconds - first_seconds <= RECENT_SECONDS
        return Verdict.OVER if was_frequent or message.is_state else Verdict.OCCASIONAL
    if has_enough and clock.seconds - first_seconds <= RECENT_SECONDS:
        is_sustained = last_seconds - sighting.since_seconds >= message.min_seconds
        return Verdict.HOLDS if is_sustained or not clock.is_running else Verdict.UNKNOWN
    # An excerpt that is shorter than the window may have cut off the other lines.
    is_cut_short = not member.run and clock.seconds < RECENT_SECONDS
    return Verdict.UNKNOWN if message.is_state or is_cut_short else Verdict.OCCASIONAL
