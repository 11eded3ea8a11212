"""Metrics of the log, the keyspace, watches and leases."""

from __future__ import annotations

from typing import TYPE_CHECKING

from miniraft.api.metrics.counters import SYNC_SECONDS, TRANSFER_SECONDS
from miniraft.api.metrics.families import counter, gauge, histogram
from miniraft.common.histogram import Histogram

if TYPE_CHECKING:
    from collections.abc import Iterable

    from miniraft.api.metrics.counters import Metrics
    from miniraft.api.metrics.families import Metric
    from miniraft.member.member import Member


def storage_families(member: Member, metrics: Metrics) -> Iterable[Metric]:
    """Yields the metrics of the log, the keyspace, watches and leases."""
    yield from _sizes(member, metrics)
    yield from _disk(member, metrics)
    yield from _operations(member)
    yield from _compactions(member, metrics)
    yield from _watches(member)
    yield from _leases(member)
    keyspace = member.keyspace
    yield gauge("etcd_debugging_mvcc_keys_total", "Existing keys.", keyspace.key_count)
    yield gauge("etcd_debugging_mvcc_current_revision", "Current revision.", keyspace.revision)
    yield gauge(
        "etcd_debugging_mvcc_compact_revision", "Revision of the last compaction.", keyspace.compact_revision
    )


def _sizes(member: Member, metrics: Metrics) -> Iterable[Metric]:
    status, storage = member.status(), metrics.storage
    quota_bytes = member.limits.effective_quota_bytes
    yield gauge("etcd_server_quota_backend_bytes", "Quota of the keyspace.", quota_bytes)
    yield gauge("etcd_mvcc_db_total_size_in_bytes", "Size allocated to the keyspace.", status.db_size_bytes)
    yield gauge(
        "etcd_mvcc_db_total_size_in_use_in_bytes", "Size used by the keyspace.", status.db_size_in_use_bytes
    )
    yield gauge(
        "miniraft_db_uncompressed_size_in_bytes",
        "Size of the keyspace before compression.",
        member.store.uncompressed_bytes(),
    )
    yield gauge(
        "miniraft_quota_uncompressed_bytes",
        "Quota of the keyspace before compression.",
        member.limits.effective_uncompressed_quota_bytes,
    )
    # All reads share one transaction: see datadir/keyspace/lmdb_store.py.
    yield gauge("etcd_mvcc_db_open_read_transactions", "Read transactions open.", 1)
    yield gauge("etcd_disk_wal_write_bytes_total", "Bytes written to the log.", storage.log_written_bytes)
    yield gauge(
        "etcd_disk_defrag_inflight", "Whether the keyspace is being defragmented.", storage.is_defragmenting
    )
    yield gauge(
        "etcd_server_snapshot_apply_in_progress_total",
        "Whether a snapshot of the leader is being installed.",
        storage.is_installing_snapshot,
    )


def _disk(member: Member, metrics: Metrics) -> Iterable[Metric]:
    storage = metrics.storage
    received, synced = Histogram(TRANSFER_SECONDS), Histogram(SYNC_SECONDS)
    for peer in metrics.peers().values():
        received.add(peer.snapshot_receive_seconds)
        synced.add(peer.snapshot_sync_seconds)
    for name, help_text, seconds in (
        ("etcd_disk_wal_fsync_duration_seconds", "Time to sync the log.", storage.log_sync_seconds),
        ("etcd_disk_wal_write_duration_seconds", "Time to write to the log.", storage.log_write_seconds),
        (
            "etcd_disk_backend_commit_duration_seconds",
            "Time to commit the keyspace to disk.",
            storage.commit_seconds,
        ),
        (
            "etcd_disk_backend_defrag_duration_seconds",
            "Time to defragment the keyspace.",
            storage.defragment_seconds,
        ),
        (
            "etcd_disk_backend_snapshot_duration_seconds",
            "Time to copy the keyspace for a snapshot.",
            storage.copy_seconds,
        ),
        (
            "etcd_snap_fsync_duration_seconds",
            "Time to sync a snapshot record.",
            storage.snapshot_sync_seconds,
        ),
        (
            "etcd_debugging_snap_save_total_duration_seconds",
            "Time to write and sync a snapshot record.",
            storage.snapshot_save_seconds,
        ),
        ("etcd_snap_db_fsync_duration_seconds", "Time to sync a snapshot of the leader.", synced),
        (
            "etcd_snap_db_save_total_duration_seconds",
            "Time to receive a snapshot of the leader and sync it.",
            received,
        ),
        ("etcd_mvcc_hash_duration_seconds", "Time to hash the whole store.", storage.hash_seconds),
        (
            "etcd_mvcc_hash_rev_duration_seconds",
            "Time to hash the keyspace at a revision.",
            member.metrics.hash_seconds,
        ),
    ):
        yield histogram(name, help_text, seconds)


