"""Writes a store as an etcd snapshot: a bbolt file, followed by its SHA-256 hash.

    python -m miniraft.etcd_files.snapshot.export STORE NEW_FILE|DESCRIPTOR

is the subprocess that a running member uses (server/keyspace/snapshot_stream.py). It prints `-1 0` when it is
ready and waits for a line on stdin, followed by uncommitted changes in marshalled parts, and None. It then
periodically prints the bytes written and the total.

Buckets are copied unchanged, because the store uses etcd's names and encodings (`storage/store.py`). No
storage version is written. That is the native format of etcd 3.5; etcd 3.6 and later upgrade it at startup.
The cluster version is left out: etcdutl would restore it, and etcd 3.6 refuses to start on a newer one than
its own. Without one, the restored members agree on theirs, as in a new cluster.
"""

from __future__ import annotations

import gc
import hashlib
import marshal
import os
import sys
from collections import deque
from contextlib import closing
from pathlib import Path
from typing import TYPE_CHECKING, BinaryIO

from miniraft.common.progress import OnProgress, no_progress
from miniraft.common.whole_file import whole_file
from miniraft.datadir.disk import FILE_MODE
from miniraft.etcd_files.bolt.pages import PAGE_BYTES, BoltError
from miniraft.etcd_files.bolt.writer import write_database
from miniraft.etcd_files.snapshot.changed_store import ChangedStoreContents
from miniraft.etcd_files.snapshot.contents import SnapshotError
from miniraft.etcd_files.snapshot.store_contents import StoreContents
from miniraft.storage.store import BUCKET_NAMES, Bucket

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator, Sequence

    from miniraft.etcd_files.bolt.writer import Packed
    from miniraft.etcd_files.snapshot.contents import Contents

_STEP_BYTES = 1 << 20


def write_snapshot(contents: Contents, target: Path, progress: OnProgress = no_progress) -> int:
    """Writes the snapshot to a new file, atomically and durably, and returns its size in bytes.

    Raises FileExistsError, OSError, SnapshotError, BoltError.
    """
    with whole_file(target, replace=False) as file:
        return _write(contents, file, progress, with_hash=True)


def _write_for_sending(contents: Contents, target: Path | int) -> None:
    """Writes to a descriptor, or to a temporary file that the member reads as it grows, and then removes.

    The member computes the hash while it sends.
    """
    flags = os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC
    descriptor = target if isinstance(target, int) else os.open(target, flags, FILE_MODE)
    try:
        with os.fdopen(descriptor, "wb") as file:
            _write(contents, file, _print_progress, with_hash=False)
    except BaseException:
        if not isinstance(target, int):
            target.unlink(missing_ok=True)
        raise


def _write(contents: Contents, file: BinaryIO, progress: OnProgress, *, with_hash: bool) -> int:
    """Writes the snapshot sequentially, and returns its size. `progress` gets the number of bytes flushed."""
    page_count = contents.page_count()
    digest = hashlib.sha256()
    size_bytes = page_count * PAGE_BYTES + (digest.digest_size if with_hash else 0)
    progress(0, size_bytes)
    done_bytes = reported_bytes = 0

    def write(data: bytes) -> None:
        nonlocal done_bytes, reported_bytes
        if with_hash:
            digest.update(data)
        file.write(data)
        done_bytes += len(data)
        if done_bytes - reported_bytes >= _STEP_BYTES:
            file.flush()
            progress(done_bytes, size_bytes)
            reported_bytes = done_bytes

    write_database(write, _without_cluster_version(contents), page_count)
    if with_hash:
        file.write(digest.digest())
    file.flush()
    progress(size_bytes, size_bytes)
    return size_bytes


def _without_cluster_version(contents: Contents) -> Iterator[tuple[bytes, Iterable[Packed]]]:
    for bucket, runs in contents.walk_packed():
        if bucket == BUCKET_NAMES[Bucket.CLUSTER]:
            deque(runs, maxlen=0)  # read all the same, so that the walk checks the whole file
            yield bucket, ()
        else:
            yield bucket, runs


def main(arguments: Sequence[str]) -> int:
    """Exports the store that `arguments` name, and returns the exit code. Errors go to stderr."""
    source = Path(arguments[0])
    target = int(arguments[1]) if arguments[1].isdigit() else Path(arguments[1])
    gc.disable()  # the export creates no reference cycles
    _print_progress(-1, 0)  # ready: all imports are done
    if not sys.stdin.buffer.readline():
        return 1  # the member has closed the pipe
    try:
        parts = list(iter(lambda: marshal.load(sys.stdin.buffer), None))  # noqa: S302 (from the member)
        with closing(ChangedStoreContents(source, parts) if parts else StoreContents(source)) as contents:
            _write_for_sending(contents, target)
    except (EOFError, OSError, SnapshotError, BoltError, ValueError) as error:
        sys.stderr.write(f"{error}\n")
        return 1
    return 0


def _print_progress(done_bytes: int, total_bytes: int) -> None:
    sys.stdout.write(f"{done_bytes} {total_bytes}\n")
    sys.stdout.flush()


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
