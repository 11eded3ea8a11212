"""Checks of disks, peers, elections, overload and open files.

etcd's FAQ asks that 99% of the log's syncs take less than 10 ms, and 99% of the commits less than 25 ms. Its
alerts fire when 1% of the syncs take over 500 ms, of the commits over 250 ms, or of the round trips over
150 ms. Each limit here is the next bound of a bucket. Metrics count from a member's start, so they are read
twice, to tell last week from now.

A disk or peer is slow if one row applies:

    timings                 share that is slow    at least
    between the readings    a tenth               5
    between the readings    most                  3
    since the start         a tenth               10
    since the start         most                  3, once the member has run for a minute

The last two rows do not apply to one that has recovered. Say a fifth of its timings were slow. Then three of
fifteen new ones would be slow too, so fifteen that are all fast show a recovery, but five do not.

The limits for backend commits do not apply to miniraft, whose writes do not wait for such a commit. The rate
of elections is an average since each member's start, and `move-leader` counts as an election.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, NamedTuple

from miniraft.tools.doctor.checks.common import HOUR_SECONDS, check, duration, listed
from miniraft.tools.doctor.metrics import Timings
from miniraft.tools.doctor.report import Command, Finding

if TYPE_CHECKING:
    from miniraft.tools.doctor.checks.common import Results
    from miniraft.tools.doctor.facts import Answering, Facts


class _Limit(NamedTuple):
    """A latency limit: the name of a histogram metric, and the upper bound of one of its buckets."""

    what: str
    metric: str
    seconds: float

    def evidence(self, member: Answering, timings: Timings, when: str) -> str:
        took = f"took over {self.seconds * 1000:.0f} ms"
        return f"{member.name}: {timings.slow} of {timings.total} {self.what} {when} {took}"


_SYNCS = ("syncs of the log", "etcd_disk_wal_fsync_duration_seconds")
_COMMITS = ("commits of the database", "etcd_disk_backend_commit_duration_seconds")
_ASKED = (_Limit(*_SYNCS, 0.016), _Limit(*_COMMITS, 0.032))
_SLOW = (_Limit(*_SYNCS, 0.064), _Limit(*_COMMITS, 0.256))
_ALERTS = (_Limit(*_SYNCS, 0.512), _Limit(*_COMMITS, 0.256))
_QUEUE = _Limit("waits in a queue", "miniraft_admission_wait_seconds", 1.024)
_REFUSED = "miniraft_admission_refused_total"
_ROUND_TRIP_SECONDS = 0.2048
_RARE, _FREQUENT = 0.01, 0.1  # shares of the timings
# How many slow timings are no accident. A majority needs few, because etcd times two round trips in 30 s.
_MIN_IF_MOST = 3
_MIN_JUST_NOW = 5
_MIN_SINCE_START = 10
_MIN_FOR_A_NOTE = 100
_SETTLED_SECONDS = 60  # before that, the totals are mostly of the start
_LEADER_CHANGES = "etcd_server_leader_changes_seen_total"
_MIN_ELECTIONS = 5  # more than a rolling restart shows to most members
_ELECTIONS_PER_HOUR = 16  # the rate of etcd's own alert
_MANY_FILES = 0.8  # of the limit; from there on etcd warns in its log


def _exceeds(timings: Timings, share: float, least: int) -> bool:
    return timings.slow >= max(share * timings.total, least)


def _slowness(facts: Facts, member: Answering, limit: _Limit, **labels: str) -> str:
    """Returns a line of evidence if too many of a member's timings exceed `limit`; else an empty string.

    `labels` choose the series of the metric, such as that for one peer.
    """
    total = member.metrics.timings(limit.metric, limit.seconds, **labels)
    recent = Timings()
    if member.first.metrics:
        recent = total.since(member.first.metrics.timings(limit.metric, limit.seconds, **labels))
    if _exceeds(recent, _FREQUENT, _MIN_IF_MOST if recent.are_mostly_slow else _MIN_JUST_NOW):
        return limit.evidence(member, recent, "just now")
    has_settled = (facts.uptime_seconds(member) or 0) >= _SETTLED_SECONDS
    least = _MIN_IF_MOST if has_settled and total.are_mostly_slow else _MIN_SINCE_START
    if not _exceeds(total, _FREQUENT, least):
        return ""
    # It is fixed if so many were quick just now that, at the old rate, several would have been slow.
    is_fixed = not recent.slow and recent.total * total.slow >= _MIN_IF_MOST * total.total
    return "" if is_fixed else limit.evidence(member, total, "since its start")


def _limits_for(member: Answering, limits: tuple[_Limit, ...]) -> list[_Limit]:
    """Returns the limits that apply to a member. miniraft's writes do not wait for database commits."""
    return [limit for limit in limits if not (member.is_miniraft and limit[:2] == _COMMITS)]


