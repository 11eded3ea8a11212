"""Attacks on HTTP/2 servers, harmless clients that resemble them, and limits on the cost of both."""

import tracemalloc

import pytest

from miniraft.http.http2 import Http2Settings
from miniraft.http.http2.frames import ErrorCode
from tests.http.wire import (
    CONTINUATION,
    END_HEADERS,
    END_STREAM,
    GOAWAY,
    HEADERS,
    PREFACE,
    REQUEST,
    RST_STREAM,
    WINDOW_UPDATE,
    Frame,
    Server,
    block,
    data,
    frame,
    headers,
    number,
    settings,
)

KIB = 1024
CANCEL = number(ErrorCode.CANCEL)


def reason(frames):
    """Returns the error code if the last frame is a GOAWAY, else None."""
    last = frames[-1] if frames else None
    return ErrorCode(int.from_bytes(last.payload[4:8])) if last and last.kind == GOAWAY else None


# Resets (CVE-2023-44487) ------------------------------------------------------------------------
def test_rapid_resets_close_the_connection():
    server = Server()
    attack = b"".join(headers(stream) + frame(RST_STREAM, 0, stream, CANCEL) for stream in range(1, 4001, 2))
    assert reason(server.send(attack)) is ErrorCode.ENHANCE_YOUR_CALM
    assert len(server.opened) <= 1001


def test_calls_that_timed_out_during_a_pause_are_allowed_but_no_flood_after_them():
    server = Server()
    server.connection.advance(0)
    server.connection.refill_reset_tokens(4000)
    calls = [headers(stream) + frame(RST_STREAM, 0, stream, CANCEL) for stream in range(1, 12_001, 2)]
    assert server.send(b"".join(calls[:4000])) == []
    assert reason(server.send(b"".join(calls[4000:]))) is ErrorCode.ENHANCE_YOUR_CALM


def test_many_late_cancellations_are_allowed():
    server = Server()
    streams = range(1, 20_001, 2)
    server.send(b"".join(map(headers, streams)))
    assert server.send(b"".join(frame(RST_STREAM, 0, stream, CANCEL) for stream in streams)) == []
    assert len(server.opened) == 10_000
    assert not server.connection.streams


def test_the_abuse_limit_applies_per_interval():
    server = Server()
    for second in range(5):
        server.connection.advance(second * 1000)
        first = 2000 * second + 1
        streams = range(first, first + 1800, 2)
        pairs = (headers(stream) + frame(RST_STREAM, 0, stream, CANCEL) for stream in streams)
        assert server.send(b"".join(pairs)) == []


def test_provoked_resets_count_as_abuse():
    """CVE-2025-8671: protocol errors on streams make the server reset them."""
    server = Server()
    bad = b"".join(
        headers(stream) + frame(WINDOW_UPDATE, 0, stream, number(0)) for stream in range(1, 4001, 2)
    )
    assert reason(server.send(bad)) is ErrorCode.ENHANCE_YOUR_CALM


# Headers ----------------------------------------------------------------------------------------
@pytest.mark.parametrize("fragment", [b"", b"x" * 16_384], ids=["empty", "full"])
def test_endless_continuation_frames(fragment):
    """CVE-2024-27316."""
    server = Server()
    sent = server.send(frame(HEADERS, 0, 1, b"\x82"))
    for _ in range(1000):
        sent = server.send(frame(CONTINUATION, 0, 1, fragment))
        if sent:
            break
        assert len(server.connection._buffer) < 300 * KIB
    assert reason(sent) is ErrorCode.ENHANCE_YOUR_CALM


def test_a_decompression_bomb_in_the_headers():
    """RFC 7541, 7.3: one table entry of 4 KB, referenced 4000 times."""
    server = Server()
    entry = b"\x40\x01a\x7f\x81\x1e" + b"x" * 3968
    server.send(frame(HEADERS, END_HEADERS, 1, block(REQUEST) + entry))
    tracemalloc.start()
    answer, reset = server.send(frame(HEADERS, END_HEADERS, 3, block(REQUEST) + b"\xbe" * 4000))
    assert tracemalloc.get_traced_memory()[1] < 500 * KIB
    tracemalloc.stop()
    assert answer == Frame(HEADERS, END_HEADERS | END_STREAM, 3, b"\x20\x08\x03431")
    assert reset == Frame(RST_STREAM, 0, 3, number(0))
    assert len(server.opened) == 1
    assert server.send(headers(5)) == []


def test_memory_for_changing_headers_is_bounded():
    server = Server()
    tracemalloc.start()
    for stream in range(1, 601, 2):
        fields = [*REQUEST, (b"a", b"%d" % stream * 1000)]
        server.send(headers(stream, fields) + frame(RST_STREAM, 0, stream, CANCEL))
        server.opened.clear()
        server.connection.advance(stream)
    assert tracemalloc.get_traced_memory()[0] < 2 * KIB * KIB
    tracemalloc.stop()


# Settings and windows ---------------------------------------------------------------------------
def test_a_flood_of_settings():
    server = Server()
    server.send(b"".join(map(headers, range(1, 10_001, 2))))
    assert reason(server.send(settings(window=1) * 300)) is ErrorCode.ENHANCE_YOUR_CALM


