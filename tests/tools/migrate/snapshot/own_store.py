"""Builds a populated miniraft store without a server."""

from miniraft.datadir.keyspace.lmdb_store import LmdbStore
from miniraft.etcd_files.snapshot.export import write_snapshot
from miniraft.etcd_files.snapshot.store_contents import StoreContents
from miniraft.member.position import store_position
from miniraft.member.start.bootstrap import new_cluster, seed_store
from miniraft.pb.rpc_pb2 import CompactionRequest, DeleteRangeRequest, PutRequest
from miniraft.storage.keyspace.keyspace import Keyspace
from miniraft.storage.steps import run
from miniraft.storage.store import Bucket

APPLIED_INDEX = 4321


def filled_store(path, keys=200, value=b"value", applied_index=APPLIED_INDEX):
    """Returns an open store with the data that a member would have written."""
    path.parent.mkdir(parents=True, exist_ok=True)
    store = LmdbStore(path, unsafe_no_fsync=True)
    seed_store(store, new_cluster({"old": ("http://old:2380",)}, "old", "token"))
    keyspace = Keyspace(store)
    for number in range(keys):
        keyspace.put(PutRequest(key=b"key%05d" % (number % 150), value=value))
    run(keyspace.delete_range_in_steps(DeleteRangeRequest(key=b"key00003")))
    keyspace.compact(CompactionRequest(revision=20))
    while keyspace.compact_step(1000):
        pass
    store.put(Bucket.ALARM, b"\x08\x05\x10\x01", b"")
    store.put(Bucket.MEMBERS_REMOVED, b"abc", b"removed")
    store.put(Bucket.CLUSTER, b"clusterVersion", b"3.7.0")
    store.put(Bucket.AUTH_USERS, b"ada", b"\n\x03ada")
    store_position(store, applied_index, 7)
    store.commit_now()
    return store


def exported_snapshot(directory, **changes):
    """Exports a `filled_store` and returns the path of the snapshot."""
    filled_store(directory / "source.db", **changes).close()
    contents = StoreContents(directory / "source.db")
    write_snapshot(contents, directory / "snapshot.db")
    contents.close()
    return directory / "snapshot.db"
