"""Checks of disks, peers and elections.

Metrics count from a member's start, so their totals cannot tell last week from now. Action is needed only for
what happened between the two looks, or for what has been the rule since the start. Medians decide, because
every disk and network is slow once in a while.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from etcdctl_py.doctor.checks.common import HOUR_SECONDS, check, duration, listed
from etcdctl_py.doctor.metrics import Timings
from etcdctl_py.doctor.report import Command, Finding

if TYPE_CHECKING:
    from etcdctl_py.doctor.checks.common import Results
    from etcdctl_py.doctor.facts import Answering, Facts

# Each limit is the bound of a bucket.
_LOG_SYNCS = "etcd_disk_wal_fsync_duration_seconds"
_DISK_LIMITS = (
    ("syncs of the log", _LOG_SYNCS, 0.128),  # longer than the default heartbeat interval
    ("commits of the database", "etcd_disk_backend_commit_duration_seconds", 0.256),
)
_STALL_SECONDS = 0.512  # half of the default election timeout
_STALL_SHARE, _MIN_STALLS = 0.01, 10
_ROUND_TRIP_SECONDS = 0.2048
_MIN_SLOW_TIMINGS = 3  # few, because etcd times only two round trips in 30 s
_SETTLED_SECONDS = 60  # before that, the totals are mostly of the start
_LEADER_CHANGES = "etcd_server_leader_changes_seen_total"
_MIN_ELECTIONS = 5  # more than a rolling restart shows to most members
_ELECTIONS_PER_HOUR = 16  # the rate of etcd's own alert


def _is_slow(timings: Timings) -> bool:
    return timings.are_mostly_slow and timings.slow >= _MIN_SLOW_TIMINGS


def _slowness(
    facts: Facts, member: Answering, what: str, name: str, limit_seconds: float, **labels: str
) -> str:
    """Returns the evidence that something is slow, or ""."""
    has_settled = (facts.uptime_seconds(member) or 0) >= _SETTLED_SECONDS
    total = member.metrics.timings(name, limit_seconds, **labels)
    recent = Timings()
    if member.first.metrics:
        recent = total.since(member.first.metrics.timings(name, limit_seconds, **labels))
    if _is_slow(recent):
        found, when = recent, "just now"
    elif has_settled and _is_slow(total) and (recent.are_mostly_slow or not recent.total):
        found, when = total, "since its start"
    else:
        return ""
    return (
        f"{member.name}: {found.slow} of {found.total} {what} {when} took over {limit_seconds * 1000:.0f} ms"
    )


@check
def slow_disks(facts: Facts) -> Results:
    """A disk is slow now, has always been, or has often stalled."""
    slow = {
        one.id: [
            evidence
            for what, name, limit_seconds in _DISK_LIMITS
            if (evidence := _slowness(facts, one, what, name, limit_seconds))
        ]
        for one in facts.answering
    }
    advice = "Give its data directory, or at least its --wal-dir, an SSD that nothing else keeps busy."
    quick = [
        one for one in facts.answering if one.metrics and one.url in facts.working_urls() and not slow[one.id]
    ]
    for one in facts.answering:
        stalls = one.metrics.timings(_LOG_SYNCS, _STALL_SECONDS)
        if slow[one.id]:
            moves = one.id == facts.leader_id and bool(quick)
            yield Finding(
                "slow-disk",
                True,
                f"The disk of {one.name} is slow, which delays writes and can cause elections.",
                tuple(slow[one.id]),
                f"{advice} Until then, let another member lead." if moves else advice,
                (Command(("move-leader", f"{quick[0].id:x}"), (one.url,)),) if moves else (),
            )
        elif stalls.slow >= max(_MIN_STALLS, _STALL_SHARE * stalls.total):
            evidence = f"{stalls.slow} of {stalls.total} syncs of the log since its start took over 512 ms"
            sentence = f"The disk of {one.name} has stalled at times, though it was not seen to be slow now."
            yield Finding("disk-stalls", False, sentence, (evidence,), advice)


@check
def slow_peers(facts: Facts) -> Results:
    """Round trips between members are slow. Those to a member that is gone are left out."""
    name = "etcd_network_peer_round_trip_time_seconds"
    evidence = tuple(
        line
        for one in facts.answering
        for peer in facts.answering
        for what in [f"round trips to {peer.name}"]
        if (line := _slowness(facts, one, what, name, _ROUND_TRIP_SECONDS, To=f"{peer.id:x}"))
    )
    if evidence:
        yield Finding(
            "slow-peers",
            True,
            "Messages between members are slow, which delays writes and can cause elections.",
            evidence,
            "Check the network between them, and whether they lack processor time. If the distance is"
            " intended, set --heartbeat-interval to the round trip and --election-timeout to ten times that.",
        )


@check
def frequent_elections(facts: Facts) -> Results:
    """Most members have seen many leaders for their time: one member alone counts its own absences too."""
    rates, evidence, just_now = [], [], []
    for one in facts.answering:
        before, seen = (look.metrics.value(_LEADER_CHANGES) or 0 for look in (one.first, one.last))
        if before and seen - before >= max(2, _ELECTIONS_PER_HOUR * facts.sample_seconds / HOUR_SECONDS):
            just_now.append(one.name)
        changes, uptime_seconds = int(seen) - 1, facts.uptime_seconds(one)  # the first leader is counted too
        if uptime_seconds and changes >= _MIN_ELECTIONS and changes * HOUR_SECONDS > uptime_seconds:
            rates.append(changes * HOUR_SECONDS / uptime_seconds)
            evidence.append(
                f"{one.name} has seen {changes} changes in its {duration(uptime_seconds)} of running"
            )
    is_usual = 2 * len(rates) > sum(bool(one.metrics) for one in facts.answering)
    if is_usual or just_now:
        recent = [f"{listed(just_now)} saw several changes during the examination"] if just_now else []
        yield Finding(
            "frequent-elections",
            bool(just_now) or min(rates) >= _ELECTIONS_PER_HOUR,
            "The leader changes often, and writes wait or fail each time.",
            (*recent, *evidence),
            "Unless it was moved on purpose, look for a slow disk, a lossy network or a lack of processor"
            " time. Failing that, restart the members one by one with a longer --election-timeout.",
        )
