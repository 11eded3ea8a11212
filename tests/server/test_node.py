"""A real member gets the events of its transport, clock and disk, and does no I/O after a failure."""

import asyncio
import errno
import threading
import time
from collections import Counter
from math import inf
from unittest.mock import Mock

import pytest

from miniraft.client import AsyncClient, NoSpaceError
from miniraft.datadir import space
from miniraft.datadir.keyspace.lmdb_commit import LmdbCommit
from miniraft.datadir.keyspace.lmdb_store import LmdbStore
from miniraft.datadir.keyspace.store_committer import StoreCommitter
from miniraft.datadir.log_writer import LogWriter
from miniraft.errors import ServerStopped
from miniraft.member.commands import RequestKind
from miniraft.member.effects import Effects
from miniraft.pb.rpc_pb2 import PutRequest
from miniraft.raft.message import Heartbeat, InstallSnapshot
from miniraft.server.keyspace import shortage
from miniraft.server.keyspace.maintenance import Maintenance
from miniraft.server.keyspace.snapshot_exchange import SnapshotExchange
from miniraft.server.node import StopCause
from miniraft.server.peers.transport import PeerTransport
from miniraft.server.timers import CompactionPacer, Ticker, WatchReplayer
from miniraft.storage.log.write_ahead_log import WriteAheadLog
from miniraft.storage.store import StoreDamaged
from tests.support.narrow_faults import patch_in_this_thread
from tests.support.patience import PATIENCE_SECONDS
from tests.support.servers import as_asyncio, put
from tests.support.waiting import eventually

pytestmark = pytest.mark.real_time


PEER = 7
NO_TICKS = {"heartbeat_interval_ms": 1_000_000, "election_timeout_ms": 10_000_000}


@pytest.fixture(params=["leader", "learner"])
def start_in_any_role(request, start_member, monkeypatch):
    """Starts a sole voter, which its node then sees as a leader, or as a follower without a vote."""

    def start(**flags):
        server = start_member(**flags)
        monkeypatch.setattr(type(server.node.service), "leads", request.param == "leader")
        monkeypatch.setattr(type(server.node.member), "is_learner", request.param == "learner")
        return server.node

    return start


def test_the_events_of_the_transport_reach_the_member_at_once(start_in_any_role, monkeypatch):
    node = start_in_any_role()
    monkeypatch.setattr(Ticker, "has_just_resumed", False)
    for event, arguments in (
        ("connected", [PEER]),
        ("unreachable", [PEER]),
        ("disconnected", [PEER]),
        ("snapshot_sent", [PEER, False]),
        ("snapshot_sent", [PEER, True]),
    ):
        with monkeypatch.context() as patch:
            patch.setattr(node.member, f"report_{event}", report := Mock())
            patch.setattr(node, "wake", wake := Mock())
            getattr(node, f"on_{event}")(*arguments)
        report.assert_called_once_with(*arguments)
        assert wake.called, event


def test_a_connection_that_closed_during_a_pause_is_no_sign_of_a_dead_peer(start_member, monkeypatch):
    node = start_member().node
    monkeypatch.setattr(Ticker, "has_just_resumed", True)
    monkeypatch.setattr(node.member, "report_disconnected", report := Mock())
    node.on_disconnected(PEER)
    assert not report.called


def test_a_part_of_a_large_message_is_reported_before_the_tick(start_in_any_role, on_loop):
    node, calls = start_in_any_role(heartbeat_interval_ms=2), []
    node.transport.receiving_from = lambda: {PEER, PEER + 1}
    node.member.report_receiving = calls.append
    node.member.tick = lambda _now_ms: calls.append("tick")
    on_loop(eventually(lambda: calls.count("tick") >= 2))
    assert calls[:6] == [*node.transport.receiving_from(), "tick"] * 2


