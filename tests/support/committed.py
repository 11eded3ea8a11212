"""What a running member has committed to its keyspace file, and would therefore still have after a kill.

Bytes in the file do not show that. LMDB writes the pages of a commit, syncs them, and only then writes the
meta page that makes them count. On a slow disk, a value is in the file long before it is committed.
"""

import tempfile
from contextlib import closing, contextmanager
from pathlib import Path

from miniraft.datadir.keyspace.lmdb_store import LmdbStore
from miniraft.member.position import load_position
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


def wait_until_committed(data_directory, text, bucket=Bucket.KEY):
    """Waits until the member has committed a value that contains these bytes."""
    until(
        lambda: any(text in value for value in committed_values(data_directory, bucket)),
        f"a commit of {text!r} in {data_directory}",
    )


@contextmanager
def _last_commit(data_directory):
    """Opens a copy of the file, because the member does not know of other readers and reuses their pages."""
    file = data_directory / "member" / "snap" / "db"

    def unchanged_content():
        content = file.read_bytes()
        return content if content == file.read_bytes() else None

    with tempfile.TemporaryDirectory() as directory:
        copy = Path(directory, "db")
        copy.write_bytes(until(unchanged_content, f"a moment in which nothing is written to {file}"))
        with closing(LmdbStore(copy, unsafe_no_fsync=True)) as store:
            yield store
