"""What a link reports, buffers and tries next when its peer cannot be reached."""

import asyncio
from unittest.mock import AsyncMock, Mock

import pytest

from miniraft.member.host import ASK_LEASES, PeerUnreachableError
from miniraft.raft.message import Heartbeat
from miniraft.server.peers import link
from miniraft.server.peers.handshake import PeerRefusal, RefusalKind
from miniraft.server.peers.questions import QuestionChannel
from tests.server.peers.helpers import append, two_ends
from tests.support.free_ports import free_port
from tests.support.peer_ends import End, bulk_stream, connected, join, member, pair
from tests.support.waiting import eventually, run_with_timeout

pytestmark = pytest.mark.real_time


HEARTBEAT = Heartbeat(1, 2, 1, 0)


@pytest.fixture
def refusing_url():
    return f"http://127.0.0.1:{free_port()}"


def test_a_loss_is_reported_again_once_something_was_sent_in_between(tmp_path, monkeypatch):
    monkeypatch.setattr(link, "_MAX_BUFFERED_BYTES", 1)

    async def scenario():
        async with pair(tmp_path) as (one, two):
            for count in (1, 2):
                one.transport.send([HEARTBEAT] * 3)
                assert one.unreachable == [2] * count
                await eventually(lambda count=count: len(two.messages) == count)

    run_with_timeout(scenario())


def test_what_the_connection_has_not_sent_counts_towards_the_buffer(tmp_path, monkeypatch):
    monkeypatch.setattr(link, "_MAX_BUFFERED_BYTES", 1000)

    async def scenario():
        async with pair(tmp_path) as (one, two):
            congested = (await bulk_stream(one, two)).connection
            congested.pause_writing()
            for index in (1, 2):
                assert one.unreachable == []
                one.transport.send([append(1, 2, index, bytes(1_000_000))])
            assert one.unreachable == [2]
            congested.resume_writing()

    run_with_timeout(scenario())


def test_a_failed_attempt_reports_its_messages_as_lost_and_never_sends_them(tmp_path):
    async def scenario():
        async with End(tmp_path / "1", 1) as one, End(tmp_path / "2", 2) as two:
            one.transport.set_members([two.member])  # which does not know it yet
            one.transport.send([Heartbeat(1, 2, 1, 9), append(1, 2, 9)])
            await eventually(lambda: one.unreachable)
            await join(one, two)
            one.transport.send([HEARTBEAT, append(1, 2, 1)])
            await eventually(lambda: HEARTBEAT in two.messages and append(1, 2, 1) in two.messages)
            assert len(two.messages) == 2

    run_with_timeout(scenario())


def test_a_peer_that_has_not_answered_the_hello_is_asked_nothing_and_gets_a_bounded_buffer(tmp_path):
    async def scenario():
        async with End(tmp_path / "1", 1) as one, End(tmp_path / "2", 2) as two:
            two.transport.admit = Mock(return_value=asyncio.Future())
            one.transport.set_members([two.member])
            await eventually(lambda: two.transport.admit.called)
            with pytest.raises(PeerUnreachableError, match="is not connected"):
                await one.transport.ask(2, ASK_LEASES, b"", 1000)
            for index in range(1, 6):
                assert one.unreachable == []
                one.transport.send([append(1, 2, index, bytes(1 << 20))])
            assert one.unreachable == [2]
            await one.transport.close()

    run_with_timeout(scenario())


@pytest.mark.parametrize("state", ["down", "starting"])
def test_a_peer_that_is_down_or_starting_is_called_within_its_wait_for_objections(
    tmp_path, monkeypatch, refusing_url, state
):
    # Longer than the test lasts, so that only the shorter pause leads to a second attempt.
    monkeypatch.setattr(link, "_INITIAL_BACKOFF_SECONDS", 3600)
    monkeypatch.setattr(link, "MAX_PAUSE_WHILE_DOWN_SECONDS", 0)

    async def scenario():
        async with two_ends(tmp_path) as (one, two):
            two.server.stop()
            one.transport.set_members([member(2, refusing_url if state == "down" else two.url)])
            attempts = one.local.recognition.note_starting
            await eventually(lambda: attempts.call_count > 1)
            attempts.assert_called_with(2, is_starting=state == "starting")

    run_with_timeout(scenario())


def test_a_peer_that_has_started_is_reported_as_connected_and_no_longer_as_starting(tmp_path):
    async def scenario():
        async with two_ends(tmp_path) as (one, two):
            one.on_connected = Mock()
            await join(one, two)
            one.on_connected.assert_called_once_with(2)
            one.local.recognition.note_starting.assert_called_with(2, is_starting=False)

    run_with_timeout(scenario())