def test_ticks_continue_compactions_and_check_the_disk(start_in_any_role, on_loop, monkeypatch):
    start_in_any_role(heartbeat_interval_ms=2)
    monkeypatch.setattr(CompactionPacer, "resume", Mock())
    monkeypatch.setattr(shortage.ShortageWatch, "check", Mock())
    on_loop(eventually(lambda: CompactionPacer.resume.called and shortage.ShortageWatch.check.called))


def test_only_the_leader_is_trusted_until_there_has_been_none_for_an_election_timeout(start_member):
    node = start_member().node
    node.service.ticks_without_leader = node.member.raft.settings.election_ticks - 1
    assert node.trusts(node.member.raft.leader)
    assert not node.trusts(PEER)
    node.service.ticks_without_leader += 1
    assert node.trusts(PEER)


def test_only_the_first_connection_to_a_voter_shortens_the_election_timeout(start_member, monkeypatch):
    monkeypatch.setattr("miniraft.server.node._WAIT_FOR_PEERS_SECONDS", inf)
    node = start_member().node
    monkeypatch.setattr(type(node.member.raft), "shorten_first_timeout", shortened := Mock())
    (voter,) = node.member.raft.config.voters
    for peer, count in ((PEER, 0), (voter, 1), (voter, 1)):
        node.on_connected(peer)
        assert shortened.call_count == count


def test_timeouts_use_the_monotonic_clock_and_tokens_the_wall_clock(start_member, monkeypatch):
    node = start_member().node
    with monkeypatch.context() as patch:
        patch_in_this_thread(patch, time, "monotonic", lambda: 5.0)
        patch_in_this_thread(patch, time, "time", lambda: 9.0)
        assert (node.now_ms(), node.unix_seconds()) == (5000, 9)


def test_a_snapshot_is_sent_apart_from_the_messages_around_it(start_member, on_loop, monkeypatch):
    node = start_member(**NO_TICKS).node
    heartbeat, snapshot = Heartbeat(1, PEER, 1, 0), InstallSnapshot(1, PEER, 1, node.member.applied_snapshot)
    for_another = InstallSnapshot(1, PEER + 1, 1, node.member.applied_snapshot)
    monkeypatch.setattr(SnapshotExchange, "send", Mock())
    node.transport.send = Mock()
    carry_out(on_loop, node, messages=[heartbeat, snapshot, heartbeat, for_another])
    SnapshotExchange.send.assert_called_once_with([snapshot, for_another])
    node.transport.send.assert_called_once_with([heartbeat, heartbeat])


def test_nothing_is_written_to_the_log_while_a_snapshot_is_installed(start_member, on_loop, monkeypatch):
    node = start_member(**NO_TICKS).node
    monkeypatch.setattr(SnapshotExchange, "postpone", Mock(return_value=True))
    monkeypatch.setattr(LogWriter, "submit", Mock())
    carry_out(on_loop, node, persist=Mock())
    assert SnapshotExchange.postpone.called
    assert not LogWriter.submit.called


def test_a_log_compaction_reaches_the_wal(start_in_any_role, on_loop, monkeypatch):
    node = start_in_any_role()
    monkeypatch.setattr(LogWriter, "submit_snapshot", Mock())
    snapshot = node.member.applied_snapshot
    carry_out(on_loop, node, compacted_snapshot=snapshot)
    assert LogWriter.submit_snapshot.call_args.args[0] == snapshot


def carry_out(on_loop, node, **effects):
    """Has the node carry out these effects as the member's next ones."""

    def drain():
        del node.member.drain
        return Effects(**effects)

    node.member.drain = drain
    node.wake()
    on_loop(asyncio.sleep(0))