def test_many_small_window_updates_cause_one_frame():
    server = Server(preface=PREFACE + settings(window=0))
    server.send(headers(1))
    server.opened[0].send_data(b"x" * 1000)
    updates = frame(WINDOW_UPDATE, 0, 1, number(1)) * 500
    assert [len(sent.payload) for sent in server.send(updates)] == [500], "one frame for all window updates"


def test_unread_responses_are_limited():
    server = Server(preface=PREFACE + settings(window=0))
    value = b"x" * KIB * KIB
    refused = 0
    for stream in range(1, 1001, 2):
        for sent in server.send(headers(stream, flags=END_HEADERS | END_STREAM)):
            assert sent == Frame(RST_STREAM, 0, stream, number(ErrorCode.REFUSED_STREAM))
            refused += 1
        if server.opened[-1].stream_id == stream:
            server.opened[-1].send_end(value)
    assert refused == 500 - 257
    server.send(frame(RST_STREAM, 0, 1, CANCEL))
    assert server.send(headers(2001)) == [], "requests are accepted again once there is room"


# Bodies -----------------------------------------------------------------------------------------
def test_a_stream_that_exceeds_its_window():
    server = Server(max_message_bytes=100 * KIB)
    window = int.from_bytes(server.preface[0].payload[2:6])
    server.send(headers(1), headers(3))
    frames_of = data(1, b"x" * 16_384)
    sent = server.send(frames_of * (window // 16_384))
    assert sent == []
    assert server.send(frames_of) == [Frame(RST_STREAM, 0, 1, number(ErrorCode.FLOW_CONTROL_ERROR))]
    assert server.send(data(3, b"y")) == []


def test_window_updates_follow_consumption():
    server = Server(max_message_bytes=100 * KIB)
    window = int.from_bytes(server.preface[0].payload[2:6])
    server.send(headers(1))
    credited = 0
    for _ in range(100):
        for sent in server.send(data(1, b"x" * 10_000)):
            assert (sent.kind, sent.stream) == (WINDOW_UPDATE, 1)
            assert int.from_bytes(sent.payload) >= window // 4, "updates must be combined"
            credited += int.from_bytes(sent.payload)
        server.opened[0].consumed(10_000)
    credited += sum(int.from_bytes(sent.payload) for sent in server.take())
    assert 1_000_000 - window // 4 < credited <= 1_000_000


def test_unconsumed_bodies_do_not_block_other_streams():
    server = Server(max_message_bytes=1 << 20)
    server.send(*(headers(stream) for stream in range(1, 41, 2)))
    updates = []
    for stream in range(1, 41, 2):
        updates += server.send(data(stream, b"x" * 16_384) * 64)
    assert {sent.stream for sent in updates} == {0}, "the connection's window must reopen immediately"
    given_back = sum(int.from_bytes(sent.payload) for sent in updates)
    assert 10 * KIB * KIB < given_back <= 20 * KIB * KIB


def test_5_1_discarded_data_counts_for_the_connection_window():
    server = Server()
    server.send(headers(1))
    server.opened[0].reset(ErrorCode.CANCEL)
    (update,) = server.send(data(1, b"x" * 16_384) * 512)[1:]
    assert update == Frame(WINDOW_UPDATE, 0, 0, number(512 * 16_384))


def test_exceeding_the_connection_window():
    server = Server(max_message_bytes=64 * KIB * KIB)
    server.send(headers(1))
    assert reason(server.send(data(1, b"x" * 16_384) * 1025)) is ErrorCode.FLOW_CONTROL_ERROR


def test_a_body_can_fill_the_window_after_one_that_was_too_short_to_reopen_it():
    server = Server(max_message_bytes=1 << 20)
    window = int.from_bytes(server.preface[0].payload[2:6])
    server.send(headers(1), data(1, b"x" * 16_384) * 15)
    server.opened[0].consumed(15 * 16_384)
    updates = server.send(data(1, b"x" * 16_384) * (window // 16_384 - 15))
    assert updates == [Frame(WINDOW_UPDATE, 0, 1, number(15 * 16_384))]


def test_the_connection_window_reopens_by_what_has_arrived_although_nothing_is_consumed():
    server = Server(Http2Settings(window_bytes=128 * KIB))
    for stream in range(1, 41, 2):
        sent = server.send(headers(stream), data(stream, b"x" * 16_384) * 5)
        assert sent == [Frame(WINDOW_UPDATE, 0, 0, number(5 * 16_384))]


# Timeouts ---------------------------------------------------------------------------------------
def test_an_incomplete_preface_has_a_timeout():
    server = Server(preface=PREFACE[:10])
    for second in range(10):
        server.connection.advance(second * 1000)
        assert not server.connection.is_over
    server.connection.advance(10_000)
    assert server.connection.is_over
    assert server.calls


def test_slowly_sent_headers_have_a_timeout():
    server = Server()
    sent = frame(HEADERS, 0, 1, block(REQUEST)) + frame(CONTINUATION, 0, 1, b"") * 20
    for second in range(11):
        assert not server.connection.is_over
        server.send(sent[second * 3 : second * 3 + 3])
        server.connection.advance(second * 1000 + 5)
    server.connection.advance(11_100)
    server.connection.advance(12_100)
    assert server.connection.is_over


def test_slow_bodies_and_idle_connections_have_no_timeout():
    server = Server(Http2Settings(ping_interval_ms=0))
    server.send(headers(1), data(1, b"x" * 100)[:50])
    for minute in range(100):
        server.connection.advance(minute * 60_000)
    assert server.take() == []
    assert not server.connection.is_over
