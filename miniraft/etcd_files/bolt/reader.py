"""Reads a bbolt file, treating it as untrusted input.

A walk visits each page once. It rejects a second reference to a page (such as a cycle), offsets outside the
page or the file, and keys that are out of order. A damaged or malicious file therefore raises BoltError after
using time and memory proportional to its length.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from miniraft.etcd_files.bolt.meta import META_PAGES, read_meta
from miniraft.etcd_files.bolt.pages import (
    BRANCH,
    BUCKET_HEADER,
    FREELIST,
    HEADER,
    KIND_NAMES,
    LEAF,
    LEAF_ELEMENT,
    LEAF_IS_BUCKET,
    NO_FREELIST,
    BoltError,
    Leaf,
    Page,
    PageReader,
)

if TYPE_CHECKING:
    from collections.abc import Iterator
    from mmap import mmap

    from miniraft.storage.runs import Run

_RUN_BYTES = 64 << 10


class VisitedPages:
    """The pages that a walk has visited."""

    def __init__(self, page_count: int) -> None:
        self._seen = bytearray(page_count)

    def visit(self, number: int, span: int) -> bool:
        """Marks `span` pages from `number` on as visited. Returns False if any of them already was."""
        if any(self._seen[number : number + span]):
            return False
        self._seen[number : number + span] = b"\1" * span
        return True

    def first_unvisited(self) -> int:
        """Returns the first page that was not visited, or -1."""
        return self._seen.find(0)


class Database:
    """A bbolt file, open for reading. Not thread-safe."""

    def __init__(self, data: bytes | mmap, name: str = "bytes") -> None:
        """Reads the meta pages and the list of buckets. `name` is for messages. Raises BoltError."""
        self._name = name
        self._meta = read_meta(data, name)
        self._pages = PageReader(data, name, self._meta)
        self._buckets = dict(self._read_buckets(self._start_walk()))

    def size_bytes(self) -> int:
        """Returns the size of the database, excluding any trailing data in the file."""
        return self._meta.page_count * self._meta.page_bytes

    def runs(self, bucket: bytes, visited: VisitedPages | None = None) -> Iterator[Run]:
        """Yields the pairs of a bucket in key order, in runs: (keys, values) of one or more pages.

        Yields nothing if the bucket does not exist. Pages that are already in `visited` are rejected. Raises
        BoltError.
        """
        value = self._buckets.get(bucket)
        if value is None:
            return
        if len(value) < BUCKET_HEADER.size:
            raise self._bucket_error(bucket, f"has a header of only {len(value)} bytes")
        root_page, _ = BUCKET_HEADER.unpack_from(value)
        leaves: Iterator[Leaf]
        if root_page:
            leaves = self._walk(root_page, visited or self._start_walk())
        else:
            leaves = iter((self._inline_leaf(bucket, value[BUCKET_HEADER.size :]),))
        keys: list[bytes] = []
        values: list[bytes] = []
        run_bytes = 0
        for leaf in leaves:
            if leaf.flags & LEAF_IS_BUCKET:
                raise self._bucket_error(bucket, "contains a nested bucket, which etcd never creates")
            keys += leaf.keys
            values += leaf.values
            run_bytes += sum(map(len, leaf.values)) + LEAF_ELEMENT.size * len(leaf.keys)
            if run_bytes >= _RUN_BYTES:
                yield keys, values
                keys = []
                values = []
                run_bytes = 0
        yield keys, values

    def walk(self) -> Iterator[tuple[bytes, Iterator[Run]]]:
        """Yields each bucket's name with its batches of pairs, to be consumed before the next bucket.

        Finally checks that every page is either used exactly once or free. Raises BoltError.
        """
        visited = self._start_walk()
        for bucket in self._buckets:
            yield bucket, self.runs(bucket, visited)
        self._check_free_pages(visited)

    # Internals ------------------------------------------------------------------------------
    def _start_walk(self) -> VisitedPages:
        visited = VisitedPages(self._meta.page_count)
        visited.visit(0, META_PAGES)
        return visited

    def _check_free_pages(self, visited: VisitedPages) -> None:
        """Checks, after a walk through all buckets, that exactly the unvisited pages are free."""
        for _ in self._read_buckets(visited):
            pass
        if self._meta.freelist_page == NO_FREELIST:
            return
        page = self._read(self._meta.freelist_page, visited, FREELIST)
        for number in self._pages.free_pages(page):
            if not META_PAGES <= number < self._meta.page_count:
                raise self._pages.error(page.number, f"the freelist contains invalid page number {number}")
            if not visited.visit(number, 1):
                raise self._pages.error(number, "it is in use but listed as free (or listed twice)")
        leaked = visited.first_unvisited()
        if leaked >= 0:
            raise self._pages.error(leaked, "it is neither in use nor free")

    def _read_buckets(self, visited: VisitedPages) -> Iterator[tuple[bytes, bytes]]:
        for leaf in self._walk(self._meta.root_page, visited):
            if leaf.keys and not leaf.flags & LEAF_IS_BUCKET:
                raise BoltError(self._name, "its root bucket holds something other than buckets")
            yield from zip(leaf.keys, leaf.values, strict=True)

    def _walk(self, root: int, visited: VisitedPages) -> Iterator[Leaf]:
        """Yields the leaves of a tree, left to right."""
        # (page number, inclusive lower bound of its keys, exclusive upper bound)
        stack: list[tuple[int, bytes, bytes | None]] = [(root, b"", None)]
        while stack:
            number, low, high = stack.pop()
            page = self._read(number, visited, BRANCH, LEAF)
            if page.kind == LEAF:
                leaf = self._pages.leaf(page)
                self._check_bounds(number, leaf.keys, low, high)
                yield leaf
                continue
            branch = self._pages.branch(page)
            self._check_bounds(number, branch.keys, low, high)
            bounds = [*branch.keys[1:], high]
            stack.extend(reversed(list(zip(branch.pages, branch.keys, bounds, strict=True))))

    def _read(self, number: int, visited: VisitedPages, *kinds: int) -> Page:
        page = self._pages.read(number)
        if not visited.visit(number, page.span):
            raise self._pages.error(number, "it is used twice")
        if page.kind not in kinds:
            expected = " or ".join(KIND_NAMES[kind] for kind in kinds)
            raise self._pages.error(
                number, f"expected a {expected} page, found a {KIND_NAMES[page.kind]} page"
            )
        return page

    def _check_bounds(self, number: int, keys: list[bytes], low: bytes, high: bytes | None) -> None:
        if keys and (keys[0] < low or (high is not None and keys[-1] >= high)):
            raise self._pages.error(number, "it has keys that belong in another page")

    def _inline_leaf(self, bucket: bytes, data: bytes) -> Leaf:
        if len(data) < HEADER.size:
            raise self._bucket_error(bucket, f"has an inline page of {len(data)} bytes")
        _, kind, count, overflow = HEADER.unpack_from(data)
        if kind != LEAF or overflow:
            raise self._bucket_error(bucket, "has an inline page that is not a leaf page")
        return self._pages.leaf(Page(self._meta.root_page, kind, count, 1, data))

    def _bucket_error(self, bucket: bytes, reason: str) -> BoltError:
        return BoltError(self._name, f"bucket {bucket.decode(errors='replace')[:64]!r} {reason}")