def test_a_stop_ends_the_work_on_the_keyspace_before_it_closes_the_files(start_member, on_loop, monkeypatch):
    def record(part, name):
        close = getattr(part, name)
        monkeypatch.setattr(part, name, lambda self: closed.append(part) or close(self))

    server, closed = start_member(), []
    parts = [Maintenance, SnapshotExchange, StoreCommitter, LogWriter, PeerTransport, LmdbStore]
    for part in parts:
        record(part, "stop" if part is LogWriter else "close")
    on_loop(server.stop())
    assert Counter(closed) == Counter(parts)
    for user, used in (
        (Maintenance, StoreCommitter),
        (SnapshotExchange, StoreCommitter),
        (SnapshotExchange, LogWriter),
        (SnapshotExchange, PeerTransport),
        (StoreCommitter, LmdbStore),
        (PeerTransport, LmdbStore),  # the questions of peers read it
    ):
        assert closed.index(user) < closed.index(used), (user, used)


def test_a_stop_ends_the_threads_for_passwords(start_member, on_loop):
    async def scenario():
        thread = await as_asyncio(server.node.in_thread(threading.current_thread))
        await server.stop()
        await eventually(lambda: not thread.is_alive(), "the end of the thread")

    server = start_member()
    on_loop(scenario())


def test_a_stopped_member_leaves_no_timer_and_starts_no_work(start_member, on_loop, monkeypatch):
    def record(timer):
        monkeypatch.setattr(timer, "stop", lambda self, stop=timer.stop: stopped.add(timer) or stop(self))

    server, stopped = start_member(), set()
    timers = {Ticker, WatchReplayer, CompactionPacer}
    for timer in timers:
        record(timer)
    on_loop(server.stop())
    assert (stopped, server.node.stopped.result()) == (timers, "")
    with pytest.raises(ServerStopped):
        server.node.in_thread(int).result()


# Failures -------------------------------------------------------------------------------------
@pytest.mark.parametrize(
    ("event", "handler", "arguments"),
    [
        ("messages", "receive", [[Heartbeat(PEER, 1, 1, 0)]]),
        ("connected", "report_connected", [PEER]),
        ("unreachable", "report_unreachable", [PEER]),
        ("disconnected", "report_disconnected", [PEER]),
        ("snapshot_received", "receive", [Mock(), Mock()]),
        ("snapshot_sent", "report_snapshot_sent", [PEER, True]),
    ],
)
def test_an_unexpected_error_in_an_event_of_a_peer_stops_the_member(
    start_member, monkeypatch, caplog, event, handler, arguments
):
    node = start_member().node
    monkeypatch.setattr(node.member, handler, Mock(side_effect=KeyError("a bug")))
    getattr(node, f"on_{event}")(*arguments)
    assert node.stopped.result() == "handling an event of a peer has failed: KeyError: 'a bug'"
    assert "Traceback" in caplog.text


def test_an_unexpected_error_in_a_reply_stops_the_member_but_not_the_other_replies(start_member, on_loop):
    node = start_member(**NO_TICKS).node
    broken, reply = Mock(deliver=Mock(side_effect=KeyError("a bug"))), Mock()
    carry_out(on_loop, node, replies=[broken, reply])
    assert node.stopped.result() == "answering a request has failed: KeyError: 'a bug'"
    assert reply.deliver.called


def test_a_failed_member_answers_its_requests_but_sends_and_commits_nothing(start_member, on_loop, tmp_path):
    server = start_member(backend_batch_interval_seconds=1000)
    node = server.node
    on_loop(put(server, "k", "half applied"))
    carry_out(on_loop, node, stop_reason="an entry cannot be applied")
    node.fail("a consequence", StopCause.REMOVED)
    assert (node.stopped.result(), node.stop_cause) == ("an entry cannot be applied", StopCause.FAILURE)
    node.transport.send = Mock()
    broken, reply = Mock(deliver=Mock(side_effect=RuntimeError)), Mock()
    carry_out(on_loop, node, messages=[Heartbeat(1, PEER, 1, 0)], replies=[broken, reply])
    assert (reply.deliver.call_count, node.transport.send.call_count) == (1, 0)
    for future in (node.in_thread(int), node.call_peer(PEER, "", b"", 1000)):
        with pytest.raises(ServerStopped):
            future.result()
    on_loop(server.stop())
    assert b"half applied" not in (tmp_path / "m1/member/snap/db").read_bytes()


