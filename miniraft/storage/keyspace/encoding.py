"""The encoding of revisions in the store, identical to etcd's, so that the hashes of both match.

The key is the revision: 8 bytes main, `_`, 8 bytes sub (big-endian), and an additional `t` for a tombstone.
Byte order equals revision order, so revisions are compared without decoding them.

The value is a serialized KeyValue, with the fields in ascending order and without zero values.
"""

from __future__ import annotations

import struct
from functools import cache, lru_cache
from itertools import repeat
from typing import TYPE_CHECKING, Final

from miniraft.common.wire import UNSIGNED, repeated, varint, varints

if TYPE_CHECKING:
    from collections.abc import Iterable, Sequence

    from miniraft.pb.kv_pb2 import KeyValue
    from miniraft.pb.rpc_pb2 import RangeResponse

# In the bucket `meta`: the revisions of the last compaction that has begun, and of the last that has ended.
SCHEDULED_COMPACTION_KEY = b"scheduledCompactRev"
FINISHED_COMPACTION_KEY = b"finishedCompactRev"

_KEY_TAG: Final = b"\x0a"
_KVS_TAG: Final = b"\x12"  # of RangeResponse.kvs
_WITHOUT_VALUE: Final = b"\x0a%b%b\x10%b\x18%b\x20%b"
_ONE_BYTE_LENGTH: Final = 0x80


def encode_pair(
    key: bytes, create_revision: int, mod_revision: int, version: int, value: bytes, lease: int
) -> bytes:
    """Returns a serialized KeyValue. It is encoded by hand because every write needs one."""
    return b"".join(
        (
            _KEY_TAG,
            varint(len(key)),
            key,
            b"\x10",
            varint(create_revision),
            b"\x18",
            varint(mod_revision),
            b"\x20",
            varint(version),
            b"\x2a" + varint(len(value)) if value else b"",
            value,
            _lease_field(lease) if lease else b"",
        )
    )


@lru_cache(maxsize=256)  # ids are long, and many keys share one
def _lease_field(lease: int) -> bytes:
    return b"\x30" + varint(lease % UNSIGNED)


def encode_numbers(create_revision: int, mod_revision: int, version: int) -> bytes:
    """Returns the encoded part of a KeyValue between the key and the length of the value."""
    return b"\x10%b\x18%b\x20%b\x2a" % (varint(create_revision), varint(mod_revision), varint(version))


def encode_without_values(
    keys: list[bytes], create_revisions: list[int], mod_revisions: list[int], versions: list[int]
) -> list[bytes]:
    """Returns serialized KeyValues without values and leases."""
    lengths = varints([*map(len, keys)])
    fields = zip(
        lengths, keys, varints(create_revisions), varints(mod_revisions), varints(versions), strict=True
    )
    return [*map(_WITHOUT_VALUE.__mod__, fields)]


def with_leases(pairs: list[bytes], leases: Iterable[int | None]) -> list[bytes]:
    """Adds a lease to each of some serialized KeyValues that have none."""
    return [pair + _lease_field(lease) if lease else pair for pair, lease in zip(pairs, leases, strict=True)]


# Importing protobuf would take a fifth of the time of `etcdutl-py snapshot status`, which seldom needs it.
@cache
def _pair_class() -> type[KeyValue]:
    from miniraft.pb.kv_pb2 import KeyValue

    return KeyValue


@cache
def _list_class() -> type[RangeResponse]:
    from miniraft.pb.rpc_pb2 import RangeResponse

    return RangeResponse


def decode_pairs(pairs: Sequence[bytes]) -> list[KeyValue]:
    """Decodes many pairs. As the parts of one message, they take half the time."""
    return _list_class().FromString(repeated(_KVS_TAG, pairs)).kvs[:]


def encode_tombstone(key: bytes) -> bytes:
    """Returns the stored value of a delete: a serialized KeyValue with only the key."""
    return _KEY_TAG + varint(len(key)) + key


def key_of(pair: bytes) -> bytes:
    """Returns the key of a serialized pair. It is the first field, so the rest is usually not decoded."""
    if pair[:1] == _KEY_TAG and len(pair) > 1 and pair[1] < _ONE_BYTE_LENGTH:
        return pair[2 : 2 + pair[1]]
    return _pair_class().FromString(pair).key


def keys_of(pairs: Iterable[bytes]) -> list[bytes]:
    """Returns the keys of many serialized pairs."""
    return [
        pair[2 : 2 + pair[1]]
        if pair and pair[0] == _KEY_TAG[0] and pair[1] < _ONE_BYTE_LENGTH
        else key_of(pair)
        for pair in pairs
    ]


_PLAIN = struct.Struct(">QcQ")
_MARKED = struct.Struct(">QcQc")
_TOMBSTONE_BYTES: Final = _MARKED.size


def revision_key(main: int) -> bytes:
    """Returns the lowest store key of a main revision, which is that of its first put."""
    return _PLAIN.pack(main, b"_", 0)


def revision_keys(main: int, sub: int, count: int) -> list[bytes]:
    """Returns the store keys of `count` puts in one revision, starting at (main, sub)."""
    return [*map(_PLAIN.pack, repeat(main), repeat(b"_"), range(sub, sub + count))]


def tombstone_key(main: int, sub: int) -> bytes:
    """Returns the store key of a delete at (main, sub)."""
    return _MARKED.pack(main, b"_", sub, b"t")


def tombstone_keys(main: int, sub: int, count: int) -> list[bytes]:
    """Returns the store keys of `count` deletes in one revision, starting at (main, sub)."""
    return [*map(_MARKED.pack, repeat(main), repeat(b"_"), range(sub, sub + count), repeat(b"t"))]


def is_revision(key: bytes) -> bool:
    """Returns whether a store key has the form of a put's or a delete's."""
    return len(key) in (_PLAIN.size, _MARKED.size) and key[8:9] == b"_"


def is_tombstone(key: bytes) -> bool:
    """Returns whether a store key is that of a delete."""
    return len(key) == _TOMBSTONE_BYTES


def are_tombstones(keys: Iterable[bytes]) -> list[bool]:
    """Returns for each store key whether it is that of a delete."""
    return [len(key) == _TOMBSTONE_BYTES for key in keys]


def main_of(key: bytes) -> int:
    """Returns the main revision of a store key."""
    return int.from_bytes(key[:8], "big")
