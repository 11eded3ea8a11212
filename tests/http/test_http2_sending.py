"""Flow control and scheduling of output, and full sockets (RFC 9113, 5.2 and 6.9)."""

import random
import sys

import hpack
import pytest

from miniraft.http.http2.frames import ErrorCode
from tests.http.wire import (
    CONTINUATION,
    DATA,
    END_HEADERS,
    END_STREAM,
    HEADERS,
    PING,
    PREFACE,
    RST_STREAM,
    WINDOW_UPDATE,
    Frame,
    Recorder,
    Server,
    block,
    data,
    frame,
    headers,
    number,
    settings,
)

KIB = 1024
PLENTY = frame(WINDOW_UPDATE, 0, 0, number(2**30))
RESPONSE = b"\x88"  # :status 200
TRAILERS = b"\x00\x01a\x01b"


def opened(*streams, client=b"", plenty=True):
    """Returns a server and these open streams; with `plenty`, the connection's window is very large."""
    server = Server(preface=PREFACE + (client or settings()) + (PLENTY if plenty else b""))
    server.send(*(headers(stream) for stream in streams))
    return server, *server.opened


def window_update(stream, size):
    return frame(WINDOW_UPDATE, 0, stream, number(size))


def bodies(frames):
    """Returns {stream: the length of its body}, and checks that no DATA frame is too long."""
    sizes = {}
    for sent in frames:
        if sent.kind == DATA:
            assert len(sent.payload) <= 16_384
            sizes[sent.stream] = sizes.get(sent.stream, 0) + len(sent.payload)
    return sizes


# Windows ----------------------------------------------------------------------------------------
def test_6_9_1_a_stream_respects_its_window():
    server, stream = opened(1)
    stream.send_headers(RESPONSE)
    body = bytes(range(256)) * 400
    stream.send_data(body)
    assert not stream.has_capacity
    first = server.take()
    assert bodies(first) == {1: 65_535}
    assert server.take() == []
    then = server.send(window_update(1, 1), window_update(1, 9)) + server.send(window_update(1, 100_000))
    assert b"".join(sent.payload for sent in first[1:] + then) == body
    assert [len(sent.payload) for sent in then[:1]] == [10], "both window updates must be combined"
    assert stream.has_capacity
    assert stream.capacity_calls == 1


def test_6_9_1_all_streams_respect_the_connection_window():
    server, *streams = opened(1, 3, 5, plenty=False)
    for stream in streams:
        stream.send_end(b"x" * 30_000)
    assert sum(bodies(server.take()).values()) == 65_535
    assert sum(bodies(server.send(window_update(0, 20_000))).values()) == 20_000
    assert sum(bodies(server.send(window_update(0, 20_000))).values()) == 90_000 - 85_535
    assert server.connection.response_bytes == 0
    assert not server.connection.streams


def test_6_9_1_the_end_needs_no_window():
    server, stream, other = opened(1, 3, client=settings(window=0))
    stream.send_headers(RESPONSE)
    stream.send_end()
    other.send_end(trailers=TRAILERS)
    assert [
        (sent.kind, sent.flags & END_STREAM, sent.stream) for sent in server.take() if sent.kind != RST_STREAM
    ] == [
        (HEADERS, 0, 1),
        (DATA, 1, 1),
        (HEADERS, 1, 3),
    ]


def test_6_9_2_a_window_can_become_negative():
    server, stream = opened(1)
    stream.send_data(b"x" * 65_000)
    assert bodies(server.take()) == {1: 65_000}
    server.send(settings(window=10_000))
    stream.send_data(b"y" * 100)
    assert server.take() == []
    assert bodies(server.send(window_update(1, 55_000))) == {}
    assert bodies(server.send(window_update(1, 1))) == {1: 1}
    assert bodies(server.send(settings(window=10_050))) == {1: 50}
    assert bodies(server.send(settings(window=65_535))) == {1: 49}
    assert stream.capacity_calls == 1


def test_6_5_2_frames_stay_short_with_a_large_frame_size():
    server, stream = opened(1, client=settings(frame=2**24 - 1, window=2**30))
    stream.send_headers(RESPONSE)
    stream.send_data(b"x" * 300_000)
    assert 16_384 < max(len(sent.payload) for sent in server.take()) <= 64 * KIB


