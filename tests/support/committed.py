"""What a running member has committed to its keyspace file, and would therefore still have after a kill.

Bytes in the file do not show that. LMDB writes the pages of a commit, syncs them, and only then writes the
meta page that makes them count. On a slow disk, a value is in the file long before it is committed.
"""

import tempfile
from contextlib import closing, contextmanager
from pathlib import Path

from miniraft.datadir.keyspace.lmdb_store import LmdbStore
from miniraft.etcd_files.bolt.reader import Database
from miniraft.member.position import APPLIED_INDEX_KEY, load_position
from miniraft.storage.store import Bucket
from tests.support.waiting import until


def committed_values(data_directory, bucket=Bucket.KEY):
    """Returns the values of one bucket, as of the member's last commit."""
    with _last_commit(data_directory) as store:
        return [bytes(value) for _, value in store.scan(bucket)]


def committed_index(data_directory):
    """Returns the index of the last log entry whose changes the member has committed."""
    with _last_commit(data_directory) as store:
        return load_position(store).index


def index_committed_by_etcd(data_directory):
    """Like `committed_index`, for a member of the real etcd."""
    database = Database(_unchanged_content(data_directory))
    meta = {
        bytes(key): value
        for keys, values in database.runs(b"meta")
        for key, value in zip(keys, values, strict=True)
    }
    return int.from_bytes(meta.get(APPLIED_INDEX_KEY, b""))


def wait_until_committed(data_directory, text, bucket=Bucket.KEY):
    """Waits until the member has committed a value that contains these bytes."""
    until(
        lambda: any(text in value for value in committed_values(data_directory, bucket)),
        f"a commit of {text!r} in {data_directory}",
    )


@contextmanager
def _last_commit(data_directory):
    """Opens a copy of the file, because the member does not know of other readers and reuses their pages."""
    with tempfile.TemporaryDirectory() as directory:
        copy = Path(directory, "db")
        copy.write_bytes(_unchanged_content(data_directory))
        with closing(LmdbStore(copy, unsafe_no_fsync=True)) as store:
            yield store


def _unchanged_content(data_directory):
    file = data_directory / "member" / "snap" / "db"

    def content_if_unchanged():
        content = file.read_bytes()
        return content if content == file.read_bytes() else None

    return until(content_if_unchanged, f"a moment in which nothing is written to {file}")
