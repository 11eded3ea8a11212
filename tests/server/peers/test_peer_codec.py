"""Messages survive the wire, and entries are encoded once for all followers."""

import re
from dataclasses import replace
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from miniraft.pb import raft_pb2
from miniraft.pb.peer_pb2 import Batch
from miniraft.raft import message as rpc
from miniraft.raft.entry import Entry, EntryKind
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
    MessageEncoder,
    decode_batch,
    encode_echo_request,
    snapshot_from_pb,
    snapshot_to_pb,
)

U64 = st.integers(0, 2**64 - 1)
REASONS = st.sampled_from(RejectReason)
RESULTS = st.sampled_from([result for result in VoteResult if result != VoteResult.NOT_A_VOTER])
PROPOSALS = st.lists(st.builds(Entry, st.just(0), st.just(0), st.integers(0, 1), st.binary()), max_size=4)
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
    st.builds(
        RequestVote, *HEADER, U64, U64, st.booleans(), st.booleans(), U64, U64, st.booleans(), start_id=U64
    ),
    st.builds(RequestVoteReply, *HEADER, U64, st.booleans(), RESULTS, U64, U64, start_id=U64),
    st.builds(TimeoutNow, *HEADER),
    st.builds(ForwardProposals, *HEADER, U64, U64, U64, PROPOSALS, start_id=U64),
    st.builds(ReadIndex, *HEADER, U64),
    st.builds(ReadIndexReply, *HEADER, U64, st.integers(-1, 2**63 - 1)),
    st.builds(ForwardRefusal, *HEADER, U64, U64, start_id=U64),
    st.builds(TransferLeadership, *HEADER, U64),
    st.builds(rpc.ProgressQuery, *HEADER, U64),
    st.builds(rpc.ProgressReport, *HEADER, st.sampled_from(rpc.Reception)),
    st.builds(rpc.ForwardQuery, *HEADER),
    st.builds(rpc.ForwardsMissing, *HEADER),
    st.builds(rpc.Handover, *HEADER, U64),
    st.builds(rpc.RecoveryRequest, *HEADER, U64),
    st.builds(rpc.RecoveryReply, *HEADER, U64, U64),
)


def encode(messages):
    return b"".join(map(MessageEncoder().encode, messages))


def decode(**kind):
    return decode_batch(Batch(messages=[kind]).SerializeToString(), 1, 2)[0]


@given(st.lists(MESSAGES, max_size=4))
def test_messages_round_trip(messages):
    assert decode_batch(encode(messages), 1, 2) == (messages, 0)


def test_every_message_is_in_the_proto_file_with_a_comment_for_each_field():
    declared = {field.message_type.name for field in raft_pb2.Message.DESCRIPTOR.fields}
    assert {kind.__name__ for kind in Message.__subclasses__()} == {*declared, InstallSnapshot.__name__}
    source = (Path(__file__).parents[3] / "proto/miniraft/pb/raft.proto").read_text()
    assert re.findall(r"^  \w+ [\w ]+ = \d+;$", source, re.MULTILINE) == []


@pytest.mark.parametrize(
    ("declared", "own"),
    [
        (raft_pb2.RequestVoteReply.Refusal, VoteResult),
        (raft_pb2.AppendEntriesRejection.Reason, RejectReason),
        (raft_pb2.ProgressReport.Reception, rpc.Reception),
        (raft_pb2.EntryKind, EntryKind),
    ],
)
def test_enums_have_the_declared_numbers(declared, own):
    assert all(own[name] == number for name, number in declared.items() if name != "UNSPECIFIED")


