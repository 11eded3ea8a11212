"""Opening the log and the keyspace takes little memory, whatever their size."""

import tracemalloc
from contextlib import closing
from random import Random

from miniraft.datadir import file_view
from miniraft.datadir.disk import RealDisk
from miniraft.datadir.keyspace.lmdb_store import LmdbStore
from miniraft.pb.kv_pb2 import KeyValue
from miniraft.raft.entry import Entry
from miniraft.raft.state import ConfigState, SnapshotMetadata
from miniraft.storage.keyspace.encoding import revision_key
from miniraft.storage.keyspace.keyspace import Keyspace
from miniraft.storage.log.records import WalMetadata
from miniraft.storage.log.recovery import read_log
from miniraft.storage.log.write_ahead_log import create_log
from miniraft.storage.store import Bucket

VALUE = b"x" * 200_000
COUNT = 100


def in_little_memory(work):
    tracemalloc.start()
    try:
        result = work()
        assert tracemalloc.get_traced_memory()[1] < COUNT * len(VALUE) / 3
    finally:
        tracemalloc.stop()
    return result


def test_a_segment_is_not_read_as_a_whole(tmp_path):
    disk = RealDisk(tmp_path, unsafe_no_fsync=True)
    start = SnapshotMetadata(0, 1, ConfigState((1,)))
    with closing(create_log(disk, WalMetadata(1, 1), start)) as log:
        for index in range(1, COUNT + 1):
            log.append(None, [Entry(1, index, 0, VALUE)], start._replace(index=index - 1))
            log.sync()
    assert in_little_memory(lambda: read_log(disk)).recovered.entries == [Entry(1, COUNT, 0, VALUE)]


def test_the_index_is_built_from_a_few_large_values_at_a_time(tmp_path):
    with closing(LmdbStore(tmp_path / "db", unsafe_no_fsync=True)) as store:
        for revision in range(2, COUNT + 2):
            pair = KeyValue(
                key=b"%d" % revision, create_revision=revision, mod_revision=revision, version=1, value=VALUE
            )
            store.put(Bucket.KEY, revision_key(revision), pair.SerializeToString())
        store.commit_now()
        assert in_little_memory(lambda: Keyspace(store)).revision == COUNT + 1


def test_a_view_of_a_file_behaves_like_its_bytes(tmp_path, monkeypatch):
    monkeypatch.setattr(file_view, "_BUFFER_BYTES", 64)
    random = Random(1)
    data = bytes(random.choices(b"abc", k=300))
    (tmp_path / "file").write_bytes(data + b"abca, beyond the view")
    view = file_view.FileView(tmp_path / "file", len(data))
    for _ in range(500):
        start, end = random.choices(range(320), k=2)
        assert view[start:end] == data[start:end]
        assert view.find(b"abca", start) == data.find(b"abca", start)
