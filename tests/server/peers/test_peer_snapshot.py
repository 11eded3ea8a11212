"""Snapshot transfers between two real peer transports: a file arrives verified, or is removed."""

import asyncio
import hashlib
import os
import resource
import threading
from types import SimpleNamespace
from unittest.mock import AsyncMock, Mock

import pytest

from miniraft.common.histogram import Histogram
from miniraft.errors import Code, EtcdError
from miniraft.pb import peer_pb2
from miniraft.raft.message import Heartbeat, InstallSnapshot
from miniraft.raft.state import ConfigState, SnapshotMetadata
from miniraft.server.peers import snapshots
from miniraft.server.peers.snapshots import receive_snapshot_file
from tests.support.free_ports import free_port
from tests.support.patience import PATIENCE_SECONDS
from tests.support.peer_ends import End, connected, join, member, pair
from tests.support.waiting import eventually, run_with_timeout

pytestmark = pytest.mark.real_time


METADATA = SnapshotMetadata(100, 3, ConfigState((1, 2), (3,)))


def snapshot_message(sender=1, receiver=2):
    return InstallSnapshot(sender, receiver, 3, METADATA)


def data_file(directory, size_bytes):
    path = directory / "copy"
    path.write_bytes(os.urandom(size_bytes))
    return path


@pytest.mark.parametrize("size_bytes", [0, 1, 128 * 1024, 5_000_000])
def test_a_snapshot_arrives_intact(tmp_path, size_bytes):
    async def scenario():
        async with pair(tmp_path) as (one, two):
            path = data_file(tmp_path, size_bytes)
            expected = path.read_bytes()
            one.transport.send_snapshot(snapshot_message(), path)
            await eventually(lambda: one.sent and two.snapshots)
            message, received = two.snapshots[0]
            assert message == snapshot_message()
            assert received.read_bytes() == expected
            assert received.parent == two.directory
            assert one.sent == [(2, True)]
            await eventually(lambda: not path.exists())

    asyncio.run(scenario())


@pytest.mark.slow
def test_a_large_snapshot_does_not_fill_the_memory(tmp_path):
    async def scenario():
        async with pair(tmp_path) as (one, _):
            path = tmp_path / "copy"
            with path.open("wb") as file:
                file.truncate(250_000_000)
            before = resource.getrusage(resource.RUSAGE_SELF).ru_maxrss
            one.transport.send_snapshot(snapshot_message(), path)
            await eventually(lambda: one.sent)
            assert one.sent == [(2, True)]
            grown_bytes = (resource.getrusage(resource.RUSAGE_SELF).ru_maxrss - before) * 1024
            assert grown_bytes < 100_000_000

    asyncio.run(scenario())


def test_the_sender_may_be_only_a_few_megabytes_ahead_of_the_receivers_disk(tmp_path, monkeypatch):
    windows = []
    drain = snapshots.OutgoingCall.drain

    async def record_window(call):
        windows.append(call.connection.initial_window_bytes)
        await drain(call)

    async def scenario():
        async with pair(tmp_path) as (one, _):
            assert await one.transport.send_snapshot(snapshot_message(), data_file(tmp_path, 1000))

    monkeypatch.setattr(snapshots.OutgoingCall, "drain", record_window)
    asyncio.run(scenario())
    assert 1_000_000 < max(windows) < 10_000_000


def test_a_stalled_snapshot_transfer_does_not_block_messages(tmp_path, monkeypatch):
    may_write, add = threading.Event(), snapshots._SnapshotWriter.add

    def add_slowly(writer, encoded):
        may_write.wait(PATIENCE_SECONDS)
        add(writer, encoded)

    monkeypatch.setattr(snapshots._SnapshotWriter, "add", add_slowly)

    async def scenario():
        async with pair(tmp_path) as (one, two), End(tmp_path / "3", 3) as three:
            await join(one, two, three)
            path = data_file(tmp_path, 100_000_000)
            one.transport.send_snapshot(snapshot_message(), path)
            await eventually(lambda: one.transport.statistics[2].snapshots_sending)
            for index in range(100):
                one.transport.send([Heartbeat(1, to, 3, index) for to in (2, 3)])
                await eventually(lambda index=index: len(two.messages) == len(three.messages) == index + 1)
            assert one.sent == []
            assert not may_write.is_set()
            may_write.set()
            await eventually(lambda: one.sent == [(2, True)])

    asyncio.run(scenario())


def test_a_transfer_to_a_peer_that_stops_fails_and_leaves_no_file(tmp_path, monkeypatch):
    monkeypatch.setattr(snapshots, "_CHUNK_BYTES", 1024)

    async def scenario():
        async with pair(tmp_path) as (one, two):
            one.transport.send_snapshot(snapshot_message(), data_file(tmp_path, 50_000_000))
            await eventually(lambda: list(two.directory.iterdir()))
            await two.listener.stop(1)
            await eventually(lambda: one.sent)
            assert one.sent == [(2, False)]
            assert two.snapshots == []
            await eventually(lambda: not list(two.directory.iterdir()))

    asyncio.run(scenario())


