"""Validates the key-value pairs of a database's buckets, to tell intact pairs from damaged ones."""

from __future__ import annotations

import re
import struct
from typing import TYPE_CHECKING

from google.protobuf.message import DecodeError

from miniraft.member.membership.member_list import decode_member
from miniraft.pb.auth_pb2 import Role, User
from miniraft.pb.kv_pb2 import KeyValue
from miniraft.pb.lease_pb2 import Lease
from miniraft.pb.rpc_pb2 import AlarmMember
from miniraft.storage.log.records import SECTOR_BYTES
from miniraft.storage.store import MAX_KEY_BYTES, Bucket
from miniraft.tools.rescue.evidence import Record, first_place, mark_of, revision_at

if TYPE_CHECKING:
    from google.protobuf.message import Message

NAME = re.compile(rb"[A-Za-z_.]{1,64}")  # of a bucket, or a key in `meta`
_REVISION = re.compile(rb"[\0-\x3f].{7}_\0{4}.{4}t?", re.DOTALL)
_PLACE = struct.Struct(">QxQ")
_PUT_BYTES = _PLACE.size
_NUMBER = re.compile(rb"[\0-\x3f].{7}", re.DOTALL)
_VALUES = {
    b"consistent_index": _NUMBER,
    b"term": _NUMBER,
    b"scheduledCompactRev": _REVISION,
    b"finishedCompactRev": _REVISION,
    b"authEnabled": re.compile(rb"[\0\1]"),
    b"authRevision": _NUMBER,
}
_FEWEST_ZEROS = bytes(8)  # at the end of a value; fewer are common


def place_of(stored_key: bytes) -> int | None:
    """Returns the revision and position in a key of the bucket `key` as one number; None if malformed."""
    if not _REVISION.fullmatch(stored_key):
        return None
    revision, position = _PLACE.unpack_from(stored_key)
    return first_place(revision) + int(position)


def record_of(stored_key: bytes, pair: bytes, offset: int) -> Record | None:
    """Decodes a pair of the bucket `key`; None if it is inconsistent.

    `offset` is that of `pair` in its file.
    """
    place = place_of(stored_key)
    if place is None:
        return None
    decoded = KeyValue()
    if not _decodes(decoded, pair):
        return None
    key = decoded.key
    value = decoded.value
    revision = revision_at(place)
    if len(stored_key) > _PUT_BYTES or not pair:  # a restore that bumps the revision writes an empty pair
        is_valid = (key or len(stored_key) == _PUT_BYTES) and not value and not decoded.version
        return Record(place, stored_key, key, pair, 0, has_zeros=False) if is_valid else None
    if not (key and decoded.version > 0 and 0 < decoded.create_revision <= decoded.mod_revision == revision):
        return None
    has_zeros = _FEWEST_ZEROS in value and any(value) and _has_zero_sector(pair, offset)
    return Record(place, stored_key, key, pair, mark_of(key, value), has_zeros)


def _decodes(message: Message, data: bytes) -> bool:
    """Parses `data` into `message`, and returns whether that worked and left no unknown bytes."""
    try:
        message.ParseFromString(data)
    except DecodeError:
        return False
    message.DiscardUnknownFields()
    return message.ByteSize() == len(data)


def _has_zero_sector(data: bytes, offset: int) -> bool:
    starts = range(-offset % SECTOR_BYTES, len(data) - len(_FEWEST_ZEROS) + 1, SECTOR_BYTES)
    return any(not data[start : start + SECTOR_BYTES].strip(b"\0") for start in starts)


def is_valid(bucket: Bucket, key: bytes, value: bytes) -> bool:
    """Whether a key and value are well-formed for `bucket`. For the bucket `key`, use `record_of`."""
    if not 0 < len(key) <= MAX_KEY_BYTES:
        return False
    if bucket is Bucket.LEASE:
        lease = Lease()
        return _decodes(lease, value) and lease.ID.to_bytes(8, "big", signed=True) == key and lease.TTL > 0
    if bucket in (Bucket.AUTH_USERS, Bucket.AUTH_ROLES):
        named = User() if bucket is Bucket.AUTH_USERS else Role()
        return _decodes(named, value) and named.name == key and key.decode(errors="ignore").encode() == key
    if bucket is Bucket.ALARM:
        return _decodes(AlarmMember(), key)
    if bucket is Bucket.MEMBERS:
        return _is_member(value)
    if bucket is Bucket.MEMBERS_REMOVED:
        return bool(re.fullmatch(rb"[0-9a-f]{1,16}", key))
    return bool(
        NAME.fullmatch(key) and (_VALUES[key].fullmatch(value) if key in _VALUES else value.isascii())
    )


def _is_member(value: bytes) -> bool:
    try:
        member = decode_member(value)
    except (ValueError, OverflowError, RecursionError):
        return False
    return all(isinstance(url, str) for url in (*member.peer_urls, *member.client_urls))
