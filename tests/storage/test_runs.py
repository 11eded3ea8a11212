"""Runs of keys and values."""

import pytest

from miniraft.storage.runs import concatenate


@pytest.mark.parametrize(("key_count", "value_count"), [(0, 1), (1, 0), (1, 2), (2, 1), (3, 1)])
def test_a_run_with_unequal_numbers_of_keys_and_values_is_refused(key_count, value_count):
    with pytest.raises(ValueError, match="size"):
        concatenate([b"key"] * key_count, [b"value"] * value_count)