@pytest.mark.parametrize(
    ("declared", "message"),
    [
        (
            {"request_vote": {"term": 9, "last_log_index": 8, "last_log_term": 7, "commit_index": 6}},
            RequestVote(1, 2, term=9, last_index=8, last_term=7, commit=6, start_id=0),
        ),
        (
            {
                "request_vote_reply": {
                    "term": 9,
                    "campaign_term": 8,
                    "commit_index": 7,
                    "refusal": "LOG_BEHIND",
                }
            },
            RequestVoteReply(
                1,
                2,
                term=9,
                campaign_term=8,
                pre_vote=False,
                result=VoteResult.LOG_BEHIND,
                commit=7,
                start_id=0,
            ),
        ),
        (
            {"append_entries": {"term": 9, "prev_log_index": 8, "prev_log_term": 7, "leader_commit": 6}},
            AppendEntries(1, 2, term=9, previous_index=8, previous_term=7, commit=6, entries=[]),
        ),
        (
            {"forward_proposals": {"term": 9, "previous": 8, "number": 7, "last_applied": 6, "start_id": 5}},
            ForwardProposals(1, 2, term=9, previous=8, number=7, applied=6, entries=[], start_id=5),
        ),
    ],
)
def test_fields_mean_what_their_names_say(declared, message):
    assert decode(**declared) == [message]
    assert Batch.FromString(encode([message])) == Batch(messages=[declared])


@pytest.mark.parametrize("refusal", [0, 7, 99, -1])
def test_a_refusal_without_a_known_reason_is_no_vote(refusal):
    (reply,) = decode(request_vote_reply={"refusal": refusal, "is_recovering": True})
    assert reply.result == VoteResult.REFUSED


@given(st.builds(SnapshotMetadata, U64, U64, st.builds(ConfigState, st.tuples(U64, U64), st.tuples(U64))))
def test_snapshot_metadata_round_trips(metadata):
    assert snapshot_from_pb(snapshot_to_pb(metadata)) == metadata


def test_large_entries_keep_their_length():
    message = AppendEntries(1, 2, 1, 0, 0, 0, [Entry(1, 1, 0, b"x" * 300_000)])
    assert decode_batch(encode([message]), 1, 2)[0] == [message]


@pytest.mark.parametrize("runs", [[(1, 0)], [(4, 0)], [(3, 0), (2, 0)], [(2, 2)], [(2, -1)]])
def test_entries_of_an_impossible_term_or_kind_are_refused(runs):
    entries = [{"term": term, "kind": kind, "data": [b""]} for term, kind in runs]
    with pytest.raises(ValueError, match="entries of"):
        decode(append_entries={"term": 3, "prev_log_term": 2, "entries": entries})


def test_a_batch_may_include_an_echo_request():
    heartbeat = Heartbeat(1, 2, 3, 4)
    batch = encode([heartbeat]) + encode_echo_request(123)
    assert decode_batch(batch, 1, 2) == ([heartbeat], 123)


def test_an_unknown_message_kind_is_skipped():
    heartbeat = Heartbeat(1, 2, 3, 4)
    newer = bytes.fromhex("1203 9a0600")  # a message with the field 99
    assert decode_batch(newer + encode([heartbeat]), 1, 2) == ([heartbeat], 0)


@pytest.mark.medium
@given(st.lists(MESSAGES, min_size=1, max_size=3), st.data())
def test_a_truncated_batch_is_an_error(messages, data):
    encoded = encode(messages)
    boundaries = {len(encode(messages[:count])) for count in range(len(messages))}
    end = data.draw(st.integers(1, len(encoded) - 1).filter(lambda end: end not in boundaries))
    with pytest.raises(ValueError, match=r"Error parsing|Truncated"):
        decode_batch(encoded[:end], 1, 2)


def test_an_append_is_encoded_once_for_all_followers_and_again_if_it_differs():
    log = [Entry(1, index, 0, b"data") for index in range(1, 6)]
    encoder, append = MessageEncoder(), AppendEntries(1, 2, 1, 0, 0, 0, log)
    numbers = [{name: 7} for name in ("term", "previous_index", "previous_term", "commit")]
    for change in (*numbers, {"entries": log[:4]}, {"entries": [*log[:4], Entry(2, 5, 0, b"other")]}):
        assert encoder.encode(append) is encoder.encode(replace(append, receiver=3, entries=log[:]))
        assert encoder.encode(replace(append, **change)) == encode([replace(append, **change)])
