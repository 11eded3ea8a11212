"""Checks of what clients ask of the members: watches, leases and reads.

Leases are listed, and up to 20 of them sampled, only if at least 100 expire while `doctor` runs. miniraft
does not show how long ago a lease has expired, so `lease-backlog` is only for etcd.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from miniraft.cli.keys.selection import counted
from miniraft.common.gotext import humanize_bytes
from miniraft.tools.doctor.checks.common import check, duration
from miniraft.tools.doctor.facts import LEASES_EXPIRED
from miniraft.tools.doctor.report import Finding

if TYPE_CHECKING:
    from miniraft.tools.doctor.checks.common import Results
    from miniraft.tools.doctor.facts import Facts

_MANY_WATCHES, _TOO_MANY_WATCHES = 100_000, 1_000_000
_OVERDUE_SECONDS = 5
_MIN_SLOW_READS = 3
_LARGE_ANSWER_BYTES = 4_000_000  # a smaller one is slow only on a busy machine


@check
def watches(facts: Facts) -> Results:
    """Reports a member with so many watches that a client probably leaks them."""
    for member in facts.answering:
        count = int(member.metrics.value("etcd_debugging_mvcc_watcher_total") or 0)
        if count < _MANY_WATCHES:
            continue
        streams = int(member.metrics.value("etcd_debugging_mvcc_watch_stream_total") or 0)
        evidence = [f"it has {count:,} watches, on {counted(streams, 'stream')}"]
        if memory_bytes := member.metrics.value("process_resident_memory_bytes"):
            evidence.append(f"it takes {humanize_bytes(int(memory_bytes))} of memory")
        yield Finding(
            "many-watches",
            count >= _TOO_MANY_WATCHES,
            f"Member {member.name} has very many watches, and each takes memory.",
            tuple(evidence),
            "Look for a client that starts watches and never cancels them. Restart that client: its watches"
            " end with its connection. A restart of the member does not help, because clients watch again.",
        )


@check
def lease_backlog(facts: Facts) -> Results:
    """Reports that leases expire faster than the leader revokes them."""
    leader = facts.find(facts.leader_id)
    if facts.leases is None or leader is None:
        return
    total, ttls_seconds = facts.leases
    if overdue := [-ttl for ttl in ttls_seconds if ttl <= -_OVERDUE_SECONDS]:
        yield Finding(
            "lease-backlog",
            True,
            "Leases expire faster than they are revoked, so their keys and locks stay too long.",
            (
                f"there are {total:,} leases; {len(overdue)} in a sample of {len(ttls_seconds)} are overdue,"
                f" by up to {duration(max(overdue))}",
                f"{leader.name} revoked {leader.increase(LEASES_EXPIRED):,} during the examination",
            ),
            "etcd revokes at most 1,000 expired leases a second. Make the clients take fewer: let many keys"
            " share one, and renew a lease instead of taking a new one. The backlog then drains by itself. Do"
            " not restart or move the leader: a new one gives every lease its time again.",
        )


@check
def large_reads(facts: Facts) -> Results:
    """Reports a member whose requests are slow while it sends very large responses to reads."""
    for member in facts.answering:
        slow = member.increase("etcd_server_slow_apply_total")
        reads = member.increase("grpc_server_msg_sent_total", grpc_method="Range")
        sent_bytes = member.increase("etcd_network_client_grpc_sent_bytes_total")
        is_backed_up = member.increase("grpc_server_msg_sent_total", grpc_method="Snapshot") > 0
        slow_reads = min(slow, reads)
        if is_backed_up or slow_reads < _MIN_SLOW_READS or sent_bytes < slow_reads * _LARGE_ANSWER_BYTES:
            continue
        yield Finding(
            "large-reads",
            True,
            f"Clients read large ranges from {member.name}, which takes its memory and delays other"
            " requests.",
            (
                f"{slow} requests were slow just now",
                f"meanwhile it answered {counted(reads, 'read')}, and sent {humanize_bytes(sent_bytes)}",
            ),
            "Its log names the keys of each slow request: look for 'took too long'. Make the client read"
            " them in pages with a limit, or read once and then watch. To see which prefixes are large:",
            facts.command("du"),
        )
