"""Writes a bbolt file sequentially, so that it can be streamed while it is being written.

The meta pages come first and contain the page count and the number of the root page. The count is therefore
estimated in advance (`pages_needed`), the root page is the last page, and the unused pages before it are
free. Like etcd, the writer stores no freelist.

The pairs arrive sorted, so each tree is built bottom-up: every level of pages is followed by the branch pages
that point to it, until one page remains.
"""

from __future__ import annotations

from array import array
from itertools import accumulate, chain, pairwise
from operator import add
from typing import TYPE_CHECKING, NamedTuple

from miniraft.etcd_files.bolt.meta import META_PAGES, Meta, encode_meta
from miniraft.etcd_files.bolt.pages import (
    BRANCH,
    BRANCH_ELEMENT,
    BUCKET_HEADER,
    HEADER,
    LEAF,
    LEAF_ELEMENT,
    LEAF_IS_BUCKET,
    MAX_KEY_BYTES,
    MAX_VALUE_BYTES,
    NO_FREELIST,
    PAGE_BYTES,
)
from miniraft.storage.runs import concatenate

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Sequence

    from miniraft.storage.runs import Run

_LEAF_BYTES = 256 << 10  # minimum, except for a bucket's last leaf; each leaf has under a page of padding
_MIN_CHILDREN = 2  # per branch page, even with long keys, so that each level is smaller than the last
_TRANSACTION = 2  # of the first meta page; the second has the previous number


def pages_needed(content_bytes: int, bucket_count: int) -> int:
    """Returns a tight upper bound for the number of pages.

    `content_bytes`: the size of all keys and values, plus LEAF_ELEMENT.size per pair. The bound may be too
    low for keys of thousands of bytes.
    """
    # Each leaf has less than a page of padding, and there are fewer branch pages than full leaves.
    in_buckets = content_bytes // PAGE_BYTES + 1 + 2 * (content_bytes // _LEAF_BYTES) + bucket_count
    return META_PAGES + in_buckets + 1


class Packed(NamedTuple):
    """Consecutive pairs in ascending key order, laid out as in a leaf page."""

    keys: list[bytes]
    value_bytes: list[int]
    content: bytes  # alternating keys and values
    # Unused bytes after each value. Must be the same throughout a bucket.
    gap_bytes: int = 0


def packed(run: Run) -> Packed:
    """Lays out a run of pairs as in a leaf page. Raises ValueError for an empty key or unsorted keys."""
    keys, values = run
    if keys and not keys[0]:
        raise ValueError("bbolt cannot store an empty key")
    for before, after in pairwise(keys):
        _check_order(before, after)
    return Packed(keys, [*map(len, values)], concatenate(keys, values))


def write_database(
    write: Callable[[bytes], object], buckets: Iterable[tuple[bytes, Iterable[Packed]]], page_count: int
) -> None:
    """Writes the buckets, given as (name, pairs), as a bbolt file of `page_count` pages.

    Buckets must be sorted by name and pairs by key. A bucket's pairs are consumed before the next bucket.
    Raises ValueError if the data exceeds `page_count` or the limits of the format; OSError.
    """
    root_page = page_count - 1
    for transaction in (_TRANSACTION, _TRANSACTION - 1):  # pages 0 and 1
        write(encode_meta(Meta(PAGE_BYTES, root_page, NO_FREELIST, page_count, transaction)))
    pages = _PageWriter(write, root_page)
    names: list[bytes] = []
    headers: list[bytes] = []
    for name, runs in buckets:
        names.append(name)
        headers.append(BUCKET_HEADER.pack(_write_tree(pages, runs), 0))
    root = packed((names, headers))
    pages.finish(LEAF, len(names), _elements([root], LEAF_IS_BUCKET) + root.content)


