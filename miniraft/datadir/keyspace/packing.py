"""Packs the large values of the table `key`: compressed with LZ4, and cut into parts that fill LMDB's pages.

LMDB keeps a value of up to half a page in a leaf, and rounds a larger one up to whole pages. So a packed
value has up to three parts, all under the same key:

| table        | part                                                                     |
|--------------|--------------------------------------------------------------------------|
| `key.pages`  | the first bytes, as many as fill whole pages                             |
| `key.halves` | the next half page; two of these fill a leaf                             |
| `key`        | the head: a marker, flags, the unpacked size, the last bytes, a checksum |

A value is packed together with its checksum. Unpacking therefore gives the bytes of a plain value, which
verify all parts, and a store's hash does not depend on what is packed. Values that would gain little stay
plain, as are all that a release before 0.3.0 wrote: they are protobuf, which never begins with the marker.

Damage is raised as lmdb.CorruptedError, like that which LMDB finds.

zstd would save a fifth more of a pod than LZ4, but takes three times as long to read it back. Everything
above `Store` sees etcd's bytes, and bounds on reads count those.

A key and its value are compressed if together they have at least 1,330 bytes, the key has fewer than 512
bytes, and LZ4 makes them at least an eighth smaller.
"""

from __future__ import annotations

import struct
from itertools import starmap
from typing import TYPE_CHECKING, Any, Final

import lmdb
from google_crc32c import extend
from google_crc32c import value as crc32c
from lz4.block import LZ4BlockError, compress, decompress

from miniraft.datadir.keyspace.leaves import PAGE_HEADER_BYTES, largest_value_bytes
from miniraft.datadir.keyspace.lmdb_file import CHECKSUM_BYTES, checked_runs, first_damaged, with_checksum
from miniraft.storage.runs import RUN_BYTES, concatenate
from miniraft.storage.store import Bucket

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Sequence

    from miniraft.datadir.keyspace.lmdb_file import CheckedRun, Tables
    from miniraft.storage.runs import Run

MARKER: Final = 0xFF
_MARKED = bytes([MARKER])  # every value that begins otherwise is less
HEADER = struct.Struct("<BBI")  # the marker, flags, and the unpacked size
IS_COMPRESSED = 1
HAS_PAGES = 2
HAS_HALF = 4
_LAST_BYTES = slice(HEADER.size, -CHECKSUM_BYTES)
_SIZE_AND_LAST_BYTES = slice(2, -CHECKSUM_BYTES)  # LZ4 reads a size in this form before the compressed bytes
_WITH_CHECKSUM = slice(None)
_TOTALS = struct.Struct("<Qq")  # `count` and `added_bytes`
_TOTALS_KEY = b"totals"

# A third of a page. Kubernetes's smaller objects shrink by only a fifth, and the plain path is much faster.
SMALLEST_BYTES: Final = 1330
_COMPRESSION_GAIN = 8  # compression must save this part of a value: an eighth
_ROUNDING_LOSS = 32  # and rounding to pages may waste this part
_LONG_KEY_BYTES = 512


