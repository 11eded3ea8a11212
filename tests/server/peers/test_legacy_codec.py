"""The encoding for peers up to release 0.10.1 never changes."""

import struct

import pytest

from miniraft.raft import message as rpc
from miniraft.raft.entry import Entry
from miniraft.server.peers.legacy_codec import LAYOUTS, decode_batch, encode, encode_echo_request

# As release 0.10.1 encodes them
PINNED = [
    (
        rpc.AppendEntries(
            1,
            2,
            commit=1,
            entries=[Entry(4, 4, 0, b"a"), Entry(4, 5, 0, b"bc"), Entry(5, 6, 1, b"d")],
            previous_index=3,
            previous_term=4,
            term=5,
        ),
        "015a00000005000000000000000300000000000000040000000000000001000000000000000400000000000000040000"
        "0000000000000200000001000000020000006162630500000000000000060000000000000001010000000100000064",
    ),
    (rpc.AppendEntriesReply(1, 2, match_index=1, term=2), "021000000002000000000000000100000000000000"),
    (
        rpc.AppendEntriesRejection(1, 2, hint_index=1, hint_term=2, previous_index=3, reason=4, term=5),
        "0321000000050000000000000003000000000000000401000000000000000200000000000000",
    ),
    (
        rpc.CommitNotice(1, 2, commit=1, commit_term=2, term=3),
        "0418000000030000000000000001000000000000000200000000000000",
    ),
    (
        rpc.Heartbeat(1, 2, commit=1, match_index=2, match_term=3, read_round=4, term=5),
        "131000000002000000000000000300000000000000051800000005000000000000000100000000000000040000000000"
        "0000",
    ),
    (rpc.HeartbeatReply(1, 2, read_round=1, term=2), "061000000002000000000000000100000000000000"),
    (
        rpc.RequestVote(
            1,
            2,
            commit=1,
            commit_term=2,
            is_transfer=False,
            last_index=4,
            last_term=5,
            pre_vote=True,
            start_id=7,
            term=8,
        ),
        "1318000000010000000000000002000000000000000700000000000000071a0000000800000000000000040000000000"
        "000005000000000000000100",
    ),
    (
        rpc.RequestVoteReply(
            1, 2, campaign_term=1, commit=2, commit_term=3, pre_vote=True, result=4, start_id=6, term=7
        ),
        "130800000006000000000000000822000000070000000000000001000000000000000104020000000000000003000000"
        "00000000",
    ),
    (rpc.TimeoutNow(1, 2, term=1), "09080000000100000000000000"),
    (rpc.ReadIndex(1, 2, context=1, term=2), "0b1000000002000000000000000100000000000000"),
    (
        rpc.ReadIndexReply(1, 2, context=1, index=2, term=3),
        "0c18000000030000000000000001000000000000000200000000000000",
    ),
    (rpc.TransferLeadership(1, 2, target=1, term=2), "0d1000000002000000000000000100000000000000"),
    (
        rpc.ForwardRefusal(1, 2, accepted=1, number=2, start_id=3, term=4),
        "130800000003000000000000000f18000000040000000000000002000000000000000100000000000000",
    ),
    (
        rpc.ForwardProposals(
            1, 2, applied=1, entries=[Entry(0, 0, 0, b"a")], number=3, previous=4, start_id=5, term=6
        ),
        "13080000000500000000000000103a000000060000000000000004000000000000000300000000000000010000000000"
        "00000000000000000000000000000000000000010000000100000061",
    ),
    (rpc.RecoveryRequest(1, 2, nonce=1, term=2), "111000000002000000000000000100000000000000"),
    (
        rpc.RecoveryReply(1, 2, barrier=1, nonce=2, term=3),
        "1218000000030000000000000002000000000000000100000000000000",
    ),
    (rpc.ProgressQuery(1, 2, starved_ticks=1, term=2), "141000000002000000000000000100000000000000"),
    (rpc.ProgressReport(1, 2, reception=1, term=2), "1509000000020000000000000001"),
    (rpc.Handover(1, 2, count=1, term=2), "161000000002000000000000000100000000000000"),
]
each_pinned = pytest.mark.parametrize(
    ("message", "in_hex"), PINNED, ids=[type(message).__name__ for message, _ in PINNED]
)
HEARTBEAT = rpc.Heartbeat(1, 2, 3, 4)


@each_pinned
def test_the_bytes_are_those_of_the_release(message, in_hex):
    assert encode(message).hex() == in_hex
    assert decode_batch(bytes.fromhex(in_hex) * 2, 1, 2) == ([message] * 2, 0)


@each_pinned
def test_a_truncated_batch_is_an_error(message, in_hex):
    for end in range(2, len(in_hex), 2):
        with pytest.raises(ValueError, match="cut off"):
            decode_batch(bytes.fromhex(in_hex[:end]), 1, 2)


def test_every_layout_is_pinned_and_newer_messages_are_left_out():
    assert {type(message) for message, _ in PINNED} == set(LAYOUTS)
    assert encode(rpc.ForwardQuery(1, 2, 3)) == b""


def test_entries_with_a_gap_are_refused():
    message = rpc.AppendEntries(1, 2, 1, 5, 1, 0, [Entry(1, 7, 0, b"")])
    with pytest.raises(ValueError, match="entry 7 of term 1 cannot follow entry 5 of term 1"):
        decode_batch(encode(message), 1, 2)


def test_a_batch_may_include_an_echo_request():
    assert encode_echo_request(123) == struct.pack("<BIQ", 0, 8, 123)
    assert decode_batch(encode(HEARTBEAT) + encode_echo_request(123), 1, 2) == ([HEARTBEAT], 123)


def test_added_fields_may_be_missing():
    assert decode_batch(struct.pack("<BIQQQ", 5, 24, 3, 4, 0), 1, 2) == ([HEARTBEAT], 0)


def test_an_unknown_message_kind_is_skipped():
    unknown = struct.pack("<BI", 99, 3) + b"new"
    assert decode_batch(unknown + encode(HEARTBEAT), 1, 2) == ([HEARTBEAT], 0)


@pytest.mark.parametrize("count", [0, 2, 1000, 2**32 - 1])
def test_a_wrong_entry_count_is_an_error(count):
    """The decoder must not allocate memory for the claimed count."""
    run = struct.pack("<QQBII", 1, 1, 0, count, 3) + b"abc"
    batch = struct.pack("<BIQQQQ", 1, 32 + len(run), 1, 0, 0, 0) + run
    with pytest.raises(ValueError, match="cut off"):
        decode_batch(batch, 1, 2)