class _PageWriter:
    """Writes pages and numbers them consecutively."""

    def __init__(self, write: Callable[[bytes], object], last: int) -> None:
        self._write = write
        self._last = last
        self._next = META_PAGES

    def add(self, kind: int, count: int, content: Sequence[bytes]) -> int:
        """Writes a page, with as many overflow pages as it needs; returns its number.

        `kind` and `count`, the number of elements, go into its header.
        """
        number = self._next
        length = HEADER.size + sum(map(len, content))
        span = -(-length // PAGE_BYTES)
        self._next += span
        if self._next > self._last:
            raise ValueError(f"the buckets need more than the {self._last + 1} pages that were planned")
        header, padding = HEADER.pack(number, kind, count, span - 1), bytes(span * PAGE_BYTES - length)
        self._write(b"".join((header, *content, padding)))
        return number

    def finish(self, kind: int, count: int, content: bytes) -> None:
        """Writes the free pages that are left, and then the root page, which has `count` elements."""
        page = HEADER.pack(self._last, kind, count, 0) + content
        if len(page) > PAGE_BYTES:
            raise ValueError(f"{count} buckets do not fit in the root page")
        for _ in range(self._next, self._last):
            self._write(bytes(PAGE_BYTES))
        self._write(page.ljust(PAGE_BYTES, b"\0"))


def _write_tree(pages: _PageWriter, runs: Iterable[Packed]) -> int:
    """Writes the pages of a bucket and returns the number of its root page."""
    level: list[_Child] = []
    leaf: list[Packed] = []
    buffered_bytes = 0
    for run in runs:
        if not run.keys:
            continue
        if leaf:
            _check_order(leaf[-1].keys[-1], run.keys[0])
        if buffered_bytes >= _LEAF_BYTES:
            level.append(_write_leaf(pages, leaf))
            leaf, buffered_bytes = [], 0
        leaf.append(run)
        buffered_bytes += len(run.content) + LEAF_ELEMENT.size * len(run.keys)
    level.append(_write_leaf(pages, leaf))
    while len(level) > 1:
        level = _write_branches(pages, level)
    return level[0].page


def _write_leaf(pages: _PageWriter, runs: list[Packed]) -> _Child:
    count = sum(len(run.keys) for run in runs)
    page = pages.add(LEAF, count, [_elements(runs), *(run.content for run in runs)])
    return _Child(runs[0].keys[0] if runs else b"", page)


def _elements(runs: list[Packed], flags: int = 0) -> bytes:
    """Encodes the elements of a leaf page. For speed, all loops over pairs run in C.

    Each element gets `flags`.
    """
    key_bytes = [*chain.from_iterable(map(len, run.keys) for run in runs)]
    value_bytes = [*chain.from_iterable(run.value_bytes for run in runs)]
    _check_lengths(max(key_bytes, default=0), max(value_bytes, default=0))
    # A position is relative to its element: it skips the remaining elements and the preceding pairs.
    count, gap_bytes = len(key_bytes), runs[0].gap_bytes if runs else 0
    first, step = count * LEAF_ELEMENT.size, gap_bytes - LEAF_ELEMENT.size
    pairs_before = accumulate(map(add, key_bytes, value_bytes), initial=0)
    elements = array("I", (flags,)) * (4 * count)  # in the layout of LEAF_ELEMENT
    elements[1::4] = array("I", map(add, range(first, first + count * step, step), pairs_before))
    elements[2::4] = array("I", key_bytes)
    elements[3::4] = array("I", value_bytes)
    return elements.tobytes()


class _Child(NamedTuple):
    key: bytes  # the first key in the page
    page: int


def _write_branches(pages: _PageWriter, level: list[_Child]) -> list[_Child]:
    """Writes the branch pages above one level of pages, and returns them."""
    groups: list[list[_Child]] = []
    buffered_bytes = 0
    for child in level:
        added = BRANCH_ELEMENT.size + len(child.key)
        if not groups or (len(groups[-1]) >= _MIN_CHILDREN and buffered_bytes + added > PAGE_BYTES):
            groups.append([])
            buffered_bytes = HEADER.size
        groups[-1].append(child)
        buffered_bytes += added
    return [_Child(group[0].key, pages.add(BRANCH, len(group), _branch(group))) for group in groups]


def _branch(children: list[_Child]) -> list[bytes]:
    elements: list[bytes] = []
    position = len(children) * BRANCH_ELEMENT.size
    for key, page in children:
        elements.append(BRANCH_ELEMENT.pack(position, len(key), page))
        position += len(key) - BRANCH_ELEMENT.size
    return [*elements, *(key for key, _ in children)]


def _check_lengths(key_bytes: int, value_bytes: int) -> None:
    if key_bytes > MAX_KEY_BYTES or value_bytes > MAX_VALUE_BYTES:
        raise ValueError(
            f"a key of {key_bytes} bytes or a value of {value_bytes}: bbolt holds keys up to {MAX_KEY_BYTES} "
            f"and values up to {MAX_VALUE_BYTES} bytes"
        )


def _check_order(before: bytes, after: bytes) -> None:
    if before >= after:
        raise ValueError(f"key {after[:64]!r} follows {before[:64]!r}: keys must be in ascending order")