@pytest.mark.parametrize(
    ("step", "error"),
    [
        ((WriteAheadLog, "sync"), OSError(errno.EIO, "the cause")),
        ((WriteAheadLog, "append"), OSError(errno.ENOSPC, "the cause")),
        ((WriteAheadLog, "append"), RuntimeError("the cause")),
        ((LmdbCommit, "write"), OSError(errno.EIO, "the cause")),
        ((LmdbCommit, "write"), StoreDamaged("db", "the cause")),
    ],
    ids=["log-broken", "log-full", "log-bug", "keyspace-broken", "keyspace-damaged"],
)
def test_a_failure_of_either_file_stops_the_member(start_in_any_role, on_loop, monkeypatch, step, error):
    def fail(*_):
        raise error

    node = start_in_any_role(backend_batch_limit=1)
    monkeypatch.setattr(*step, fail)
    node.service.propose(RequestKind.PUT, PutRequest(key=b"k").SerializeToString())
    on_loop(eventually(node.stopped.done, "the stop"))
    assert node.stop_cause is StopCause.FAILURE
    assert "the cause" in node.stopped.result()


@pytest.mark.parametrize(
    ("is_rejected", "is_removed", "cause"),
    [
        (True, True, StopCause.REPORTED_REMOVED),
        (True, False, StopCause.FAILURE),
    ],
    ids=["removed", "replaced"],
)
def test_a_member_stops_when_a_peer_reports_its_removal(start_member, is_rejected, is_removed, cause):
    node = start_member().node
    node.member.recognition.is_rejected = is_rejected
    node.member.recognition.is_removed = is_removed
    node.on_removed(PEER, "removed")
    assert node.stop_cause is cause


def test_the_end_of_a_removed_members_grace_period_is_no_failure(start_member, on_loop):
    node = start_member().node
    carry_out(on_loop, node, stop_reason="removed", is_removed=True)
    assert node.stop_cause is StopCause.REMOVED


def test_a_member_that_knows_of_its_removal_keeps_its_grace_period(start_member, monkeypatch):
    node = start_member().node
    monkeypatch.setattr(type(node.member), "is_leaving", True)
    node.on_removed(PEER, "removed")
    assert not node.stopped.done()


# A full disk ----------------------------------------------------------------------------------
def test_a_full_disk_refuses_only_puts_raises_no_alarm_and_ends_by_itself(start_member, on_loop, monkeypatch):
    async def scenario():
        async with AsyncClient(server.client_urls[0], timeout=PATIENCE_SECONDS) as client:
            await client.put("k", "v")
            with monkeypatch.context() as patch:
                patch.setattr(space, "free_disk_bytes", lambda _: 1 << 20)
                await eventually(lambda: member.is_full)
                with pytest.raises(NoSpaceError, match="this member is out of space"):
                    await client.put("k", "refused")
                assert any("No space left" in error for error in member.status().errors)
                assert await client.get("k")
                assert await client.delete("k")
            await eventually(lambda: not member.is_full)
            await client.put("k", "v")

    server = start_member()
    member = server.node.member
    on_loop(scenario())


def test_the_space_for_the_wal_is_checked_after_a_write_too(start_member, on_loop, monkeypatch):
    server = start_member(**NO_TICKS)
    monkeypatch.setattr(shortage, "KEPT_LOG_BYTES", 1 << 70)
    on_loop(put(server, "k", "v"))
    assert server.node.member.is_full


def test_puts_work_on_a_full_disk_while_the_preallocated_wal_has_space(start_member, on_loop, monkeypatch):
    node = start_member(unsafe_no_fsync=False).node
    monkeypatch.setattr(space, "free_disk_bytes", lambda _: 1 << 20)
    node.member.is_full = True
    on_loop(eventually(lambda: not node.member.is_full, "the next check"))
