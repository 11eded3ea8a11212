"""Selects what a new keyspace takes from a snapshot or a database."""

from __future__ import annotations

from typing import TYPE_CHECKING

from miniraft.etcd_files.snapshot.contents import (
    BUCKETS,
    SnapshotError,
    check_revisions,
)
from miniraft.member.position import APPLIED_INDEX_KEY
from miniraft.storage.keyspace.encoding import (
    FINISHED_COMPACTION_KEY,
    SCHEDULED_COMPACTION_KEY,
    main_of,
    revision_key,
)
from miniraft.storage.store import BUCKET_NAMES, MAX_KEY_BYTES, Bucket

if TYPE_CHECKING:
    from collections.abc import Iterator

    from miniraft.common.progress import OnProgress
    from miniraft.etcd_files.snapshot.contents import Contents
    from miniraft.storage.runs import Run

# The new cluster has its own membership and cluster version.
_SKIPPED_BUCKETS = {Bucket.MEMBERS, Bucket.MEMBERS_REMOVED, Bucket.CLUSTER}
_KEPT_META = {SCHEDULED_COMPACTION_KEY, FINISHED_COMPACTION_KEY}
_INDEX_BYTES = 8
_MAX_INDEX = (1 << 62) - 1


class Import:
    """Selects the pairs to import: everything except the old cluster's membership."""

    def __init__(self, contents: Contents, progress: OnProgress) -> None:
        # These three are final once `runs` has been consumed.
        self.revision = 0
        self.alarm_count = 0
        self.ignored_buckets: list[str] = []
        self._contents = contents
        self._progress = progress

    def runs(self) -> Iterator[tuple[Bucket, Run]]:
        """Yields the pairs to import. Raises SnapshotError if one cannot be stored; BoltError."""
        total_bytes, done_bytes = self._contents.size_bytes(), 0
        for name, runs in self._contents.walk():
            bucket = BUCKETS.get(name)
            if bucket is None:
                self.ignored_buckets.append(name.decode(errors="replace"))
            for keys, values in runs:  # skipped buckets too, so that the walk checks the whole file
                if bucket is Bucket.META:
                    yield bucket, self._meta(dict(zip(keys, values, strict=True)))
                elif bucket is not None and bucket not in _SKIPPED_BUCKETS:
                    self._check(bucket, keys)
                    yield bucket, (keys, values)
                done_bytes += sum(map(len, values))
                self._progress(min(done_bytes, total_bytes), total_bytes)

    def _check(self, bucket: Bucket, keys: list[bytes]) -> None:
        path = self._contents.path
        if bucket is Bucket.KEY:
            check_revisions(path, keys)
            self.revision = main_of(keys[-1]) if keys else self.revision
            return
        if bucket is Bucket.ALARM:
            self.alarm_count += len(keys)
        longest = max(map(len, keys), default=0)
        if longest > MAX_KEY_BYTES:
            raise SnapshotError(
                f"{path}: bucket {BUCKET_NAMES[bucket].decode()} has a key of {longest} bytes",
                f"The limit is {MAX_KEY_BYTES} bytes: rename that user or role in the original cluster, "
                "and save another snapshot",
            )

    def _meta(self, meta: dict[bytes, bytes]) -> Run:
        """Returns the pairs to keep from the bucket `meta`."""
        path = self._contents.path
        kept = sorted(_KEPT_META & meta.keys())
        for key in kept:
            if len(meta[key]) != len(revision_key(0)):
                raise SnapshotError(f"{path}: meta/{key.decode()} is not a revision: {meta[key][:32]!r}")
        index = meta.get(APPLIED_INDEX_KEY)
        if index and (len(index) != _INDEX_BYTES or int.from_bytes(index, "big") > _MAX_INDEX):
            raise SnapshotError(f"{path}: meta/{APPLIED_INDEX_KEY.decode()} is not an index: {index[:32]!r}")
        return kept, [meta[key] for key in kept]
