"""Decides whether a cluster still has the history of a backup. Does no I/O.

Neither the cluster ID nor the revision shows that. A cluster that starts empty gets its old ID again, and a
few heartbeats may take it past its old revision. So some keys of the backup are looked up in the cluster.
"""

from __future__ import annotations

import hashlib
from typing import TYPE_CHECKING, NamedTuple

from miniraft.common.judgement import Judgement

if TYPE_CHECKING:
    from collections.abc import Mapping

    from miniraft.client import messages as pb


class SampledKey(NamedTuple):
    """A key as a backup or the cluster has it. `etcd_files/snapshot/sampling.py` prints the same fields."""

    key_hex: str
    digest: str
    create_revision: int
    mod_revision: int
    version: int

    @classmethod
    def of(cls, pair: pb.KeyValue) -> SampledKey:
        """Describes a pair that the cluster has sent."""
        digest = hashlib.sha256(pair.value).hexdigest()
        return cls(pair.key.hex(), digest, pair.create_revision, pair.mod_revision, pair.version)


def continues_by_history(found: Mapping[SampledKey, SampledKey | None]) -> Judgement:
    """Judges what the cluster had for each key of a backup, at the backup's revision."""
    is_same = all(saved == then for saved, then in found.items())
    return Judgement.of(is_refuted=not is_same, is_proven=is_same)


def continues_by_present(found: Mapping[SampledKey, SampledKey | None], revision: int) -> Judgement:
    """Judges what the cluster has now for each key of a backup, whose `revision` has been compacted.

    A missing key proves nothing, because it may have been deleted. Nor does one changed key with the old
    creation revision: a heartbeat may be the first key of both histories. Even an unchanged key is no proof
    if most of the others are missing: an application may write `schema/version` into every empty cluster.
    """
    surviving = {saved: now for saved, now in found.items() if now and now.create_revision <= revision}
    is_refuted = not all(_is_later_state(saved, now, revision) for saved, now in surviving.items())
    has_unchanged_key = any(saved == now for saved, now in surviving.items())
    missing_count = len(found) - len(surviving)
    is_proven = not missing_count or (has_unchanged_key and missing_count < len(surviving))
    return Judgement.of(is_refuted=is_refuted, is_proven=is_proven)


def _is_later_state(saved: SampledKey, now: SampledKey, revision: int) -> bool:
    if now.mod_revision <= revision:  # it has not changed since
        return now == saved
    return now.create_revision == saved.create_revision and now.version > saved.version
