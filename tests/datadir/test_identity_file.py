"""member/identity tells a directory from others, and records that it is a stale copy."""

from contextlib import closing

import pytest

from miniraft.datadir import layout
from miniraft.datadir.directory import DataDirectory, DataDirectoryError
from miniraft.datadir.identity import restored_identity
from miniraft.datadir.keyspace.lmdb_store import LmdbStore
from miniraft.member.identity.ids import DirectoryIdentity
from miniraft.storage.store import Bucket
from tests.storage.log.log_building import BOOTSTRAP, METADATA
from tests.support.sync_order import sync_order

DIRECTORY_ID = 0xFFFF_FFFF_FFFF_FFFF


@pytest.fixture
def directory(tmp_path):
    directory = DataDirectory(tmp_path, unsafe_no_fsync=True)
    yield directory
    directory.release()


@pytest.mark.parametrize("is_established", [False, True])
@pytest.mark.parametrize("is_catching_up", [False, True])
def test_an_identity_survives_a_power_loss(directory, is_established, is_catching_up):
    identity = DirectoryIdentity(DIRECTORY_ID, 0x1A, is_established, is_catching_up)
    with sync_order(directory.root):
        directory.set_identity(identity)
    assert directory.read_identity() == identity


@pytest.mark.parametrize(
    "text",
    [
        None,
        "",
        "[]",
        '{"id": "ffffffffffffffff", "lineage": "0"}',
        '{"id": "1", "lineage": "0", "established": true}',
        '{"id": "ffffffffffffffff", "lineage": "-1", "established": true}',
        '{"id": "ffffffffffffffff", "lineage": "10000000000000000", "established": true}',
    ],
)
def test_a_missing_or_corrupt_identity_is_refused(directory, text):
    if text is not None:
        layout.identity_file(directory.root).write_text(text)
    with pytest.raises(DataDirectoryError, match="is missing or damaged"):
        directory.read_identity()


def test_a_new_directory_has_the_given_identity(directory):
    identity = DirectoryIdentity(DIRECTORY_ID, is_established=False)
    directory.create_log(METADATA, BOOTSTRAP, identity).close()
    assert directory.read_identity() == identity


def test_existing_data_without_an_identity_counts_as_established(directory):
    directory.create_log(METADATA, BOOTSTRAP).close()
    assert directory.read_identity().is_established


def test_only_members_that_are_restored_from_the_same_data_share_a_lineage(tmp_path):
    def restore(name, value):
        with closing(LmdbStore(tmp_path / name)) as store:
            store.put(Bucket.KEY, b"k", value)
            return restored_identity(store)

    first, second, other = restore("first", b"1"), restore("second", b"1"), restore("other", b"2")
    assert first.lineage == second.lineage != other.lineage
    assert first.id != second.id
