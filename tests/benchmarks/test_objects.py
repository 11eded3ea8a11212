"""The benchmarks' values compress like real objects, and no better."""

import zlib

import pytest

from benchmarks.generator import OBJECT, LargeUpdates
from benchmarks.kubernetes import shapes
from benchmarks.objects import VARIANTS, value

# By size: compressed size / size of the real objects in benchmarks/README.md, with zlib at level 1.
REAL = {
    shapes.LEASE_BYTES: 0.739,
    len(OBJECT): 0.739,
    shapes.EVENT_BYTES: 0.674,
    shapes.NEW_POD_BYTES: 0.511,
    shapes.BOUND_POD_BYTES: 0.511,
    shapes.STARTING_POD_BYTES: 0.437,
    shapes.POD_BYTES: 0.437,
    shapes.ENDING_POD_BYTES: 0.437,
    shapes.NODE_BYTES: 0.448,
    len(LargeUpdates.value): 0.382,
}


@pytest.mark.parametrize("size", REAL)
def test_values_are_distinct_and_compress_like_real_objects(size):
    values = {value(number, size) for number in range(VARIANTS)}
    assert len(values) == VARIANTS
    for generated in values:
        assert len(generated) == size
        assert REAL[size] <= len(zlib.compress(generated, 1)) / size <= 1.1 * REAL[size]


def test_the_updates_of_the_comparison_use_them():
    assert (value(0, 512), value(0, 6000)) == (OBJECT, LargeUpdates.value)