class PackedValues:
    """Reads the packed values that a transaction sees. Raises lmdb.Error."""

    def __init__(self, transaction: Any, tables: Tables) -> None:
        self.count = 0
        self.added_bytes = 0  # by how much the table `key` would grow if all values were plain
        self._transaction = transaction
        self._get = transaction.get
        if tables.packing:
            self._halves, self._pages, self._totals = tables.packing
            totals = transaction.get(_TOTALS_KEY, b"", self._totals)
            if totals or transaction.stat(self._totals)["entries"]:
                if len(totals) != _TOTALS.size + CHECKSUM_BYTES or extend(crc32c(_TOTALS_KEY), totals):
                    raise lmdb.CorruptedError("the checksum of the table key.totals is wrong")
                self.count, self.added_bytes = _TOTALS.unpack_from(totals)

    def unpack(self, key: bytes, head: bytes) -> bytes:
        """Reassembles and decompresses a packed value from its `head`, whose checksum was verified.

        Returns the plain value with its checksum, verified too.
        """
        if len(head) == CHECKSUM_BYTES:  # an empty value: the marker is a byte of its checksum
            return head
        _, flags, size_bytes = HEADER.unpack_from(head)
        stored = head[_LAST_BYTES]
        if flags & HAS_HALF:
            stored = self._get(key, b"", self._halves) + stored
        if flags & HAS_PAGES:
            stored = self._get(key, b"", self._pages) + stored
        if flags & IS_COMPRESSED:
            try:
                stored = decompress(stored, size_bytes)  # never more than that
            except LZ4BlockError:
                raise _wrong_checksum(key) from None
        if len(stored) != size_bytes or extend(crc32c(key), stored):
            raise _wrong_checksum(key)
        return stored

    def unpacked(self, runs: Iterator[CheckedRun], kept: slice) -> Iterator[Run]:
        """Yields the runs of the table `key` as if all values were plain; their size stays limited.

        Of each value and its checksum, they have the part `kept`. A value whose head is its only part is not
        verified a second time, because the head's checksum has covered all that is stored of it.
        """
        for keys, stored, _ in runs:
            if max(stored) < _MARKED:
                yield keys, [value[kept] for value in stored]
            else:
                yield from self._unpack_run(keys, stored, kept)

    def _unpack_run(self, keys: list[bytes], stored: list[bytes], kept: slice) -> Iterator[Run]:
        values: list[bytes] = []
        run_bytes = 0
        for record in stored:
            if run_bytes >= RUN_BYTES:
                run_keys, keys = keys[: len(values)], keys[len(values) :]
                yield run_keys, values
                values, run_bytes = [], 0
            if record[0] != MARKER:
                value = record[kept]
            elif record[1] == IS_COMPRESSED and len(record) > CHECKSUM_BYTES:  # it has no other parts
                try:
                    value = decompress(record[_SIZE_AND_LAST_BYTES])[kept]
                except LZ4BlockError:
                    raise _wrong_checksum(keys[len(values)]) from None
            else:
                value = self.unpack(keys[len(values)], record)[kept]
            values.append(value)
            run_bytes += len(value)
        yield keys, values


