"""The reader returns what the writer wrote, and the file has bbolt's format."""

import io
import struct

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from miniraft.etcd_files.bolt.meta import checksum
from miniraft.etcd_files.bolt.pages import (
    BUCKET_HEADER,
    HEADER,
    LEAF,
    LEAF_ELEMENT,
    LEAF_IS_BUCKET,
    PAGE_BYTES,
)
from miniraft.etcd_files.bolt.reader import Database
from miniraft.etcd_files.bolt.writer import packed, write_database
from tests.etcd_files.bolt.bolt_file import bolt_file


def written(buckets):
    """The file that holds these buckets: {name: {key: value}}."""
    return bolt_file({name: sorted(pairs.items()) for name, pairs in buckets.items()})


def read(data):
    buckets = Database(data).walk()
    return {name: dict(pair for run in runs for pair in zip(*run, strict=True)) for name, runs in buckets}


KEYS = st.binary(min_size=1, max_size=40) | st.integers(1, 9000).map(lambda size: b"k" * size)
VALUES = st.binary(max_size=60) | st.integers(0, 20000).map(bytes)
BUCKETS = st.dictionaries(
    st.binary(min_size=1, max_size=12), st.dictionaries(KEYS, VALUES, max_size=30), max_size=6
)


@pytest.mark.medium
@settings(max_examples=150)
@given(BUCKETS)
def test_reads_back_what_was_written(buckets):
    assert read(written(buckets)) == buckets


@settings(max_examples=15)
@given(st.integers(1, 6000), st.integers(0, 300), st.integers(0, 12))
def test_many_pairs_make_trees_of_several_levels(count, value_bytes, key_padding):
    pairs = {b"%0*d" % (6 + key_padding * 50, number): bytes(value_bytes) for number in range(count)}
    assert list(read(written({b"key": pairs}))[b"key"].items()) == list(pairs.items())


def test_an_empty_file_has_no_buckets():
    assert read(written({})) == {}


def test_inline_buckets_are_read():
    """etcd stores small buckets inside the root bucket."""
    data = written({b"a": {}})
    inner = HEADER.pack(0, LEAF, 1, 0) + LEAF_ELEMENT.pack(0, 16, 1, 1) + b"kv"
    bucket = BUCKET_HEADER.pack(0, 0) + inner
    root = HEADER.pack(len(data) // PAGE_BYTES - 1, LEAF, 1, 0)
    root += LEAF_ELEMENT.pack(LEAF_IS_BUCKET, 16, 1, len(bucket)) + b"a" + bucket
    assert read(data[:-PAGE_BYTES] + root.ljust(PAGE_BYTES, b"\0")) == {b"a": {b"k": b"v"}}


def test_too_many_buckets_for_the_root_page():
    with pytest.raises(ValueError, match="200 buckets do not fit in the root page"):
        written({b"bucket%03d" % number: {} for number in range(200)})


@pytest.mark.medium
@pytest.mark.parametrize(("key_bytes", "value_bytes"), [(500, 0), (17, 16), (17, 1100), (17, 300_000)])
def test_the_page_estimate_is_a_tight_upper_bound(key_bytes, value_bytes):
    pairs = [
        (b"%0*d" % (key_bytes, n), bytes(value_bytes)) for n in range(5_000_000 // (key_bytes + value_bytes))
    ]
    data = bolt_file({b"a": pairs[: len(pairs) // 3], b"b": pairs, b"c": []}, leaf_bytes=256 << 10)
    content_bytes = sum((16 + key_bytes + value_bytes) * count for count in (len(pairs), len(pairs) // 3))
    assert len(data) < 1.04 * content_bytes
    assert read(data) == {b"a": dict(pairs[: len(pairs) // 3]), b"b": dict(pairs), b"c": {}}


def test_a_duplicate_bucket_is_rejected():
    with pytest.raises(ValueError, match="ascending order"):
        write_database(io.BytesIO().write, [(b"key", []), (b"key", [])], 10)


def test_exceeding_the_page_count_is_an_error():
    with pytest.raises(ValueError, match="need more than the 10 pages that were planned"):
        write_database(io.BytesIO().write, [(b"key", [packed(([b"k"], [bytes(50_000)]))])], 10)


def test_meta_pages_have_bbolts_magic_version_and_checksum():
    data = written({b"key": {b"k": b"v"}})
    for page in (0, 1):
        body = data[page * PAGE_BYTES + 16 :][:64]
        magic, version, page_bytes = struct.unpack_from("<III", body)
        assert (magic, version, page_bytes) == (0xED0CDAED, 2, 4096)
        assert struct.unpack("<Q", body[56:])[0] == checksum(body[:56])


def test_checksum_is_fnv_1a():
    assert checksum(b"") == 0xCBF29CE484222325
    assert checksum(b"foobar") == 0x85944171F73967E8


@pytest.mark.parametrize(
    ("pairs", "message"),
    [
        ([(b"b", b""), (b"a", b"")], "ascending order"),
        ([(b"a", b""), (b"a", b"")], "ascending order"),
        ([(b"", b"")], "empty key"),
        ([(b"k" * 32769, b"")], "up to 32768"),
        ([(b"%04d" % n, bytes(100)) for n in range(100)] + [(b"0000", b"")], "ascending order"),
    ],
)
def test_writer_refuses_what_the_format_cannot_hold(pairs, message):
    with pytest.raises(ValueError, match=message):
        bolt_file({b"key": pairs})


@pytest.mark.parametrize("page_bytes", [512, 16384, 65536])
def test_other_page_sizes_are_read(monkeypatch, page_bytes):
    for module in ("writer", "pages"):
        monkeypatch.setattr(f"miniraft.etcd_files.bolt.{module}.PAGE_BYTES", page_bytes)
    pairs = {b"%05d" % number: bytes(30) for number in range(4000)}
    data = bytearray(written({b"key": pairs}))
    assert read(bytes(data)) == {b"key": pairs}
    data[16:80] = bytes(64)  # the second meta page has to be found without the first
    assert read(bytes(data)) == {b"key": pairs}


def test_writer_holds_little_in_memory():
    """The output never lags far behind the input."""
    sink = io.BytesIO()
    buffered_bytes = []

    def runs():
        for number in range(40000):
            if number % 5000 == 4999:
                buffered_bytes.append(number * 130 - sink.getbuffer().nbytes)
            yield packed(([b"%08d" % number], [bytes(100)]))

    write_database(sink.write, [(b"key", runs())], 2000)
    assert max(buffered_bytes) < 2 << 20