def test_a_transfer_aborted_during_the_sync_leaves_no_file(tmp_path, monkeypatch):
    is_received, may_finish, finish = threading.Event(), threading.Event(), snapshots._SnapshotWriter.finish

    def finish_slowly(writer):
        is_received.set()
        may_finish.wait(PATIENCE_SECONDS)
        finish(writer)

    monkeypatch.setattr(snapshots._SnapshotWriter, "finish", finish_slowly)

    async def scenario():
        async with pair(tmp_path) as (one, two):
            one.transport.send_snapshot(snapshot_message(), data_file(tmp_path, 1000))
            await eventually(is_received.is_set)
            await two.listener.stop(0)
            may_finish.set()
            await eventually(lambda: not list(two.directory.iterdir()))
            assert two.snapshots == []

    asyncio.run(scenario())


@pytest.mark.parametrize("end", ["removal", "stop"])
def test_a_transfer_ends_with_its_link(tmp_path, monkeypatch, end):
    sending = Mock(side_effect=lambda *_: asyncio.Future())
    monkeypatch.setattr("miniraft.server.peers.transport.send_snapshot_file", sending)

    async def scenario():
        async with pair(tmp_path) as (one, _):
            transfer = one.transport.send_snapshot(snapshot_message(), data_file(tmp_path, 1))
            await eventually(lambda: sending.called)
            if end == "stop":
                await one.transport.close()
            else:
                one.transport.set_members([])
                await asyncio.wait([transfer])
            assert one.sent == [(2, False)]

    run_with_timeout(scenario())


def test_the_size_of_a_snapshot_that_did_not_fit_is_known_until_the_next_one(tmp_path, own_os):
    async def scenario():
        async with pair(tmp_path) as (one, two):
            for free_blocks, missed_bytes in ((0, 100), (1 << 40, 0)):
                own_os.statvfs = Mock(return_value=SimpleNamespace(f_bavail=free_blocks, f_frsize=4096))
                path = tmp_path / f"copy-{free_blocks}"
                path.write_bytes(bytes(100))
                one.transport.send_snapshot(snapshot_message(), path)
                await eventually(lambda size=missed_bytes: two.transport.missed_snapshot_bytes == size)
            await eventually(lambda: two.snapshots)

    run_with_timeout(scenario())


def test_a_finished_transfer_closes_its_connection(tmp_path, monkeypatch):
    monkeypatch.setattr("miniraft.server.peers.transport.send_snapshot_file", sent := AsyncMock())

    async def scenario():
        async with pair(tmp_path) as (one, _):
            assert await one.transport.send_snapshot(snapshot_message(), data_file(tmp_path, 1))
            assert sent.call_args.args[0].transport.is_closing()

    run_with_timeout(scenario())


def test_a_newer_transfer_replaces_the_earlier_one(tmp_path, monkeypatch):
    monkeypatch.setattr(snapshots, "_CHUNK_BYTES", 1024)

    async def scenario():
        async with pair(tmp_path) as (one, two):
            first = tmp_path / "first"
            first.write_bytes(b"1" * 50_000_000)
            one.transport.send_snapshot(snapshot_message(), first)
            await eventually(lambda: list(two.directory.iterdir()))
            second = tmp_path / "second"
            second.write_bytes(b"2" * 1000)
            one.transport.send_snapshot(snapshot_message(), second)
            await eventually(lambda: len(one.sent) == 2)
            assert one.sent == [(2, False), (2, True)]
            assert two.snapshots[0][1].read_bytes() == b"2" * 1000

    asyncio.run(scenario())


@pytest.mark.parametrize("is_connected", [True, False])
def test_a_leader_sends_a_snapshot_to_a_claimed_url_only_while_it_is_connected_there(tmp_path, is_connected):
    async def scenario():
        async with End(tmp_path / "1", 1) as one, End(tmp_path / "2", 2) as two:
            one.is_leaderless = True
            one.transport.set_members([one.member, member(2, f"http://127.0.0.1:{free_port()}")])
            two.transport.set_members([one.member, two.member])
            two.local.peer_urls = (two.url,)
            await eventually(lambda: connected(one, two) and connected(two, one))
            one.is_leaderless = False
            if not is_connected:
                two.transport.cut(frozenset({1}))
                await eventually(lambda: not connected(one, two))
                two.transport.cut(frozenset())
            one.transport.send_snapshot(snapshot_message(), data_file(tmp_path, 10))
            await eventually(lambda: one.sent)
            assert one.sent == [(2, is_connected)]

    asyncio.run(scenario())


