"""Converts Raft's messages to and from those of the same names in proto/miniraft/pb/raft.proto.

Each message is serialized as a `Batch` of its own. Protobuf defines the concatenation of two messages as
their merger, so those for one peer are simply joined, and an AppendEntries is serialized once for all peers.
"""

from __future__ import annotations

from dataclasses import fields
from itertools import count, groupby, repeat
from operator import attrgetter
from typing import TYPE_CHECKING, Any

from google.protobuf.message import DecodeError

from miniraft.pb import peer_pb2, raft_pb2
from miniraft.pb.peer_pb2 import Batch
from miniraft.raft import message as rpc
from miniraft.raft.entry import ENTRY_DATA, ENTRY_KIND, Entry, new_entry
from miniraft.raft.message import VoteResult
from miniraft.raft.state import ConfigState, SnapshotMetadata

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Sequence

    from google.protobuf.internal.containers import RepeatedCompositeFieldContainer

    from miniraft.raft.message import Message

    Runs = RepeatedCompositeFieldContainer[raft_pb2.Entries]
    Reader = Callable[[int, int, Any], Message]  # from sender, receiver and the protobuf message

# Raft's class for each kind of `raft_pb2.Message`
_CLASSES: dict[str, type[Message]] = {
    kind.name: getattr(rpc, kind.message_type.name)
    for kind in raft_pb2.Message.DESCRIPTOR.fields
    if kind.message_type
}
# Most messages are copied field by field. These attributes have another name in the .proto file.
_RENAMED: dict[type[Message], dict[str, str]] = {
    rpc.RequestVote: {"last_index": "last_log_index", "last_term": "last_log_term", "commit": "commit_index"},
    rpc.Heartbeat: {"commit": "leader_commit"},
    rpc.AppendEntriesRejection: {"previous_index": "prev_log_index"},
    rpc.CommitNotice: {"commit": "leader_commit"},
}
_ENTRY_KINDS = frozenset(raft_pb2.EntryKind.values())
_REFUSALS = frozenset(raft_pb2.RequestVoteReply.Refusal.values()) - {raft_pb2.RequestVoteReply.UNSPECIFIED}


def _field_names(kind: str) -> dict[str, str]:
    """Returns the protobuf field of each attribute of a message, except for its sender and receiver."""
    renamed = _RENAMED.get(_CLASSES[kind], {})
    return {field.name: renamed.get(field.name, field.name) for field in fields(_CLASSES[kind])[2:]}


# Encoding ------------------------------------------------------------------------------------
class MessageEncoder:
    """Serializes the messages of one member."""

    def __init__(self) -> None:
        self._writers: dict[type[Message], Callable[[Any], bytes]] = {
            **{message_class: _plain_writer(kind) for kind, message_class in _CLASSES.items()},
            rpc.RequestVoteReply: _write_vote_reply,
            rpc.AppendEntries: self._write_append_once,
            rpc.ForwardProposals: _write_proposals,
        }
        self._last_append: tuple[object, ...] = ()
        self._last_encoded = b""

    def encode(self, message: Message) -> bytes:
        """Returns a serialized `Batch` with this message."""
        return self._writers[type(message)](message)

    def _write_append_once(self, message: rpc.AppendEntries) -> bytes:
        content = (
            message.term,
            message.previous_index,
            message.previous_term,
            message.commit,
            message.entries,
        )
        if content != self._last_append:
            self._last_encoded = _write_append(message)
            self._last_append = content
        return self._last_encoded


def _plain_writer(kind: str) -> Callable[[Message], bytes]:
    """Returns the function that serializes a message of only numbers. It reuses one `Batch`, for speed."""
    batch = Batch()
    body, names = getattr(batch.messages.add(), kind), tuple(_field_names(kind).items())
    serialize = batch.SerializeToString

    def write(message: Message) -> bytes:
        for attribute, field in names:
            setattr(body, field, getattr(message, attribute))
        return serialize()

    return write


def _write_vote_reply(message: rpc.RequestVoteReply) -> bytes:
    refusal: Any = message.result if message.result in _REFUSALS else None
    reply = raft_pb2.RequestVoteReply(
        term=message.term,
        vote_granted=message.granted,
        campaign_term=message.campaign_term,
        pre_vote=message.pre_vote,
        start_id=message.start_id,
        refusal=refusal,
        is_recovering=message.result == VoteResult.GRANTED_WHILE_RECOVERING,
        commit_index=message.commit,
        commit_term=message.commit_term,
    )
    return Batch(messages=[raft_pb2.Message(request_vote_reply=reply)]).SerializeToString()


def _write_append(message: rpc.AppendEntries) -> bytes:
    batch = Batch()  # not reused: protobuf would keep the memory of all earlier entries
    body = batch.messages.add().append_entries
    body.term = message.term
    body.prev_log_index = message.previous_index
    body.prev_log_term = message.previous_term
    body.leader_commit = message.commit
    _add_entries(body.entries, message.entries)
    return batch.SerializeToString()


def _write_proposals(message: rpc.ForwardProposals) -> bytes:
    batch = Batch()
    body = batch.messages.add().forward_proposals
    body.term = message.term
    body.previous = message.previous
    body.number = message.number
    body.last_applied = message.applied
    body.start_id = message.start_id
    _add_entries(body.entries, message.entries)
    return batch.SerializeToString()


