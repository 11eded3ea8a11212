"""A running member syncs its real files before it relies on them."""

import asyncio
import time

import pytest

from miniraft.datadir.disk import RealDisk
from miniraft.datadir.log_writer import _LARGE_BYTES, LogWriter
from miniraft.server.server import start_server
from miniraft.storage.log.write_ahead_log import open_log
from tests.support.servers import TestCluster, get, put, single_config
from tests.support.sync_order import sync_order
from tests.support.waiting import eventually

pytestmark = pytest.mark.real_time


@pytest.mark.parametrize("restart", [{}, {"force_new_cluster": True}])
def test_an_acknowledged_write_is_in_the_synced_log(tmp_path, restart):
    async def run(order, name, **settings):
        server = await start_server(single_config(tmp_path, **settings))
        try:
            for value in (f"{name} small", f"{name} large".ljust(_LARGE_BYTES), f"{name} last"):
                await put(server, "k", value)
                (segment,) = tmp_path.rglob("*.wal")
                assert value.strip().encode() in order.synced_bytes(segment)
        finally:
            await server.stop(hand_over=False)

    with sync_order(tmp_path) as order:
        asyncio.run(run(order, "new"))
        asyncio.run(run(order, "restarted", **restart))


def test_a_snapshot_and_its_log_record_are_synced_before_it_replaces_the_keyspace(tmp_path, monkeypatch):
    write_snapshot, installed = LogWriter._write_snapshot, []

    def write_slowly(*arguments):
        time.sleep(0.2)  # time for a premature rename
        return write_snapshot(*arguments)

    def save_synced_log(order, source):
        if source.name.startswith("received-") and not installed:
            installed.append(int(source.name.split("-")[1], 16))
            for segment in order.base.rglob("*.wal"):
                (tmp_path / "log" / segment.name).write_bytes(order.synced_bytes(segment) + bytes(4096))

    async def scenario():
        async with TestCluster(tmp_path, snapshot_count=10, snapshot_catchup_entries=2) as cluster:
            leader = cluster.servers[await cluster.wait_for_leader()]
            name = cluster.followers()[0]
            await cluster.stop(name)
            last_index = leader.node.member.raft.log.last_index
            for number in range(30):
                await put(leader, "k", str(number))
            logs = [server.node.member.raft.log for server in cluster.servers.values()]
            await eventually(lambda: all(log.first_index > last_index + 1 for log in logs), "compacted logs")
            monkeypatch.setattr(LogWriter, "_write_snapshot", write_slowly)
            with sync_order(tmp_path / name) as order:
                order.before_rename = lambda source, _: save_synced_log(order, source)
                follower = await cluster.start(name)
                await eventually(lambda: get(follower, "k") == "29", "the follower to catch up")
                await cluster.stop(name)

    monkeypatch.delattr("os.posix_fallocate", raising=False)
    disk = RealDisk(tmp_path / "log")
    asyncio.run(scenario())
    log, recovered = open_log(disk)
    log.close()
    assert [recovered.snapshot.index] == installed
