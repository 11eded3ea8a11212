"""The hash of a file, which is computed in many steps."""

from contextlib import closing

from miniraft.etcd_files.snapshot.contents import BoltContents
from miniraft.etcd_files.snapshot.keyspace_hash import hash_kv
from miniraft.storage.keyspace.encoding import encode_pair, revision_key
from miniraft.storage.keyspace.keyspace import Keyspace
from tests.etcd_files.bolt.bolt_file import bolt_file
from tests.tools.migrate.snapshot.own_store import exported_snapshot, filled_store


class Counted(BoltContents):
    pairs_read = 0

    def runs(self, bucket):
        for run in super().runs(bucket):
            self.pairs_read += len(run[0])
            yield run


def test_each_step_goes_on_where_the_last_one_ended(tmp_path):
    with closing(filled_store(tmp_path / "store", keys=10_000)) as store:
        expected = Keyspace(store).hash_kv(0)
    with closing(Counted(exported_snapshot(tmp_path, keys=10_000))) as contents:
        assert hash_kv(contents) == expected
        assert contents.pairs_read < 30_000  # once for the index, once for the hash


def test_a_step_that_ends_within_a_run_does_not_start_the_file_again(tmp_path):
    pairs = [
        (revision_key(main), encode_pair(b"k%d" % main, main, main, 1, bytes(1500), 0))
        for main in range(2, 10_002)
    ]
    (tmp_path / "db").write_bytes(bolt_file({b"key": pairs, b"meta": []}))
    with closing(Counted(tmp_path / "db")) as contents:
        hash_kv(contents)
        assert contents.pairs_read < 30_000