def _beyond(member: Answering, limits: tuple[_Limit, ...], least: int) -> tuple[str, ...]:
    """Returns a line of evidence for each limit that 1% of the timings, and at least `least`, exceed.

    The timings are those since the member's start.
    """
    return tuple(
        limit.evidence(member, timings, "since its start")
        for limit in _limits_for(member, limits)
        if _exceeds(timings := member.metrics.timings(limit.metric, limit.seconds), _RARE, least)
    )


@check
def slow_disks(facts: Facts) -> Results:
    """Reports each disk that is slow, stalls at times, or is only slower than etcd recommends."""
    slow = {
        member.id: tuple(
            filter(None, (_slowness(facts, member, limit) for limit in _limits_for(member, _SLOW)))
        )
        for member in facts.answering
    }
    stalls = {member.id: _beyond(member, _ALERTS, _MIN_SINCE_START) for member in facts.answering}
    # Not "give it a --wal-dir": with an empty one, etcd takes itself for a new member.
    moving = (
        "stop the member, move its whole data directory to an SSD, and start it with the new --data-dir; one"
        " member at a time"
    )
    if facts.is_in_containers:
        moving = "give the members volumes on an SSD"
    advice = (
        "Stop what else keeps that disk or the CPUs busy: waiting for a CPU counts in these times too."
        f" Or {moving}. A restart also resets these counts."
    )
    quick = [
        member
        for member in facts.answering
        if member.metrics
        and member.url in facts.working_urls()
        and not slow[member.id]
        and not stalls[member.id]
    ]
    for slow_member in facts.answering:
        moves = slow_member.id == facts.leader_id and bool(quick)
        urgent = f"{advice} Until then, let another member lead." if moves else advice
        commands = (Command(("move-leader", f"{quick[0].id:x}"), (slow_member.url,)),) if moves else ()
        if slow[slow_member.id]:
            sentence = f"The disk of {slow_member.name} is slow, which delays writes and can cause elections."
            evidence = tuple(dict.fromkeys((*slow[slow_member.id], *stalls[slow_member.id])))
            yield Finding("slow-disk", True, sentence, evidence, urgent, commands)
        elif stalls[slow_member.id]:
            sentence = f"The disk of {slow_member.name} stalls at times, often enough for etcd's own alert."
            yield Finding("disk-stalls", True, sentence, stalls[slow_member.id], urgent, commands)
        elif evidence := _beyond(slow_member, _ASKED, _MIN_FOR_A_NOTE):
            asked = "10 ms for 99% of the syncs"
            if not slow_member.is_miniraft:
                asked += ", and 25 ms for 99% of the commits"
            sentence = f"The disk of {slow_member.name} has been slower than etcd asks: {asked}."
            yield Finding("slow-disk", False, sentence, evidence, advice)