def _add_entries(runs: Runs, entries: Sequence[Entry]) -> None:
    # Usually all are normal entries of one term.
    if entries and entries[0].term == entries[-1].term and not any(map(ENTRY_KIND, entries)):
        runs.add(term=entries[0].term, data=map(ENTRY_DATA, entries))
        return
    for (term, kind), run in groupby(entries, attrgetter("term", "kind")):
        runs.add(term=term, kind=kind, data=map(ENTRY_DATA, run))


def encode_hello(hello: peer_pb2.Hello) -> bytes:
    """Returns the batch that opens a stream."""
    return Batch(hello=hello).SerializeToString()


def encode_echo_request(sent_at_ns: int) -> bytes:
    """Returns a batch that requests the echo of a timestamp."""
    return Batch(sent_at_ns=sent_at_ns).SerializeToString()


# Decoding ------------------------------------------------------------------------------------
def decode_hello(encoded: bytes) -> peer_pb2.Hello:
    """Returns the Hello in the batch that opens a stream. Raises DecodeError."""
    return Batch.FromString(encoded).hello


def decode_batch(encoded: bytes, sender: int, receiver: int) -> tuple[list[Message], int]:
    """Returns the messages of a batch from `sender`, and the timestamp to echo or 0.

    Ignores the kinds of later releases. Raises ValueError for a malformed batch or invalid entries.
    """
    try:
        batch = Batch.FromString(encoded)
    except DecodeError as error:
        raise ValueError(str(error)) from None
    messages = [
        _READERS[kind](sender, receiver, getattr(message, kind))
        for message in batch.messages[:]  # a list is faster to iterate than protobuf's container
        if (kind := message.WhichOneof("kind"))
    ]
    return messages, batch.sent_at_ns


def _plain_reader(kind: str) -> Reader:
    create, names = _CLASSES[kind], _field_names(kind).values()
    values_of: Callable[[Any], Any] = attrgetter(*names)
    if any(field.kw_only for field in fields(create)):  # rare messages, for which keywords are fast enough
        attributes = _field_names(kind).keys()
        return lambda sender, receiver, body: create(
            sender, receiver, **dict(zip(attributes, values_of(body), strict=True))
        )
    if len(names) == 1:  # `attrgetter` then returns no tuple
        return lambda sender, receiver, body: create(sender, receiver, values_of(body))
    return lambda sender, receiver, body: create(sender, receiver, *values_of(body))


def _read_vote_reply(sender: int, receiver: int, body: raft_pb2.RequestVoteReply) -> Message:
    if body.vote_granted:
        result = VoteResult.GRANTED_WHILE_RECOVERING if body.is_recovering else VoteResult.GRANTED
    else:
        result = VoteResult(body.refusal) if body.refusal in _REFUSALS else VoteResult.REFUSED
    return rpc.RequestVoteReply(
        sender=sender,
        receiver=receiver,
        term=body.term,
        campaign_term=body.campaign_term,
        pre_vote=body.pre_vote,
        result=result,
        commit=body.commit_index,
        commit_term=body.commit_term,
        start_id=body.start_id,
    )


def _read_append(sender: int, receiver: int, body: raft_pb2.AppendEntries) -> Message:
    term = body.term
    previous_index = body.prev_log_index
    previous_term = body.prev_log_term
    entries: list[Entry] = []
    term_before = previous_term
    for run in body.entries[:]:
        run_term = run.term
        if not term_before <= run_term <= term:
            raise ValueError(f"entries of term {run_term} cannot follow term {term_before} in term {term}")
        entries += _read_run(run, run_term, count(previous_index + len(entries) + 1))
        term_before = run_term
    return rpc.AppendEntries(
        sender, receiver, term, previous_index, previous_term, body.leader_commit, entries
    )


def _read_proposals(sender: int, receiver: int, body: raft_pb2.ForwardProposals) -> Message:
    entries: list[Entry] = []
    for run in body.entries[:]:
        entries += _read_run(run, 0, repeat(0))
    return rpc.ForwardProposals(
        sender,
        receiver,
        body.term,
        body.previous,
        body.number,
        body.last_applied,
        entries,
        start_id=body.start_id,
    )


def _read_run(run: raft_pb2.Entries, term: int, indexes: Iterator[int]) -> Iterator[Entry]:
    kind = run.kind
    if kind not in _ENTRY_KINDS:
        raise ValueError(f"entries of the unknown kind {kind}")
    return map(new_entry, repeat(Entry), zip(repeat(term), indexes, repeat(kind), run.data[:]))


_READERS: dict[str, Reader] = {
    **{kind: _plain_reader(kind) for kind in _CLASSES},
    "request_vote_reply": _read_vote_reply,
    "append_entries": _read_append,
    "forward_proposals": _read_proposals,
}


# Snapshots -----------------------------------------------------------------------------------
def snapshot_to_pb(snapshot: SnapshotMetadata) -> peer_pb2.SnapshotMetadata:
    """Converts the metadata of a snapshot to protobuf."""
    config = peer_pb2.ConfigState(voters=snapshot.config.voters, learners=snapshot.config.learners)
    return peer_pb2.SnapshotMetadata(index=snapshot.index, term=snapshot.term, config=config)


def snapshot_from_pb(encoded: peer_pb2.SnapshotMetadata) -> SnapshotMetadata:
    """Converts the metadata of a snapshot from protobuf."""
    config = ConfigState(tuple(encoded.config.voters), tuple(encoded.config.learners))
    return SnapshotMetadata(encoded.index, encoded.term, config)
