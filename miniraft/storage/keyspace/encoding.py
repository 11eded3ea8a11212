"""The encoding of revisions in the store, identical to etcd's, so that the hashes of both match.

The key is the revision: 8 bytes main, `_`, 8 bytes sub (big-endian), and an additional `t` for a tombstone.
Byte order equals revision order, so revisions are compared without decoding them.

The value is a serialized KeyValue, with the fields in ascending order and without zero values.
"""

from __future__ import annotations

import struct
from functools import lru_cache
from itertools import repeat
from typing import TYPE_CHECKING, Final

from miniraft.pb.kv_pb2 import KeyValue
from miniraft.wire import UNSIGNED, varint

if TYPE_CHECKING:
    from collections.abc import Iterable

_KEY_TAG: Final = b"\x0a"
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


def encode_without_values(keys: Iterable[bytes], numbers: Iterable[tuple[int, int, int]]) -> list[bytes]:
    """Returns serialized KeyValues without values and leases.

    `numbers` are the (mod revision, create revision, version) of each key.
    """
    pairs = []
    for key, (mod_revision, create_revision, version) in zip(keys, numbers, strict=True):
        mod = varint(mod_revision)
        create = mod if create_revision == mod_revision else varint(create_revision)
        parts = (_KEY_TAG, varint(len(key)), key, b"\x10", create, b"\x18", mod, b"\x20", varint(version))
        pairs.append(b"".join(parts))
    return pairs


def encode_tombstone(key: bytes) -> bytes:
    """Returns the stored value of a delete: a serialized KeyValue with only the key."""
    return _KEY_TAG + varint(len(key)) + key


def key_of(pair: bytes) -> bytes:
    """Returns the key of a serialized pair. It is the first field, so the rest is usually not decoded."""
    if pair[:1] == _KEY_TAG and len(pair) > 1 and pair[1] < _ONE_BYTE_LENGTH:
        return pair[2 : 2 + pair[1]]
    return KeyValue.FromString(pair).key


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


def is_tombstone(key: bytes) -> bool:
    """Returns whether a store key is that of a delete."""
    return len(key) == _TOMBSTONE_BYTES


def main_of(key: bytes) -> int:
    """Returns the main revision of a store key."""
    return int.from_bytes(key[:8], "big")
