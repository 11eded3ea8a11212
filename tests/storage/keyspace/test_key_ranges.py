"""Compares RangeSet with a brute-force check of every key."""

from itertools import combinations, product

from hypothesis import given, settings
from hypothesis import strategies as st
from sortedcontainers import SortedList

from miniraft.storage.keyspace.key_ranges import OPEN_END, RangeSet, upper_bound

KEYS = [bytes([first, *rest]) for first in b"abcd" for rest in ([], [0], [97])]
keys = st.sampled_from(KEYS)
ends = st.one_of(st.none(), keys)
ranges = st.lists(st.tuples(keys, ends), max_size=6)


def contains(start, end, key):
    return start <= key and (end is None or key < end)


@settings(max_examples=200)
@given(ranges, keys, ends)
def test_a_range_is_covered_if_all_its_keys_are(granted, start, end):
    # A gap begins at the start of the range or at the end of a granted one, so these keys show every gap.
    asked = [key for key in KEYS if contains(start, end, key)]
    every_key = all(any(contains(*bounds, key) for bounds in granted) for key in asked)
    covered = RangeSet(granted).covers(start, end)
    if end is not None and end <= start:  # an empty range is covered if its start is
        assert covered is any(contains(*bounds, start) for bounds in granted)
    else:
        assert covered is every_key


def test_all_keys_are_contained_if_each_one_is():
    for limits, asked in product(combinations([*KEYS[:6], None], 4), combinations(KEYS[:7], 3)):
        granted = RangeSet([limits[:2], limits[2:]])
        assert granted.contains_all(SortedList(asked)) is all(key in granted for key in asked)


@given(ranges, ranges)
def test_a_set_has_the_keys_of_its_ranges_and_of_the_sets_added(some, others):
    joined = RangeSet(some)
    joined.update(RangeSet(others))
    for key in KEYS:
        assert (key in joined) is any(contains(*bounds, key) for bounds in some + others)


def test_adjacent_ranges_are_merged():
    joined = RangeSet([(b"m", b"z"), (b"a", b"m")])
    assert joined.covers(b"a", b"z")
    assert not RangeSet([(b"a", b"l"), (b"m", b"z")]).covers(b"a", b"z")


def test_only_an_open_ended_range_covers_an_open_ended_range():
    assert RangeSet([(b"b", None)]).covers(b"b", None)
    assert not RangeSet([(b"b", b"\xff\xff\xff")]).covers(b"b", None)
    assert not RangeSet([(b"b", None)]).covers(b"a", None)


def test_a_single_key_is_a_range_of_one_key():
    assert upper_bound(b"a", b"") == b"a\0"
    assert upper_bound(b"a", OPEN_END) is None
    only_a = RangeSet([(b"a", upper_bound(b"a", b""))])
    assert only_a.covers(b"a", upper_bound(b"a", b""))
    assert not only_a.covers(b"a\0", upper_bound(b"a\0", b""))
    assert not only_a.covers(b"a", b"b")
