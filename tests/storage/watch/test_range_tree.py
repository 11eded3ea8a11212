"""Compares the interval tree with a list of all ranges."""

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from miniraft.storage.watch.range_tree import RangeTree

keys = st.sampled_from([b"", b"\0", b"a", b"a\0", b"aa", b"ab", b"b", b"ba", b"c", b"d", b"e", b"\xff"])
bounds = st.tuples(keys, st.none() | keys)
steps = st.lists(
    st.tuples(st.sampled_from(["add", "add", "remove"]), bounds, st.integers(0, 3)), min_size=20, max_size=80
)


def found(tree, key):
    items = []
    tree.collect(key, items)
    return items


@pytest.mark.medium
@settings(max_examples=50)
@given(steps)
def test_the_tree_finds_the_same_items_as_a_list(steps):
    tree, ranges = RangeTree(), []
    for step, (start, end), item in steps:
        entry = (start, end, item)
        if step == "add" and entry not in ranges:
            tree.add(*entry)
            ranges.append(entry)
        elif step == "remove" and ranges:
            tree.remove(*ranges.pop(item * len(ranges) // 4))
        expected = [i for s, e, i in ranges if s <= start and (e is None or start < e)]
        assert sorted(found(tree, start)) == sorted(expected)
        assert bool(tree) is bool(ranges)


def depth(node):
    return 0 if node is None else 1 + max(depth(node.left), depth(node.right))


def test_the_tree_stays_balanced_when_ranges_are_added_in_order():
    tree = RangeTree()
    for number in range(5000):
        tree.add(b"%05d" % number, b"%05d" % (number + 1), number)
    assert depth(tree._root) < 60
    for number in range(0, 5000, 2):
        tree.remove(b"%05d" % number, b"%05d" % (number + 1), number)
    assert found(tree, b"00003") == [3]
    assert found(tree, b"00004") == []


def test_items_are_returned_in_the_order_of_their_ranges():
    tree = RangeTree()
    for number in (3, 1, 2, 0):
        tree.add(b"%d" % number, None, number)
    assert found(tree, b"9") == [0, 1, 2, 3]