@pytest.mark.parametrize("seed", range(20))
def test_6_9_1_no_window_is_ever_exceeded(seed):
    """Writes, window updates and settings in random order. At the end, all data must have arrived."""
    chance = random.Random(seed)
    initial = chance.choice((0, 100, 65_535))
    server = Server(preface=PREFACE + settings(window=initial))
    windows, written, received = {0: 65_535}, {}, {}

    def check(sent):
        for size, stream in ((len(part.payload), part.stream) for part in sent if part.kind == DATA):
            received[stream] += size
            for window in (0, stream):
                windows[window] -= size
                assert windows[window] >= 0 or not size

    for _ in range(300):
        action = chance.random()
        stream = chance.choice(server.opened) if server.opened else None
        if action < 0.1 or stream is None:
            number_of_stream = 2 * len(server.opened) + 1
            windows[number_of_stream], written[number_of_stream], received[number_of_stream] = initial, 0, 0
            check(server.send(headers(number_of_stream)))
            server.opened[-1].send_headers(RESPONSE)
        elif action < 0.6:
            size = chance.choice((0, 1, 50, 50, 5000, 40_000))
            written[stream.stream_id] += size * stream.is_writable
            (stream.send_end if chance.random() < 0.05 else stream.send_data)(b"x" * size)
        elif action < 0.9:
            window, size = chance.choice((0, stream.stream_id)), chance.choice((1, 100, 30_000))
            windows[window] += size
            check(server.send(window_update(window, size)))
        elif action < 0.95:
            check(server.take())
            change = chance.choice((0, 100, 65_535)) - initial
            initial += change
            windows = {name: size + change * (name > 0) for name, size in windows.items()}
            check(server.send(settings(window=initial)))
        if chance.random() < 0.5:
            check(server.take())
    check(server.take())
    for window in windows:
        windows[window] += 2**24
        check(server.send(window_update(window, 2**24)))
    while sent := server.take():
        check(sent)
    assert received == written


# Field blocks -----------------------------------------------------------------------------------
@pytest.mark.parametrize("table", [0, 100, 4096, 65_536])
def test_4_3_1_any_table_size_works(table):
    """This end uses no table, and announces it first, as RFC 7541, 4.2 requires when the limit decreases."""
    server, *streams = opened(1, 3, client=settings(table=table))
    decoder = hpack.Decoder()
    decoder.max_allowed_table_size = table
    for stream in streams:
        stream.send_end(trailers=RESPONSE)
        sent = [sent.payload for sent in server.take() if sent.kind == HEADERS]
        assert [tuple(decoder.decode(block, raw=True)) for block in sent] == [((b":status", b"200"),)]


def test_4_3_long_headers_use_continuation_frames():
    server, stream = opened(1)
    value = b"x" * 40_000
    stream.send_headers(block([(b":status", b"200"), (b"a", value)]))
    sent = server.take()
    assert [(part.kind, part.flags) for part in sent] == [
        (HEADERS, 0),
        (CONTINUATION, 0),
        (CONTINUATION, END_HEADERS),
    ]
    decoder = hpack.Decoder(max_header_list_size=2**20)
    assert decoder.decode(b"".join(part.payload for part in sent), raw=True)[1][1] == value


# Scheduling -------------------------------------------------------------------------------------
def test_streams_take_turns():
    server, *streams = opened(1, 3, 5, client=settings(window=2**20), plenty=False)
    for stream in streams:
        stream.send_data(b"x" * 100_000)
    server.take()
    order = [sent.stream for sent in server.send(window_update(0, 65_535)) if sent.kind == DATA]
    assert sorted(order[:3]) == [1, 3, 5], "each stream sends one frame in turn"
    assert len(order) > 3


def test_large_output_takes_several_event_loop_iterations():
    server, stream = opened(1, client=settings(window=2**30))
    server.calls = 0
    stream.send_end(b"x" * 3_000_000)
    assert server.calls == 1
    sizes = []
    while server.calls > len(sizes):
        sizes.append(len(server.connection.take_output()))
        assert sizes[-1] <= 1_100_000
    assert sum(sizes) > 3_000_000
    assert len(sizes) > 3


def test_the_driver_is_notified_once_of_output_outside_of_receive():
    server, stream, other = opened(1, 3)
    stream.send_data(b"a")
    other.send_data(b"b")
    stream.send_data(b"c")
    assert server.calls == 1
    assert [sent.payload for sent in server.take()] == [b"a", b"b", b"c"]
    assert server.send(frame(PING, 0, 0, b"12345678"))
    assert server.calls == 1
    other.send_data(b"d")
    assert server.calls == 2


def test_unread_streams_leave_part_of_the_window_to_responses():
    """The client reopens the connection's window only for data that it has read."""
    server, *streams = opened(*range(1, 41, 2), plenty=False)
    for stream in streams[:-1]:
        stream.send_data(b"x" * 60_000)
    taken = sum(bodies(server.take()).values())
    assert taken == 65_535 - 16 * KIB
    assert not any(stream.has_capacity for stream in streams[:-1])
    for _ in range(3):
        server.send(headers(server.connection._last_stream_id + 2))
        server.opened[-1].send_end(b"y" * 5000)
        assert sum(bodies(server.take()).values()) == 5000


