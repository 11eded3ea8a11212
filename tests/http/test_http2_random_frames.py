"""Random and malformed sequences of HTTP/2 frames."""

from hypothesis import given, settings
from hypothesis import strategies as st

from tests.http import wire
from tests.http.wire import GOAWAY, REQUEST, Server, block, frame, number
from tests.support.mutations import mutated

STREAMS = st.sampled_from([0, 1, 1, 1, 2, 3, 3, 5, 2**31 - 1, 2**31 + 1])
FLAGS = st.sampled_from([0, 1, 4, 5, 8, 12, 32, 36, 44, 255])
NUMBERS = st.sampled_from([0, 1, 8, 16_384, 65_535, 2**24, 2**31 - 1, 2**31, 2**32 - 1]).map(number)
BLOCKS = st.sampled_from([block(REQUEST), block(REQUEST)[:20], block(REQUEST)[20:], block([(b"a", b"b")])])
SETTING = st.builds(lambda name, value: name.to_bytes(2) + value, st.integers(0, 9), NUMBERS)


def frames_of(kind, payloads, streams=STREAMS):
    return st.builds(frame, st.just(kind), FLAGS, streams, payloads)


# Most random bytes would end the connection at once, so most frames have a payload that fits their type.
FRAMES = st.one_of(
    st.builds(wire.headers, st.sampled_from([1, 3, 5])),
    frames_of(wire.HEADERS, BLOCKS),
    frames_of(wire.CONTINUATION, BLOCKS),
    frames_of(wire.DATA, st.binary(max_size=12)),
    frames_of(wire.RST_STREAM, NUMBERS),
    frames_of(wire.WINDOW_UPDATE, NUMBERS),
    frames_of(wire.SETTINGS, st.lists(SETTING, max_size=3).map(b"".join), st.just(0)),
    frames_of(wire.PING, st.binary(min_size=8, max_size=8), st.just(0)),
    st.builds(frame, st.integers(0, 11), FLAGS, STREAMS, st.binary(max_size=10)),
)


def outcome(pieces):
    server = Server()
    answers = server.send(wire.headers(1), *pieces)
    streams = [(stream.body, stream.has_ended, stream.closed_with) for stream in server.opened]
    return [answer for answer in answers if answer.kind == GOAWAY], streams


@settings(max_examples=150)
@given(st.lists(FRAMES | mutated(FRAMES, st.binary(max_size=2)), min_size=1, max_size=8))
def test_random_frames_raise_no_exception_and_have_one_outcome_however_they_are_split(pieces):
    whole = b"".join(pieces)
    assert outcome([whole[at : at + 1] for at in range(len(whole))]) == outcome(filter(None, [whole]))
