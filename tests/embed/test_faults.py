"""A short run of `python -m tests.embed`, and that its verdict can fail."""

import pytest

from tests.embed.director import Director, verdict
from tests.support.requirements import needs_linux


@pytest.mark.slow
@needs_linux("finds processes in /proc")
def test_no_count_is_lost_or_doubled_and_no_process_is_left(tmp_path):
    assert Director(tmp_path, seed=1).run(extra_faults=0) == []


@pytest.mark.parametrize(
    ("count", "counts", "notes", "is_right"),
    [
        (2, {"x": "1", "y": "2"}, {"x": "1", "z": "refused"}, True),
        (1, {"x": "1", "y": "1"}, {}, False),
        (1, {"x": "1"}, {"y": "1"}, False),
        (1, {"x": "1"}, {"x": "refused"}, False),
    ],
)
def test_the_verdict_finds_a_count_that_is_doubled_or_lost(count, counts, notes, is_right):
    assert (verdict(count, counts, notes) == []) == is_right