def _operations(member: Member) -> Iterable[Metric]:
    operations = member.metrics.operations
    yield counter("etcd_mvcc_put_total", "Puts.", operations.puts)
    yield counter("etcd_mvcc_delete_total", "Deletes.", operations.deletes)
    yield counter("etcd_mvcc_range_total", "Ranges.", operations.ranges)
    yield counter("etcd_debugging_mvcc_range_total", "Ranges.", operations.ranges)
    yield counter("etcd_mvcc_txn_total", "Transactions.", operations.transactions)
    yield gauge(
        "etcd_debugging_mvcc_total_put_size_in_bytes",
        "Size of all keys and values put.",
        operations.put_bytes,
    )
    yield counter(
        "etcd_debugging_mvcc_db_compaction_keys_total",
        "Revisions that compactions have dropped.",
        operations.compacted_revisions,
    )


def _compactions(member: Member, metrics: Metrics) -> Iterable[Metric]:
    compactions = member.metrics.compactions
    yield histogram(
        "etcd_debugging_mvcc_db_compaction_pause_duration_milliseconds",
        "Time for which one step of a compaction blocks other work.",
        compactions.pause_ms,
    )
    yield histogram(
        "etcd_debugging_mvcc_db_compaction_total_duration_milliseconds",
        "Time from the first to the last step of a compaction.",
        compactions.total_ms,
    )
    yield gauge(
        "etcd_debugging_mvcc_db_compaction_last",
        "Unix time of the last compaction; 0: none since the start.",
        metrics.storage.compacted_at_unix_seconds,
    )


def _watches(member: Member) -> Iterable[Metric]:
    watches = member.watches
    yield gauge("etcd_debugging_mvcc_watch_stream_total", "Watch streams open.", watches.stream_count)
    yield gauge("etcd_debugging_mvcc_watcher_total", "Watches.", watches.watcher_count)
    yield gauge(
        "etcd_debugging_mvcc_slow_watcher_total", "Watches that are behind.", watches.slow_watcher_count
    )
    yield gauge(
        "etcd_debugging_mvcc_pending_events_total", "Events waiting to be sent.", watches.pending_event_count
    )
    yield counter("etcd_debugging_mvcc_events_total", "Events sent.", watches.event_count)


def _leases(member: Member) -> Iterable[Metric]:
    leases = member.requests.lessor.counters
    yield counter("etcd_debugging_lease_granted_total", "Leases granted.", leases.granted_ttl_seconds.count)
    yield counter("etcd_debugging_lease_revoked_total", "Leases revoked.", leases.revoked)
    yield counter("etcd_debugging_lease_renewed_total", "Renewals, seen by the leader.", leases.renewed)
    yield counter(
        "etcd_debugging_server_lease_expired_total",
        "Expired leases, seen by the leader.",
        leases.expired,
    )
    yield histogram(
        "etcd_debugging_lease_ttl_total",
        "TTLs of granted leases, in seconds.",
        leases.granted_ttl_seconds,
    )
