"""Members agree on the protocol at each connection, and a malformed message ends only its stream."""

import asyncio

import pytest

from miniraft.errors import Code
from miniraft.raft.entry import Entry
from miniraft.raft.message import AppendEntries, Heartbeat
from miniraft.server.peers import server
from miniraft.server.peers.protocols import LEGACY, PROTOBUF
from tests.support.peer_ends import End, bulk_stream, connected, join, pair
from tests.support.waiting import eventually

HEARTBEAT = Heartbeat(1, 2, 1, 0)
APPEND = AppendEntries(1, 2, 1, 0, 0, 0, [Entry(1, 1, 0, b"data")])


def test_a_peer_gets_the_old_encoding_until_it_is_upgraded(tmp_path, monkeypatch):
    async def scenario():
        async with End(tmp_path / "1", 1) as one:
            monkeypatch.setattr(server, "PROTOCOLS", [LEGACY])
            async with End(tmp_path / "2", 2) as two:
                one.transport.set_members([two.member])
                one.transport.send([HEARTBEAT, APPEND])  # before the protocol is known
                await join(one, two)
                await eventually(lambda: two.messages == [HEARTBEAT, APPEND])
                assert (await bulk_stream(one, two)).protocol is LEGACY
                await two.close()
                await eventually(lambda: not connected(one, two))
                monkeypatch.undo()
                await two.start()
                await join(one, two)
                assert (await bulk_stream(one, two)).protocol is PROTOBUF

    asyncio.run(scenario())


@pytest.mark.parametrize("protocol", [PROTOBUF, LEGACY], ids=["protobuf", "legacy"])
def test_a_malformed_batch_ends_only_its_stream(tmp_path, monkeypatch, protocol):
    async def scenario():
        async with pair(tmp_path) as (one, two):
            call = (await bulk_stream(one, two)).call
            call.send_message(b"\x12\x7f")
            await eventually(lambda: one.unreachable == [2])
            assert call.status.code is Code.INVALID_ARGUMENT
            one.transport.send([APPEND])
            await eventually(lambda: two.messages == [APPEND])
            assert one.transport.statistics[2].disconnections == 0

    monkeypatch.setattr(server, "PROTOCOLS", [protocol])
    asyncio.run(scenario())


def test_a_peer_counts_as_disconnected_only_after_its_last_message(tmp_path):
    async def scenario():
        async with pair(tmp_path) as (one, two):
            await bulk_stream(one, two)
            await one.listener.stop(1)
            await eventually(lambda: not connected(two, one))
            one.transport.send([APPEND])
            await eventually(lambda: two.messages == [APPEND])
            assert two.disconnected == []
            await one.transport.close()
            await eventually(lambda: two.disconnected == [1])

    asyncio.run(scenario())
