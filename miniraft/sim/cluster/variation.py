"""Gives a member its own flags and thresholds at each start, as in a cluster that is being reconfigured."""

from __future__ import annotations

from dataclasses import asdict, replace
from typing import TYPE_CHECKING

from miniraft.api.admission.limits import AdmissionLimits
from miniraft.storage.thresholds import DEFAULT_THRESHOLDS, Thresholds

if TYPE_CHECKING:
    from random import Random

    from miniraft.member.config import Limits, MemberConfig
    from miniraft.sim.options import Options

_DEFAULT_THRESHOLDS_SHARE = 0.25
_SHORT_TRANSACTIONS_SHARE = 0.5  # of the others: they keep the fast path for all short transactions


def vary(config: MemberConfig, options: Options, random: Random) -> MemberConfig:
    """Returns the configuration with random values, none of which may affect the replicated state."""
    raft = replace(
        config.raft,
        max_append_bytes=config.raft.max_append_bytes * random.choice((1, 1, 4)),
        max_inflight_appends=config.raft.max_inflight_appends * random.choice((1, 1, 4)),
    )
    return replace(
        config,
        raft=raft,
        snapshot_count=config.snapshot_count * random.choice((1, 1, 2)),
        catchup_entries=config.catchup_entries * random.choice((1, 1, 2)),
        max_learners=random.choice((1, 1, 2, 3)),
        lease_checkpoints=random.random() < 0.8,
        prefers_revocations=random.random() < 0.5,
        auto_compaction_period_ms=random.choice((0, 0, 2_000)) if options.compaction_share else 0,
        compaction_batch_revisions=random.choice((10, config.compaction_batch_revisions)),
        token_ttl_ms=random.choice((3_000, config.token_ttl_ms)),
        limits=_limits(config.limits, options, random),
        thresholds=_thresholds(random),
    )


def admission_limits(random: Random) -> AdmissionLimits:
    """Returns limits under which the few clients of a simulation have to wait in every queue."""
    if random.random() < _DEFAULT_THRESHOLDS_SHARE:
        return AdmissionLimits()
    return AdmissionLimits(
        burst_seconds=(seconds := random.choice((0, 1))),
        slice_seconds=seconds,
        write_burst=0,
        write_window=random.choice((1, 2, 512)),
        max_write_window=random.choice((2, 512)),
        password_hashes=1,
        max_wait_ms=random.choice((500, 60_000)),
    )


def _limits(limits: Limits, options: Options, random: Random) -> Limits:
    has_watches = options.watch_clients or options.lock_clients or options.users  # which this limit would end
    return replace(
        limits,
        quota_backend_bytes=limits.quota_backend_bytes * random.choice((0, 1, 1, 2)),
        max_unapplied_entries=random.choice((5, limits.max_unapplied_entries)),
        max_response_bytes=0 if has_watches else random.choice((0, 500)),
    )


def _thresholds(random: Random) -> Thresholds:
    if random.random() < _DEFAULT_THRESHOLDS_SHARE:
        return DEFAULT_THRESHOLDS
    defaults = asdict(DEFAULT_THRESHOLDS)
    chosen = {name: min(random.choice((1, 2, 3, most)), most) for name, most in defaults.items()}
    if random.random() < _SHORT_TRANSACTIONS_SHARE:
        del chosen["short_operations"]
    return replace(DEFAULT_THRESHOLDS, **chosen)
