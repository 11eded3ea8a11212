"""The wire format of Raft messages.

After the Hello that opens a stream, every gRPC message on it is a batch:

    batch    a sequence of messages
    message  number u8, size u32, and `size` bytes: the fields in the order of LAYOUTS (little-endian),
             followed in AppendEntries and ForwardProposals by the entries, encoded as in the log

Sender and receiver are not encoded: they are the two ends of the stream. A layout never changes; a new
one gets a new number, which older versions ignore. Number 0 is not a Raft message but a request to echo
the timestamp it carries. Number 19 has the fields that were added to the next message after its layout was
fixed, each as u64; without it they are 0.

Protobuf would take five times as long for these few integers, and that time is part of the latency of
every write. Snapshot metadata is sent as protobuf, with the data (proto/miniraft/pb/peer.proto).
"""

from __future__ import annotations

from dataclasses import fields
from functools import partial
from operator import attrgetter
from struct import Struct
from typing import TYPE_CHECKING, Any

from miniraft.pb import peer_pb2
from miniraft.raft import message as rpc
from miniraft.raft.entry import decode_entries, encode_entries
from miniraft.raft.state import ConfigState, SnapshotMetadata

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from miniraft.raft.entry import Entry
    from miniraft.raft.message import Message

LAYOUTS: dict[type[Message], tuple[int, str]] = {  # number, and one letter of `struct` for each field
    rpc.AppendEntries: (1, "QQQQ"),  # and entries
    rpc.AppendEntriesReply: (2, "QQ"),
    rpc.AppendEntriesRejection: (3, "QQBQQ"),
    rpc.CommitNotice: (4, "QQQ"),
    rpc.Heartbeat: (5, "QQQ"),
    rpc.HeartbeatReply: (6, "QQ"),
    rpc.RequestVote: (7, "QQQ??"),
    rpc.RequestVoteReply: (8, "QQ?BQQ"),
    rpc.TimeoutNow: (9, "Q"),
    rpc.ReadIndex: (11, "QQ"),
    rpc.ReadIndexReply: (12, "QQq"),
    rpc.TransferLeadership: (13, "QQ"),
    rpc.ForwardRefusal: (15, "QQQ"),
    rpc.ForwardProposals: (16, "QQQQ"),  # and entries
    rpc.RecoveryRequest: (17, "QQ"),
    rpc.RecoveryReply: (18, "QQQ"),
    rpc.ProgressQuery: (20, "QQ"),
    rpc.ProgressReport: (21, "QB"),
    rpc.Handover: (22, "QQ"),
}
_ECHO = 0
_ADDED = 19

_HEAD = Struct("<BI")
_U64 = Struct("<Q")
_ECHO_REQUEST = Struct("<BIQ")


class _Layout:
    """Encodes and decodes one class of messages."""

    def __init__(self, kind: type[Message], number: int, letters: str) -> None:
        names = [field.name for field in fields(kind)][2:]  # the first two are sender and receiver
        self.kind: Callable[..., Message] = kind
        self.number = number
        self.has_entries = "entries" in names
        if self.has_entries:
            names.remove("entries")
        if len(names) < len(letters):
            raise TypeError(f"{kind.__name__} has the fields {names}, its layout is {letters!r}")
        self.fields_of = _getter(names[: len(letters)])
        self.added = names[len(letters) :]
        self._added_of = _getter(self.added) if self.added else lambda _message: ()
        self._pack_added = partial(Struct(f"<BI{len(self.added)}Q").pack, _ADDED, 8 * len(self.added))
        self.pack = Struct("<BI" + letters).pack
        body = Struct("<" + letters)
        self.size, self.unpack_from = body.size, body.unpack_from

    def encode_added(self, message: Message) -> bytes:
        """Returns the extension (number 19) that precedes `message` and carries its newer fields."""
        return self._pack_added(*self._added_of(message))

    def decode_added(self, message: Message, encoded: bytes) -> None:
        """Sets the newer fields of `message` from its extension (number 19); ignores unknown ones."""
        for name, start in zip(self.added, range(0, len(encoded) - 7, 8), strict=False):
            setattr(message, name, *_U64.unpack_from(encoded, start))


def _getter(names: list[str]) -> Callable[[Message], tuple[int, ...]]:
    """Returns a function that returns the given fields of a message as a tuple."""
    get: Callable[[Message], Any] = attrgetter(*names)
    return get if len(names) > 1 else lambda message: (get(message),)