def test_a_member_that_cannot_be_called_back_gets_twice_the_time_at_each_attempt(tmp_path, monkeypatch):
    monkeypatch.setattr(link, "CONNECT_TIMEOUT_SECONDS", 200)
    monkeypatch.setattr(link, "MAX_CONNECT_TIMEOUT_SECONDS", 1000)

    async def scenario():
        async with pair(tmp_path) as (one, two):
            monkeypatch.setattr(QuestionChannel, "ask", asked := AsyncMock(side_effect=errors))
            for _ in errors:
                with pytest.raises(PeerRefusal, match="cannot be asked"):
                    await one.transport.admit(two.local.hello(1))
            assert [call.args[2] // 1000 for call in asked.call_args_list] == [200, 400, 800, 1000]

    errors = [TimeoutError, PeerUnreachableError] * 2
    run_with_timeout(scenario())


@pytest.mark.parametrize(
    ("kind", "attempts"), [(RefusalKind.UNCONFIRMED, 3), (RefusalKind.WRONG_RECEIVER, 1)]
)
def test_a_url_is_repeated_a_few_times_only_if_the_call_back_is_missing(
    tmp_path, monkeypatch, kind, attempts
):
    monkeypatch.setattr(link, "_MAX_REPEATS", 2)
    monkeypatch.setattr(link, "_INITIAL_BACKOFF_SECONDS", 0)

    async def scenario():
        async with two_ends(tmp_path) as (one, two), End(tmp_path / "3", 3) as first:
            first.transport.admit = AsyncMock(side_effect=PeerRefusal(kind, "refused"))
            two.transport.admit = AsyncMock()
            one.transport.set_members([member(2, first.url, two.url)])
            await eventually(lambda: two.transport.admit.called)
            assert first.transport.admit.call_count == attempts
            assert one.unreachable == [], "nothing was lost"

    run_with_timeout(scenario())


def test_messages_wait_for_a_link_that_is_connecting_again(tmp_path):
    async def scenario():
        async with pair(tmp_path) as (one, two):
            await bulk_stream(one, two)
            admitted = asyncio.Future()
            two.transport.admit = Mock(return_value=admitted)
            two.server.end_calls_except(())
            await eventually(lambda: two.transport.admit.called)
            one.transport.send([HEARTBEAT, append(1, 2, 1)])
            admitted.set_result(None)
            await eventually(lambda: len(two.messages) == 2)
            assert one.disconnected == [], "its process has not ended"

    run_with_timeout(scenario())


def test_a_peer_whose_process_dies_is_reported_as_disconnected(tmp_path):
    async def scenario():
        async with pair(tmp_path) as (one, two):
            two.server.stop = Mock()  # the connections close without a word
            await two.transport.close()
            await two.listener.stop(0)
            await eventually(lambda: one.disconnected == [2])

    run_with_timeout(scenario())


def test_a_peer_that_ends_only_its_own_streams_does_not_count_as_disconnected(tmp_path):
    async def scenario():
        async with pair(tmp_path) as (one, two):
            await two.transport.close()
            await eventually(lambda: not one.server.has_stream_from(2))
            assert one.disconnected == []

    run_with_timeout(scenario())


def test_the_pause_between_attempts_doubles_up_to_a_second(tmp_path, monkeypatch):
    pauses_seconds = []

    class NoWait:
        def __rmul__(self, pause_seconds):
            pauses_seconds.append(pause_seconds)
            return 0

    async def scenario():
        async with End(tmp_path / "1", 1) as one, End(tmp_path / "2", 2) as two:
            one.transport.set_members([two.member])  # which does not know it
            await eventually(lambda: len(pauses_seconds) >= 7)

    monkeypatch.setattr(link, "random", Mock(uniform=lambda *_: NoWait()))
    monkeypatch.setattr(link, "_MIN_PAUSE_SECONDS", 0)
    run_with_timeout(scenario())
    assert pauses_seconds[:7] == [0.05, 0.1, 0.2, 0.4, 0.8, 1, 1]


def test_a_member_calls_neither_itself_nor_a_peer_that_is_cut_off(tmp_path, refusing_url):
    async def scenario():
        async with End(tmp_path, 1) as one:
            one.transport.cut(frozenset({2}))
            one.transport.set_members([one.member, member(2, refusing_url), member(3, refusing_url)])
            assert set(one.transport.statistics) == {3}

    run_with_timeout(scenario())


def test_a_healed_link_is_reported_so_that_raft_sends_again(tmp_path):
    async def scenario():
        async with pair(tmp_path) as (one, two):
            one.transport.cut(frozenset({2}))
            await eventually(lambda: two.transport.is_cut(1))
            assert (one.unreachable, two.disconnected) == ([], [])
            one.transport.cut(frozenset())
            assert one.unreachable == [2]
            await eventually(lambda: connected(one, two))

    run_with_timeout(scenario())


def test_closed_transports_leave_no_task_behind(tmp_path):
    async def scenario():
        before = asyncio.all_tasks()
        async with pair(tmp_path) as (one, two):
            await bulk_stream(one, two)
        await eventually(lambda: asyncio.all_tasks() == before)

    run_with_timeout(scenario())
