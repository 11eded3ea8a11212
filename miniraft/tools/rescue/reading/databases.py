"""Finds the states (commits) that a database file still holds, and the records in pages no tree reaches.

A page counts as lost if it cannot be decoded, or is not the one that its parent refers to: after a lost
commit, an older page lies in its place. Above the compacted revision, a missing revision shows a gap too.
"""

from __future__ import annotations

import hashlib
import heapq
from array import array
from bisect import bisect_left
from collections import deque
from contextlib import suppress
from functools import partial
from itertools import pairwise
from operator import itemgetter
from typing import TYPE_CHECKING, NamedTuple

from miniraft.etcd_files.salvage.pages import Node, pages_of
from miniraft.etcd_files.snapshot.contents import BUCKETS
from miniraft.etcd_files.versions import STORAGE_VERSION_KEY, check_storage_version
from miniraft.member.position import APPLIED_INDEX_KEY, TERM_KEY
from miniraft.storage.keyspace.encoding import FINISHED_COMPACTION_KEY, SCHEDULED_COMPACTION_KEY, main_of
from miniraft.storage.log.records import SECTOR_BYTES
from miniraft.storage.store import BUCKET_NAMES, Bucket
from miniraft.tools.rescue.evidence import END, Database, State, first_place, overlaps, revision_at, span_with
from miniraft.tools.rescue.reading.buckets import NAME, is_valid, place_of, record_of

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from miniraft.common.progress import OnProgress
    from miniraft.etcd_files.salvage.files import File
    from miniraft.tools.rescue.evidence import Record, Span

    Root = int | Node | None
    Part = Callable[[bytes, bytes], bytes]

_HASH_BYTES = hashlib.sha256().digest_size
_STEP_BYTES = 1 << 20
_LAST_PUTS = 3
_MAX_DEPTH = 32
_SCANS = 8  # overflow pages may be read several times, but a scan stops at this many times the file
_UNREACHED_STATES = 2
_NAMED_PAGES = 5


class _Leaf(NamedTuple):
    """What a walk of a tree yields: a leaf, or a lost subtree, whose `node` is None."""

    number: int
    node: Node | None
    low: bytes  # no key in it is lower


class _Sequence:
    """Finds the gaps between the records of one tree."""

    def __init__(self, compacted: int) -> None:
        self.revision = 0
        self.last_puts: deque[Record] = deque(maxlen=_LAST_PUTS)
        self._uncompacted = first_place(max(1, compacted) + 1)
        self._gaps: list[Span] = []
        self._last = -1
        self._lost_from = END
        self._keys: set[int] = set()  # their hashes

    def add(self, record: Record | None, low: int) -> bool:
        """Notes the tree's next record, and any gap before it. Returns whether the record is intact.

        None means that the tree is damaged from `low` on, which is a revision and a position in it.
        """
        if record is None or record.place <= self._last or self._is_stray(record):
            self._lost_from = min(self._lost_from, max(self._last + 1, low))
            return False
        is_next = record.place in (self._last + 1, first_place(self.revision + 1))
        # Damage that has cost an uncompacted revision may have cost compacted ones before it.
        if not is_next and min(self._lost_from, record.place) > self._uncompacted:
            self._lost_from = self._last + 1
        if self._lost_from < record.place:
            self._gaps.append((self._lost_from, record.place))
        self._last = record.place
        self._lost_from = END
        self.revision = revision_at(record.place)
        if record.mark:
            self._keys.add(hash(record.key))
            self.last_puts.append(record)
        return True

    def _is_stray(self, record: Record) -> bool:
        """Whether a record deletes a key that was never put, which means that its key is damaged."""
        if record.mark or not record.key or record.place < self._uncompacted:
            return False
        return not self._gaps and self._lost_from == END and hash(record.key) not in self._keys

    def gaps(self) -> list[Span]:
        return [*self._gaps, (self._lost_from, END)] if self._lost_from < END else self._gaps


def read_database(file: File, progress: OnProgress) -> Database:
    """Reads a bbolt or LMDB file, in any condition. Raises RescueError for a newer format; OSError."""
    return _Reader(file, progress).read()