_BY_KIND = {kind: _Layout(kind, *layout) for kind, layout in LAYOUTS.items()}
_BY_NUMBER = {layout.number: layout for layout in _BY_KIND.values()}


class MessageEncoder:
    """Encodes messages; entries that go to several followers are encoded only once.

    Two runs of entries are equal if they have the same first and last object and the same length: by the
    log matching property (section 5.3), the entries between them are then the same too.
    """

    __slots__ = ("_count", "_encoded", "_first", "_last")

    def __init__(self) -> None:
        self._first: Entry | None = None
        self._last: Entry | None = None
        self._count = 0
        self._encoded = b""

    def append(self, pieces: list[bytes], message: Any) -> int:
        """Appends the encoded message to `pieces`; returns its size in bytes."""
        layout = _BY_KIND[type(message)]
        size, added = layout.size, b""
        if layout.added:
            added = layout.encode_added(message)
            pieces.append(added)
        if layout.has_entries and message.entries:
            entries = self.encode_entries(message.entries)
            size += len(entries)
            pieces.append(layout.pack(layout.number, size, *layout.fields_of(message)))
            pieces.append(entries)
        else:
            pieces.append(layout.pack(layout.number, size, *layout.fields_of(message)))
        return len(added) + _HEAD.size + size

    def encode_entries(self, entries: Sequence[Entry]) -> bytes:
        """Returns the entries encoded as in the log; reuses the last result for the same entries."""
        count = len(entries)
        first, last = entries[0], entries[-1]
        if first is not self._first or last is not self._last or count != self._count:
            self._encoded = encode_entries(entries)
            self._first, self._last, self._count = first, last, count
        return self._encoded


def encode_echo_request(sent_at_ns: int) -> bytes:
    """Returns the part of a batch that requests an echo of a timestamp."""
    return _ECHO_REQUEST.pack(_ECHO, 8, sent_at_ns)


def decode_batch(batch: bytes, sender: int, receiver: int) -> tuple[list[Message], int]:
    """Returns the messages of a batch from `sender`, and the timestamp to echo or 0.

    Messages with unknown numbers, sent by newer versions, are ignored. Raises ValueError for a truncated
    message and for entries that are not in log order.
    """
    messages: list[Message] = []
    sent_at_ns = start = 0
    end, added = len(batch), b""
    while start < end:
        if start + _HEAD.size > end:
            raise ValueError(f"message cut off at byte {start} of {end}")
        number, size = _HEAD.unpack_from(batch, start)
        start += _HEAD.size
        stop = start + size
        layout = _BY_NUMBER.get(number)
        if stop > end or (layout is not None and size < layout.size):
            raise ValueError(f"message {number} of {size} bytes cut off at byte {start} of {end}")
        if layout is None:
            if number == _ECHO:
                sent_at_ns = int.from_bytes(batch[start:stop], "little")
        elif layout.has_entries:
            entries = decode_entries(batch, start + layout.size, stop)
            message = layout.kind(sender, receiver, *layout.unpack_from(batch, start), entries)
            if isinstance(message, rpc.AppendEntries):
                message.check_order()
            messages.append(message)
        else:
            messages.append(layout.kind(sender, receiver, *layout.unpack_from(batch, start)))
        if added and layout is not None:
            layout.decode_added(messages[-1], added)
        added = batch[start:stop] if number == _ADDED else b""
        start = stop
    if added:
        raise ValueError(f"message cut off after its added fields, at byte {end}")
    return messages, sent_at_ns


def snapshot_to_pb(snapshot: SnapshotMetadata) -> peer_pb2.SnapshotMetadata:
    """Converts the metadata of a snapshot to protobuf."""
    config = peer_pb2.ConfigState(voters=snapshot.config.voters, learners=snapshot.config.learners)
    return peer_pb2.SnapshotMetadata(index=snapshot.index, term=snapshot.term, config=config)


def snapshot_from_pb(encoded: peer_pb2.SnapshotMetadata) -> SnapshotMetadata:
    """Converts the metadata of a snapshot from protobuf."""
    config = ConfigState(tuple(encoded.config.voters), tuple(encoded.config.learners))
    return SnapshotMetadata(encoded.index, encoded.term, config)