@check
def slow_peers(facts: Facts) -> Results:
    """Reports slow round trips between members. Those to a member that does not answer are left out."""
    name = "etcd_network_peer_round_trip_time_seconds"
    evidence = tuple(
        line
        for member in facts.answering
        for peer in facts.answering
        for limit in [_Limit(f"round trips to {peer.name}", name, _ROUND_TRIP_SECONDS)]
        if (line := _slowness(facts, member, limit, To=f"{peer.id:x}"))
    )
    if evidence:
        yield Finding(
            "slow-peers",
            True,
            "Messages between members are slow, which delays writes and can cause elections.",
            evidence,
            "Check the network between them, and whether they lack CPU time. If the distance is"
            " intended, set --heartbeat-interval to the round trip and --election-timeout to ten times that."
            " That prevents the elections, but this finding stays.",
        )


@check
def frequent_elections(facts: Facts) -> Results:
    """Reports frequent leader changes.

    Most members must have seen them, because a single member's count includes its own disconnections.
    """
    rates = []
    evidence = []
    just_now = []
    for member in facts.answering:
        before, seen = (look.metrics.value(_LEADER_CHANGES) or 0 for look in (member.first, member.last))
        if before and seen - before >= max(2, _ELECTIONS_PER_HOUR * facts.sample_seconds / HOUR_SECONDS):
            just_now.append(member.name)
        changes = int(seen) - 1  # the first leader is counted too
        uptime_seconds = facts.uptime_seconds(member)
        if uptime_seconds and changes >= _MIN_ELECTIONS and changes * HOUR_SECONDS > uptime_seconds:
            rates.append(changes * HOUR_SECONDS / uptime_seconds)
            evidence.append(
                f"{member.name} has seen {changes} changes in its {duration(uptime_seconds)} of running"
            )
    is_usual = 2 * len(rates) > sum(bool(member.metrics) for member in facts.answering)
    if is_usual or just_now:
        recent = [f"{listed(just_now)} saw several changes during the examination"] if just_now else []
        yield Finding(
            "frequent-elections",
            bool(just_now) or min(rates) >= _ELECTIONS_PER_HOUR,
            "The leader changes often, and writes wait or fail each time.",
            (*recent, *evidence),
            "Unless it was moved on purpose, look for a slow disk, a lossy network or a lack of CPU"
            " time. Failing that, restart the members one by one with a longer --election-timeout.",
        )


@check
def overloaded(facts: Facts) -> Results:
    """Reports a member that keeps requests waiting long, or refuses them. Only miniraft has these metrics."""
    for member in facts.answering:
        if not (member.first.metrics and member.status.leader):  # without a leader, writes wait anyway
            continue
        waits = member.metrics.timings(_QUEUE.metric, _QUEUE.seconds)
        waits = waits.since(member.first.metrics.timings(_QUEUE.metric, _QUEUE.seconds))
        evidence = []
        if _exceeds(waits, _FREQUENT, _MIN_JUST_NOW):
            evidence.append(_QUEUE.evidence(member, waits, "just now"))
        before, after = (look.metrics.value(_REFUSED) or 0 for look in (member.first, member.last))
        if after > before:
            evidence.append(f"{member.name}: refused {after - before:.0f} requests just now")
        if evidence:
            yield Finding(
                "overloaded",
                True,
                f"Clients send more than {member.name} can serve, so the heaviest ones have to wait.",
                tuple(evidence),
                "Slow down the heaviest client, or give the members more CPU. The member's log names that"
                " client, in the line 'overloaded', and 'miniraft top' shows what it sends.",
            )


@check
def open_files(facts: Facts) -> Results:
    """Reports a member that is close to its limit of open files and connections."""
    how = "such as LimitNOFILE=65536 in its systemd unit. 'ulimit' in your shell does not apply to a service"
    if facts.is_in_containers:
        how = "which the container runtime sets"
    for member in facts.answering:
        used, allowed = (int(member.metrics.value(f"process_{name}_fds") or 0) for name in ("open", "max"))
        if used >= _MANY_FILES * allowed > 0:
            yield Finding(
                "open-files",
                True,
                f"Member {member.name} is running out of file descriptors, and will then take no"
                " connections.",
                (f"it has {used} open, and may have {allowed}",),
                "Each connection takes one: look for a client that does not close its connections. Or restart"
                f" the member with a higher limit, {how}.",
            )