class Packer(PackedValues):
    """Packs and removes values in a write transaction, which must end with `finish`. Raises lmdb.Error."""

    def __init__(self, transaction: Any, tables: Tables) -> None:
        super().__init__(transaction, tables)
        self._page_bytes: int = transaction.stat(self._pages)["psize"]
        self._written = self.count, self.added_bytes

    def pack(self, key: bytes, value: bytes) -> bytes:
        """Returns what the table `key` is to hold for a value, and writes the other parts."""
        data = stored = with_checksum(key, value)
        may_be_plain = not value or value[0] != MARKER
        if len(value) < SMALLEST_BYTES and may_be_plain:
            return stored
        flags = 0
        if not _has_long_key(value):
            compressed = compress(stored, store_size=False)
            if len(compressed) <= len(stored) - len(stored) // _COMPRESSION_GAIN:
                data = compressed
                flags = IS_COMPRESSED
                may_be_plain = False
        half_bytes = largest_value_bytes(self._page_bytes, key)
        pages_end, half_end = self._cuts(len(data), half_bytes)
        if may_be_plain and (len(data) <= half_bytes or pages_end == len(data)):
            return stored
        if pages_end:
            flags |= HAS_PAGES
            self._add(self._pages, key, memoryview(data)[:pages_end])
        if half_end > pages_end:
            flags |= HAS_HALF
            self._add(self._halves, key, data[pages_end:half_end])
        head = with_checksum(key, HEADER.pack(MARKER, flags, len(stored)) + data[half_end:])
        self.count += 1
        self.added_bytes += len(stored) - len(head)
        return head

    def _cuts(self, size_bytes: int, half_bytes: int) -> tuple[int, int]:
        """Returns where the whole pages end in data of this size, and where the half page ends."""
        last_bytes = half_bytes - HEADER.size - CHECKSUM_BYTES  # the most that a head holds
        if size_bytes <= last_bytes:
            return 0, 0
        pages, used_bytes = divmod(size_bytes + PAGE_HEADER_BYTES, self._page_bytes)
        wasted_bytes = -used_bytes % self._page_bytes
        # A half page and a head of more than a third would take a whole page too.
        if wasted_bytes <= max(size_bytes // _ROUNDING_LOSS, self._page_bytes // 6):
            return size_bytes, size_bytes
        pages_end = size_bytes - used_bytes if pages else 0
        if size_bytes - pages_end <= last_bytes:
            return pages_end, pages_end
        return pages_end, min(size_bytes, pages_end + half_bytes)

    def _add(self, table: Any, key: bytes, part: bytes | memoryview) -> None:
        put = self._transaction.put
        if not put(key, part, append=True, db=table):  # appending fills the leaves completely
            put(key, part, db=table)

    def remove(self, key: bytes, stored: bytes) -> None:
        """Deletes the parts of a packed value in `key.pages` and `key.halves`. Ignores a plain value."""
        if len(stored) <= CHECKSUM_BYTES or stored[0] != MARKER:
            return
        if extend(crc32c(key), stored):
            raise _wrong_checksum(key)
        _, flags, size_bytes = HEADER.unpack_from(stored)
        if flags & HAS_HALF:
            self._transaction.delete(key, b"", self._halves)
        if flags & HAS_PAGES:
            self._transaction.delete(key, b"", self._pages)
        self.count -= 1
        self.added_bytes -= size_bytes - len(stored)

    def finish(self) -> None:
        """Records the totals, so that the size of a snapshot is known without reading the store."""
        totals = self.count, self.added_bytes
        if totals != self._written:
            self._transaction.put(
                _TOTALS_KEY, with_checksum(_TOTALS_KEY, _TOTALS.pack(*totals)), db=self._totals
            )


def plain_runs(transaction: Any, tables: Tables, bucket: Bucket, name: str) -> Iterator[CheckedRun]:
    """Yields a whole table's pairs in batches, verified and unpacked, in the form of `checked_runs`.

    `name` is the store's, for messages.
    """
    runs = checked_runs(transaction, tables.buckets[bucket], bucket, name)
    if bucket is Bucket.KEY and (packed := PackedValues(transaction, tables)).count:
        return starmap(_verified_run, packed.unpacked(runs, _WITH_CHECKSUM))
    return runs


def storing(packer: Packer | None, values: Sequence[bytes]) -> Callable[[bytes, bytes], bytes]:
    """Returns the function that turns a key and one of these values into the bytes to store.

    That is `packer.pack` if any of the values may need packing, and otherwise the faster `with_checksum`.
    """
    if packer is None or (
        max(map(len, values), default=0) < SMALLEST_BYTES and max(values, default=b"") < _MARKED
    ):
        return with_checksum
    return packer.pack


def _has_long_key(pair: bytes) -> bool:
    """Whether a serialized KeyValue has a key of 512 bytes or more.

    Such a pair is not compressed: the index keeps all keys in memory, and only the quota limits that.
    """
    # A KeyValue begins with a tag and the length of the key, seven bits in each byte.
    return (
        len(pair) > _LONG_KEY_BYTES
        and pair[0] == 0x0A
        and pair[1] >= 0x80
        and pair[2] >= _LONG_KEY_BYTES >> 7
    )


def _verified_run(keys: list[bytes], stored: list[bytes]) -> CheckedRun:
    """Verifies unpacked values by their own checksums, which the reader may go on to use."""
    joined = concatenate(keys, stored)
    if crc32c(joined):
        raise _wrong_checksum(first_damaged(keys, stored))
    return keys, stored, joined


def _wrong_checksum(key: bytes) -> lmdb.Error:
    return lmdb.CorruptedError(f"the checksum of {key.hex()} in the table key is wrong")
