"""A client's socket while the member is overloaded or not ready, or the client silent. Time is virtual."""

import asyncio
from unittest.mock import Mock

import pytest

from miniraft.server.network.listener import AcceptedConnection, Listener
from tests.api.admission.rig import KIB, Member

PROBE = b"GET /version HTTP/1.1\r\nHost: x\r\n\r\n"


class Socket(asyncio.Transport):
    """An accepted socket of a member on which all input has to queue."""

    def __init__(self):
        super().__init__({"peername": ("10.0.0.1", 1000)})
        self.is_read, self.is_closed, self.is_aborted = True, False, False
        self.seconds = self.unsent_bytes = 0
        self.written = b""
        self.member = Member(burst_seconds=0)
        self.listener = Listener(self.member.api, [])
        self.listener.scheduler = self.member.scheduler
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(asyncio, "get_running_loop", lambda: Mock(time=lambda: self.seconds))
            self.connection = AcceptedConnection(self.listener)
        self.connection.connection_made(self)

    def pass_time(self, seconds):
        for _ in range(seconds):
            self.seconds += 1
            self.connection.check_timeouts()

    def write(self, data):
        self.written += data

    def get_write_buffer_size(self):
        return self.unsent_bytes

    def pause_reading(self):
        self.is_read = False

    def resume_reading(self):
        self.is_read = True

    def is_closing(self):
        return self.is_closed

    def close(self):
        self.is_closed = True

    def abort(self):
        self.is_closed = self.is_aborted = True


def test_a_socket_is_not_read_while_too_much_of_its_input_is_queued():
    socket = Socket()
    socket.connection.data_received(b"POST /v3/kv/put HTTP/1.1\r\nHost: x\r\nContent-Length: 999999\r\n\r\n")
    assert socket.is_read
    socket.connection.data_received(b" " * 64 * KIB)
    assert not socket.is_read
    socket.pass_time(1)
    assert not socket.is_read
    socket.member.run(10)
    assert socket.is_read


def test_queued_input_is_parsed_before_the_end_of_the_input():
    socket = Socket()
    socket.connection.data_received(PROBE.replace(b"GET", b"OPTIONS"))
    assert not socket.written
    socket.connection.eof_received()
    assert socket.written.startswith(b"HTTP/1.1 200")


def test_the_input_of_a_lost_connection_leaves_the_queue():
    socket = Socket()
    socket.connection.data_received(PROBE)
    assert socket.member.scheduler.queued_count == 1
    socket.connection.connection_lost(None)
    assert socket.member.scheduler.queued_count == 0


def test_a_client_that_sends_nothing_is_disconnected_after_ten_seconds():
    socket = Socket()
    socket.pass_time(9)
    assert not socket.is_closed
    socket.pass_time(1)
    assert socket.is_aborted


def test_a_client_may_wait_for_a_starting_member_without_limit():
    socket = Socket()
    socket.listener.is_holding = True
    socket.connection.data_received(PROBE)
    socket.pass_time(60)
    assert not socket.is_closed


def test_a_closing_socket_stays_for_as_long_as_its_client_reads():
    socket = Socket()
    socket.connection.data_received(PROBE)
    socket.close()
    for unsent_bytes in (300, 200, 100):
        socket.unsent_bytes = unsent_bytes
        socket.pass_time(9)
    assert not socket.is_aborted
    socket.pass_time(2)
    assert socket.is_aborted