class _Reader:
    """Reads the states and the damage of one database file."""

    def __init__(self, file: File, progress: OnProgress) -> None:
        self._file = file
        self._progress = progress
        self._pages = pages_of(file)
        self._page_count = -(-file.size_bytes // self._pages.page_bytes)
        self._done_pages = 0
        self._passes = len(self._pages.heads)  # over the file, as far as is known
        self._lost_pages: set[int] = set()
        self._loose_leaves: list[tuple[int, int, int]] = []  # the first and last place in each; its number
        self._loose_revision = 0
        self._ends_early = False  # a tree lacks its compacted revision: rare, unless it is another one
        self._last_part: dict[bytes, Node] = {}

    def read(self) -> Database:
        file, heads = self._file, self._pages.heads
        states: list[State] = []
        damage = self._check_file()
        roots = dict.fromkeys(head.root for head in heads)
        for position, root in enumerate(roots):
            state = self._state(root, "previous commit" if position else "last commit")
            states += [state] if state else []
            if not position:
                damage += self._describe(state)
        if states and not damage and file.size_bytes % SECTOR_BYTES == _HASH_BYTES:
            states[0].has_checksums = self._has_right_hash()
            if states[0].has_checksums:
                return Database(file.name, states[:1], [], self._loose, 0)
            damage.append("does not match the hash at its end")
        is_mixed = len(states) < len(roots) or any(state.gaps for state in states) or _disagree(states)
        if damage or is_mixed or self._ends_early:
            states += self._unreached_states(states)
        if file.bad_blocks:
            damage.append(f"has {len(file.bad_blocks)} blocks that the disk cannot read")
        self._progress(1, 1)
        return Database(file.name, states, damage, self._loose, self._loose_revision)

    def _check_file(self) -> list[str]:
        heads, size_bytes = self._pages.heads, self._file.size_bytes
        if not heads:
            return ["has no valid meta page, with which a database begins" if size_bytes else "is empty"]
        damage = ["has lost one of its two meta pages"] if len(heads) == 1 else []
        needed_bytes = heads[0].page_count * self._pages.page_bytes
        if size_bytes < needed_bytes and self._pages.has_exact_keys:  # LMDB may not write its free pages
            damage.append(f"is cut off: it has {size_bytes:,} of {needed_bytes:,} bytes")
        return damage

    def _describe(self, state: State | None) -> list[str]:
        if state is None:
            return ["has lost the root of its last commit"]
        names = [BUCKET_NAMES[bucket].decode() for bucket in Bucket if bucket and bucket not in state.buckets]
        if state.gaps:
            names.append("key")
        numbers = [*map(str, sorted(self._lost_pages))]
        more = f" and {len(numbers) - _NAMED_PAGES} more" if len(numbers) > _NAMED_PAGES else ""
        where = f" (page {', '.join(numbers[:_NAMED_PAGES])}{more})" if numbers else ""
        return [f"has lost a part of the bucket {' and '.join(names)}{where}"] if names else []

    def _has_right_hash(self) -> bool:
        digest, end = hashlib.sha256(), self._file.size_bytes - _HASH_BYTES
        for offset in range(0, end, _STEP_BYTES):
            digest.update(self._file.read(offset, min(_STEP_BYTES, end - offset)))
        return digest.digest() == self._file.read(end, _HASH_BYTES)

    def _count(self, pages: int) -> None:
        self._done_pages += pages
        self._progress(self._done_pages, max(self._passes * self._page_count, self._done_pages + 1))

    # Trees ------------------------------------------------------------------------------------
    def _walk(self, root: Root) -> Iterator[_Leaf]:
        if not isinstance(root, int):
            yield _Leaf(0, root, b"")
            return
        seen: set[int] = set()
        stack: list[tuple[int, bytes, bytes | None, int]] = [(root, b"", None, 0)]
        while stack:
            number, low, high, depth = stack.pop()
            node = None if number in seen or depth > _MAX_DEPTH else self._pages.node(number)
            if node is None or not self._fits(node, low, high):
                self._lost_pages.add(number)
                yield _Leaf(number, None, low)
                continue
            if node.children or node.span > 1:
                seen.update(range(number, number + node.span))
            if not node.children:
                yield _Leaf(number, node, low)
                continue
            keys = [pair.key or low for pair in node.pairs if pair]
            children = zip(node.children, keys, [*keys[1:], high], strict=True)
            stack += reversed([(*child, depth + 1) for child in children])

    def _fits(self, node: Node, low: bytes, high: bytes | None) -> bool:
        """Whether a node's keys fit the range that its parent gives it.

        In a leaf only the first key is checked; `_records` finds damage in the others.
        """
        first = node.pairs[0] if node.pairs else None
        if first is None:
            return not (low or node.children)
        if node.children:
            keys = [pair.key for pair in node.pairs if pair]
            if len(keys) < len(node.pairs) or any(one >= other for one, other in pairwise(keys)):
                return False
        if self._pages.has_exact_keys:
            return not low or first.key == low
        return bool(node.children) or (low <= first.key and (high is None or first.key < high))

    def _roots(self, root: int) -> dict[bytes, Root]:
        """Returns the root of each bucket. If the list of buckets is damaged, a missing bucket gets None."""
        found: dict[bytes, Root] = {}
        is_whole = True
        for _, node, _ in self._walk(root):
            for pair in node.pairs if node and node.lists_buckets else [None]:
                if pair and NAME.fullmatch(pair.key):
                    found[pair.key] = self._pages.bucket(pair.value)
                else:
                    is_whole = False
        return dict.fromkeys(BUCKETS, Node([], [], 1) if is_whole else None) | found

    def _bucket(self, bucket: Bucket, root: Root) -> dict[bytes, bytes] | None:
        found, last = {}, b""
        for _, node, _ in self._walk(root):
            pairs = node.pairs if node else [None]
            # The format `miniraft 1` has no checksums. Only the length of the applied index shows that, and
            # other keys sort before it.
            if any(pair and pair.key == APPLIED_INDEX_KEY and len(pair.value) == 8 for pair in pairs):
                self._pages.has_checksums = False
            for pair in pairs:
                value = pair and self._pages.value(pair, None)
                if not pair or value is None or pair.key <= last or not is_valid(bucket, pair.key, value):
                    return None
                found[last := pair.key] = value
        return found

    def _part(self, roots: dict[bytes, Root], bucket: bytes, key: bytes) -> bytes:
        """Returns the piece of a large miniraft value that `bucket` has for `key`; empty if it is lost.

        Tries the leaf of the last lookup first.
        """
        node, root = self._last_part.get(bucket), roots.get(bucket)
        for _ in range(_MAX_DEPTH):
            pairs = [pair for pair in node.pairs if pair] if node and not node.children else []
            if found := next((pair.value for pair in pairs if pair.key == key), b""):
                return found
            node = self._pages.node(root) if isinstance(root, int) else None
            if node is None:
                break
            self._last_part[bucket] = node
            keys = [pair.key if pair else b"" for pair in node.pairs]
            root = node.children[max(0, bisect_left(keys, key + b"\0") - 1)] if node.children else None
        return b""

    def _records(self, node: Node | None, part: Part) -> Iterator[Record | None]:
        for pair in node.pairs if node else [None]:
            value = pair and self._pages.value(pair, part)
            record = None if not pair or value is None else record_of(pair.key, value, pair.offset)
            yield record._replace(has_zeros=False) if record and self._pages.has_checksums else record

    # States -----------------------------------------------------------------------------------
    def _state(self, root: int, which: str) -> State | None:
        roots = self._roots(root)
        meta = self._bucket(Bucket.META, roots[b"meta"])
        if meta is None or (which != "last commit" and APPLIED_INDEX_KEY not in meta):
            return None
        with suppress(ValueError):  # damage, which is no reason to save nothing
            check_storage_version(meta.get(STORAGE_VERSION_KEY), self._file.name)
        buckets = {bucket: self._bucket(bucket, roots[BUCKET_NAMES[bucket]]) for bucket in Bucket if bucket}
        finished = main_of(meta.get(FINISHED_COMPACTION_KEY, b""))
        state = State(
            file=self._file.name,
            which=which,
            index=int.from_bytes(meta.get(APPLIED_INDEX_KEY, b""), "big"),
            term=int.from_bytes(meta.get(TERM_KEY, b""), "big"),
            compacted=max(finished, main_of(meta.get(SCHEDULED_COMPACTION_KEY, b""))),
            finished=finished,
            revision=1,
            gaps=[],
            buckets={bucket: pairs for bucket, pairs in buckets.items() if pairs is not None},
            records=lambda _: iter(()),
            has_checksums=self._pages.has_checksums,
            is_last_commit=which == "last commit",
        )
        self._read_keys(state, roots[b"key"], partial(self._part, roots))
        return state

    def _read_keys(self, state: State, root: Root, part: Part) -> None:
        numbers, revisions = array("Q"), array("Q")  # of each leaf; its last revision
        sequence = _Sequence(state.compacted)
        for number, node, low in self._walk(root):
            self._count(node.span if node else 1)
            for position, record in enumerate(self._records(node, part)):
                if not sequence.add(record, 0 if position else place_of(low) or 0):
                    self._lost_pages.add(number)
            if node:
                numbers.append(number)
                revisions.append(sequence.revision)

        def records(revision: int) -> Iterator[Record]:
            last = -1
            for number in numbers[bisect_left(revisions, revision) :]:
                node = root if isinstance(root, Node) else self._pages.node(number)
                for record in self._records(node, part):
                    if record and record.place > last and not span_with(state.gaps, record.place):
                        last = record.place
                        yield record

        state.gaps = sequence.gaps()
        state.last_puts = [*sequence.last_puts]
        state.records = records
        state.revision = max(1, state.compacted, sequence.revision)
        self._ends_early |= sequence.revision < state.compacted
        if state.has_lost_end and sequence.revision < state.compacted:  # it may be a tree from before
            state.finished = 0

    # Pages that no tree reaches ---------------------------------------------------------------
    def _unreached_states(self, reached: list[State]) -> list[State]:
        """Scans all pages, and returns the newest earlier commits that no meta page points to.

        Each commit's list of buckets stays in the file until its page is reused. The scan also notes the
        leaves for `_loose`.
        """
        heads = self._pages.heads
        indexes = {}
        budget = _SCANS * self._page_count
        self._passes += 1 + _UNREACHED_STATES
        for number in range(2, self._page_count):
            self._count(1)
            node = self._pages.node(number)
            if node is None or node.children:
                continue
            if (budget := budget - node.span) < 0:
                break
            if node.lists_buckets and all(number != head.root for head in heads):
                meta = self._bucket(Bucket.META, self._roots(number)[b"meta"]) or {}
                indexes[number] = int.from_bytes(meta.get(APPLIED_INDEX_KEY, b""), "big")
            elif places := [*filter(None, (place_of(pair.key) for pair in node.pairs if pair))]:
                self._loose_leaves.append((min(places), max(places), number))
        self._loose_leaves.sort()
        self._loose_revision = self._last_loose_revision()
        if len(heads) == 2 and reached and reached[0].is_last_commit:  # a later one was never completed
            indexes = {number: index for number, index in indexes.items() if index <= reached[0].index}
        newest = heapq.nlargest(_UNREACHED_STATES, indexes, key=indexes.__getitem__)
        states = [*filter(None, (self._state(number, "earlier commit") for number in newest))]
        for state in states:
            state.is_reached = False
            state.is_last_commit = state is states[0] and len(heads) < 2
        return states

    def _last_loose_revision(self) -> int:
        """Returns the highest revision of an intact record in any scanned leaf.

        The scan has read only keys, which may be damaged, so the highest records are decoded.
        """
        revision = 0
        for _, last, number in sorted(self._loose_leaves, key=itemgetter(1), reverse=True):
            if revision_at(last) <= revision:
                break
            for record in filter(None, self._records(self._pages.node(number), _no_part)):
                revision = max(revision, revision_at(record.place))
        return revision

    def _loose(self, spans: list[Span]) -> Iterator[Record]:
        """Yields the records of all leaf pages, whether or not a tree reaches them, in order.

        Only those in the revision ranges `spans` count. Leaves overlap, so some repeat.
        """
        waiting: list[Record] = []
        for first, last, number in self._loose_leaves:
            if not overlaps(spans, (first, last + 1)):
                continue
            while waiting and waiting[0].place < first:
                yield heapq.heappop(waiting)
            for record in self._records(self._pages.node(number), _no_part):
                if record and span_with(spans, record.place):
                    heapq.heappush(waiting, record)
        yield from sorted(waiting)


def _disagree(states: list[State]) -> bool:
    """Whether the commits of one file contradict each other, so that a root may belong to another tree.

    Commits have the same first record unless there was a compaction, and their revisions only grow.
    """
    beginnings = {next(state.records(0), None) for state in states}
    return len(beginnings) > 1 or any(
        later.revision < earlier.revision for later, earlier in pairwise(states)
    )


def _no_part(_bucket: bytes, _key: bytes) -> bytes:
    return b""
