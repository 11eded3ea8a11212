"""Runs the in-place migration as the first step of a member's start, and logs its progress and result."""

from __future__ import annotations

import time
from pathlib import Path
from typing import TYPE_CHECKING

from miniraft.common.progress import AtIntervals, percent
from miniraft.common.stopping import cleaning_up_before_stopping
from miniraft.etcd_files.log.entries import ApplySettings
from miniraft.member.identity.ids import format_id
from miniraft.server.config import assembly
from miniraft.server.config.remedies import with_remedy
from miniraft.server.process import notify_systemd
from miniraft.server.reporting import log
from miniraft.tools.migrate.in_place import MigrationError
from miniraft.tools.migrate.in_place.directory import migrate_in_place

if TYPE_CHECKING:
    from miniraft.server.config.settings import ServerConfig
    from miniraft.tools.migrate.in_place.directory import Migrated

_PROGRESS_SECONDS = 2.0
_SYSTEMD_PATIENCE = "EXTEND_TIMEOUT_USEC=90000000"  # its default timeout for a start, from now on


@cleaning_up_before_stopping(SystemExit)  # removes the unfinished copy, and exits with 0 as a member does
def migrate_at_start(config: ServerConfig) -> bool:
    """Migrates the etcd directory in --data-dir. Blocks. Logs the reason and returns False if it fails."""
    log.event("info", "migrating the data directory of an etcd", data_dir=config.data_directory)
    started = time.monotonic()
    try:
        member = assembly.member_config(config, cluster_id=1, member_id=1)  # only its flags are needed
        taken = migrate_in_place(
            Path(config.data_directory),
            Path(config.wal_dir) if config.wal_dir else None,
            ApplySettings(member.min_lease_ttl_seconds, config.bcrypt_cost, config.max_learners),
            _logged("reading etcd's log"),
            _logged("copying etcd's keyspace"),
            quota_bytes=member.limits.effective_quota_bytes,
        )
    except (MigrationError, ValueError) as error:
        log.event(
            "fatal",
            "cannot start",
            fallback_cause="start-failed",
            error=with_remedy(error, config.data_directory, config.wal_dir),
        )
        return False
    _report(taken, time.monotonic() - started)
    return True


def _logged(message: str) -> AtIntervals:
    """Returns a progress callback that logs `message` at intervals, and extends systemd's start timeout."""

    def report(done_bytes: int, total_bytes: int) -> None:
        log.event("info", message, percent=percent(done_bytes, total_bytes), bytes=total_bytes)
        notify_systemd(_SYSTEMD_PATIENCE)

    return AtIntervals(_PROGRESS_SECONDS, report)


def _report(taken: Migrated, seconds: float) -> None:
    conversion, recovered = taken.conversion, taken.conversion.log
    for repair in recovered.repairs:
        log.event("warn", "left out the end of etcd's log", cause="wal-repaired", repair=repair)
    if conversion.has_v2_keys:
        log.event(
            "warn",
            "keys that were written with etcd's v2 API were not migrated",
            cause="v2-keys",
            fix="if they are needed, go back to etcd with the original and copy them to the v3 API",
        )
    log.event(
        "info",
        "migrated etcd's data; the original is no longer used, and can be deleted",
        original=str(taken.original),
        cluster_id=format_id(recovered.metadata.cluster_id),
        member_id=format_id(recovered.metadata.member_id),
        restored=conversion.is_restored,
        applied_index=conversion.position.index,
        last_index=recovered.snapshot.index + len(recovered.entries),
        seconds=round(seconds, 2),
    )
    if len(conversion.membership.members) > 1 and not conversion.is_restored:
        log.event("info", "this member cannot talk to etcd members: a majority has to run miniraft")
