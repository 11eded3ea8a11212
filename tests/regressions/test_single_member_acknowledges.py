"""etcd#14370: a single-member cluster acknowledged a write before it was durable, and lost it in a crash."""

import asyncio
import contextlib
import threading

import pytest

from miniraft.datadir.disk import RealAppendFile
from miniraft.server.server import start_server
from tests.member.harness import MemoryCluster
from tests.support.member_processes import Processes, Writer, initial_cluster
from tests.support.patience import PATIENCE_SECONDS
from tests.support.servers import get, put, single_config
from tests.support.waiting import retry_until


@pytest.mark.real_time
def test_acknowledged_writes_of_a_single_member_survive_a_crash_14370(tmp_path):
    with Processes(tmp_path) as processes:
        member = processes.new("m1")
        acknowledged = []
        for life in range(3):
            member.start(initial_cluster(member))
            retry_until(member.keys if life else member.status, "the member serves")
            for writer in acknowledged:
                writer.assert_nothing_lost(member)
            with contextlib.ExitStack() as load:
                writers = [load.enter_context(Writer([member], b"life%d-%d" % (life, n))) for n in range(4)]
                retry_until(lambda fresh=writers: all(len(w.acknowledged) >= 25 for w in fresh), "writes")
                member.kill()
            acknowledged += writers
        member.start(initial_cluster(member))
        for writer in acknowledged:
            writer.assert_nothing_lost(member)


def test_a_single_member_replies_only_to_durable_writes_14370():
    cluster = MemoryCluster(1)
    cluster.pump()
    node = cluster.elect()
    node.hold_log = True
    for number in range(5):
        node.put(number, b"k%d" % number)
        cluster.pump()
    cluster.tick(3)
    assert not node.answers.replies
    assert node.member.keyspace.revision == 1, "a write that is not durable must not be visible"
    node.persisted = node.written - 3  # some of the writes are durable
    node.member.persisted(node.persisted)
    cluster.pump()
    assert sorted(node.answers.replies) == [0, 1]
    cluster.release(node)
    assert [node.answers.result(number).revision for number in range(5)] == [2, 3, 4, 5, 6]


@pytest.mark.real_time
def test_a_running_member_replies_only_after_the_log_sync_14370(tmp_path, monkeypatch):
    asyncio.run(_put_during_a_hanging_sync(tmp_path, monkeypatch))


async def _put_during_a_hanging_sync(directory, monkeypatch):
    server = await start_server(single_config(directory))
    try:
        await put(server, "before", "1")
        loop = asyncio.get_running_loop()
        sync_began, release = asyncio.Event(), threading.Event()
        append, sync = RealAppendFile.append, RealAppendFile.sync
        written = []  # log data that contains the put; the member's own entries are synced without delay

        def append_and_record(file, data):
            append(file, data)
            if b"not durable yet" in data:
                written.append(data)

        def hang_and_sync(file):
            if written:
                loop.call_soon_threadsafe(sync_began.set)
                release.wait(PATIENCE_SECONDS)
            sync(file)

        monkeypatch.setattr(RealAppendFile, "append", append_and_record)
        monkeypatch.setattr(RealAppendFile, "sync", hang_and_sync)
        writing = asyncio.create_task(put(server, "k", "not durable yet"))
        async with asyncio.timeout(PATIENCE_SECONDS):
            await sync_began.wait()
        await asyncio.sleep(0.05)  # time for a premature reply
        assert not writing.done()
        assert get(server, "k") is None
        release.set()
        await writing
        assert get(server, "k") == "not durable yet"
    finally:
        await server.stop(hand_over=False)
