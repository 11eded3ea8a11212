"""Computes the result of `snapshot status`."""

from __future__ import annotations

from typing import TYPE_CHECKING, NamedTuple

from google.protobuf.message import DecodeError
from google_crc32c import extend

from miniraft.common.progress import OnProgress, no_progress
from miniraft.etcd_files.snapshot.contents import SnapshotError, check_revisions, value_of
from miniraft.etcd_files.versions import STORAGE_VERSION_KEY
from miniraft.storage.keyspace.encoding import is_tombstone, keys_of, main_of
from miniraft.storage.runs import concatenate
from miniraft.storage.store import BUCKET_NAMES, Bucket

if TYPE_CHECKING:
    from miniraft.etcd_files.snapshot.contents import Contents

_KEY_BUCKET = BUCKET_NAMES[Bucket.KEY]
_META_BUCKET = BUCKET_NAMES[Bucket.META]


class SnapshotStatus(NamedTuple):
    """The values that `etcdutl snapshot status` prints."""

    hash: int  # CRC-32C over names, keys and values of all buckets
    revision: int
    total_keys: int  # those that exist at `revision`
    total_size_bytes: int
    storage_version: str  # empty in files written by miniraft or by etcd before 3.6


def snapshot_status(contents: Contents, progress: OnProgress = no_progress) -> SnapshotStatus:
    """Returns a snapshot's hash, revision, key count and size. Reads the whole file and checks its structure.

    It counts the live keys of any file, as etcdutl does since 3.6; up to 3.5 that counted all pairs of all
    buckets. Raises SnapshotError, BoltError, OSError.
    """
    version = (value_of(contents, _META_BUCKET, STORAGE_VERSION_KEY) or b"").decode(errors="replace")
    checksum = 0
    revision = done_bytes = 0
    live_keys: set[bytes] = set()
    total_bytes = contents.size_bytes()
    for bucket, runs in contents.walk():
        checksum = extend(checksum, bucket)
        for keys, values in runs:
            joined = concatenate(keys, values)
            checksum = extend(checksum, joined)
            if keys and bucket == _KEY_BUCKET:
                check_revisions(contents.path, keys)
                revision = main_of(keys[-1])
                try:
                    _update_live_keys(live_keys, keys, values)
                except (DecodeError, IndexError):
                    raise SnapshotError(f"{contents.path}: a value in bucket key is damaged") from None
            done_bytes += len(joined)
            progress(min(done_bytes, total_bytes), total_bytes)
    live_keys.discard(b"")  # the empty pair that marks a bumped revision
    return SnapshotStatus(checksum, revision, len(live_keys), total_bytes, version)


def _update_live_keys(live_keys: set[bytes], stored_keys: list[bytes], pairs: list[bytes]) -> None:
    for stored_key, key in zip(stored_keys, keys_of(pairs), strict=True):
        if is_tombstone(stored_key):
            live_keys.discard(key)
        else:
            live_keys.add(key)
