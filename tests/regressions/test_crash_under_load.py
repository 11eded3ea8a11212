"""etcd#13766: after a crash under load, the members' data differed.

etcd could persist the applied index without the data of the entries up to it, so a restart skipped those
entries. Index and data must be committed in one transaction.
"""

import contextlib
import shutil

import pytest

from miniraft.datadir.keyspace.lmdb_store import LmdbStore
from miniraft.member.position import load_position
from miniraft.storage.keyspace.keyspace import Keyspace
from tests.support.member_processes import Processes, Writer, initial_cluster
from tests.support.waiting import retry_until


@pytest.mark.real_time
def test_members_killed_under_load_hold_the_same_data_afterwards_13766(tmp_path):
    with Processes(tmp_path) as processes:
        members = [processes.new(f"m{number}") for number in (1, 2, 3)]
        cluster = initial_cluster(*members)
        for member in members:
            member.start(cluster)
        retry_until(lambda: all(member.status().leader for member in members), "a leader")
        with contextlib.ExitStack() as load:
            writers = [load.enter_context(Writer(members, b"load%d" % number)) for number in range(3)]
            written = lambda count: sum(len(writer.acknowledged) for writer in writers) >= count  # noqa: E731
            retry_until(lambda: written(150), "writes before the first crash")
            leader = members[0].status().leader
            follower = next(member for member in members if member.status().header.member_id != leader)
            follower.kill()
            retry_until(lambda: written(300), "writes with two members")
            for member in members:
                member.kill()
        positions = {member.name: index_minus_revision(member, tmp_path) for member in members}

        for member in members:
            member.start(cluster, "existing")
        retry_until(members[0].keys, "a leader again")
        # Wait for the applied index, not the revision: a member that skipped an entry never reaches it.
        index = max(member.status().raftIndex for member in members)
        retry_until(
            lambda: all(member.status().raftAppliedIndex >= index for member in members), "all is applied"
        )
        for writer in writers:
            for member in members:
                writer.assert_nothing_lost(member, serializable=True)
        hashes = {member.name: member.hash_kv(0) for member in members}
        assert len(set(hashes.values())) == 1, hashes
        terms = {term for term, _ in positions.values()}
        assert len(set(positions.values())) == len(terms), (
            f"applied index and data were not committed together: {positions}"
        )


def index_minus_revision(member, directory):
    """Returns the term of the last applied entry in a killed member's file, and applied index minus revision.

    A put increments both index and revision; the first entry of a term increments only the index. Once the
    cluster is set up, the difference is therefore the same for all members with the same term.
    """
    copy = directory / f"{member.name}.db"
    found = next(file for file in member.data.rglob("db") if file.is_file())
    shutil.copyfile(found, copy)
    store = LmdbStore(copy)
    try:
        position = load_position(store)
        return position.term, position.index - Keyspace(store).revision
    finally:
        store.close()