def test_a_snapshot_for_an_unknown_peer_fails(tmp_path):
    async def scenario():
        async with End(tmp_path / "1", 1) as one:
            path = data_file(tmp_path, 10)
            one.transport.send_snapshot(snapshot_message(), path)
            await eventually(lambda: one.sent)
            assert one.sent == [(2, False)]
            await eventually(lambda: not path.exists())

    asyncio.run(scenario())


@pytest.fixture
def own_os(monkeypatch):
    """A copy of `os` that only the transfer uses."""
    own = SimpleNamespace(**vars(os) | {"close": Mock(wraps=os.close)})
    monkeypatch.setattr(snapshots, "os", own)
    return own


def receive(directory, chunks, total_bytes):
    waiting = [chunk.SerializeToString() for chunk in chunks]

    class Call:
        async def read(self):
            return waiting.pop(0) if waiting else None

    async def scenario():
        path = await receive_snapshot_file(Call(), directory, 1, total_bytes, Histogram((1.0,)))
        return path.read_bytes()

    return asyncio.run(scenario())


def chunk(**fields):
    return peer_pb2.SnapshotChunk(**fields)


def test_the_hash_is_checked(tmp_path):
    good = hashlib.sha256(b"abc").digest()
    assert receive(tmp_path, [chunk(data=b"a"), chunk(data=b"bc"), chunk(sha256=good)], 3) == b"abc"


@pytest.mark.parametrize(
    ("chunks", "total_bytes", "complaint"),
    [
        ([chunk(data=b"abc"), chunk(sha256=b"\0" * 32)], 3, "SHA-256 mismatch"),
        ([chunk(data=b"ab")], 3, "ended after 2 of 3 bytes"),
        ([chunk(data=b"ab"), chunk(sha256=hashlib.sha256(b"ab").digest())], 3, "ended after 2 of 3 bytes"),
        ([chunk(data=b"abc")], 3, "ended after 3 of 3 bytes"),
        ([chunk(data=b"abcd")], 3, "more data than the 3 bytes"),
        ([chunk(sha256=b"\0" * 32), chunk(data=b"a")], 3, "data after the hash"),
    ],
)
def test_damaged_data_is_refused_and_removed(tmp_path, own_os, chunks, total_bytes, complaint):
    with pytest.raises(EtcdError, match=complaint) as refused:
        receive(tmp_path, chunks, total_bytes)
    assert refused.value.code is Code.DATA_LOSS
    asyncio.run(eventually(lambda: not list(tmp_path.iterdir())))
    assert own_os.close.called


def test_a_snapshot_that_does_not_fit_on_the_disk_is_refused_at_once(tmp_path):
    with pytest.raises(EtcdError, match="does not fit on the disk"):
        receive(tmp_path, [], 2**60)


def test_a_snapshot_leaves_space_for_the_log(tmp_path, own_os):
    own_os.statvfs = lambda _: SimpleNamespace(f_bavail=4096, f_frsize=4096)
    with pytest.raises(EtcdError, match="does not fit on the disk"):
        receive(tmp_path, [], 1)


def test_a_received_file_is_private_complete_and_synced_despite_short_writes(tmp_path, monkeypatch, own_os):
    synced = []
    own_os.write = lambda descriptor, data: os.write(descriptor, data[:1])
    monkeypatch.setattr(snapshots.system, "sync", lambda descriptor: synced.append(os.fstat(descriptor)))
    assert receive(tmp_path, [chunk(data=b"abc"), chunk(sha256=hashlib.sha256(b"abc").digest())], 3) == b"abc"
    assert [(file.st_size, file.st_mode & 0o777) for file in synced] == [(3, 0o600)]
    assert own_os.close.called


def test_a_receiver_gives_up_on_a_silent_sender(tmp_path, monkeypatch):
    monkeypatch.setattr(snapshots, "_STALL_SECONDS", 0)
    silent = SimpleNamespace(read=asyncio.Future)
    with pytest.raises(EtcdError, match="stalled"):
        run_with_timeout(receive_snapshot_file(silent, tmp_path, 1, 3, Histogram((1.0,))))


@pytest.mark.parametrize("error", [None, ConnectionResetError], ids=["unconfirmed", "broken"])
def test_a_transfer_fails_unless_the_receiver_confirms_it(tmp_path, monkeypatch, error):
    call = Mock(read=AsyncMock(return_value=None), drain=AsyncMock(), check=Mock(side_effect=error))
    monkeypatch.setattr(snapshots, "OutgoingCall", lambda *_: call)
    file = data_file(tmp_path, 10)
    with pytest.raises(error or ConnectionError):
        asyncio.run(snapshots.send_snapshot_file(Mock(), peer_pb2.Hello(), snapshot_message(), file))
