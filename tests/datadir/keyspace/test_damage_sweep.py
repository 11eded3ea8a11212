"""Whichever page of its keyspace is damaged, a member loads the right state or reports the damage."""

import json
import subprocess
import sys
from contextlib import closing
from random import Random

import pytest

from miniraft.datadir.keyspace.lmdb_store import LmdbStore
from miniraft.datadir.keyspace.page_links import check_page_links
from miniraft.member.start.small_tables import verify_small_tables
from miniraft.pb.auth_pb2 import User
from miniraft.storage.memory_store import MemoryStore
from miniraft.storage.store import Bucket
from tests.support.pages import PAGE_BYTES


@pytest.mark.real_time
@pytest.mark.parametrize(
    ("seed", "records", "keys", "bits_per_page"),
    [
        pytest.param(1, 1, 1, 2, id="one record in each table"),
        pytest.param(2, 2, 30, 2, id="several pages of keys"),
        pytest.param(3, 3, 3, 40, id="more bits", marks=pytest.mark.slow),
        *(
            pytest.param(seed, 2, 30, 130, id=f"many bits {seed}", marks=pytest.mark.slow)
            for seed in (4, 5, 6)
        ),
    ],
)
def test_no_damage_gives_a_wrong_state_or_two_crashes(
    tmp_path, pytestconfig, seed, records, keys, bits_per_page
):
    arguments = map(str, (tmp_path / "data", seed, records, keys, bits_per_page))
    command = [sys.executable, "-m", "tests.datadir.keyspace.damage_sweep", *arguments]
    outcomes = json.loads(subprocess.check_output(command, cwd=pytestconfig.rootpath))
    assert outcomes.pop("right")
    assert outcomes.pop("damaged")
    assert outcomes == {}


@pytest.mark.parametrize(
    "user",
    [User(name=b"root", password=b"$2a$10$hash"), User(name=b"root", roles=["root"]), User(name=b"ada")],
)
def test_a_user_without_options_as_in_etcd_3_3_is_no_damage(user):
    store = MemoryStore()
    store.put(Bucket.AUTH_USERS, user.name, user.SerializeToString())
    verify_small_tables(store)


def test_deep_tables_and_a_long_free_list_are_no_damage(tmp_path):
    random = Random(1)
    with closing(LmdbStore(tmp_path / "db", unsafe_no_fsync=True)) as store:
        reader = store.committed_state()  # no page is reused, so that the free list gets branch pages too
        for changes in (2000, 2000, *[5] * 100):
            for _ in range(changes):
                store.put(Bucket.LEASE, b"%d" % random.randrange(2000), bytes(PAGE_BYTES // 4))
            store.commit_now()
        check_page_links(tmp_path / "db")
        reader.abandon()
