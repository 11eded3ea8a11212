"""Damaged files are rejected with the file, page and reason. The reader never hangs or crashes."""

import contextlib
import struct

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from miniraft.etcd_files.bolt.meta import checksum
from miniraft.etcd_files.bolt.pages import BRANCH, LEAF, PAGE_BYTES, BoltError
from miniraft.etcd_files.bolt.reader import Database
from tests.etcd_files.bolt.bolt_file import bolt_file

PAIRS = [(b"%05d" % number, bytes(50)) for number in range(600)] + [(b"large", b"l" * 30000)]


def valid_file():
    return bytearray(bolt_file({b"key": PAIRS, b"meta": [(b"k", b"v")]}))


def check(data):
    """Walks the whole file and returns the pairs of each bucket."""
    buckets = Database(bytes(data), "some.db").walk()
    return {name: [pair for run in runs for pair in zip(*run, strict=True)] for name, runs in buckets}


def page_of_kind(data, kind):
    for number in range(2, len(data) // PAGE_BYTES):
        own, found = struct.unpack_from("<QH", data, number * PAGE_BYTES)
        if own == number and found == kind:
            return number
    raise AssertionError(kind)


def set_meta(data, offset, value):
    """Changes a field of both meta pages and updates their checksums."""
    for page in (0, 1):
        start = page * PAGE_BYTES + 16
        struct.pack_into("<Q", data, start + offset, value)
        struct.pack_into("<Q", data, start + 56, checksum(bytes(data[start : start + 56])))


def test_one_damaged_meta_page_is_tolerated():
    for page in (0, 1):
        data = valid_file()
        data[page * PAGE_BYTES + 16 + 20] ^= 1
        assert check(data)[b"key"] == PAIRS


def test_two_damaged_meta_pages_are_rejected():
    data = valid_file()
    for page in (0, 1):
        data[page * PAGE_BYTES + 16 + 20] ^= 1
    with pytest.raises(BoltError, match=r"^some\.db: no valid meta page: the checksum is wrong"):
        check(data)


@pytest.mark.parametrize("data", [b"", b"hello", bytes(8192)])
def test_not_a_bbolt_file(data):
    with pytest.raises(BoltError, match="no valid meta page"):
        check(data)


def test_truncated_file():
    with pytest.raises(BoltError, match="truncated: "):
        check(valid_file()[:-PAGE_BYTES])


def test_cycle():
    data = valid_file()
    branch = page_of_kind(data, BRANCH)
    struct.pack_into("<Q", data, branch * PAGE_BYTES + 16 + 8, branch)  # its first child is itself
    with pytest.raises(BoltError, match=f"page {branch}: it is used twice"):
        check(data)


def test_child_outside_the_file():
    data = valid_file()
    branch = page_of_kind(data, BRANCH)
    struct.pack_into("<Q", data, branch * PAGE_BYTES + 16 + 8, 1 << 60)
    with pytest.raises(BoltError, match=f"page {1 << 60}: out of range: expected a page from"):
        check(data)


def test_excessive_counts():
    data = valid_file()
    branch = page_of_kind(data, BRANCH)
    struct.pack_into("<HI", data, branch * PAGE_BYTES + 10, 65535, 0)
    with pytest.raises(BoltError, match="too many elements: 65535"):
        check(data)
    data = valid_file()
    struct.pack_into("<I", data, branch * PAGE_BYTES + 12, 0xFFFFFFFF)
    with pytest.raises(BoltError, match="too many overflow pages"):
        check(data)
    data = valid_file()
    set_meta(data, 40, 1 << 60)  # the page count
    with pytest.raises(BoltError, match="truncated"):
        check(data)


def test_root_and_freelist_outside_the_file():
    for offset in (16, 32):
        data = valid_file()
        set_meta(data, offset, 1 << 40)
        with pytest.raises(BoltError, match=f"page {1 << 40}"):
            check(data)


def with_free_pages(numbers, page_count):
    """Returns a file whose freelist, in the long form, is `numbers`, and the pages that really are free."""
    data = bytearray(valid_file())
    freelist = len(data) // PAGE_BYTES
    body = struct.pack(f"<{len(numbers) + 1}Q", len(numbers), *numbers)
    span = -(-(16 + len(body)) // PAGE_BYTES)
    data += (struct.pack("<QHHI", freelist, 0x10, 0xFFFF, span - 1) + body).ljust(span * PAGE_BYTES, b"\0")
    data += bytes(page_count * PAGE_BYTES - len(data))
    set_meta(data, 32, freelist)
    set_meta(data, 40, page_count)
    # A page that is in use is never all zeros.
    free = [n for n in range(2, freelist) if not any(data[n * PAGE_BYTES : (n + 1) * PAGE_BYTES])]
    return data, [*free, *range(freelist + span, page_count)]


def test_free_pages_are_accounted_for():
    _, free = with_free_pages([], 100)
    data, now_free = with_free_pages(free, 100)
    assert now_free == free
    assert check(data)[b"key"] == PAIRS
    for numbers, message in (
        (free[:-1], "page 99: it is neither in use nor free"),
        ([2, *free], "page 2: it is in use but listed as free"),
        ([*free, 99], "page 99: it is in use but listed as free \\(or listed twice\\)"),
        ([*free, 100], "the freelist contains invalid page number 100"),
    ):
        with pytest.raises(BoltError, match=message):
            check(with_free_pages(numbers, 100)[0])


def test_keys_out_of_order():
    data = valid_file()
    offset = data.rindex(b"00300")
    data[offset : offset + 5] = b"zzzzz"
    with pytest.raises(BoltError, match=r"its keys are not in ascending order"):
        check(data)


def test_keys_in_the_wrong_page():
    last_of_a_page = b"%05d" % (int(leaf_starts(valid_file())[3]) - 1)
    data = valid_file()
    offset = data.index(last_of_a_page)
    data[offset : offset + 5] = b"00599"
    with pytest.raises(BoltError, match="it has keys that belong in another page"):
        check(data)
    data = valid_file()
    offset = data.index(leaf_starts(data)[3])  # first in the branch page, or in its leaf
    data[offset : offset + 5] = b"00000"
    with pytest.raises(BoltError, match=r"belong in another page|ascending order"):
        check(data)


def leaf_starts(data):
    """The keys in the branch page."""
    branch = page_of_kind(data, BRANCH)
    (count,) = struct.unpack_from("<H", data, branch * PAGE_BYTES + 10)
    return [bytes(data[branch * PAGE_BYTES + 16 * (1 + count) + 5 * n :][:5]) for n in range(count)]


def test_elements_out_of_bounds():
    for offset in (4, 8, 12):  # position, key bytes, value bytes
        data = valid_file()
        struct.pack_into("<I", data, page_of_kind(data, LEAF) * PAGE_BYTES + 16 + offset, 50000)
        with pytest.raises(BoltError, match="element 0 is out of bounds"):
            check(data)
    data = valid_file()
    struct.pack_into("<I", data, page_of_kind(data, BRANCH) * PAGE_BYTES + 16, 5000)
    with pytest.raises(BoltError, match="element 0 is out of bounds"):
        check(data)


def test_overflow_beyond_the_end():
    data = valid_file()
    leaf = page_of_kind(data, LEAF)
    data += bytes(PAGE_BYTES)  # trailing data, like a hash
    struct.pack_into("<I", data, leaf * PAGE_BYTES + 12, len(data) // PAGE_BYTES - leaf - 1)
    with pytest.raises(BoltError, match="too many overflow pages"):
        check(data)


@pytest.mark.medium
@settings(max_examples=300)
@given(st.data())
def test_random_damage_raises_only_bolt_error(data):
    damaged = valid_file()
    for _ in range(data.draw(st.integers(1, 4))):
        page = data.draw(st.integers(0, len(damaged) // PAGE_BYTES - 1))
        offset = page * PAGE_BYTES + data.draw(st.integers(0, 200))
        damaged[offset] = data.draw(st.integers(0, 255))
    with contextlib.suppress(BoltError):
        check(damaged)
