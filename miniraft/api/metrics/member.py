"""The metrics of the member itself, and the list of all metrics."""

from __future__ import annotations

import platform
from typing import TYPE_CHECKING

from miniraft.api.metrics.families import counter, gauge, histogram
from miniraft.api.metrics.network import client_families, peer_families
from miniraft.api.metrics.storage import storage_families
from miniraft.common.version import RELEASE, SERVER_VERSION
from miniraft.member.maintenance.alarms import alarm_name

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator

    from miniraft.api.metrics.counters import Metrics
    from miniraft.api.metrics.families import Metric
    from miniraft.member.member import Member
    from miniraft.member.service import Service


def all_families(service: Service, metrics: Metrics) -> Iterator[Metric]:
    """Yields the current values of all metrics of a member."""
    member = service.member
    yield from _raft(member)
    yield from _applies(member)
    yield from _identity(member)
    yield gauge(
        "etcd_debugging_auth_revision",
        "Revision of users and roles.",
        service.authorization.users.revision,
    )
    yield from storage_families(member, metrics)
    yield from peer_families(f"{member.member_id:x}", metrics.peers())
    yield _known_peers(member, metrics)
    yield from _health(metrics)
    yield from client_families(metrics.apis)
    yield from metrics.process()


def _raft(member: Member) -> Iterable[Metric]:
    status, metrics = member.status(), member.metrics
    leads = status.leader == member.member_id
    yield gauge("etcd_server_has_leader", "Whether a leader is known.", bool(status.leader))
    yield gauge("etcd_server_is_leader", "Whether this member is the leader.", leads)
    yield gauge("etcd_server_is_learner", "Whether this member is a learner.", status.is_learner)
    yield counter("etcd_server_leader_changes_seen_total", "Leader changes noticed.", metrics.leader_changes)
    # As in etcd, these two are gauges although they only increase.
    yield gauge("etcd_server_proposals_committed_total", "Commit index.", status.commit_index)
    yield gauge("etcd_server_proposals_applied_total", "Applied index.", status.applied_index)
    yield gauge("etcd_server_proposals_pending", "Proposals in flight.", status.pending_proposals)
    yield counter("etcd_server_proposals_failed_total", "Proposals that failed.", metrics.proposals_failed)
    yield counter(
        "etcd_server_heartbeat_send_failures_total",
        "Heartbeats that the leader sent late because it was overloaded.",
        metrics.heartbeats_late,
    )
    yield counter(
        "etcd_server_slow_read_indexes_total",
        "Read index rounds that took too long.",
        metrics.read_rounds_slow,
    )
    yield counter(
        "etcd_server_read_indexes_failed_total",
        "Read index rounds that failed.",
        metrics.read_rounds_failed,
    )
    yield counter(
        "etcd_server_learner_promote_successes",
        "Learners promoted while this member was the leader.",
        metrics.learner_promotions,
    )
    yield counter(
        "etcd_server_learner_promote_failures",
        "Learners that could not be promoted while this member was the leader.",
        [({"Reason": reason}, count) for reason, count in metrics.learner_promotion_failures.items()],
    )


def _applies(member: Member) -> Iterable[Metric]:
    applies = member.metrics.applies
    yield counter(
        "etcd_server_slow_apply_total",
        "Slow applies and reads.",
        applies.slow_count,
    )
    yield histogram(
        "etcd_server_apply_duration_seconds",
        "Time to apply requests.",
        [
            ({"version": "v3", "op": command, "success": success}, seconds)
            for success, by_command in (("true", applies.succeeded), ("false", applies.failed))
            for command, seconds in by_command.items()
        ],
    )


def _identity(member: Member) -> Iterable[Metric]:
    agreed = ".".join(member.cluster.version.split(".")[:2])
    for name, label, help_text, value in (
        ("etcd_server_version", "server_version", "The server version, as a label.", SERVER_VERSION),
        (
            "etcd_server_python_version",
            "server_python_version",
            "The Python version, as a label.",
            platform.python_version(),
        ),
        ("etcd_server_id", "server_id", "The member's id in hex, as a label.", f"{member.member_id:x}"),
        ("etcd_cluster_version", "cluster_version", "The cluster version, as a label.", agreed),
    ):
        yield gauge(name, help_text, [({label: value}, 1)] if value else [])
    yield gauge("miniraft_version", "miniraft's own version, as a label.", [({"version": RELEASE}, 1)])
    yield gauge(
        "etcd_debugging_server_alarms",
        "Active alarms.",
        [
            ({"server_id": f"{member_id:x}", "alarm_type": alarm_name(alarm)}, 1)
            for member_id, alarm in member.alarms.all()
        ],
    )


def _known_peers(member: Member, metrics: Metrics) -> Metric:
    known = dict.fromkeys(filter(member.cluster.is_removed, metrics.peers()), 0)
    known |= {listed.id: 1 for listed in member.cluster.members()}
    return gauge(
        "etcd_network_known_peers",
        "1 for each member, this one too; 0 for a peer that was removed since the start.",
        [({"Local": f"{member.member_id:x}", "Remote": f"{peer:x}"}, value) for peer, value in known.items()],
    )


def _health(metrics: Metrics) -> Iterable[Metric]:
    yield counter("etcd_server_health_success", "Successful /health answers.", metrics.health_success)
    yield counter("etcd_server_health_failures", "Failed /health answers.", metrics.health_failures)
    yield gauge(
        "etcd_server_healthcheck",
        "Last result of each check.",
        [
            ({"type": kind, "name": name}, succeeded)
            for (kind, name), succeeded in metrics.health_check_results.items()
        ],
    )
    yield counter(
        "etcd_server_healthchecks_total",
        "Results of checks.",
        [
            ({"type": kind, "name": name, "status": status}, count)
            for (kind, name, status), count in metrics.health_checks.items()
        ],
    )
