"""Messages survive the wire, and entries are encoded once for all followers."""

import struct

import pytest
from hypothesis import given
from hypothesis import strategies as st

from miniraft.raft import message
from miniraft.raft.entry import Entry, encode_entries
from miniraft.raft.message import (
    AppendEntries,
    AppendEntriesRejection,
    AppendEntriesReply,
    CommitNotice,
    ForwardProposals,
    ForwardRefusal,
    Heartbeat,
    HeartbeatReply,
    InstallSnapshot,
    Message,
    ReadIndex,
    ReadIndexReply,
    RejectReason,
    RequestVote,
    RequestVoteReply,
    TimeoutNow,
    TransferLeadership,
    VoteResult,
)
from miniraft.raft.state import ConfigState, SnapshotMetadata
from miniraft.server.peers.codec import (
    LAYOUTS,
    MessageEncoder,
    decode_batch,
    encode_echo_request,
    snapshot_from_pb,
    snapshot_to_pb,
)

U64 = st.integers(0, 2**64 - 1)
REASONS = st.sampled_from(RejectReason)
HEADER = (st.just(1), st.just(2), U64)  # sender, receiver and term


@st.composite
def entries(draw):
    """A piece of a log: consecutive, with terms that never decrease."""
    term, first = draw(st.integers(1, 2**63)), draw(st.integers(1, 2**63))
    log = []
    for index in range(first, first + draw(st.integers(1, 6))):
        term += draw(st.sampled_from([0, 0, 1]))
        log.append(Entry(term, index, draw(st.sampled_from([0, 0, 0, 1])), draw(st.binary(max_size=300))))
    return log


@st.composite
def appends(draw):
    """A valid AppendEntries with at least one entry."""
    log = draw(entries())
    previous_term = draw(st.integers(0, log[0].term))
    term = draw(st.integers(log[-1].term, 2**64 - 1))
    return AppendEntries(1, 2, term, log[0].index - 1, previous_term, draw(U64), log)


MESSAGES = st.one_of(
    appends(),
    st.builds(AppendEntries, *HEADER, U64, U64, U64, st.just([])),
    st.builds(AppendEntriesReply, *HEADER, U64),
    st.builds(AppendEntriesRejection, *HEADER, U64, REASONS, U64, U64),
    st.builds(CommitNotice, *HEADER, U64, U64),
    st.builds(Heartbeat, *HEADER, U64, U64, U64, U64),
    st.builds(HeartbeatReply, *HEADER, U64),
    st.builds(RequestVote, *HEADER, U64, U64, st.booleans(), st.booleans(), U64, U64, U64),
    st.builds(RequestVoteReply, *HEADER, U64, st.booleans(), st.sampled_from(VoteResult), U64, U64, U64),
    st.builds(TimeoutNow, *HEADER),
    st.builds(ForwardProposals, *HEADER, U64, U64, U64, st.just([]) | entries(), U64),
    st.builds(ReadIndex, *HEADER, U64),
    st.builds(ReadIndexReply, *HEADER, U64, st.integers(-1, 2**63 - 1)),
    st.builds(ForwardRefusal, *HEADER, U64, U64, U64),
    st.builds(TransferLeadership, *HEADER, U64),
)


def encode(messages):
    encoder, pieces = MessageEncoder(), []
    size = sum(encoder.append(pieces, message) for message in messages)
    encoded = b"".join(pieces)
    assert len(encoded) == size
    return encoded


@given(st.lists(MESSAGES, max_size=4))
def test_messages_round_trip(messages):
    assert decode_batch(encode(messages), 1, 2) == (messages, 0)


def test_every_message_except_install_snapshot_has_a_layout():
    messages = {
        value for value in vars(message).values() if isinstance(value, type) and issubclass(value, Message)
    }
    assert messages - {Message} == {*LAYOUTS, InstallSnapshot}
    assert len({number for number, _ in LAYOUTS.values()}) == len(LAYOUTS)


@given(st.builds(SnapshotMetadata, U64, U64, st.builds(ConfigState, st.tuples(U64, U64), st.tuples(U64))))
def test_snapshot_metadata_round_trips(metadata):
    assert snapshot_from_pb(snapshot_to_pb(metadata)) == metadata


def test_large_entries_keep_their_length():
    message = AppendEntries(1, 2, 1, 0, 0, 0, [Entry(1, 1, 0, b"x" * 300_000)])
    assert decode_batch(encode([message]), 1, 2)[0] == [message]


def test_entries_with_a_gap_are_refused():
    message = AppendEntries(1, 2, 1, 5, 1, 0, [Entry(1, 7, 0, b"")])
    with pytest.raises(ValueError, match="entry 7 of term 1 cannot follow entry 5 of term 1"):
        decode_batch(encode([message]), 1, 2)


def test_a_batch_may_include_an_echo_request():
    heartbeat = Heartbeat(1, 2, 3, 4)
    batch = encode([heartbeat]) + encode_echo_request(123)
    assert decode_batch(batch, 1, 2) == ([heartbeat], 123)


def test_added_fields_come_before_the_layout_that_earlier_releases_know():
    as_before = struct.pack("<BIQQQ", 5, 24, 3, 4, 0)
    assert encode([Heartbeat(1, 2, 3, 4, 0, 7, 3)]) == struct.pack("<BIQQ", 19, 16, 7, 3) + as_before
    assert decode_batch(as_before, 1, 2) == ([Heartbeat(1, 2, 3, 4)], 0)


def test_an_unknown_message_kind_is_skipped():
    heartbeat = Heartbeat(1, 2, 3, 4)
    newer = struct.pack("<BI", 99, 3) + b"new"
    assert decode_batch(newer + encode([heartbeat]), 1, 2) == ([heartbeat], 0)


@given(st.lists(MESSAGES, min_size=1, max_size=3), st.data())
def test_a_truncated_batch_is_an_error(messages, data):
    encoded = encode(messages)
    boundaries = {len(encode(messages[:count])) for count in range(len(messages))}
    end = data.draw(st.integers(1, len(encoded) - 1).filter(lambda end: end not in boundaries))
    with pytest.raises(ValueError, match="cut off"):
        decode_batch(encoded[:end], 1, 2)


@pytest.mark.parametrize("count", [0, 2, 1000, 2**32 - 1])
def test_a_wrong_entry_count_is_an_error(count):
    """The decoder must not allocate memory for the claimed count."""
    run = struct.pack("<QQBII", 1, 1, 0, count, 3) + b"abc"
    batch = struct.pack("<BIQQQQ", 1, 32 + len(run), 1, 0, 0, 0) + run
    with pytest.raises(ValueError, match="cut off"):
        decode_batch(batch, 1, 2)


def test_the_same_entries_are_encoded_once():
    log = [Entry(1, index, 0, b"data") for index in range(1, 6)]
    encoder = MessageEncoder()
    first = encoder.encode_entries(log[1:4])
    assert encoder.encode_entries(log[1:4]) is first
    assert first == encode_entries(log[1:4])


def test_different_entries_are_not_served_from_the_cache():
    log = [Entry(1, index, 0, b"data") for index in range(1, 6)]
    encoder = MessageEncoder()
    encoder.encode_entries(log[1:4])
    assert encoder.encode_entries(log[1:5]) == encode_entries(log[1:5])
    replaced = [*log[1:3], Entry(2, 4, 0, b"other")]
    assert encoder.encode_entries(replaced) == encode_entries(replaced)
