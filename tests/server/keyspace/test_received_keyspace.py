"""A keyspace that came from the leader is the member's keyspace like any other."""

import shutil

import pytest

from miniraft.server.server import StartError, start_server
from tests.server.keyspace.lagging_follower import SMALL, make_follower_lag
from tests.support.servers import TestCluster, as_asyncio, get, put, single_config
from tests.support.waiting import eventually, run_with_timeout

pytestmark = pytest.mark.real_time


def test_it_can_be_saved_and_defragmented_and_is_there_after_a_restart(tmp_path):
    async def scenario():
        async with TestCluster(tmp_path, **SMALL) as cluster:
            leader, name = await make_follower_lag(cluster)
            server = await cluster.start(name)
            await eventually(lambda: get(server, "k99") == "v-99-")
            backup, saved = server.node.open_snapshot(), b""
            while piece := await as_asyncio(backup.next()):
                saved += piece[0]
            assert b"v-99-" in saved
            await as_asyncio(server.node.defragment())
            for number in range(100):
                await put(leader, f"later{number}", "v")
            await eventually(lambda: get(server, "later99"))
            await cluster.stop(name)
            snap = tmp_path / name / "member" / "snap"
            assert [path.name for path in snap.iterdir()] == ["db"]
            assert b"later99" in (snap / "db").read_bytes()

    run_with_timeout(scenario())


async def keyspaces_over_time(directory, rounds):
    """Runs a member several times; returns a copy of its keyspace file from after each run."""
    copies = []
    for run in range(rounds):
        server = await start_server(single_config(directory, **SMALL))
        for number in range(60):  # the log is compacted beyond the previous copy
            await put(server, f"k{run}-{number}", "v")
        await eventually(lambda: server.node.member.raft.first_index > 60 * run + 20)  # noqa: B023
        await server.stop()
        copies.append((directory / "m1" / "member" / "snap" / "db").read_bytes())
    return copies


@pytest.mark.parametrize("db", ["stale", "removed", "damaged"])
def test_the_newest_data_is_found_where_an_earlier_release_left_it(tmp_path, db):
    """That release went on writing under the received name after a defragmentation."""

    async def scenario():
        oldest, older, newest = await keyspaces_over_time(tmp_path, 3)
        shutil.copytree(tmp_path / "m1", tmp_path / "ahead" / "m1")
        (ahead,) = await keyspaces_over_time(tmp_path / "ahead", 1)
        snap = tmp_path / "m1" / "member" / "snap"
        (snap / "db").write_bytes(older if db == "stale" else b"?" * 9000)
        if db == "removed":
            (snap / "db").unlink()
        # `ahead` was received, but never recorded in the log.
        for index, contents in enumerate([oldest, newest, ahead, newest[:9000]], 2):
            (snap / f"received-{index:016x}-{1:016x}.db").write_bytes(contents)
        (snap / f"received-{3:016x}-{1:016x}.db.defragmented.tmp").write_bytes(b"half")
        for _ in range(2):
            server = await start_server(single_config(tmp_path, **SMALL))
            assert all(get(server, f"k{run}-{number}") for run in range(3) for number in range(60))
            assert server.node.service.revision == 181
            await server.stop()
            assert [path.name for path in snap.iterdir()] == ["db"]

    run_with_timeout(scenario())


def test_a_start_that_finds_no_fitting_keyspace_removes_none(tmp_path):
    async def scenario():
        oldest, older, _ = await keyspaces_over_time(tmp_path, 3)
        snap = tmp_path / "m1" / "member" / "snap"
        received = snap / f"received-{2:016x}-{1:016x}.db"
        (snap / "db").write_bytes(oldest)
        received.write_bytes(older)
        with pytest.raises(StartError, match="but the log begins after entry"):
            await start_server(single_config(tmp_path, **SMALL))
        assert received.exists()

    run_with_timeout(scenario())