def test_a_complete_response_may_use_the_reserved_window():
    server, unread, other = opened(1, 3, plenty=False)
    unread.send_data(b"x" * 60_000)
    other.send_data(b"y" * 1000)
    assert bodies(server.take()) == {1: 65_535 - 16 * KIB}
    other.send_end(b"z")
    assert bodies(server.take()) == {3: 1001}


def test_capacity_available_may_write_immediately():
    class Source(Recorder):
        left = 50

        def capacity_available(self):
            while self.has_capacity and self.left:
                self.left -= 1
                self.send_data(b"x" * 20_000)
            if not self.left and self.is_writable:
                self.send_end()

    server = Server(preface=PREFACE + settings(window=2**30) + PLENTY, stream=Source)
    server.send(headers(1))
    server.opened[0].capacity_available()
    assert sum(bodies(server.take() + server.take()).values()) == 1_000_000
    assert not server.connection.streams


# Sockets ----------------------------------------------------------------------------------------
def test_output_stays_buffered_while_the_socket_is_full():
    server, stream, other = opened(1, 3)
    server.connection.writing_paused()
    stream.send_data(b"x" * 100)
    other.send_end(b"y" * 100, trailers=TRAILERS)
    assert server.send(frame(PING, 0, 0, b"12345678"), headers(5), window_update(0, 100)) == []
    assert not stream.has_capacity
    calls = server.calls
    server.connection.writing_resumed()
    assert server.calls == calls + 1
    assert bodies(sent := server.take()) == {1: 100, 3: 100}
    assert PING in [sent.kind for sent in sent]
    assert stream.capacity_calls == 1


def test_a_client_that_sends_but_never_reads_is_disconnected():
    server, stream = opened(1)
    server.connection.writing_paused()
    for _ in range(100):
        server.send(frame(PING, 0, 0, b"12345678") * 1000)
    assert server.connection.is_over
    assert stream.closed_with[0] is None
    assert sum(map(len, server.connection.output)) < KIB * KIB


# Closed streams ---------------------------------------------------------------------------------
def test_no_callbacks_after_a_complete_response():
    server, stream = opened(1)
    stream.send_end(b"x" * 100_000)
    server.take()
    assert server.send(data(1, b"late"), data(1, b"", END_STREAM), frame(RST_STREAM, 0, 1, number(8))) == []
    assert (stream.body, stream.has_ended, stream.closed_with) == (b"", False, None)


def test_8_1_an_early_response_ends_the_request():
    server, stream = opened(1)
    stream.send_end(b"no", trailers=TRAILERS)
    assert server.take()[-1] == Frame(RST_STREAM, 0, 1, number(ErrorCode.NO_ERROR))
    assert server.send(data(1, b"in flight"), data(1, b"", END_STREAM)) == []


def test_writes_after_the_end_are_discarded():
    server, stream, reset, lost = opened(1, 3, 5)
    stream.send_end(b"x" * 100_000)
    server.send(frame(RST_STREAM, 0, 3, number(8)))
    server.take()
    for late in (stream, reset):
        late.send_headers(RESPONSE)
        late.send_data(b"late")
        late.send_end()
        late.reset(ErrorCode.CANCEL) if late is reset else None
    assert server.take() == []
    server.connection.lost()
    lost.send_end(b"late")
    assert server.take() == []
    assert lost.closed_with == (None, "the connection was lost")
    assert stream.closed_with is None, "a stream with a complete response is not notified"


def test_a_reset_discards_queued_data():
    server, stream, other = opened(1, 3, client=settings(window=2**20), plenty=False)
    stream.send_end(b"x" * 70_000, trailers=TRAILERS)
    other.send_end(b"y" * 1000)
    server.take()
    server.send(frame(RST_STREAM, 0, 1, number(8)))
    assert server.connection.response_bytes == 1000
    assert bodies(server.send(window_update(0, 100_000))) == {3: 1000}


# Many streams -----------------------------------------------------------------------------------
def test_ten_thousand_unread_watches_share_one_event():
    server = Server(preface=PREFACE + settings(window=1000) + PLENTY)
    server.send(*(headers(stream) for stream in range(1, 20_001, 2)))
    event = b"x" * 64 * KIB
    references = sys.getrefcount(event)
    for number_of_event in range(5):
        for stream in server.opened:
            if stream.has_capacity:
                stream.send_data(b"%d" % number_of_event, event)
        while server.take():
            pass
    assert not any(stream.has_capacity for stream in server.opened)
    assert sys.getrefcount(event) == references + 10_000, "the event must not be copied"
    assert all(len(stream.waiting) <= 2 for stream in server.opened)
    # Other calls are still answered, and a client that resumes reading gets all data.
    server.send(headers(20_001))
    server.opened[-1].send_end(b"y" * 1000)
    assert bodies(server.take()) == {20_001: 1000}
    assert bodies(server.send(window_update(7, 2**20))) == {7: 64 * KIB + 1 - 1000}
    assert server.opened[3].capacity_calls == 1
