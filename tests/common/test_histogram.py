"""A histogram that sorts its values in batches counts like one that does so at once."""

import random

import pytest

from miniraft.common.histogram import BatchedHistogram, Histogram, exponential


def test_batches_give_the_same_buckets():
    bounds, chance = exponential(1, 2, 5), random.Random(1)
    plain, batched = Histogram(bounds), BatchedHistogram(bounds)
    for size in 0, 1, 300, 7:
        for value in chance.choices((0, 0.5, *bounds, 3, 17, 1e9), k=size):
            plain.observe(value)
            batched.observe(value)
        settled = batched.settle()
        assert (settled.counts, settled.sum) == (plain.counts, pytest.approx(plain.sum))
