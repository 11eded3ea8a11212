"""Compares sorting in steps with `sorted`."""

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from miniraft.storage import steps
from miniraft.storage.steps import STEP_KEYS, Sorting, run


@pytest.mark.medium
@settings(max_examples=200)
@given(
    batches=st.lists(st.lists(st.tuples(st.integers(0, 3), st.integers()), max_size=4), max_size=40),
    reverse=st.booleans(),
    limit=st.integers(0, 30),
    step_keys=st.sampled_from([4, 8, 12, STEP_KEYS]),
)
def test_the_result_matches_sorted(batches, reverse, limit, step_keys):
    merged, steps._MERGED, steps.STEP_KEYS = steps._MERGED, 3, step_keys
    try:
        sorting = Sorting(lambda item: item[0], reverse=reverse, limit=limit)
        for batch in batches:
            run(sorting.add(batch))
        everything = [item for batch in batches for item in batch]
        expected = sorted(everything, key=lambda item: item[0], reverse=reverse)
        assert list(sorting.result()) == (expected[:limit] if limit else expected)
    finally:
        steps._MERGED, steps.STEP_KEYS = merged, STEP_KEYS


def test_items_beyond_the_limit_are_not_kept():
    sorting = Sorting(lambda item: -item, limit=10)
    for start in range(0, 500 * STEP_KEYS, STEP_KEYS):
        run(sorting.add(range(start, start + STEP_KEYS)))
    assert sum(len(items) for level in sorting._levels for items in level) < 1000
    assert next(sorting.result()) == 500 * STEP_KEYS - 1
