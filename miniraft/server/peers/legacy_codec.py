"""The encoding of Raft messages in releases up to 0.10.1, for rolling upgrades. Do not change it.

A stream opens with a bare Hello. Every further gRPC message on it is a batch:

    batch    a sequence of messages
    message  number u8, size u32, and `size` bytes: the fields in the order of LAYOUTS (little-endian),
             followed in AppendEntries and ForwardProposals by the entries, encoded as in log format 1

Number 0 requests the echo of the timestamp that it carries. Number 19 has the fields that were added to the
next message after its layout was fixed, each as u64; without it they are 0.
"""

from __future__ import annotations

from struct import Struct, calcsize, pack, unpack_from
from typing import TYPE_CHECKING, Any, NamedTuple

from miniraft.raft import message as rpc
from miniraft.raft.entry import decode_entries, encode_entries

if TYPE_CHECKING:
    from miniraft.raft.message import Message


class _Layout(NamedTuple):
    number: int
    format: str  # of `struct`
    fields: str
    added_fields: str = ""


LAYOUTS: dict[type[Message], _Layout] = {
    rpc.AppendEntries: _Layout(1, "<QQQQ", "term previous_index previous_term commit"),
    rpc.AppendEntriesReply: _Layout(2, "<QQ", "term match_index"),
    rpc.AppendEntriesRejection: _Layout(3, "<QQBQQ", "term previous_index reason hint_index hint_term"),
    rpc.CommitNotice: _Layout(4, "<QQQ", "term commit commit_term"),
    rpc.Heartbeat: _Layout(5, "<QQQ", "term commit read_round", "match_index match_term"),
    rpc.HeartbeatReply: _Layout(6, "<QQ", "term read_round"),
    rpc.RequestVote: _Layout(
        7, "<QQQ??", "term last_index last_term pre_vote is_transfer", "commit commit_term start_id"
    ),
    rpc.RequestVoteReply: _Layout(
        8, "<QQ?BQQ", "term campaign_term pre_vote result commit commit_term", "start_id"
    ),
    rpc.TimeoutNow: _Layout(9, "<Q", "term"),
    rpc.ReadIndex: _Layout(11, "<QQ", "term context"),
    rpc.ReadIndexReply: _Layout(12, "<QQq", "term context index"),
    rpc.TransferLeadership: _Layout(13, "<QQ", "term target"),
    rpc.ForwardRefusal: _Layout(15, "<QQQ", "term number accepted", "start_id"),
    rpc.ForwardProposals: _Layout(16, "<QQQQ", "term previous number applied", "start_id"),
    rpc.RecoveryRequest: _Layout(17, "<QQ", "term nonce"),
    rpc.RecoveryReply: _Layout(18, "<QQQ", "term nonce barrier"),
    rpc.ProgressQuery: _Layout(20, "<QQ", "term starved_ticks"),
    rpc.ProgressReport: _Layout(21, "<QB", "term reception"),
    rpc.Handover: _Layout(22, "<QQ", "term count"),
}
_ECHO = 0
_ADDED = 19
_CLASSES = {layout.number: kind for kind, layout in LAYOUTS.items()}
_WITH_ENTRIES = (rpc.AppendEntries, rpc.ForwardProposals)
_HEAD = Struct("<BI")


def encode(message: Message) -> bytes:
    """Returns a batch with this message; an empty one if those releases do not know its kind."""
    layout = LAYOUTS.get(type(message))
    if layout is None:
        return b""
    body = pack(layout.format, *(getattr(message, name) for name in layout.fields.split()))
    if isinstance(message, _WITH_ENTRIES) and message.entries:
        body += encode_entries(message.entries)
    added = b"".join(pack("<Q", getattr(message, name)) for name in layout.added_fields.split())
    return (_framed(_ADDED, added) if added else b"") + _framed(layout.number, body)


def encode_echo_request(sent_at_ns: int) -> bytes:
    """Returns a batch that requests the echo of a timestamp."""
    return _framed(_ECHO, pack("<Q", sent_at_ns))


def _framed(number: int, body: bytes) -> bytes:
    return _HEAD.pack(number, len(body)) + body


def decode_batch(batch: bytes, sender: int, receiver: int) -> tuple[list[Message], int]:
    """Returns the messages of a batch from `sender`, and the timestamp to echo or 0.

    Ignores unknown numbers. Raises ValueError for a truncated message, and for entries out of log order.
    """
    messages: list[Message] = []
    sent_at_ns = start = 0
    added = b""
    while start < len(batch):
        if start + _HEAD.size > len(batch):
            raise ValueError(f"message cut off at byte {start} of {len(batch)}")
        number, size = _HEAD.unpack_from(batch, start)
        start += _HEAD.size + size
        if start > len(batch):
            raise ValueError(f"message {number} of {size} bytes cut off at byte {len(batch)}")
        body = batch[start - size : start]
        if kind := _CLASSES.get(number):
            message = kind(sender, receiver, **_decode_fields(kind, body, added))
            if isinstance(message, rpc.AppendEntries):
                message.check_order()
            messages.append(message)
        elif number == _ECHO:
            sent_at_ns = int.from_bytes(body[:8], "little")
        added = body if number == _ADDED else b""
    if added:
        raise ValueError(f"message cut off after its added fields, at byte {len(batch)}")
    return messages, sent_at_ns


def _decode_fields(kind: type[Message], body: bytes, added: bytes) -> dict[str, Any]:
    layout = LAYOUTS[kind]
    size = calcsize(layout.format)
    if len(body) < size:
        raise ValueError(f"message {layout.number} cut off after {len(body)} of {size} bytes")
    values = dict(zip(layout.fields.split(), unpack_from(layout.format, body), strict=True))
    for name, start in zip(layout.added_fields.split(), range(0, len(added) - 7, 8), strict=False):
        (values[name],) = unpack_from("<Q", added, start)
    if kind in _WITH_ENTRIES:
        values["entries"] = decode_entries(body, size)
    return values
